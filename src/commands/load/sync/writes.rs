//! The writes of a plan, in order: the puts from the second reading of the file, and then the deletions.

use std::vec;

use bytes::Bytes;
use prkdb_client::{Change, Condition, Ttl};
use prkdb_documents::failure::Result;

use super::{
    args::Rules,
    bugs::{Bug, is_injected},
    contents::{Checksum, Contents},
    input::{Input, Part},
    plan::{Action, Plan},
};
use crate::{
    load::read::{Item, Record},
    support::conditional::GROUP_BYTES,
};

/// A change, and what the plan has found for its key.
pub(super) struct Write {
    pub(super) change: Change,
    pub(super) condition: Condition,
}

impl Write {
    pub(super) fn action(&self) -> Action {
        match (&self.change.value, self.condition) {
            (None, _) => Action::Delete,
            (Some(_), Condition::Absent) => Action::Insert,
            (Some(_), Condition::Version(_)) => Action::Update,
        }
    }
}

/// Returns the writes in groups. A group has either puts or deletions, so a caller that completes each group deletes nothing before
/// every put has succeeded.
pub(super) struct Writes<'a, I: Input> {
    input: &'a I,
    rules: &'a Rules,
    group_writes: usize,
    contents: Contents,
    /// `None` after the last put.
    reading: Option<I::Reading>,
    checksum: Checksum,
    deletions: vec::IntoIter<(Box<[u8]>, u64)>,
}

impl<'a, I: Input> Writes<'a, I> {
    pub(super) async fn open(
        plan: Plan,
        input: &'a I,
        rules: &'a Rules,
        group_writes: usize,
    ) -> Result<Self> {
        let mut reading = None;
        if plan.counts.puts() > 0 {
            let opened = input.open(false).await;
            reading = Some(input.check_unchanged().and(opened)?);
        }
        Ok(Self {
            input,
            rules,
            group_writes,
            contents: plan.contents,
            reading,
            checksum: Checksum::default(),
            deletions: plan.deletions.into_iter(),
        })
    }

    /// Returns `None` after the last group.
    ///
    /// # Errors
    /// 7 if the file is not the one that was planned.
    pub(super) async fn next_group(&mut self) -> Result<Option<Vec<Write>>> {
        let deletes_first = is_injected(Bug::DeletionsBeforePuts) && self.deletions.len() > 0;
        let puts = if deletes_first { Ok(Vec::new()) } else { self.next_puts().await };
        let deletion = |(key, version): (Box<[u8]>, u64)| Write {
            change: Change { key: key.into(), ..Change::default() },
            condition: Condition::Version(version),
        };
        let group = puts.map(|puts| {
            if puts.is_empty() {
                self.deletions.by_ref().take(self.group_writes).map(deletion).collect()
            } else {
                puts
            }
        });
        match group {
            Ok(group) if group.is_empty() => Ok(None),
            // A changed file explains any other error.
            group => self.input.check_unchanged().and(group).map(Some),
        }
    }

    /// Returns no puts only when the whole file was read again.
    async fn next_puts(&mut self) -> Result<Vec<Write>> {
        let (mut puts, mut bytes) = (Vec::new(), 0);
        while puts.len() < self.group_writes
            && bytes < GROUP_BYTES
            && let Some(reading) = &mut self.reading
        {
            match self.input.next(reading).await? {
                Part::Items(items) => bytes += self.add_puts(items, &mut puts)?,
                Part::End { .. } => {
                    self.reading = None;
                    self.require_planned(self.checksum == self.contents.checksum)?;
                }
            }
        }
        Ok(puts)
    }

    /// Returns the size of the new puts.
    fn add_puts(&mut self, items: Vec<Item>, puts: &mut Vec<Write>) -> Result<usize> {
        let pair_of = |item: &Item| match &item.content {
            Ok(Record { key: Some(key), value: Some(value), .. }) => {
                Ok(self.contents.pair(key, value))
            }
            _ => Err(self.input.changed()),
        };
        // The lookups have a loop of their own, so that the processor can overlap their cache misses.
        let pairs: Vec<_> = items.iter().map(pair_of).collect::<Result<_>>()?;
        let mut bytes = 0;
        for (item, pair) in items.into_iter().zip(pairs) {
            self.checksum.add(pair);
            let condition = match self.contents.get_mut(pair.key) {
                Some(wanted)
                    if wanted.value == pair.value || is_injected(Bug::UncheckedSecondReading) =>
                {
                    wanted.take_put()
                }
                // A later row replaces this one.
                Some(_) if self.rules.keeps_last => None,
                _ => self.require_planned(false).map(|()| None)?,
            };
            if let (Some(condition), Ok(record)) = (condition, item.content) {
                bytes += record.payload();
                let change = Change {
                    key: record.key.unwrap_or_default().into(),
                    value: record.value.map(Bytes::from),
                    ttl: self.rules.never_expires.then_some(Ttl::Never),
                    ..Change::default()
                };
                puts.push(Write { change, condition });
            }
        }
        Ok(bytes)
    }

    fn require_planned(&self, is_planned: bool) -> Result {
        if is_planned || is_injected(Bug::UncheckedSecondReading) {
            Ok(())
        } else {
            Err(self.input.changed())
        }
    }
}
