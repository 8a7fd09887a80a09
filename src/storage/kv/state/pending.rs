//! The keys of open transactions, which wait beside the key index.
//!
//! The later record in the log wins, as it does for a consumer: a record that is indexed drops the earlier pending
//! records of its key.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_types::DecompressLimit;

use super::{DECOMPRESSED_BYTES_MAX, Effects, Index, Lifetime, is_indexed};
use crate::{
    checkpoint::{
        Renumber,
        codec::{Malformed, Put as _, Take},
    },
    kv::tree::Leaf,
    log::{LogPosition, RecordSum, entry::Frame},
};

/// Memory of a pending record beside its key.
const RECORD_BYTES: usize = 160;

#[derive(Clone, Copy, Debug)]
struct Record {
    producer: i64,
    leaf: Leaf,
    is_tombstone: bool,
}

/// The pending records of a collection.
#[derive(Debug, Default)]
pub(super) struct Pending {
    /// In the order of the log.
    by_key: BTreeMap<Bytes, Vec<Record>>,
    pub(super) bytes: usize,
    /// While it is present, the offsets of replaced records are collected here.
    pub(super) replaced: Option<Vec<u64>>,
}

impl Pending {
    pub(super) fn has(&self, key: &[u8]) -> bool {
        self.by_key.contains_key(key)
    }

    /// Returns the expiry of a key's record at a partition and an offset.
    pub(super) fn expiry(&self, key: &[u8], at: (u32, u64)) -> Option<i64> {
        let mut leaves = self.by_key.get(key)?.iter().map(|record| record.leaf);
        leaves.find(|leaf| (leaf.partition, leaf.version) == at).map(|leaf| leaf.expires_ms)
    }

    pub(super) fn keys_with(&self, prefix: &[u8]) -> Vec<Bytes> {
        let keys = self.by_key.range(Bytes::copy_from_slice(prefix)..).map(|(key, _)| key);
        keys.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }

    fn push(&mut self, key: Bytes, record: Record) {
        self.bytes += RECORD_BYTES + key.len();
        self.by_key.entry(key).or_default().push(record);
    }

    /// Removes and returns the records of a key that `range` selects.
    fn take(
        &mut self,
        key: &[u8],
        range: impl FnOnce(&[Record]) -> Option<std::ops::Range<usize>>,
    ) -> Vec<Record> {
        let Some(records) = self.by_key.get_mut(key) else { return Vec::new() };
        let taken: Vec<Record> =
            range(records).map_or_default(|range| records.drain(range).collect());
        if records.is_empty() {
            self.by_key.remove(key);
        }
        self.bytes -= taken.len() * (RECORD_BYTES + key.len());
        taken
    }

    /// Removes the record of a key that a transaction has in a partition, and with `earlier` those before it.
    fn take_own(&mut self, key: &[u8], own: (u32, i64), earlier: bool) -> Vec<Record> {
        self.take(key, |records| {
            let at = records
                .iter()
                .position(|record| (record.leaf.partition, record.producer) == own)?;
            Some(if earlier { 0 } else { at }..at + 1)
        })
    }

    fn note_replaced(
        &mut self,
        records: &[Record],
        successor: (u32, u64),
        mut effects: Option<&mut Effects>,
    ) {
        for Record { leaf, .. } in records {
            if let Some(effects) = &mut effects {
                effects.replace(leaf, successor, 0);
            }
            if let Some(replaced) = &mut self.replaced {
                replaced.push(leaf.version);
            }
        }
    }

    /// Notes that a record was indexed in place of `before`, after all pending ones.
    pub(super) fn overtake(
        &mut self,
        key: &[u8],
        before: Option<Leaf>,
        successor: (u32, u64),
        effects: Option<&mut Effects>,
    ) {
        if let Some(replaced) = &mut self.replaced {
            replaced.extend(before.map(|leaf| leaf.version));
        }
        if !self.by_key.is_empty() {
            let earlier = self.take(key, |records| Some(0..records.len()));
            self.note_replaced(&earlier, successor, effects);
        }
    }

    pub(super) fn abort(&mut self, key: &[u8], own: (u32, i64)) {
        self.take_own(key, own, false);
    }

    pub(super) fn save(&self, to: &mut Vec<u8>) {
        to.put_number(self.by_key.values().map(Vec::len).sum::<usize>() as u64);
        for (key, records) in &self.by_key {
            for Record { producer, leaf, is_tombstone } in records {
                to.put_bytes(key);
                to.put_signed(*producer);
                for number in [leaf.segment, leaf.position, leaf.start, leaf.partition] {
                    to.put_number(number.into());
                }
                to.put_number(leaf.version);
                to.put_signed(leaf.expires_ms);
                to.push((*is_tombstone).into());
            }
        }
    }

    /// Loads records, and calls `found` with the partition, the producer and the key of each.
    pub(super) fn load(
        &mut self,
        from: &mut Take<'_>,
        renumber: Option<&Renumber>,
        mut found: impl FnMut((u32, i64), Bytes) -> Result<(), Malformed>,
    ) -> Result<(), Malformed> {
        for _ in 0..from.count()? {
            let (key, producer) = (Bytes::copy_from_slice(from.bytes()?), from.signed()?);
            let mut leaf = Leaf {
                segment: from.narrow()?,
                position: from.narrow()?,
                start: from.narrow()?,
                partition: from.narrow()?,
                version: from.number()?,
                expires_ms: from.signed()?,
                sum: RecordSum::NONE,
            };
            if let Some(renumber) = renumber {
                leaf.segment = renumber.of_place(leaf.segment, leaf.position)?;
            }
            if !is_indexed(&key) {
                return Err(Malformed);
            }
            found((leaf.partition, producer), key.clone())?;
            self.push(key, Record { producer, leaf, is_tombstone: from.flag()? });
        }
        Ok(())
    }
}

impl Index {
    /// Adds the records of a transaction's batch as pending, and their keys to `keys`.
    pub(super) fn add_pending(
        &mut self,
        (frame, place): (&Frame, LogPosition),
        lifetime: Lifetime<'_>,
        mut effects: Option<&mut Effects>,
        keys: &mut Vec<Bytes>,
    ) -> Result<(), String> {
        let (producer, partition) = (frame.batch.header().producer_id, frame.partition);
        let records = frame.batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX));
        let records = records.map_err(|error| error.to_string())?;
        let mut records = records.iter();
        loop {
            let start = records.position();
            let Some(record) = records.next() else { return Ok(()) };
            let record = record.map_err(|error| error.to_string())?;
            let Some(key) = record.key.filter(|key| is_indexed(key)) else { continue };
            let Some(expires_ms) = lifetime.of(&record) else {
                if let Some(effects) = &mut effects {
                    effects.skip(place.segment, partition, record.offset);
                }
                continue;
            };
            let (key, LogPosition { segment, position }) = (Bytes::copy_from_slice(key), place);
            let earlier = self.pending.take_own(&key, (partition, producer), false);
            self.pending.note_replaced(
                &earlier,
                (partition, record.offset),
                effects.as_deref_mut(),
            );
            if earlier.is_empty() {
                // The clone counts a reference.
                keys.push(key.clone());
            }
            let (version, sum) = (record.offset, RecordSum::NONE);
            let leaf = Leaf { segment, position, start, partition, version, expires_ms, sum };
            self.pending.push(key, Record { producer, leaf, is_tombstone: record.value.is_none() });
        }
    }

    /// Indexes the pending record of a key that a transaction has in a partition. Returns whether it is a tombstone.
    pub(super) fn commit_pending(
        &mut self,
        key: &[u8],
        own: (u32, i64),
        mut effects: Option<&mut Effects>,
    ) -> bool {
        let mut earlier = self.pending.take_own(key, own, true);
        let Some(Record { leaf, is_tombstone, producer }) = earlier.pop() else { return false };
        let before = if is_tombstone { self.tree.remove(key) } else { self.tree.insert(key, leaf) };
        if let Some(before) = before {
            self.due.remove(key, before.expires_ms);
            earlier.push(Record { producer, leaf: before, is_tombstone: false });
        }
        if !is_tombstone {
            self.due.insert(key, leaf.expires_ms);
        } else if let Some(effects) = &mut effects {
            effects.add_tombstone(leaf.segment, leaf.partition);
        }
        self.pending.note_replaced(&earlier, (leaf.partition, leaf.version), effects);
        is_tombstone
    }
}
