//! Holds the child of a split back until the group has read its ancestors up to the split.
//!
//! The member knows how far it has read its own partitions. For those of other members it waits for their commits.

use std::{collections::BTreeMap, sync::Arc, task::Context, time::Duration};

use super::{
    CollectionPartition, Consumer, ConsumerOptions, GroupConsumer, StartAt, lookup::GroupOffsets,
    position::Position,
};
use crate::{client::Client, error::ClientError, work::Work};

/// Interval at which the commits of another member are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// For each child that waits, the splits that the group has not passed.
pub(super) type Held = BTreeMap<CollectionPartition, Vec<Split>>;

/// An offset that the group must reach in an ancestor.
#[derive(Debug)]
pub(super) struct Split {
    ancestor: u32,
    offset: u64,
    /// Waits for the commit of another member.
    waiting: Option<Work<()>>,
}

impl Split {
    pub(super) fn new((ancestor, offset): (u32, u64)) -> Self {
        Self { ancestor, offset, waiting: None }
    }
}

impl GroupConsumer {
    /// Begins to read the children whose turn it is, and returns whether there are any.
    pub(super) fn release_children(&mut self, context: &mut Context<'_>) -> bool {
        let mut held = std::mem::take(&mut self.held);
        held.retain(|child, _| self.started.contains(child));
        let is_free = |child: &CollectionPartition, splits: &mut Vec<Split>| {
            splits.retain_mut(|split| !self.has_passed(&child.collection, split, context));
            splits.is_empty()
        };
        let free: Vec<_> = held.extract_if(.., is_free).collect();
        self.held = held;
        for (child, _) in &free {
            self.read(child);
        }
        !free.is_empty()
    }

    fn has_passed(
        &self,
        collection: &Arc<str>,
        split: &mut Split,
        context: &mut Context<'_>,
    ) -> bool {
        let of =
            CollectionPartition { collection: Arc::clone(collection), partition: split.ancestor };
        let own = self.progress.lock().get(&of).map(Position::next);
        if let Some(next) = own {
            // The cursor also passes offsets without records.
            let cursor =
                self.readers.get(collection).and_then(|it| it.consumer.position(of.partition));
            let end = self.end_of(&of, next).map_or(split.offset, |end| end.min(split.offset));
            return cursor.unwrap_or(next) >= end;
        }
        let waiting = split.waiting.get_or_insert_with(|| {
            let (client, group, start) =
                (self.client.clone(), self.group.clone(), self.settings.start);
            Work::spawn(Ancestor { client, group, of, start, split: split.offset }.wait())
        });
        waiting.poll(context).is_ready()
    }
}

/// An ancestor that another member reads.
struct Ancestor {
    client: Client,
    group: String,
    of: CollectionPartition,
    /// Where the group begins without a commit.
    start: StartAt,
    split: u64,
}

impl Ancestor {
    /// Waits until no record lies between the group's commit and the split.
    async fn wait(self) {
        let mut behind_at = None;
        loop {
            match self.is_passed(&mut behind_at).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => tracing::debug!(%error, "cannot check the parent of a split yet"),
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// `behind_at` is the last commit that a record followed, and the number of checks since that was found.
    async fn is_passed(&self, behind_at: &mut Option<(StartAt, u8)>) -> Result<bool, ClientError> {
        /// Compaction may remove that record, so it is looked for again after this many checks.
        const CHECKS_MAX: u8 = 20;
        let CollectionPartition { collection, partition } = &self.of;
        let known = GroupOffsets::fetch(&self.client, &self.group, collection).await?;
        if known.committed.get(partition) >= Some(&self.split) {
            return Ok(true);
        }
        let at = known.start(*partition).unwrap_or(self.start);
        if let Some((_, checks)) =
            behind_at.as_mut().filter(|(was, checks)| *was == at && *checks < CHECKS_MAX)
        {
            *checks += 1;
            return Ok(false);
        }
        let (partitions, until) = ([(*partition, at)].into(), [(*partition, self.split)].into());
        let options = ConsumerOptions { partitions, until, ..ConsumerOptions::default() };
        let mut rest = Box::pin(Consumer::open(&self.client, collection, options)).await?;
        *behind_at = Some((at, 0));
        Ok(rest.next().await.transpose()?.is_none())
    }
}
