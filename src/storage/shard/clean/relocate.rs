//! Points the key index at the copies that a cleaning has made.
//!
//! The log has keys in any order, so each lookup would wait for memory, and copy a page while a reader holds the root.
//! In the order of the keys, a page is fetched and copied once for all its keys.

use std::{collections::BTreeMap, ops::Range};

use prkdb_types::{BatchError, DecompressLimit};

use super::{CleaningView, Shard};
use crate::{
    StorageError,
    bug::bug,
    kv::{
        state::{DECOMPRESSED_BYTES_MAX, is_indexed},
        tree::common_len,
    },
    log::{
        Entries, Segment,
        entry::{Entry, Item, Payload, batch_positions},
    },
};

/// The number of keys that are relocated in one step, while apply waits.
const KEYS_AT_ONCE: usize = 256;
/// Memory for the keys that are sorted together. Tests of this crate fill it with a few keys.
const SORTED_BYTES_MAX: usize = if cfg!(test) { 1 << 10 } else { 32 << 20 };

/// A copied record that has a key and a value.
#[derive(Clone, Debug)]
struct Copied {
    /// Eight bytes of its key, after those that all keys share: most comparisons need no more.
    head: u64,
    /// Where its key is in [`Copies::keys`].
    key: Range<u32>,
    partition: u32,
    offset: u64,
    /// Where its batch begins in the segment, and where it begins among the batch's records.
    position: u32,
    start: u32,
}

/// Copied records, with their keys in one buffer.
#[derive(Debug, Default)]
struct Copies {
    keys: Vec<u8>,
    records: Vec<Copied>,
}

fn key_in<'a>(keys: &'a [u8], copied: &Copied) -> &'a [u8] {
    keys.get(copied.key.start as usize..copied.key.end as usize).expect("the key was pushed")
}

impl Copies {
    fn push(&mut self, key: &[u8], (partition, offset): (u32, u64), (position, start): (u32, u32)) {
        let end = |keys: &[u8]| u32::try_from(keys.len()).expect("full copies are relocated");
        let first = end(&self.keys);
        self.keys.extend_from_slice(key);
        let key = first..end(&self.keys);
        self.records.push(Copied { head: 0, key, partition, offset, position, start });
    }

    fn bytes(&self) -> usize {
        self.keys.len() + size_of_val(self.records.as_slice())
    }

    /// Sorts the records by key. The order affects only the speed.
    fn sort(&mut self) {
        let Self { keys, records } = self;
        let Some(first) = records.first().map(|first| key_in(keys, first)) else { return };
        let shared = records.iter().map(|it| common_len(first, key_in(keys, it))).min();
        for copied in records.iter_mut() {
            let rest = key_in(keys, copied).iter().skip(shared.unwrap_or(0));
            let mut head = [0; 8];
            head.iter_mut().zip(rest).for_each(|(to, byte)| *to = *byte);
            copied.head = u64::from_be_bytes(head);
        }
        records.sort_unstable_by(|one, other| {
            one.head.cmp(&other.head).then_with(|| key_in(keys, one).cmp(key_in(keys, other)))
        });
    }
}

/// The relocation of one history segment.
struct Relocation<'a> {
    shard: &'a Shard,
    view: &'a CleaningView,
    run: &'a [u64],
    segment: u32,
    copies: Copies,
    replaced: BTreeMap<u32, u64>,
}

impl Shard {
    /// Points the key index at a history segment, for each key that still points at a source
    /// segment. Returns how many of its records are not the latest of their keys any more, by partition.
    pub(super) fn relocate(
        &self,
        view: &CleaningView,
        run: &[u64],
        segment: &Segment,
        between: &mut dyn FnMut(),
    ) -> Result<BTreeMap<u32, u64>, StorageError> {
        let mut relocation = Relocation {
            shard: self,
            view,
            run,
            segment: u32::try_from(segment.number).unwrap_or(u32::MAX),
            copies: Copies::default(),
            replaced: BTreeMap::new(),
        };
        let room = self.share.get().and_then(|share| share.sorted_bytes_max().try_into().ok());
        let bytes_max = room.unwrap_or(usize::MAX).min(SORTED_BYTES_MAX);
        let mut entries = Entries::of_history(segment);
        while let Some((position, header, item)) = entries.next()? {
            let Item::Entry(Entry { payload: Payload::Normal(write), .. }) = item else { continue };
            let position = u32::try_from(position).unwrap_or(u32::MAX);
            let failed = |error: BatchError| StorageError::Apply {
                index: header.index,
                reason: error.to_string(),
            };
            let frames = write.frames.iter().zip(batch_positions(&write));
            for (frame, at) in frames.filter(|(frame, _)| view.keyed(frame.partition).is_some()) {
                let limit = DecompressLimit::new(DECOMPRESSED_BYTES_MAX);
                let records = frame.batch.records(limit).map_err(failed)?;
                let mut records = records.iter();
                while let (start, Some(record)) = (records.position(), records.next()) {
                    let record = record.map_err(failed)?;
                    let key = record.key.filter(|key| is_indexed(key));
                    let (Some(key), Some(_)) = (key, record.value) else { continue };
                    let version = (frame.partition, record.offset);
                    relocation.copies.push(key, version, (position + at, start));
                    if relocation.copies.bytes() >= bytes_max {
                        relocation.point(between);
                    }
                }
            }
        }
        relocation.point(between);
        Ok(relocation.replaced)
    }
}

impl Relocation<'_> {
    /// Relocates the keys that were collected, and forgets them.
    fn point(&mut self, between: &mut dyn FnMut()) {
        self.copies.sort();
        let Copies { keys, records } = &mut self.copies;
        for step in records.chunks(KEYS_AT_ONCE) {
            let mut state = self.shard.state();
            for copied @ &Copied { partition, offset, position, start, .. } in step {
                let Some((collection, is_compacted)) = self.view.keyed(partition) else { continue };
                let (key, to) = (key_in(keys, copied), (self.segment, position, start));
                let is_latest = !bug!(CleanForgetsKeys)
                    && state.relocate(collection, key, (partition, offset), self.run, to);
                if is_compacted && !is_latest {
                    *self.replaced.entry(partition).or_default() += 1;
                }
            }
            self.shard.publish(&mut state);
            drop(state);
            between();
        }
        keys.clear();
        records.clear();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn copies_are_sorted_by_key_whatever_the_keys_share(
            prefix in prop::collection::vec(any::<u8>(), 0..20),
            ends in prop::collection::vec(prop::collection::vec(0..2_u8, 0..12), 0..40),
        ) {
            let mut given: Vec<(Vec<u8>, u64)> =
                ends.iter().map(|end| [&prefix[..], end].concat()).zip(0..).collect();
            let mut copies = Copies::default();
            given.iter().for_each(|(key, offset)| copies.push(key, (1, *offset), (0, 0)));
            copies.sort();
            let with_key = |it: &Copied| (key_in(&copies.keys, it).to_vec(), it.offset);
            let mut found: Vec<_> = copies.records.iter().map(with_key).collect();
            prop_assert!(found.is_sorted_by_key(|(key, _)| key));
            found.sort();
            given.sort();
            prop_assert_eq!(found, given);
        }
    }
}
