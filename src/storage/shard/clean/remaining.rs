//! The records of an entry that cleaning must keep.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_types::{
    DecompressLimit, RecordView, ShardCommand,
    batch::Retained,
    command::{CollectionProperties, PreferredLeader, ShardChange},
};

use super::{
    Shard,
    removed::{Removal, RemovedTombstones},
};
use crate::{
    StorageError,
    bug::bug,
    kv::{
        catalog::{CONTROL_PARTITION, Catalog},
        role::Phase,
        state::{DECOMPRESSED_BYTES_MAX, State, is_indexed, transaction_record},
        tree::Root,
    },
    log::{
        LogPosition,
        entry::{Entry, Frame, Payload, Write, batch_positions},
    },
    stream::{BySegment, StreamIndex, Usage},
};

/// The shard as it was when a cleaning began. Garbage never becomes live again.
#[derive(Debug)]
pub(super) struct CleaningView {
    /// Collections with a key index.
    indexed: BTreeSet<u32>,
    catalog: Catalog,
    partitions: BTreeMap<u32, Hosted>,
    /// The obsolete records of the marked partitions.
    marked: BTreeMap<u32, BySegment>,
    /// By partition, the end of each run of aborted batches, by its first offset.
    aborted: BTreeMap<u32, BTreeMap<u64, u64>>,
}

#[derive(Clone, Copy, Debug)]
struct Hosted {
    collection: u32,
    log_start: u64,
    /// The key index says which of its records are obsolete.
    is_compacted: bool,
    /// Its end for readers, if it is compacted in any way.
    compacted_end: Option<u64>,
    /// Tombstones from this offset on may delete values that a reader has seen.
    tombstones_needed_from: u64,
    /// Tombstones that were appended at this time or before may be removed; none for `None`.
    tombstones_before_ms: Option<i64>,
    /// A split or a move needs its tombstones.
    keeps_tombstones: bool,
    /// The time and the retention that are recorded for a removed tombstone.
    removal: Removal,
}

/// The positions of the keys' latest records in some segments, in order.
#[derive(Debug)]
pub(super) struct Latest(Vec<RecordPlace>);

/// Looks up positions. It needs no search if they are asked for in the order of the log, as they nearly always are.
#[derive(Debug)]
pub(super) struct LatestReader<'a> {
    places: &'a [RecordPlace],
    /// Those before this one are passed.
    next: usize,
    asked: RecordPlace,
}

/// Segment, where the batch begins in it, and where the record begins among the batch's.
type RecordPlace = (u32, u32, u32);

impl Latest {
    pub(super) fn reader(&self) -> LatestReader<'_> {
        LatestReader { places: &self.0, next: 0, asked: RecordPlace::default() }
    }
}

impl LatestReader<'_> {
    fn contains(&mut self, place: RecordPlace) -> bool {
        if place < self.asked {
            self.next = self.places.partition_point(|known| *known < place);
        }
        self.asked = place;
        let passed = self.places.get(self.next..).unwrap_or_default();
        self.next += passed.iter().take_while(|known| **known < place).count();
        self.places.get(self.next) == Some(&place)
    }
}

impl Shard {
    /// Returns the segments that open transactions keep from being cleaned.
    pub(super) fn held_segments(&self) -> BTreeSet<u64> {
        let state = self.state();
        self.stream().held_segments(&state)
    }

    /// Returns the view for the cleaning of a run, and the key indexes; `None` while the rules of compaction are not
    /// known, or if a transaction has just come to hold the run.
    pub(super) fn cleaning_view(&self, run: &[u64]) -> Option<(CleaningView, BTreeMap<u32, Root>)> {
        let state = self.state();
        let rules = self.marked_partitions(&state)?;
        let mut stream = self.stream();
        if stream.held_segments(&state).iter().any(|held| run.contains(held)) {
            return None;
        }
        stream.follow_rules(&rules);
        let marked = rules.keys().map(|partition| (*partition, stream.obsolete(*partition)));
        let default_ms = self.tombstone_retentions(state.catalog());
        let retention_ms = |partition| {
            rules
                .get(&partition)
                .map_or_else(|| default_ms(partition), |it| it.tombstone_retention_ms)
        };
        Some(CleaningView::of((&state, &stream), marked.collect(), retention_ms, run))
    }
}

impl CleaningView {
    /// Returns where a partition began.
    pub(super) fn log_start(&self, partition: u32) -> u64 {
        self.partitions.get(&partition).map_or(0, |hosted| hosted.log_start)
    }

    /// Returns whether the batch that ends at an offset was dropped or trimmed.
    pub(super) fn is_discarded(&self, partition: u32, end: u64) -> bool {
        partition != CONTROL_PARTITION
            && self.partitions.get(&partition).is_none_or(|hosted| end <= hosted.log_start)
    }

    /// Returns where a compacted partition ended: whatever replaces a record later is not before that offset.
    pub(super) fn compacted_end(&self, partition: u32) -> Option<u64> {
        self.partitions.get(&partition)?.compacted_end
    }

    /// Returns the view of a state, and its key indexes.
    fn of(
        (state, stream): (&State, &StreamIndex),
        marked: BTreeMap<u32, BySegment>,
        retention_ms: impl Fn(u32) -> u64,
        run: &[u64],
    ) -> (Self, BTreeMap<u32, Root>) {
        let roots = state.roots();
        let catalog = state.catalog();
        let tombstones_go = !keeps_tombstones(catalog);
        let hosted = catalog.partitions.values().map(|put| {
            let stats = state.partition(put.partition);
            let is_compacted = put.compact && !marked.contains_key(&put.partition);
            let needed_from = || stream.tombstones_needed_from(put.partition, run);
            let (time_ms, retention_ms) = (state.log_time_ms(), retention_ms(put.partition));
            let cut_ms = time_ms.saturating_sub_unsigned(retention_ms);
            let hosted = Hosted {
                collection: put.collection,
                log_start: stats.map_or(0, |stats| stats.log_start),
                is_compacted,
                compacted_end: put.compact.then(|| stream.bounds(put.partition).high_watermark),
                tombstones_needed_from: if is_compacted { needed_from() } else { 0 },
                tombstones_before_ms: tombstones_go.then_some(cut_ms),
                keeps_tombstones: catalog.phase(put.partition) != Phase::Serving,
                removal: Removal { end: 0, time_ms, retention_ms },
            };
            (put.partition, hosted)
        });
        let view = Self {
            indexed: roots.keys().copied().collect(),
            catalog: catalog.clone(),
            partitions: hosted.collect(),
            marked,
            aborted: state.transactions().visibility.aborted(),
        };
        (view, roots)
    }

    /// Returns the collection of a partition that has a key index, and whether that index compacts it.
    pub(super) fn keyed(&self, partition: u32) -> Option<(u32, bool)> {
        let hosted = self.partitions.get(&partition)?;
        let is_indexed = self.indexed.contains(&hosted.collection);
        is_indexed.then_some((hosted.collection, hosted.is_compacted))
    }

    /// Returns the positions of the keys' latest records in some segments, which compaction must keep. One pass over
    /// the indexes is cheaper than to look up each record that was replaced, and the roots are held no longer than
    /// that: while they are held, apply copies each page that it changes.
    pub(super) fn latest_in(&self, roots: BTreeMap<u32, Root>, segments: &[u64]) -> Latest {
        let compacted = self.partitions.values().filter(|hosted| hosted.is_compacted);
        let collections: BTreeSet<u32> = compacted.map(|hosted| hosted.collection).collect();
        let mut segments: Vec<u32> =
            segments.iter().filter_map(|number| u32::try_from(*number).ok()).collect();
        segments.sort_unstable();
        let mut places = Vec::new();
        for root in collections.iter().filter_map(|collection| roots.get(collection)) {
            root.for_each_leaf(|leaf| {
                if segments.binary_search(&leaf.segment).is_ok() {
                    places.push((leaf.segment, leaf.position, leaf.start));
                }
            });
        }
        drop(roots);
        places.sort_unstable();
        Latest(places)
    }

    /// Returns the live part of the entry at a position, if it has any, and counts the tombstones in that part.
    pub(super) fn left_of(
        &self,
        entry: &Entry,
        place: LogPosition,
        latest: &mut LatestReader<'_>,
        (usage, removed): (&mut Usage, &mut RemovedTombstones),
    ) -> Result<Option<Entry>, StorageError> {
        let Payload::Normal(write) = &entry.payload else { return Ok(None) };
        if entry.is_void {
            return Ok(None);
        }
        let mut frames = Vec::new();
        for (frame, position) in write.frames.iter().zip(batch_positions(write)) {
            let place = LogPosition { position: place.position + position, ..place };
            let mut tombstones = 0;
            let left = self.left_of_frame(write, frame, place, (latest, &mut tombstones, removed));
            let left = left.map_err(|error| StorageError::Apply {
                index: entry.id.index,
                reason: error.to_string(),
            })?;
            frames.extend(left);
            if tombstones > 0 {
                usage.add_tombstones(frame.partition, tombstones);
            }
        }
        if frames.is_empty() {
            return Ok(None);
        }
        let write = Write { frames, ..Write::clone(write) };
        // The clone shares the batches.
        Ok(Some(Entry { payload: Payload::Normal(Arc::new(write)), ..entry.clone() }))
    }

    fn left_of_frame(
        &self,
        write: &Write,
        frame: &Frame,
        place: LogPosition,
        (latest, tombstones, removed): (&mut LatestReader<'_>, &mut u64, &mut RemovedTombstones),
    ) -> Result<Option<Frame>, prkdb_types::BatchError> {
        if frame.partition == CONTROL_PARTITION {
            return Ok(describes_catalog(frame, &self.catalog)?.then(|| frame.clone()));
        }
        let aborted = self
            .aborted
            .get(&frame.partition)
            .and_then(|runs| runs.range(..=frame.base_offset).next_back());
        if aborted.is_some_and(|(_, end)| frame.base_offset < *end) {
            return Ok(None);
        }
        let Some(hosted) = self.partitions.get(&frame.partition) else { return Ok(None) };
        if frame.is_note() || frame.base_offset + u64::from(frame.record_count) <= hosted.log_start
        {
            return Ok(None);
        }
        if let Some(marked) = self.marked.get(&frame.partition) {
            return match marked.get(&place.segment.into()) {
                Some(obsolete) => retained(frame, |_, record| {
                    if record.offset < hosted.log_start {
                        return false;
                    }
                    let stays = !obsolete.contains(record.offset)
                        || (hosted.keeps_tombstones && record.value.is_none());
                    if !stays && record.value.is_none() && obsolete.is_final(record.offset) {
                        removed.add(
                            frame.partition,
                            Removal { end: record.offset + 1, ..hosted.removal },
                        );
                    }
                    stays
                }),
                None => Ok(from_offset(frame, hosted.log_start)),
            };
        }
        if !hosted.is_compacted || !self.indexed.contains(&hosted.collection) {
            return Ok(from_offset(frame, hosted.log_start));
        }
        let are_old = hosted.tombstones_before_ms.is_some_and(|cut| write.append_time_ms <= cut);
        let keeps = |start: u32, record: &RecordView<'_>| {
            if record.offset < hosted.log_start {
                return false;
            }
            if !record.key.is_some_and(is_indexed) {
                return true;
            }
            if record.value.is_none() {
                let stays = !are_old || record.offset >= hosted.tombstones_needed_from;
                *tombstones += u64::from(stays);
                if !stays {
                    removed
                        .add(frame.partition, Removal { end: record.offset + 1, ..hosted.removal });
                }
                return stays && !bug!(CleanForgetsTombstones);
            }
            bug!(CleanKeepsReplaced) || latest.contains((place.segment, place.position, start))
        };
        retained(frame, keeps)
    }
}

/// Returns whether a metadata frame describes something that the catalogue still has. The checkpoint has the effects of
/// all metadata records, but `prkdb wal` reads the names of partitions from the log.
fn describes_catalog(frame: &Frame, catalog: &Catalog) -> Result<bool, prkdb_types::BatchError> {
    if transaction_record(frame).is_some() {
        return Ok(false);
    }
    let is_needless = |value: &[u8]| {
        match ShardCommand::parse_record(value).ok().and_then(|command| command.change) {
            Some(ShardChange::CollectionPut(put)) => catalog.is_dropped(put.collection),
            Some(ShardChange::PartitionPut(put)) => catalog.has_removed(put.partition),
            Some(ShardChange::PartitionDrop(drop)) => catalog.has_removed(drop.partition),
            // Later kinds of records look like a trim to older releases.
            Some(ShardChange::Trim(_)) => {
                PreferredLeader::parse_record(value).is_none()
                    && CollectionProperties::parse_record(value)
                        .is_none_or(|it| catalog.is_dropped(it.collection))
            }
            None => false,
        }
    };
    let records = frame.batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX))?;
    Ok(!records.iter().all(|record| record.is_ok_and(|it| it.value.is_some_and(is_needless))))
}

/// Returns whether a split or a move needs tombstones that the key index would let go. All are kept meanwhile.
pub(super) fn keeps_tombstones(catalog: &Catalog) -> bool {
    catalog.reshaping().any(|(put, _)| put.compact && put.key_index)
}

/// Returns a frame without the records before an offset. A Kafka producer's batch that cannot be decoded stays whole, and a sweep
/// reports it.
fn from_offset(frame: &Frame, first: u64) -> Option<Frame> {
    let cut = || retained(frame, |_, record| record.offset >= first).ok();
    (frame.base_offset < first).then(cut).flatten().unwrap_or_else(|| Some(frame.clone()))
}

/// Returns a frame with the records that `keeps` accepts; `None` if there are none.
fn retained(
    frame: &Frame,
    keeps: impl FnMut(u32, &RecordView<'_>) -> bool,
) -> Result<Option<Frame>, prkdb_types::BatchError> {
    Ok(match frame.batch.retain(DecompressLimit::new(DECOMPRESSED_BYTES_MAX), keeps)? {
        Retained::All => Some(frame.clone()),
        Retained::Some(batch) => {
            let Frame { partition, record_count, base_offset, .. } = *frame;
            Some(Frame { partition, record_count, base_offset, batch })
        }
        Retained::None => None,
    })
}
