//! A sweep removes every removable record from the segments before a boundary, however few these records are.
//!
//! Its driver seals the active segment, gets an entry into the next one, and takes a checkpoint. It then takes the steps of
//! [`Shard::sweep`], which first mark and then rewrite. A second checkpoint removes the replaced files. The usual cleaning
//! continues between the steps, and removes the same records from the segments that it takes.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Weak, atomic::Ordering},
};

use super::{CleanStep, Marked, Shard, choose::choose};
use crate::{
    StorageError,
    checkpoint::{checkpoint_name, checkpoint_room, is_checkpoint},
    kv::compaction::Rules,
    log::{is_history, segment::parse_any_file_name},
};

/// The segments that a sweep rewrites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SweepScope {
    /// Those with removable records.
    Dirty,
    /// Also those that were never cleaned: their truncated and void entries contain values that nothing counts.
    WholeLog,
}

/// The state of one sweep.
#[derive(Debug)]
pub struct Sweep {
    scope: SweepScope,
    /// The segments of the log from this number on do not take part.
    boundary: u64,
    /// The segments before the boundary, with their sizes, when it began.
    before: BTreeMap<u64, u64>,
    /// When it began, by the clock and by the log's time.
    began_ms: i64,
    log_time_ms: i64,
    /// The numbers of snapshots and of passes when it began.
    installs: u64,
    passes: u64,
    /// By marked partition, how far it is marked; `None` if it cannot be read.
    targets: BTreeMap<u32, Option<Target>>,
    /// The segments that remain to be rewritten, once all marks are made.
    dirty: Option<BTreeSet<u64>>,
    unreadable: Option<String>,
    ending: Option<Ending>,
}

/// How far a sweep marks a partition.
#[derive(Clone, Copy, Debug)]
struct Target {
    lag_ms: u64,
    end: u64,
    /// When the records between `end` and the boundary have left the lag, if there are any.
    lag_ends_ms: Option<i64>,
}

/// The files of a shard after the last step of a sweep.
#[derive(Debug)]
struct Ending {
    segments: BTreeSet<u64>,
    next_history: u64,
    generation: u64,
}

/// The next step of a sweep.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "one is made at a time")]
pub enum SweepStep {
    /// It has made these passes.
    Marked(Marked),
    /// The driver must do this.
    Clean(CleanStep),
    /// Other work of the shard comes first, and will end by itself.
    Busy,
    /// It cannot continue at present.
    Wait(Obstacle),
    /// Only the checkpoint remains.
    Done,
}

/// Why a sweep cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// A segment is held.
    #[error("an open transaction (see prkdb transaction list) or a move still needs a segment")]
    Held,
    /// The rules of compaction are not known.
    #[error("a change of a collection is not complete")]
    Catalogue,
    /// A copy of a segment could fill the disk.
    #[error("there is not enough free disk space for a copy of a segment and {} MiB more", checkpoint_room() >> 20)]
    NoRoom,
    /// A checkpoint or a sidecar has failed.
    #[error("a checkpoint or an index file could not be written")]
    NotWritten,
    /// The sweep cannot end any more.
    #[error("a snapshot of another replica has replaced the log")]
    Replaced,
}

/// The segments that were replaced since a sweep began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rewritten {
    /// Their number.
    pub segments: u64,
    /// Their size.
    pub read_bytes: u64,
    /// The size of the segments that replace them.
    pub written_bytes: u64,
}

impl Sweep {
    /// Returns why removable records remain although the sweep is done.
    pub fn unreadable(&self) -> Option<&str> {
        self.unreadable.as_deref()
    }

    /// Returns the partitions with records within their lag, each with the time at which the last of them leaves it.
    pub fn within_lag(&self) -> impl Iterator<Item = (u32, i64)> {
        let targets = self.targets.iter();
        targets.filter_map(|(partition, target)| Some((*partition, (*target)?.lag_ends_ms?)))
    }

    fn give_up_partition(&mut self, partition: u32, error: &StorageError) {
        self.targets.insert(partition, None);
        self.unreadable = Some(error.to_string());
    }
}

impl Shard {
    /// Lets the log continue in a new segment as soon as one is prepared, and returns the boundary for a sweep.
    ///
    /// # Errors
    /// [`Obstacle::NoRoom`].
    pub fn seal(&self) -> Result<u64, Obstacle> {
        let has_room = self.has_room_for_checkpoint() && !self.disk_is_full();
        has_room.then(|| self.log().seal()).ok_or(Obstacle::NoRoom)
    }

    /// Returns whether a segment must be prepared before the active one can be sealed.
    pub fn waits_to_seal(&self) -> bool {
        self.log().waits_to_seal()
    }

    /// Returns the number of snapshots that this replica has begun to install since the start.
    pub fn installs(&self) -> u64 {
        self.checkpoints().installs
    }

    /// Begins a sweep; `None` until an entry with frames is applied beyond the boundary.
    pub fn begin_sweep(&self, boundary: u64, scope: SweepScope, now_ms: i64) -> Option<Sweep> {
        let installs = self.installs();
        // Apply holds the state until it has published the log's time.
        let state = self.state();
        let stream = self.stream();
        stream.has_reached(boundary).then(|| Sweep {
            scope,
            boundary,
            before: self.segments_before(boundary),
            began_ms: now_ms,
            log_time_ms: state.log_time_ms(),
            installs,
            passes: stream.passes,
            targets: BTreeMap::new(),
            dirty: None,
            unreadable: None,
            ending: None,
        })
    }

    /// Returns the history segments and those before a boundary, with their sizes.
    fn segments_before(&self, boundary: u64) -> BTreeMap<u64, u64> {
        let all = self.segments.sealed_before(u64::MAX).into_iter();
        all.filter(|(number, _)| is_history(*number) || *number < boundary).collect()
    }

    /// Takes or returns the next step of a sweep. `keys_max` and `pace` are those of [`Shard::mark_obsolete`]. Without `may_purge`,
    /// it looks only at the segments before the purge mark. No cleaning may run meanwhile.
    pub fn sweep(
        &self,
        sweep: &mut Sweep,
        may_purge: bool,
        keys_max: usize,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> SweepStep {
        if self.checkpoints().is_installing() || self.installs() != sweep.installs {
            return SweepStep::Wait(Obstacle::Replaced);
        }
        let Some(rules) = self.follow_rules() else { return SweepStep::Wait(Obstacle::Catalogue) };
        self.stream().age_marked_tombstones(self.log_time_ms());
        if let Some(step) = self.mark_for(sweep, &rules, keys_max, pace) {
            sweep.dirty = None;
            return step;
        }
        self.rewrite_for(sweep, may_purge)
    }

    /// Marks each partition up to its lag; `None` if that is done.
    fn mark_for(
        &self,
        sweep: &mut Sweep,
        rules: &BTreeMap<u32, Rules>,
        keys_max: usize,
        pace: &mut dyn FnMut(u64) -> bool,
    ) -> Option<SweepStep> {
        sweep.targets.retain(|partition, target| {
            let lag_ms = rules.get(partition).map(|rules| rules.lag_ms);
            target.is_none_or(|target| Some(target.lag_ms) == lag_ms)
        });
        let (mut due, mut is_held) = (BTreeMap::new(), false);
        for (&partition, rules) in rules {
            if !sweep.targets.contains_key(&partition) {
                match self.target(sweep, partition, rules.lag_ms) {
                    Ok(target) => drop(sweep.targets.insert(partition, Some(target))),
                    Err(error) => sweep.give_up_partition(partition, &error),
                }
            }
            let Some(Some(target)) = sweep.targets.get(&partition) else { continue };
            let stream = self.stream();
            let bounds = stream.bounds(partition);
            if target.end <= bounds.log_start
                || stream.is_marked_to(partition, target.end, sweep.passes)
            {
                continue;
            }
            if target.end > bounds.high_watermark {
                is_held = true;
            } else {
                due.insert(partition, *target);
            }
        }
        if due.is_empty() {
            return is_held.then_some(SweepStep::Wait(Obstacle::Held));
        }
        let marked = self.mark_with(keys_max, pace, &|partition, rules| {
            let target = due.get(&partition).filter(|target| target.lag_ms == rules.lag_ms)?;
            self.stream().pass_to(partition, target.end)
        });
        for (partition, error) in &marked.failed {
            sweep.give_up_partition(*partition, error);
        }
        Some(if marked.passes == 0 { SweepStep::Busy } else { SweepStep::Marked(marked) })
    }

    /// Finds the first batch of a partition that was appended within the lag, or after the boundary.
    fn target(&self, sweep: &Sweep, partition: u32, lag_ms: u64) -> Result<Target, StorageError> {
        let end = self.stream().end_before(partition, sweep.boundary);
        let all = Target { lag_ms, end, lag_ends_ms: None };
        if lag_ms == 0 {
            return Ok(all);
        }
        let cut_ms = sweep.log_time_ms.saturating_sub_unsigned(lag_ms);
        let frames_at = |offset| self.look_up(|stream| stream.frames_in(partition, offset..end, 1));
        let (mut low, mut high) = (self.stream_bounds(partition).log_start, end);
        let last_end = self.end_of_batches_before(partition, end)?;
        let last = (last_end > low).then(|| frames_at(last_end - 1)).transpose()?;
        let last_ms = self.entry_ms(&last.unwrap_or_default())?;
        let Some(last_ms) = last_ms.filter(|ms| *ms > cut_ms) else { return Ok(all) };
        // Append times rise with the offsets.
        while low < high {
            let middle = low.midpoint(high);
            let frames = frames_at(middle)?;
            match frames.frames.first().zip(self.entry_ms(&frames)?) {
                Some((frame, ms)) if ms <= cut_ms => low = frame.next_offset().max(middle + 1),
                _ => high = middle,
            }
        }
        Ok(Target { lag_ms, end: low, lag_ends_ms: Some(last_ms.saturating_add_unsigned(lag_ms)) })
    }

    /// Returns the next cleaning of a sweep whose marks are complete.
    fn rewrite_for(&self, sweep: &mut Sweep, may_purge: bool) -> SweepStep {
        let segments = self.segments_before(sweep.boundary);
        if sweep.dirty.is_none() {
            if !self.weigh() {
                return SweepStep::Busy;
            }
            let numbers: Vec<u64> = segments.keys().copied().collect();
            let (mut dirty, failed) = self.dirty_among(&numbers);
            if sweep.scope == SweepScope::WholeLog {
                let (all, log_id) = (self.segments.written(), self.home().log_id);
                let uncleaned = all.iter().filter(|(segment, _)| segment.may_be_uncleaned(log_id));
                dirty.extend(uncleaned.map(|(segment, _)| segment.number));
            }
            sweep.unreadable = failed.map(|error| error.to_string()).or(sweep.unreadable.take());
            sweep.dirty = Some(dirty);
        }
        let dirty = sweep.dirty.get_or_insert_default();
        dirty.retain(|number| segments.contains_key(number));
        let known = self.checkpoints();
        for number in dirty.extract_if(.., |number| known.unreadable.contains(number)) {
            sweep.unreadable = Some(format!("{} is damaged", self.home().path(number).display()));
        }
        let (generation, must_commit) = (known.generation, known.must_commit());
        let has_failed = known.has_failed();
        drop(known);
        if dirty.is_empty() {
            let next_history = self.next_history.load(Ordering::Relaxed);
            let segments = segments.into_keys().collect();
            sweep.ending = Some(Ending { segments, next_history, generation });
            return SweepStep::Done;
        }
        if must_commit {
            return if has_failed {
                SweepStep::Wait(Obstacle::NotWritten)
            } else {
                SweepStep::Busy
            };
        }
        let (mut candidates, _) = self.candidates(may_purge).unwrap_or_default();
        candidates.retain(|candidate| segments.contains_key(&candidate.number));
        for candidate in &mut candidates {
            candidate.is_dirty = Some(dirty.contains(&candidate.number));
        }
        let Some(run) = choose(&candidates, self.segment_bytes_max) else {
            let is_held = self.held_segments().iter().any(|held| dirty.contains(held));
            return SweepStep::Wait(if is_held { Obstacle::Held } else { Obstacle::NotWritten });
        };
        match self.step_for(&run, &candidates, sweep.installs) {
            Some(CleanStep::Clean(job))
                if self.free_bytes() < job.needed_bytes.saturating_add(checkpoint_room()) =>
            {
                SweepStep::Wait(Obstacle::NoRoom)
            }
            Some(CleanStep::Clean(mut job)) => {
                job.created_ms = Some(sweep.began_ms);
                SweepStep::Clean(CleanStep::Clean(job))
            }
            Some(purge) => SweepStep::Clean(purge),
            None => SweepStep::Wait(Obstacle::Held),
        }
    }

    /// Returns the segments that were replaced since a sweep began, by the sweep or by the usual cleaning.
    pub fn rewritten(&self, sweep: &Sweep) -> Rewritten {
        let now = self.segments_before(sweep.boundary);
        let replaced = || sweep.before.iter().filter(|(number, _)| !now.contains_key(number));
        let added = now.iter().filter(|(number, _)| !sweep.before.contains_key(number));
        Rewritten {
            segments: replaced().map(|_| 1).sum(),
            read_bytes: replaced().map(|(_, bytes)| bytes).sum(),
            written_bytes: added.map(|(_, bytes)| bytes).sum(),
        }
    }

    /// Returns a segment or a checkpoint that a finished sweep has replaced, and that is still in the shard's directory. It syncs
    /// the directory and the ends of the remaining segments, so that nothing deleted returns after a power cut.
    ///
    /// # Errors
    /// Errors of the disk.
    ///
    /// # Panics
    /// If the sweep is not done.
    pub fn left_by(&self, sweep: &Sweep) -> Result<Option<PathBuf>, StorageError> {
        let (ending, home) = (sweep.ending.as_ref().expect("the sweep is done"), self.home());
        let kept = ending.segments.iter().filter(|number| !is_history(**number));
        kept.filter_map(|number| self.segments.get(*number)).try_for_each(|it| it.drop_tail())?;
        let names = home.disk.list(&home.dir).map_err(StorageError::io("list", &home.dir))?;
        home.disk.sync_dir(&home.dir).map_err(StorageError::io("sync", &home.dir))?;
        let current = checkpoint_name(home.log_id, ending.generation)
            ..=checkpoint_name(home.log_id, u64::MAX);
        let is_left = |name: &&str| match parse_any_file_name(name) {
            Some((log_id, number)) => {
                let first_new =
                    if is_history(number) { ending.next_history } else { sweep.boundary };
                log_id != home.log_id || (number < first_new && !ending.segments.contains(&number))
            }
            None => is_checkpoint(name) && !current.contains(&(*name).to_owned()),
        };
        let left = names.iter().filter_map(|name| name.to_str()).find(is_left);
        Ok(left.map(|name| home.dir.join(name)))
    }

    /// Returns whether a backup or another replica still reads a snapshot from before the end of a sweep.
    pub fn is_copied_from_before(&self, sweep: &Sweep) -> bool {
        let generation = sweep.ending.as_ref().map_or(u64::MAX, |ending| ending.generation);
        let known = self.checkpoints();
        known.copied.iter().filter_map(Weak::upgrade).any(|copy| copy.generation <= generation)
    }
}
