//! Applies the [notes](crate::kv::note) of splits and moves.

use std::ops::{Bound, Range};

use prkdb_types::command::Trim;

use super::{AppliedFrame, RecordSet, State};
use crate::{
    bug::bug,
    checkpoint::codec::Take,
    kv::{
        lineage::owner_of,
        note::{KeySpan, Note},
        role::Phase,
    },
    log::entry::Frame,
};

/// The records that the key index takes from the frames after a note.
#[derive(Debug)]
pub(super) struct Listed {
    partition: u32,
    end: u64,
    records: Vec<(u64, i64)>,
}

impl Listed {
    /// Returns the offset and the expiry of the listed records, if a frame is one of those after the note.
    pub(super) fn of<'a>(listed: Option<&'a Self>, frame: &Frame) -> Option<&'a [(u64, i64)]> {
        let listed =
            listed.filter(|it| it.partition == frame.partition && frame.base_offset < it.end);
        listed.map(|listed| listed.records.as_slice())
    }
}

impl State {
    /// Applies a note. The partition already ends after the offsets that the note has `skipped`.
    pub(super) fn apply_note(
        &mut self,
        collection: u32,
        frame: &Frame,
        skipped: Range<u64>,
        revision: u64,
    ) -> Result<AppliedFrame, String> {
        let Frame { partition, base_offset, .. } = *frame;
        let unreadable = || format!("a note of partition {partition} cannot be read");
        let note = Note::of(frame).ok_or_else(unreadable)?;
        if note.is_aborted && !skipped.is_empty() {
            let from = if bug!(JumpAbortsOneOffset) { base_offset } else { skipped.start };
            self.transactions.visibility.abort(partition, (from, skipped.end));
        }
        self.take_transactions(frame, &note, revision).ok_or_else(unreadable)?;
        if let Some(listing) = note.listing {
            self.listed = Some(Listed { partition, end: listing.end, records: listing.records() });
        }
        self.windows
            .adopt(partition, Take(&note.windows), self.log_time_ms)
            .map_err(|_| unreadable())?;
        self.trim(Trim { partition, log_start: note.log_start, bytes: 0 });
        if let Some(change) = note.lineage {
            self.catalog.change_lineage(partition, change);
            self.catalog_is_changed = true;
        }
        if let Some(keys) = note.forgets {
            if self.catalog.phase(partition) != Phase::Gone && keys.last.is_none() {
                return Err(format!("partition {partition} is to be removed, and has not left"));
            }
            // A later commit would put keys back into the index.
            self.abort_all(partition);
            self.forget(collection, partition, &keys);
        }
        Ok(AppliedFrame {
            collection,
            records: 0,
            bytes: 0,
            partition,
            base_offset,
            replaced: None,
            existed: RecordSet::default(),
        })
    }

    /// Returns whether another partition uses the key index of a partition.
    pub(crate) fn shares_index(&self, collection: u32, partition: u32) -> bool {
        let mut hosted = self.by_collection.range((collection, 0)..=(collection, u32::MAX));
        self.has_index(collection) && hosted.any(|(_, other)| *other != partition)
    }

    fn forget(&mut self, collection: u32, partition: u32, KeySpan { after, last }: &KeySpan) {
        // The last partition takes the whole index with it.
        let is_needed = last.is_some() || self.shares_index(collection, partition);
        if let Some(index) = self.indexes.get_mut(&collection).filter(|_| is_needed) {
            let to = last.as_deref().map_or(Bound::Unbounded, Bound::Included);
            let (mut all, mut key, mut own) =
                (index.tree.root().range(Bound::Excluded(after), to), Vec::new(), Vec::new());
            while let Some(leaf) = all.next_into(&mut key) {
                if leaf.partition == partition {
                    own.push((key.clone(), leaf.expires_ms));
                }
            }
            // While a reader holds the root, each page that changes is copied.
            drop(all);
            let before = index.bytes();
            for (key, expires_ms) in own {
                index.tree.remove(&key);
                index.due.remove(&key, expires_ms);
            }
            self.index_bytes = self.index_bytes + index.bytes() - before;
            if index.mark_changed() {
                self.changed_indexes.push(collection);
            }
        }
        if last.is_none() {
            self.catalog.remove_partition(partition);
            self.catalog_is_changed = true;
            self.remove_partition(partition);
        }
    }

    /// Returns whether the tombstone of a key can be appended to the partition of its latest record, or to the child
    /// whose annex has that record.
    pub(crate) fn is_at_home(&self, partition: u32, key: &[u8]) -> bool {
        self.catalog.role(owner_of(partition)).is_none_or(|role| {
            // In a mirror, the tombstone would take one of the source's offsets.
            role.phase().is_served()
                && role.contains(key)
                && (!role.is_mirror || bug!(MirrorExpiresKeys))
        })
    }
}
