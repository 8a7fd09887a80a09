//! Fills the annex of a child, and hides the records that a parent has withdrawn: see [`crate::kv::lineage`].

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_types::{Batch, BatchError, RecordView, batch::Retained};

use super::{
    Shard,
    reshape::{LIMIT, latest, unreadable, verified},
};
use crate::{
    StorageError,
    kv::{
        compaction::{LAG_MS, milliseconds},
        lineage::{Lineage, Settled, Withdrawal, annex_of},
        note::Listing,
        role::{Given, Phase},
    },
    sequencer::{Copied, CopiedTransactions, Reshape, WriteRequest},
};

/// The next step of a child that inherits keys.
#[derive(Debug)]
pub struct Inheritance {
    /// The write; `None` if the annex is complete.
    pub write: Option<WriteRequest>,
    /// The end of the annex, after the write.
    pub next_offset: u64,
    /// The parent's end at the split: the child has all keys when the offset reaches it.
    pub end: u64,
}

/// The records of a parent that readers do not see, and that compaction removes.
#[derive(Debug)]
pub(super) struct Withdrawn {
    lineage: Option<Arc<Lineage>>,
    given: Option<Given>,
    /// All are before this offset.
    pub(super) before: u64,
}

impl Withdrawn {
    pub(super) fn contains(&self, record: &RecordView<'_>) -> bool {
        let is_given = |given: &Given| {
            record.value.is_some() && record.key.is_some_and(|key| *key >= *given.from)
        };
        self.given.as_ref().is_some_and(is_given)
            || self.lineage.as_ref().is_some_and(|lineage| lineage.hides(record))
    }
}

/// Returns the batches of some parts with the records that `keeps` accepts.
fn retained(
    parts: Vec<Bytes>,
    mut keeps: impl FnMut(&RecordView<'_>) -> bool,
) -> Result<Vec<Batch>, BatchError> {
    let mut kept = Vec::new();
    for batch in verified(parts) {
        let batch = batch?;
        match batch.retain(LIMIT, |_, record| keeps(record))? {
            Retained::All => kept.push(batch),
            Retained::Some(rest) => kept.push(rest),
            Retained::None => {}
        }
    }
    Ok(kept)
}

impl Shard {
    /// Reads about `bytes_max` bytes of a child's parent, from the end of the child's annex on. Returns `None` unless
    /// the child is inheriting.
    ///
    /// # Errors
    /// As [`Shard::piece`].
    ///
    /// # Panics
    /// If the parent has taken a key of the child since the split.
    pub fn inheritance(
        &self,
        child: u32,
        bytes_max: usize,
    ) -> Result<Option<Inheritance>, StorageError> {
        let (catalog, partition) = (self.catalog(), annex_of(child));
        let role = catalog.role(child).and_then(|role| Some((role, role.parent?)));
        let (Some((role, parent)), Some(annex), Some(end)) =
            (role, self.partition_state(partition), self.log_start(child))
        else {
            return Ok(None);
        };
        let from = annex.next_offset;
        // The parent's own annex ends where its records begin.
        let source = if from < self.log_end(annex_of(parent)) { annex_of(parent) } else { parent };
        let log_start = self.log_start(source).unwrap_or_default();
        let fetched = self.fetch(source, from.max(log_start), bytes_max)?;
        let Some(keys) = self.state().root(annex.collection) else { return Ok(None) };
        let mut listed = Vec::new();
        let batches = retained(fetched.parts, |record| {
            let is_inside = record.key.is_some_and(|key| role.contains(key));
            let leaf = is_inside.then(|| latest(&keys, source, record)).flatten();
            listed.extend(leaf.map(|leaf| (record.offset, leaf.expires_ms)));
            leaf.is_some()
        });
        let batches = batches.map_err(unreadable(source, from))?;
        assert!(
            listed.iter().all(|(offset, _)| *offset < end),
            "a parent takes no key of its child"
        );
        let next_offset = fetched.next_offset.min(end);
        let piece = Copied {
            from,
            batches,
            listing: Listing::new(&listed, next_offset),
            ending: None,
            transactions: CopiedTransactions::default(),
        };
        let write = (next_offset > from)
            .then(|| WriteRequest::Reshape(Arc::new(Reshape::Copy { partition, piece })));
        Ok(Some(Inheritance { write, next_offset, end }))
    }

    /// Returns how far the ancestors of a child have withdrawn what it replaces; `None` if they show nothing of its keys.
    pub fn settled(&self, child: u32) -> Option<Settled> {
        let catalog = self.catalog();
        let role = catalog.role(child)?;
        // They withdraw everything before the child's first trim.
        let has_originals = (role.is_split && role.parent.is_some())
            || (role.first_offset > 0 && self.log_start(child)? <= role.first_offset);
        has_originals.then(|| catalog.lineage(child).and_then(|it| it.settled).unwrap_or_default())
    }

    /// Returns the withdrawals of the originals that a child has replaced, each for up to `keys_max` unchanged keys,
    /// and what holds once all ancestors have them. Returns `None` during a split or a move.
    pub fn settlement(
        &self,
        child: u32,
        keys_max: usize,
        at_ms: i64,
    ) -> Option<(Vec<Withdrawal>, Settled)> {
        let (role, keys, child_end) = {
            let state = self.state();
            let stats = state.partition(child)?;
            (state.catalog().role(child)?.clone(), state.root(stats.collection)?, stats.next_offset)
        };
        if role.phase() != Phase::Serving {
            return None;
        }
        let to = if role.to.is_empty() { Bound::Unbounded } else { Bound::Excluded(&*role.to) };
        let (mut range, mut key) = (keys.range(Bound::Included(&role.from), to), Vec::new());
        let beginning =
            |from| Withdrawal { from, to: role.to.clone(), kept: Vec::new(), child_end };
        let (mut all, mut last, mut unchanged) = (Vec::new(), beginning(role.from.clone()), 0);
        while let Some(leaf) = range.next_into(&mut key) {
            if leaf.version >= role.first_offset {
                continue;
            }
            if last.kept.len() == keys_max {
                last.to = Bytes::copy_from_slice(&key);
                let next = beginning(last.to.clone());
                all.push(std::mem::replace(&mut last, next));
            }
            last.kept.push(leaf.version);
            unchanged += 1;
        }
        all.push(last);
        all.iter_mut().for_each(|withdrawal| withdrawal.kept.sort_unstable());
        Some((all, Settled { before: child_end, at_ms, unchanged }))
    }

    /// Returns the records that a parent hides, if there are any.
    pub(super) fn withdrawn(&self, partition: u32) -> Option<Withdrawn> {
        let catalog = self.catalog.load();
        let (role, put) = (catalog.role(partition)?, catalog.partitions.get(&partition)?);
        // A child without an annex has a newer record of each key, so compaction makes all their values garbage.
        let is_garbage = |given: &&Given| {
            let lag_ms = self.metadata.load().as_ref().and_then(|metadata| {
                milliseconds(metadata.properties.get(&put.collection)?, LAG_MS)
            });
            let is_old =
                |lag_ms| given.split_ms.saturating_add_unsigned(lag_ms) <= self.log_time_ms();
            put.compact && lag_ms.is_none_or(is_old)
        };
        let given = role.given.as_ref().filter(is_garbage).cloned();
        let lineage = catalog.lineage(partition).filter(|it| !it.withdrawals.is_empty()).cloned();
        let before = role.given.as_ref().map_or(0, |given| given.before).max(role.last_split);
        (given.is_some() || lineage.is_some()).then_some(Withdrawn { lineage, given, before })
    }

    /// Removes the withdrawn records from fetched batches. Cleaning may never reach them, and a reader would take them
    /// for current once the child has lost the tombstones of their keys.
    pub(super) fn without_withdrawn(
        &self,
        partition: u32,
        from: u64,
        parts: Vec<Bytes>,
    ) -> Result<Vec<Bytes>, StorageError> {
        let Some(withdrawn) = self.withdrawn(partition).filter(|it| from < it.before) else {
            return Ok(parts);
        };
        let kept = retained(parts, |record| !withdrawn.contains(record));
        Ok(kept.map_err(unreadable(partition, from))?.iter().map(Batch::to_bytes).collect())
    }
}
