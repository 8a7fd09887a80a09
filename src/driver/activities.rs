//! Records the background work of all threads that share a disk, so that the log of a slow sync can name it.
//!
//! A sync that is not slow costs one load of a counter.

use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tracing::warn;

use super::{signal::lock, syncs::Syncs};

/// A sync that takes this long is logged as a warning. The alert `PrkdbSyncSlow` has the same threshold.
const SLOW_SYNC: Duration = Duration::from_millis(100);
/// The shortest time between two warnings, for all shards together.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Background work that competes with syncs for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    Zeroing,
    Allocating,
    Sidecar,
    Checkpoint,
    Snapshot,
    Cleaning,
    Compacting,
    Deleting,
    Scrubbing,
}

impl Activity {
    fn name(self) -> &'static str {
        match self {
            Self::Zeroing => "zeroing a segment",
            Self::Allocating => "allocating a segment",
            Self::Sidecar => "writing a sidecar",
            Self::Checkpoint => "writing a checkpoint",
            Self::Snapshot => "taking or installing a snapshot",
            Self::Cleaning => "cleaning",
            Self::Compacting => "compacting",
            Self::Deleting => "deleting files",
            Self::Scrubbing => "scrubbing",
        }
    }
}

/// The background work of one node, or of one embedded database.
#[derive(Debug, Default)]
pub struct Activities {
    /// The number of jobs that have ended. It orders their ends and the starts of syncs without a clock.
    ends: AtomicU64,
    jobs: Mutex<BTreeMap<Activity, Jobs>>,
    warnings: Mutex<Warnings>,
    /// The syncs with which the jobs compete.
    pub syncs: Syncs,
}

/// The jobs of one activity.
#[derive(Debug, Default)]
struct Jobs {
    running: usize,
    last_end: Mark,
}

#[derive(Debug, Default)]
struct Warnings {
    last_at: Option<Duration>,
    /// Slow syncs without a warning since then.
    skipped: u64,
}

/// A place in the order in which jobs end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(u64);

/// A job, which runs until this is dropped.
#[derive(Debug)]
#[must_use = "the job ends when this is dropped"]
pub struct Running<'a> {
    activities: &'a Activities,
    activity: Activity,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut all = lock(&self.activities.jobs);
        let jobs = all.entry(self.activity).or_default();
        jobs.running -= 1;
        jobs.last_end = Mark(self.activities.ends.fetch_add(1, Ordering::Relaxed) + 1);
    }
}

impl Activities {
    /// Records that a job begins.
    pub fn begin(&self, activity: Activity) -> Running<'_> {
        lock(&self.jobs).entry(activity).or_default().running += 1;
        Running { activities: self, activity }
    }

    /// Runs a job, and records it.
    pub(super) fn run<T>(&self, activity: Activity, job: impl FnOnce() -> T) -> T {
        let _running = self.begin(activity);
        job()
    }

    /// Returns the mark to take before a sync.
    pub(super) fn mark(&self) -> Mark {
        Mark(self.ends.load(Ordering::Relaxed))
    }

    /// Names the activities that have run at any time since the mark.
    pub(super) fn since(&self, mark: Mark) -> String {
        let names: Vec<_> = lock(&self.jobs)
            .iter()
            .filter(|(_, jobs)| jobs.running > 0 || jobs.last_end > mark)
            .map(|(activity, _)| activity.name())
            .collect();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    }

    /// Logs a warning if the sync that began at the mark was slow.
    pub(super) fn warn_if_slow(&self, shard: u32, mark: Mark, took: Duration, now: Duration) {
        if let Some(skipped) = self.admit_warning(took, now) {
            let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
            warn!(shard, ms, meanwhile = self.since(mark), skipped, "slow sync");
        }
    }

    /// If a warning is due, returns the number of slow syncs that got none since the last.
    fn admit_warning(&self, took: Duration, now: Duration) -> Option<u64> {
        if took < SLOW_SYNC {
            return None;
        }
        let mut warnings = lock(&self.warnings);
        if warnings.last_at.is_some_and(|at| now.saturating_sub(at) < WARNING_INTERVAL) {
            warnings.skipped += 1;
            return None;
        }
        warnings.last_at = Some(now);
        Some(std::mem::take(&mut warnings.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_names_the_jobs_that_overlap_it() {
        let activities = Activities::default();
        activities.run(Activity::Checkpoint, || {});
        assert_eq!(activities.since(activities.mark()), "none");

        let ends_during = activities.begin(Activity::Zeroing);
        let _outlasts = activities.begin(Activity::Scrubbing);
        let mark = activities.mark();
        drop(ends_during);
        activities.run(Activity::Deleting, || {});
        assert_eq!(activities.since(mark), "zeroing a segment, deleting files, scrubbing");
        assert_eq!(activities.since(activities.mark()), "scrubbing");
    }

    #[test]
    fn an_activity_lasts_until_its_last_job_ends() {
        let activities = Activities::default();
        let [first, second] = [(); 2].map(|()| activities.begin(Activity::Cleaning));
        drop(first);
        assert_eq!(activities.since(activities.mark()), "cleaning");
        drop(second);
        assert_eq!(activities.since(activities.mark()), "none");
    }

    #[test]
    fn warnings_are_rare_and_count_the_slow_syncs_between_them() {
        let activities = Activities::default();
        let fast = SLOW_SYNC / 2;
        assert_eq!(activities.admit_warning(fast, Duration::ZERO), None);
        assert_eq!(activities.admit_warning(SLOW_SYNC, Duration::ZERO), Some(0));
        for took in [SLOW_SYNC, fast, SLOW_SYNC] {
            assert_eq!(activities.admit_warning(took, WARNING_INTERVAL / 2), None);
        }
        assert_eq!(activities.admit_warning(SLOW_SYNC, WARNING_INTERVAL), Some(2));
        assert_eq!(activities.admit_warning(SLOW_SYNC, WARNING_INTERVAL * 2), Some(0));
    }
}
