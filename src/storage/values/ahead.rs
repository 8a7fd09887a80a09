//! Reads ahead for a scan whose compressed batches do not fit into the cache.
//!
//! The leaves of the following keys are sorted in log order. When the scan decompresses a batch, it copies the records of all
//! these leaves from that batch. Each batch is therefore decompressed once for the whole run of keys, and no row waits for
//! a batch other than its own.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use prkdb_types::Records;

use crate::{ReadPool, kv::tree::Leaf, read_pool::ScanShare};

/// The first run is short, because the client may stop reading.
const KEYS_FIRST: usize = 16 << 10;
/// Each run has up to this many times the keys of the previous run.
const GROWTH: usize = 8;
/// Sorting more leaves would block the thread for too long (`scan-ahead-keys`).
const KEYS_MAX: usize = 1 << 20;
/// A run that has fewer keys, because memory is short, still lasts for this many reads.
const READS_MIN: usize = 64;
/// The offset, the timestamp and the length before each copied value.
const COPY_HEADER_BYTES: usize = 20;
const NOT_COPIED: u32 = u32::MAX;

/// The work and the results of some reads.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub(super) decompressed_bytes: usize,
    reads: usize,
    /// The memory that copies of their records would take.
    read_bytes: usize,
}

impl Cost {
    pub(super) fn count_read(&mut self, value_bytes: usize) {
        self.reads += 1;
        self.read_bytes += value_bytes + COPY_HEADER_BYTES;
    }

    /// Returns whether most decompressed bytes were not needed. That is not so for keys that were written in order.
    pub(super) fn is_wasteful(&self) -> bool {
        self.decompressed_bytes > 2 * self.read_bytes
    }
}

/// The run of keys that a scan reads next.
#[derive(Debug)]
pub(super) struct Ahead {
    /// In log order.
    wanted: Vec<Wanted>,
    /// It never grows beyond its capacity, which `memory` counts.
    copies: Vec<u8>,
    /// Whether a record did not fit into `copies`.
    is_full: bool,
    reads_left: usize,
    /// The expected size of a copy.
    copy_bytes: usize,
    memory: ScanShare,
}

#[derive(Debug)]
struct Wanted {
    /// The segment, the position of the batch, and the start of the record.
    place: (u32, u32, u32),
    /// The position in [`Ahead::copies`].
    copy: u32,
}

fn place_of(leaf: Leaf) -> (u32, u32, u32) {
    (leaf.segment, leaf.position, leaf.start)
}

impl Ahead {
    /// Returns an empty run.
    pub(super) fn new(pool: &Arc<ReadPool>) -> Self {
        let (wanted, copies, memory) = (Vec::new(), Vec::new(), ScanShare::new(pool));
        Self { wanted, copies, is_full: false, reads_left: 0, copy_bytes: 0, memory }
    }

    /// Returns whether the scan should begin another run.
    pub(super) fn is_over(&self) -> bool {
        self.reads_left == 0 || self.is_full || self.memory.is_unfair()
    }

    /// Returns the next run. `cost` is that of the reads before it.
    pub(super) fn renewed(self, leaves: impl Iterator<Item = Leaf>, cost: Cost) -> Self {
        let Self { wanted, copies, is_full, copy_bytes, mut memory, .. } = self;
        let keys_max = (wanted.len() * GROWTH).clamp(KEYS_FIRST, KEYS_MAX);
        drop((wanted, copies));
        let mean = cost.read_bytes / cost.reads.max(1);
        let copy_bytes = (mean + mean / 8).max(if is_full { 2 * copy_bytes } else { 0 });
        let copy_bytes = copy_bytes.min(NOT_COPIED as usize / 2);
        let key_bytes = copy_bytes + size_of::<Wanted>();
        let keys = memory.reserve((keys_max * key_bytes).min(NOT_COPIED as usize)) / key_bytes;
        let mut wanted = Vec::with_capacity(keys);
        let leaves = leaves.take(keys);
        wanted.extend(leaves.map(|leaf| Wanted { place: place_of(leaf), copy: NOT_COPIED }));
        wanted.sort_unstable_by_key(|wanted| wanted.place);
        let (copies, reads_left) =
            (Vec::with_capacity(keys * copy_bytes), wanted.len().max(READS_MIN));
        Self { wanted, copies, is_full: false, reads_left, copy_bytes, memory }
    }

    fn find(&self, leaf: Leaf) -> Option<&Wanted> {
        let at = self.wanted.binary_search_by_key(&place_of(leaf), |wanted| wanted.place);
        self.wanted.get(at.ok()?)
    }

    /// Counts a read. Returns the offset, the timestamp and the value of its record, if that was copied.
    pub(super) fn take(&mut self, leaf: Leaf) -> Option<((u64, i64), &[u8])> {
        self.reads_left = self.reads_left.saturating_sub(1);
        let mut copy = self.copies.get(self.find(leaf)?.copy as usize..)?;
        let stamp = (copy.get_u64_ne(), copy.get_i64_ne());
        let len = copy.get_u32_ne();
        Some((stamp, copy.get(..len as usize)?))
    }

    /// Copies the wanted records from the verified batch of a leaf. Returns false if that leaf is not part of the run.
    pub(super) fn copy_from(&mut self, leaf: Leaf, records: &Records) -> bool {
        if self.find(leaf).is_none() {
            return false;
        }
        let (first, last) =
            ((leaf.segment, leaf.position, 0), (leaf.segment, leaf.position, u32::MAX));
        let before = self.wanted.partition_point(|wanted| wanted.place < first);
        let own = self.wanted.iter_mut().skip(before).take_while(|wanted| wanted.place <= last);
        for wanted in own.filter(|wanted| wanted.copy == NOT_COPIED) {
            // If a record is not copied, its own read reports the error.
            let Ok(record) = records.get_at(wanted.place.2) else { continue };
            let Some(value) = record.value else { continue };
            let free = self.copies.capacity() - self.copies.len();
            if COPY_HEADER_BYTES + value.len() <= free
                && let Ok(at) = u32::try_from(self.copies.len())
                && let Ok(len) = u32::try_from(value.len())
            {
                wanted.copy = at;
                self.copies.put_u64_ne(record.offset);
                self.copies.put_i64_ne(record.timestamp_ms);
                self.copies.put_u32_ne(len);
                self.copies.put_slice(value);
            } else {
                self.is_full = true;
            }
        }
        true
    }
}
