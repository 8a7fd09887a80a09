//! What a reader of the log must get: each record once, unchanged, and in the order of its key.

use std::collections::{BTreeMap, BTreeSet};

use super::{Headers, Id, Model, Verdict};

/// A record as a reader got it.
#[derive(Clone, Debug, Default)]
pub struct Seen {
    /// Its name.
    pub id: Id,
    /// `None` for a tombstone.
    pub value: Option<Vec<u8>>,
    /// Whether it is a tombstone that the node wrote for expiry or retention.
    pub is_from_node: bool,
    /// The number of its partition.
    pub partition: u32,
    /// Its offset there.
    pub offset: u64,
    /// The headers of its user; `None` if the reader does not get headers.
    pub headers: Option<Headers>,
    /// Its remaining time to live, which may be [`super::NEVER`]; `None` if the reader does not get that.
    pub time_left: Option<u64>,
}

/// The progress of one reader.
#[derive(Clone, Debug, Default)]
pub struct Reading {
    from: i64,
    until: Option<i64>,
    is_unordered: bool,
    truncated: BTreeSet<Id>,
    /// The records before the offsets at which it began.
    pub(super) skipped: BTreeSet<Id>,
    pub(super) seen: BTreeSet<Id>,
    uncommitted: BTreeSet<Id>,
    last: BTreeMap<String, i64>,
}

impl Model {
    /// Begins a reader of the records with this timestamp or a later one.
    pub fn reading(&self, from: i64) -> Reading {
        let truncated = self.records.iter().filter(|(_, record)| record.is_truncated);
        let truncated = truncated.map(|(id, _)| id.clone()).collect();
        Reading { from, truncated, ..Reading::default() }
    }
}

impl Reading {
    /// Ends the reader before a timestamp.
    #[must_use]
    pub fn until(self, until: i64) -> Self {
        Self { until: Some(until), ..self }
    }

    /// Demands no order of a key's records, for a reader that takes each partition by itself.
    #[must_use]
    pub fn unordered(self) -> Self {
        Self { is_unordered: true, ..self }
    }

    fn covers(&self, id: &Id) -> bool {
        self.from <= id.0
            && self.until.is_none_or(|until| id.0 < until)
            && !self.skipped.contains(id)
    }

    /// Takes the next record.
    ///
    /// # Errors
    /// The reader must not get this record, or not now.
    pub fn take(&mut self, model: &Model, seen: &Seen) -> Verdict {
        let id @ (stamp, key) = &(model.stamp_of(seen.id.0), seen.id.1.clone());
        let demand =
            |holds: bool, fault| if holds { Ok(()) } else { Err(format!("{id:?} {fault}")) };
        if seen.is_from_node {
            let mut earlier = model.records.iter().filter(|(id, _)| id.1 == *key);
            let has_cause = earlier.any(|(_, it)| it.is_released || model.is_expired(it));
            return demand(has_cause, "is a deletion by the node that no setting asks for");
        }
        demand(!model.uncommitted.contains(id), "belongs to an open or aborted transaction")?;
        let Some(record) = model.records.get(id) else { return demand(false, "was never written") };
        demand(record.value.as_deref() == seen.value.as_deref(), "has another value")?;
        demand(seen.headers.as_ref().is_none_or(|it| *it == record.headers), "has other headers")?;
        demand(seen.partition == model.partition_of(record), "is in another partition")?;
        record.check_offset(id, seen.offset)?;
        seen.time_left.map_or(Ok(()), |left| model.check_watched_time(id, left))?;
        demand(self.covers(id), "is outside of what the reader asked for")?;
        demand(!self.truncated.contains(id), "was truncated before the reader began")?;
        if self.uncommitted.remove(&seen.id) {
            return Ok(());
        }
        demand(self.seen.insert(id.clone()), "comes twice")?;
        let is_in_order = self.last.insert(key.clone(), *stamp) < Some(*stamp);
        demand(
            is_in_order || key.is_empty() || self.is_unordered,
            "follows a newer record of its key",
        )
    }

    /// Lets records that were taken come once more: a member of a group could not commit them.
    pub fn allow_again(&mut self, records: &[Seen]) {
        self.uncommitted.extend(records.iter().map(|seen| seen.id.clone()));
    }

    /// Checks that the reader has all that it must get.
    ///
    /// # Errors
    /// The first missing record.
    pub fn check_whole(&self, model: &Model) -> Verdict {
        let mut owed = model.records.iter().filter(|(id, it)| it.must_be_read() && self.covers(id));
        match owed.find(|(id, _)| !self.seen.contains(id)) {
            Some((id, _)) => Err(format!("{id:?} is missing")),
            None => Ok(()),
        }
    }
}
