//! Decides on the next cleaning, from the figures of the segments.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use super::{
    CleanJob, CleanStep, Shard, Source,
    choose::{Candidate, choose, make_way, needed_bytes, postpone},
    remaining::keeps_tombstones,
};
use crate::{
    checkpoint::checkpoint_room,
    kv::{catalog::Catalog, compaction::default_tombstone_retention_ms},
    log::{is_history, segment::SEGMENT_HEADER_BYTES},
    stream::{StreamIndex, Tombstones},
};

/// The number of batches after which one look for work weighs no further segment.
const WEIGHED_AT_ONCE: u64 = 1_000_000;
/// The disk is short of room if less is free than so many segments and so many checkpoints take.
const ROOM_FOR: u64 = 4;
/// The sealed segments may have twice the live bytes and so many segments more. Two further ones are not sealed yet.
const SPARE_SEGMENTS: u64 = 2;

impl Shard {
    /// Protects the entries from this index on: their segments are not cleaned. With 0, none is.
    pub fn keep_from(&self, index: u64) {
        self.keep_from.store(index, Ordering::Release);
    }

    /// Returns the next step of cleaning; `None` if none pays off.
    pub fn next_cleaning(&self) -> Option<CleanStep> {
        let step = self.plan_cleaning(true);
        let mut known = self.checkpoints();
        known.is_beyond_bound = step.is_none()
            && !known.retired.is_empty()
            && self.is_beyond_bound(known.retired_bytes());
        step
    }

    /// As [`Shard::next_cleaning`], while the purge mark cannot move: it looks only at the segments before the mark.
    pub fn next_cleaning_without_purge(&self) -> Option<CleanJob> {
        match self.plan_cleaning(false)? {
            CleanStep::Clean(job) => Some(job),
            CleanStep::Purge(_) => None,
        }
    }

    /// Returns whether the entries after an index are worth keeping for a replica that lacks them.
    ///
    /// Their garbage cannot be cleaned meanwhile. It may take as much space as is still free. It may also be as large as the live
    /// data, beyond which a copy of the shard is the shorter way, or as `garbage_bytes_min`.
    pub fn can_keep_after(&self, index: u64, garbage_bytes_min: u64) -> bool {
        if self.bytes_after(index).is_none() || self.lacks_room_to_wait() {
            return false;
        }
        let Some(first) = self.log().segment_of(index + 1) else { return true };
        let (mut kept, mut live) = (0, 0);
        let (sealed, stream) = (self.entry_bytes_before(u64::MAX), self.stream());
        for (number, bytes) in sealed.into_iter().filter(|(it, _)| stream.is_finished(*it)) {
            let garbage = stream.garbage_of(number, bytes).bytes;
            live += bytes.saturating_sub(garbage);
            if number >= first && !is_history(number) {
                kept += garbage;
            }
        }
        drop(stream);
        kept <= live.max(garbage_bytes_min) && kept <= self.free_bytes()
    }

    /// Returns whether the log is larger than its live data allow, with the files that wait for a checkpoint.
    fn is_beyond_bound(&self, retired_bytes: u64) -> bool {
        let (sealed, stream) = (self.entry_bytes_before(u64::MAX), self.stream());
        let finished = sealed.iter().filter(|(number, _)| stream.is_finished(*number));
        let garbage: u64 =
            finished.map(|(number, bytes)| stream.garbage_of(*number, *bytes).bytes).sum();
        let live = sealed.iter().map(|(_, bytes)| bytes).sum::<u64>() - garbage;
        garbage + retired_bytes > live + SPARE_SEGMENTS * self.segment_bytes_max
    }

    fn plan_cleaning(&self, may_purge: bool) -> Option<CleanStep> {
        let has_retired = !self.checkpoints().retired.is_empty();
        let is_short_of_room = has_retired && self.lacks_room_to_wait();
        let installs = {
            let mut known = self.checkpoints();
            known.is_short_of_room = is_short_of_room;
            if known.must_commit() || known.is_installing() {
                return None;
            }
            known.installs
        };
        self.follow_rules()?;
        self.weigh();
        let (mut candidates, tombstones) = self.candidates(may_purge)?;
        postpone(&mut candidates, self.segment_bytes_max, || self.lacks_room_to_wait());
        let run = choose(&candidates, self.segment_bytes_max)
            .or_else(|| Some(vec![make_way(&candidates, &tombstones)?]))?;
        self.step_for(&run, &candidates, installs)
    }

    /// Returns the cleaning of a run, or the purge that must precede it.
    pub(super) fn step_for(
        &self,
        run: &[u64],
        candidates: &[Candidate],
        installs: u64,
    ) -> Option<CleanStep> {
        let log = self.log();
        if let Some(number) = run.iter().rev().find(|number| !log.is_retired(**number)) {
            let purged = log.state().purged.map(|mark| mark.index);
            // A segment may have only truncated entries, and then waits for those before it.
            let last = (0..=*number).rev().find_map(|number| log.last_of(number));
            // If the purge mark is there already, wait for the next checkpoint.
            let up_to = last.filter(|last| purged < Some(last.index));
            return up_to.map(CleanStep::Purge);
        }
        let source = |number: &u64| {
            let segment = self.segments.get(*number)?;
            Some(Source { segment, stretches: log.stretches_in(*number) })
        };
        let sources: Option<Vec<Source>> = run.iter().map(source).collect();
        drop(log);
        let (view, roots) = self.cleaning_view(run)?;
        Some(CleanStep::Clean(CleanJob {
            latest: view.latest_in(roots, run),
            home: self.home(),
            number: self.next_history.fetch_add(1, Ordering::Relaxed),
            installs,
            sources: sources?,
            view,
            garbage_bytes: candidates.iter().map(|candidate| candidate.garbage_bytes).sum(),
            needed_bytes: needed_bytes(candidates, run),
            created_ms: None,
        }))
    }

    /// Returns whether space must be freed now, even if that takes more writes.
    fn lacks_room_to_wait(&self) -> bool {
        let bytes = self.checkpoints().bytes.saturating_add(self.segment_bytes_max);
        self.free_bytes() < bytes.saturating_mul(ROOM_FOR) || self.disk_is_full()
    }

    /// Returns whether the disk has room for a checkpoint that frees no space, such as that of a snapshot.
    pub fn has_room_for_checkpoint(&self) -> bool {
        let bytes = self.checkpoints().bytes;
        self.free_bytes() >= bytes.saturating_add(checkpoint_room())
    }

    pub(super) fn free_bytes(&self) -> u64 {
        let home = self.home();
        home.disk.space(&home.dir).map_or(0, |space| space.free)
    }

    /// Returns the sealed segments before one, each with the bytes of its entries.
    pub(in crate::shard) fn entry_bytes_before(&self, number: u64) -> Vec<(u64, u64)> {
        let mut sealed = self.segments.sealed_before(number);
        for (_, bytes) in &mut sealed {
            *bytes = bytes.saturating_sub(SEGMENT_HEADER_BYTES as u64);
        }
        sealed
    }

    /// Weighs the segments that have changed, as far as the limit allows. The next call continues after them. Returns whether
    /// it has weighed all.
    pub(super) fn weigh(&self) -> bool {
        let mut changed = self.entry_bytes_before(u64::MAX);
        let stream = self.stream();
        changed.retain(|(number, _)| stream.needs_weighing(*number));
        drop(stream);
        let first = self.checkpoints().next_weighed;
        changed.sort_unstable_by_key(|(number, _)| number.wrapping_sub(first));
        let mut batches = 0;
        for (number, bytes) in changed {
            if batches >= WEIGHED_AT_ONCE {
                self.checkpoints().next_weighed = number;
                return false;
            }
            let Some(work) = self.stream().weighing(number, bytes) else { continue };
            let weighed = work.run();
            self.stream().weighed(&work, &weighed);
            batches += weighed.batches;
        }
        true
    }

    /// Returns a lookup of the tombstone retention, in milliseconds, of each partition that the key index compacts.
    pub(super) fn tombstone_retentions(&self, own: &Catalog) -> impl Fn(u32) -> u64 {
        let metadata = self.metadata.load_full();
        let usual_ms = self.tombstone_grace_ms;
        move |partition| {
            let put = own.partitions.get(&partition);
            let row = put.and_then(|put| metadata.as_ref()?.collections.get(&put.collection));
            row.map_or(usual_ms, |row| default_tombstone_retention_ms(row.name.as_str(), usual_ms))
        }
    }

    /// Returns the segments that may be cleaned, in the order of the log, and the state of their tombstones.
    pub(super) fn candidates(&self, may_purge: bool) -> Option<(Vec<Candidate>, Tombstones)> {
        let (applied, _) = self.last_checkpoint()?;
        let keep_from = self.keep_from.load(Ordering::Acquire);
        if keep_from == 0 {
            return None;
        }
        let (resume, kept) = {
            let log = self.log();
            (log.segment_of(applied.index)?, log.segment_of(keep_from))
        };
        let mut sealed = self.entry_bytes_before(resume);
        if !may_purge {
            let log = self.log();
            sealed.truncate(sealed.iter().take_while(|(it, _)| log.is_retired(*it)).count());
        }
        let disposable = self.disposable_segments();
        let mut unreadable = self.checkpoints().unreadable.clone();
        unreadable.append(&mut self.held_segments());
        let now_ms = self.log_time_ms();
        let catalog = self.catalog();
        let tombstones_go = !keeps_tombstones(&catalog);
        let retention_ms = self.tombstone_retentions(&catalog);
        let is_old = |partition, last_ms: i64| {
            last_ms.saturating_add_unsigned(retention_ms(partition)) <= now_ms
        };
        let mut stream = self.stream();
        stream.age_spared(now_ms, &retention_ms);
        let (mut candidates, mut old) = (Vec::new(), BTreeSet::new());
        for (number, bytes) in sealed {
            if Some(number) == kept || !stream.is_finished(number) {
                break;
            }
            let candidate = Candidate {
                has_disposable_damage: disposable.contains(&number),
                ..candidate(&stream, number, bytes, &unreadable)
            };
            let tombstones = tombstones_go.then(|| stream.tombstones_of(number, is_old));
            if tombstones.is_some_and(|it| it.records > 0 && candidate.without(it).is_worth_it()) {
                old.insert(number);
            }
            candidates.push(candidate);
        }
        let tombstones = stream.tombstones_in(&old, is_old);
        for candidate in &mut candidates {
            if let Some(free) = tombstones.free.get(&candidate.number) {
                *candidate = candidate.without(*free);
            }
        }
        Some((candidates, tombstones))
    }
}

/// Returns the figures of a segment without its tombstones.
fn candidate(
    stream: &StreamIndex,
    number: u64,
    bytes: u64,
    unreadable: &BTreeSet<u64>,
) -> Candidate {
    let is_unreadable = unreadable.contains(&number);
    let records = stream.usage_of(number).map_or(0, |it| it.records);
    let garbage = stream.garbage_of(number, bytes);
    Candidate { is_unreadable, ..Candidate::new(number, (records, bytes), garbage) }
}
