//! When a checkpoint is due, and the state that a shard is opened with.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, MutexGuard, PoisonError, TryLockError, Weak},
};

use super::Shard;
use crate::{
    CheckpointDone, CheckpointFinished, CheckpointJob, CheckpointResult, SnapshotVersion,
    StorageError,
    bug::bug,
    checkpoint::Capture,
    disk::Disk,
    log::{
        Entries, LogPosition, Segment,
        entry::{Item, LogId},
        is_history, positions, read_placed, salvage,
    },
    stream::StreamIndex,
};

/// Cleanings get a checkpoint of their own when it frees this many times its size. The same garbage may have caused
/// another checkpoint before it was cleaned, and the two together must not outweigh it.
const FREED_PER_BYTE: u64 = 2;

/// The state of a shard's checkpoints.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The least growth of the log between two checkpoints.
    every_bytes: u64,
    /// The log's growth when the last checkpoint was taken, or attempted.
    grown_bytes: u64,
    /// The log's growth at the last attempt, if that failed.
    failed_at: Option<u64>,
    /// The bytes that the last attempt could have freed.
    tried_garbage_bytes: u64,
    /// The last one's size.
    pub(super) bytes: u64,
    /// The entry at which the last checkpoint was taken.
    pub(super) applied: Option<LogId>,
    /// The number of the last one's manifest.
    pub(super) generation: u64,
    /// The highest that was tried.
    tried_generation: u64,
    /// Whether the log was ever cleaned.
    pub(super) is_cleaned: bool,
    /// Segments that cleanings have replaced, and that the current manifest still names.
    pub(super) retired: Vec<Arc<Segment>>,
    /// Whether the disk had little room when the cleaner last found such segments.
    pub(super) is_short_of_room: bool,
    /// Whether the cleaner has nothing to do, and the log is still larger than its bound.
    pub(super) is_beyond_bound: bool,
    /// The segment with which the cleaner continues to weigh segments.
    pub(super) next_weighed: u64,
    /// Segments that no manifest names any more, kept for reads in progress.
    pub(super) gone: Vec<Arc<Segment>>,
    /// The removed segments that were already in that state at the last check.
    pub(super) going: Vec<Arc<Segment>>,
    /// The snapshot of another replica that is being prepared, if it still is.
    pub(super) installing: Weak<()>,
    /// Counts those that were.
    pub(super) installs: u64,
    /// Snapshots that may be in use.
    pub(super) copied: Vec<Weak<SnapshotVersion>>,
    pub(super) is_under_way: bool,
    /// Segments that cannot be cleaned because they cannot be read.
    pub(super) unreadable: BTreeSet<u64>,
    /// By segment and partition, the offset after the last damaged record that a scrub has found.
    pub(super) damaged: BTreeMap<u64, BTreeMap<u32, u64>>,
    /// Segments whose damaged records were all dropped or trimmed. Cleaning them removes the damage.
    pub(super) disposable: BTreeSet<u64>,
    /// A cleaning stopped half way: the state in memory must not be saved.
    pub(super) is_broken: bool,
}

impl Checkpoints {
    pub(super) fn new(every_bytes: u64) -> Self {
        Self { every_bytes, ..Self::default() }
    }

    /// Returns whether a snapshot of another replica is prepared, and will replace the shard's state.
    pub(super) fn is_installing(&self) -> bool {
        self.installing.strong_count() > 0
    }

    pub(super) fn retired_bytes(&self) -> u64 {
        self.retired.iter().filter_map(|segment| segment.sealed_len()).sum()
    }

    /// Returns whether a checkpoint must free the space of finished cleanings before another begins.
    pub(super) fn must_commit(&self) -> bool {
        let enough = match (self.is_short_of_room, self.is_beyond_bound) {
            (true, _) => 0,
            (false, true) => self.bytes.min(self.every_bytes),
            (false, false) => self.bytes.saturating_mul(FREED_PER_BYTE),
        };
        !self.retired.is_empty() && self.retired_bytes() >= enough
    }

    /// Returns whether the last attempt has failed.
    pub(super) fn has_failed(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Returns the number of the next manifest. No number is used twice: after a failed commit the manifest on disk may
    /// name that checkpoint, so its file must stay unchanged.
    pub(super) fn next_generation(&mut self) -> u64 {
        if !bug!(GenerationTriedTwice) {
            self.tried_generation = self.tried_generation.max(self.generation) + 1;
            return self.tried_generation;
        }
        self.generation + 1
    }

    /// Returns whether to attempt a checkpoint that frees space. After a failure the log must have grown, or there must
    /// be more to free: on a full disk the log does not grow, and dropping a collection is the remedy.
    fn may_try_again(&self, grown_bytes: u64, garbage_bytes: u64) -> bool {
        let pause = self.every_bytes / 16;
        self.failed_at.is_none_or(|at| {
            grown_bytes.saturating_sub(at) >= pause
                || garbage_bytes >= self.tried_garbage_bytes.saturating_add(pause)
        })
    }

    /// Returns why none is begun.
    fn refuses(&self) -> Option<&'static str> {
        match (self.is_broken, self.is_installing()) {
            (true, _) => Some("the shard has failed"),
            (_, true) => Some("a snapshot of another replica is about to be installed"),
            (false, false) => None,
        }
    }

    /// Records that a snapshot of another replica has replaced the whole state.
    pub(super) fn installed(&mut self, grown_bytes: u64, gone: &[Arc<Segment>]) {
        (self.grown_bytes, self.failed_at) = (grown_bytes, None);
        self.is_cleaned = true;
        self.retired.clear();
        self.gone.extend(gone.iter().cloned());
    }
}

impl Shard {
    pub(super) fn checkpoints(&self) -> MutexGuard<'_, Checkpoints> {
        // A panic ends the process, and the guarded data stays consistent until then.
        self.checkpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns work on a checkpoint, if one is due and none is in progress: when the log has grown
    /// by the shard's interval, and by the size of the last checkpoint.
    pub fn next_checkpoint(&self) -> Option<CheckpointJob> {
        let relocation = match self.relocation.try_lock() {
            Err(TryLockError::WouldBlock) if !bug!(CheckpointInRelocation) => return None,
            held => held,
        };
        let mut known = self.checkpoints();
        let grown_bytes = self.log().grown_bytes();
        let due = known.every_bytes.max(known.bytes);
        let is_due = grown_bytes.saturating_sub(known.grown_bytes) >= due;
        let uncovered = self.uncovered_garbage(&known);
        let garbage_bytes = known.retired_bytes() + uncovered;
        // The log does not grow on a full disk, so waiting for more garbage would never end.
        let least_bytes = if self.disk_is_full() { 1 } else { known.every_bytes / 4 };
        let gives_back = known.must_commit() || uncovered >= known.bytes.max(least_bytes);
        let is_worth_it = (gives_back || self.segments.met.is_in_checkpoint())
            && known.may_try_again(grown_bytes, garbage_bytes);
        if !is_due && !is_worth_it {
            return None;
        }
        let job = self.capture(&mut known, grown_bytes, gives_back);
        if job.is_some() {
            known.tried_garbage_bytes = garbage_bytes;
        }
        drop((known, relocation));
        job
    }

    /// Returns the bytes of garbage in the segments after the last checkpoint, which only the next one lets be cleaned.
    fn uncovered_garbage(&self, known: &Checkpoints) -> u64 {
        let last = known.applied.and_then(|applied| self.log().segment_of(applied.index));
        // The records of a segment are counted when they are applied. Until then, all of it would look like garbage.
        let next_index = self.revision() + 1;
        let unapplied = self.log().segment_of(next_index);
        let sealed = self.entry_bytes_before(unapplied.unwrap_or(u64::MAX));
        let above =
            sealed.iter().skip_while(|(number, _)| last.is_some_and(|last| *number != last));
        let stream = self.stream();
        let finished = above.filter(|(number, _)| stream.is_finished(*number));
        finished.map(|(number, bytes)| stream.garbage_of(*number, *bytes).bytes).sum()
    }

    /// Returns work on a checkpoint, whether one is due or not; `None` if the last one has everything that is applied
    /// and synced, or one is in progress. Waits while cleaning updates the key index.
    pub fn checkpoint_now(&self) -> Option<CheckpointJob> {
        let relocation = (!bug!(CheckpointInRelocation)).then(|| self.relocation());
        let mut known = self.checkpoints();
        let grown_bytes = self.log().grown_bytes();
        let job = self.capture(&mut known, grown_bytes, false);
        drop((known, relocation));
        job
    }

    /// Returns the reason why no checkpoint can begin now, if there is one.
    pub fn takes_no_checkpoint(&self) -> Option<&'static str> {
        self.checkpoints().refuses()
    }

    pub(super) fn relocation(&self) -> MutexGuard<'_, ()> {
        self.relocation.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn capture(
        &self,
        known: &mut Checkpoints,
        grown_bytes: u64,
        gives_back: bool,
    ) -> Option<CheckpointJob> {
        if known.is_under_way || known.refuses().is_some() {
            return None;
        }
        let gives_back = gives_back || !known.retired.is_empty();
        // Saving the state takes a while, in which nothing is applied.
        if !self.applied().0.is_some_and(|applied| self.log().is_synced(applied)) {
            return None;
        }
        let (state, next_offsets, bytes_likely, streams) = {
            let state = self.state();
            let saved = state.save()?;
            // After a drop the last checkpoint may be much larger than this one.
            let likely = state.index_bytes().max(if gives_back { 0 } else { known.bytes });
            // Apply holds the state while it adds to the streams: both are of one entry.
            (saved, state.next_offsets(), likely, self.stream().save())
        };
        let has_new_entries = known.applied.is_none_or(|last| state.applied.index > last.index);
        if !has_new_entries && known.retired.is_empty() && !self.segments.met.is_in_checkpoint() {
            return None;
        }
        let log = self.log();
        let plan = log.plan_resume(state.applied)?;
        let (disk, dir, log_id) = log.home();
        known.is_under_way = true;
        Some(CheckpointJob {
            capture: Capture {
                disk,
                dir: dir.to_path_buf(),
                shard: self.number,
                cluster_id: self.cluster_id,
                log_id,
                state,
                next_offsets,
                streams,
                plan,
                generation: known.next_generation(),
                is_cleaned: known.is_cleaned,
                retired: known.retired.len(),
                gives_back,
                bytes_likely,
                grown_bytes,
            },
        })
    }

    /// Records how work on a checkpoint ended. One that failed is due again when the log has grown as much
    /// once more.
    pub fn checkpointed(&self, finished: CheckpointFinished, result: &CheckpointResult) {
        let mut known = self.checkpoints();
        known.is_under_way = false;
        known.grown_bytes = finished.grown_bytes;
        known.failed_at = Some(finished.grown_bytes);
        if let Ok(CheckpointDone::Written { bytes }) = result {
            (known.failed_at, known.is_beyond_bound) = (None, false);
            self.segments.met.set_in_checkpoint(false);
            known.bytes = *bytes;
            known.applied = Some(finished.applied);
            known.generation = finished.generation;
            let gone: Vec<_> = known.retired.drain(..finished.retired).collect();
            known.gone.extend(gone.iter().cloned());
            drop(known);
            self.remove_files(&gone);
            self.log().covered(finished.applied, finished.chain);
        }
    }

    /// Allows another attempt at a checkpoint that frees space, though nothing has changed in the log.
    pub fn retry_checkpoint(&self) {
        self.checkpoints().failed_at = None;
    }

    /// Returns where the last checkpoint was taken, and its size.
    pub fn last_checkpoint(&self) -> Option<(LogId, u64)> {
        let known = self.checkpoints();
        known.applied.map(|applied| (applied, known.bytes))
    }

    /// Returns the number of the last checkpoint's manifest. A cleaning raises it without a new entry.
    pub fn checkpoint_generation(&self) -> u64 {
        self.checkpoints().generation
    }

    /// Maps the sidecars of segments that were not read, and rebuilds missing and outdated ones. Returns the damage of a
    /// segment whose sidecar was missing.
    pub(super) fn restore_streams(&self) -> Result<Option<String>, StorageError> {
        let missing = self.stream().map_sidecars();
        let mut damage = None;
        for number in missing {
            match (self.restore_segment(number), self.segments.get(number)) {
                (Err(error @ StorageError::Corrupt { .. }), Some(segment))
                    if segment.is_sealed() =>
                {
                    self.salvage_segment(&segment)?;
                    damage = Some(error.to_string());
                }
                (restored, _) => restored?,
            }
        }
        let outdated = self.stream().outdated();
        for number in outdated {
            match self.restore_segment(number) {
                // The old tracks still find the undamaged batches.
                Err(StorageError::Corrupt { .. }) => {}
                restored => restored?,
            }
        }
        Ok(damage)
    }

    /// Rebuilds the tracks of a damaged segment, so that only reads of the damaged records fail.
    fn salvage_segment(&self, segment: &Segment) -> Result<(), StorageError> {
        let number = segment.number;
        let stretches = self.log().stretches_in(number);
        let slots: BTreeSet<u64> = self.log().slots_in(number).iter().map(|slot| slot.0).collect();
        let is_live = |id: LogId| {
            let is_here = slots.contains(&id.index)
                || stretches.iter().any(|it| (it.first..=it.last).contains(&id.index));
            is_history(number) || (is_here && !self.log().is_replaced(id))
        };
        let found = salvage(segment, &is_live)?;
        self.stream().restore_salvaged(number, &found);
        Ok(())
    }

    /// Rebuilds the tracks of a segment.
    pub(super) fn restore_segment(&self, number: u64) -> Result<(), StorageError> {
        if is_history(number) {
            return self.restore_history(number);
        }
        let log = self.log();
        let (stretches, slots) = (log.stretches_in(number), log.slots_in(number));
        drop(log);
        let mut entries = Vec::new();
        for stretch in stretches {
            let positions = positions(&self.segments, stretch)?;
            for (index, position) in (stretch.first..=stretch.last).zip(positions.iter()) {
                let place = LogPosition { segment: stretch.segment, position: *position };
                entries.push((read_placed(Some(place), &self.segments, index)?, place));
            }
        }
        for (index, place) in slots {
            entries.push((read_placed(Some(place), &self.segments, index)?, place));
        }
        let placed = entries.iter().map(|(entry, place)| (entry, *place));
        self.stream().restore(number, placed);
        self.write_sidecars();
        Ok(())
    }

    /// Rebuilds the tracks of a history segment.
    fn restore_history(&self, number: u64) -> Result<(), StorageError> {
        let Some(segment) = self.segments.get(number) else { return Ok(()) };
        let mut entries = Entries::of_history(&segment);
        let mut found = Vec::new();
        while let Some((position, _, item)) = entries.next()? {
            if let Item::Entry(entry) = item {
                let place = LogPosition {
                    segment: u32::try_from(number).unwrap_or(u32::MAX),
                    position: u32::try_from(position).unwrap_or(u32::MAX),
                };
                found.push((entry, place));
            }
        }
        let placed = found.iter().map(|(entry, place)| (entry, *place));
        self.stream().restore(number, placed);
        self.write_sidecars();
        Ok(())
    }
}

/// Returns the streams of a log from which nothing is applied.
pub(super) fn no_streams(home: (Arc<dyn Disk>, &Path, u64)) -> StreamIndex {
    let (disk, dir, log_id) = home;
    StreamIndex::new(disk, dir, log_id)
}
