//! Marks the obsolete records of compacted partitions, without a key index.
//!
//! A pass reads a partition twice. It notes the last offset of each key among the new records, and then marks every
//! record before that offset. Keys are held as hashes, and their number is limited: the next pass continues.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher as _, BuildHasherDefault, Hasher, RandomState},
    sync::Arc,
};

use prkdb_types::{DecompressLimit, RecordView, Records};

use super::Shard;
use crate::{
    StorageError,
    bug::bug,
    kv::{
        catalog::Catalog,
        compaction::{Rules, marked_partitions},
        state::{DECOMPRESSED_BYTES_MAX, State},
    },
    shard::stream::read_frame,
    stream::{Findings, FrameRef, ObsoleteKind, Pass},
};

/// The number of keys in one pass (`compaction-keys`). Their table takes 50 MiB.
pub const PASS_KEYS_MAX: usize = 1_800_000;
/// The memory of each bucket of that table, together with the half as large table from which it grows.
const BUCKET_BYTES: u64 = 38;
/// The frames of this many bytes are looked up at once.
const PIECE_BYTES: usize = 1 << 20;

/// Returns the memory of a table with so many keys. A table has a power of two of buckets, and fills seven eighths of them.
fn table_bytes(keys: usize) -> u64 {
    let buckets = (keys as u64).saturating_mul(8).div_ceil(7).checked_next_power_of_two();
    buckets.unwrap_or(u64::MAX).max(8).saturating_mul(BUCKET_BYTES)
}

/// Returns how many keys a table may have in so many bytes.
fn keys_in(bytes: u64) -> usize {
    let buckets = 1_u64 << (bytes / BUCKET_BYTES).max(8).ilog2();
    usize::try_from(buckets / 8 * 7).unwrap_or(usize::MAX)
}

/// A round of passes, one for each partition that was due.
#[derive(Debug, Default)]
pub struct Marked {
    /// The number of passes.
    pub passes: usize,
    /// The partitions that could not be read. Each is tried again when it has grown by a segment.
    pub failed: Vec<(u32, StorageError)>,
}

/// Why a pass ended early.
enum Ended {
    Stopped,
    Failed(StorageError),
}

/// The last offset of each key, by a hash of 128 bits. The hash has a random key, so nobody can make keys collide.
#[derive(Default)]
struct LastOffsets {
    hashes: [RandomState; 2],
    offsets: HashMap<[u64; 2], u64, BuildHasherDefault<AlreadyHashed>>,
}

/// Takes the last eight bytes of a hash as they are.
#[derive(Default)]
struct AlreadyHashed(u64);

impl Hasher for AlreadyHashed {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.last_chunk().map_or(self.0, |last| u64::from_ne_bytes(*last));
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl LastOffsets {
    fn hash(&self, key: &[u8]) -> [u64; 2] {
        self.hashes.each_ref().map(|hash| hash.hash_one(key))
    }

    fn note(&mut self, record: &RecordView<'_>) {
        if let Some(key) = record.key {
            self.offsets.insert(self.hash(key), record.offset);
        }
    }

    fn replaces(&self, key: &[u8], offset: u64) -> bool {
        self.offsets.get(&self.hash(key)).is_some_and(|last| *last > offset)
    }
}

impl Shard {
    /// Sets the catalogue of the metadata shard, whose properties say how partitions are compacted.
    pub fn follow_metadata(&self, catalog: Arc<Catalog>) {
        self.metadata.store(Some(catalog));
    }

    /// Returns the rules of the marked partitions; `None` while they are not known.
    pub(super) fn marked_partitions(&self, state: &State) -> Option<BTreeMap<u32, Rules>> {
        marked_partitions(state.catalog(), self.metadata.load().as_deref(), self.tombstone_grace_ms)
    }

    /// Passes changed rules on to the parts that count garbage, and returns all rules.
    pub(super) fn follow_rules(&self) -> Option<BTreeMap<u32, Rules>> {
        let (own, metadata) = (self.catalog(), self.metadata.load_full());
        let marked = marked_partitions(&own, metadata.as_deref(), self.tombstone_grace_ms)?;
        self.stream().follow_rules(&marked);
        let partitions = marked.keys().copied().collect();
        self.state().set_marked(partitions);
        Some(marked)
    }

    /// Makes one pass over each marked partition that is due, with at most `keys_max` keys. `pace` is called with the
    /// bytes read since its last call; it may wait, and returns false to stop. No cleaning may run meanwhile.
    pub fn mark_obsolete(&self, keys_max: usize, pace: &mut dyn FnMut(u64) -> bool) -> Marked {
        self.mark_with(keys_max, pace, &|partition, _| {
            self.stream().next_pass(partition, self.log_time_ms())
        })
    }

    /// As [`Shard::mark_obsolete`], with the passes that `next_pass` returns for a partition and its rules.
    pub(super) fn mark_with(
        &self,
        keys_max: usize,
        pace: &mut dyn FnMut(u64) -> bool,
        next_pass: &dyn Fn(u32, Rules) -> Option<Pass>,
    ) -> Marked {
        let mut marked = Marked::default();
        let installs = || {
            let known = self.checkpoints();
            (!known.is_installing()).then_some(known.installs)
        };
        let Some(began) = installs() else { return marked };
        let rules = self.follow_rules().unwrap_or_default();
        let share = self.share.get().filter(|_| !rules.is_empty());
        let room = share.map(|share| share.reserve_cleaning(table_bytes(keys_max)));
        let keys_max = match &room {
            // Other shards have the memory. The cleaner calls again soon.
            Some(None) => return marked,
            Some(Some(room)) => keys_max.min(keys_in(room.bytes)),
            None => keys_max,
        };
        for (partition, rules) in rules {
            let settled_to = self.settled(partition).map_or(u64::MAX, |settled| settled.before);
            let withdrawn = self.catalog().lineage(partition).map_or(0, |it| it.fingerprint());
            self.stream().follow_lineage(partition, settled_to, withdrawn);
            let Some(pass) = next_pass(partition, rules) else { continue };
            let result = if rules.compacts {
                self.pass(partition, &pass, keys_max, pace)
            } else {
                self.pass_for_withdrawn(partition, &pass, pace)
            };
            // A snapshot of another replica has other segments. The lock keeps it from being prepared meanwhile.
            let known = self.checkpoints();
            if known.is_installing() || known.installs != began {
                break;
            }
            match result {
                Ok(findings) => self.stream().passed(partition, findings),
                Err(Ended::Failed(error)) => marked.failed.push((partition, error)),
                Err(Ended::Stopped) => break,
            }
            marked.passes += 1;
        }
        marked
    }

    fn pass(
        &self,
        partition: u32,
        pass: &Pass,
        keys_max: usize,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Findings, Ended> {
        let (mut last, mut marked_to) = (LastOffsets::default(), pass.end);
        let noted_to = if bug!(LagFromReplacedRecord) {
            self.stream_bounds(partition).high_watermark
        } else {
            pass.end
        };
        self.for_each_record(partition, (pass.new_from, noted_to), pace, |_, record| {
            let is_full = last.offsets.len() >= keys_max;
            if is_full {
                marked_to = record.offset;
            } else {
                last.note(record);
            }
            !is_full
        })?;
        let mut found = Findings { marked_to, ..Findings::default() };
        let withdrawn = self.withdrawn(partition);
        // A child settles only the keys that it still has: for those of its own children, its ancestors may show values.
        let range = self.settled(partition).and(self.catalog().role(partition).cloned());
        self.for_each_record(partition, (pass.log_start, marked_to), pace, |segment, record| {
            // A record without a key is an event, and stays.
            let (Some(key), offset) = (record.key, record.offset) else { return true };
            let is_tombstone = record.value.is_none();
            let can_age = is_tombstone && range.as_ref().is_none_or(|range| range.contains(key));
            let known = pass.known.get(&segment).filter(|known| known.contains(offset));
            let is_final = (can_age && offset < pass.tombstones_before)
                || withdrawn.as_ref().is_some_and(|withdrawn| withdrawn.contains(record))
                || known.is_some_and(|known| known.is_final(offset));
            if is_final || known.is_some() || last.replaces(key, offset) {
                let kind = ObsoleteKind::of(record, is_final);
                found.obsolete.entry(segment).or_default().push(offset, kind);
            } else if can_age {
                found.first_tombstone.get_or_insert(offset);
            }
            true
        })?;
        Ok(found)
    }

    /// Finds the withdrawn records of a partition without compaction.
    fn pass_for_withdrawn(
        &self,
        partition: u32,
        pass: &Pass,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Findings, Ended> {
        let mut found = Findings { marked_to: pass.end, ..Findings::default() };
        let Some(withdrawn) = self.withdrawn(partition) else { return Ok(found) };
        let offsets = (pass.log_start, pass.end.min(withdrawn.before));
        self.for_each_record(partition, offsets, pace, |segment, record| {
            if withdrawn.contains(record) {
                let kind = ObsoleteKind::of(record, true);
                found.obsolete.entry(segment).or_default().push(record.offset, kind);
            }
            true
        })?;
        Ok(found)
    }

    /// Calls `visit` with the records from one offset up to another, and their segments, until it returns false.
    fn for_each_record(
        &self,
        partition: u32,
        (from, to): (u64, u64),
        pace: &mut dyn FnMut(u64) -> bool,
        mut visit: impl FnMut(u64, &RecordView<'_>) -> bool,
    ) -> Result<(), Ended> {
        let mut next = from;
        while next < to {
            // An aborted record replaces nothing.
            let (first, end) = self.stream().visibility.next_run(partition, next, to);
            let frames = self.look_up(|stream| stream.frames_from(partition, first, PIECE_BYTES));
            let frames = frames.map_err(Ended::Failed)?;
            if frames.frames.is_empty() {
                break;
            }
            for frame in
                frames.frames.iter().take_while(|frame| first < end && frame.base_offset < end)
            {
                if !pace(frame.bytes.into()) {
                    return Err(Ended::Stopped);
                }
                let records = self.records_at(frames.segment, frame).map_err(Ended::Failed)?;
                for record in &records {
                    let record = record.map_err(|error| {
                        let reason = format!("partition {partition}: {error}");
                        Ended::Failed(StorageError::Discontinuous {
                            index: frame.base_offset,
                            reason,
                        })
                    })?;
                    if (from..to).contains(&record.offset) && !visit(frames.segment, &record) {
                        return Ok(());
                    }
                }
            }
            next = frames.frames.last().map_or(to, FrameRef::next_offset).min(end);
        }
        Ok(())
    }

    /// Reads a batch and verifies it: a damaged key or offset could make the record of another key look obsolete.
    pub(super) fn records_at(
        &self,
        segment: u64,
        frame: &FrameRef,
    ) -> Result<Records, StorageError> {
        let segment = self.segments.get(segment).ok_or_else(|| StorageError::Discontinuous {
            index: 0,
            reason: format!("segment {segment} is not part of the log"),
        })?;
        let records =
            read_frame(&segment, frame)?.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX));
        records
            .map_err(|error| segment.corrupt(frame.position.into(), "a batch", &error.to_string()))
    }
}
