//! Times the syncs of all logs that share a disk, including those that have not returned yet.

use std::{collections::VecDeque, sync::Mutex, time::Duration};

use super::signal::lock;

/// The number of syncs whose durations are kept.
const RECENT: usize = 5;

/// The running and the recent syncs of a disk. All times are those of one monotonic clock.
#[derive(Debug, Default)]
pub struct Syncs(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When each running call began.
    running: Vec<Duration>,
    recent: VecDeque<Duration>,
    last_end: Duration,
}

/// What [`Syncs`] has recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncTimes {
    /// When the oldest running call began.
    pub running_since: Option<Duration>,
    /// The duration of the last sync, or the median of the recent syncs if that is longer.
    pub recent: Duration,
    pub last_end: Duration,
}

/// A call to the disk, which counts as running until this is dropped.
#[derive(Debug)]
#[must_use = "the call ends when this is dropped"]
pub struct DiskCall<'a> {
    syncs: &'a Syncs,
    began: Duration,
    synced: Option<Duration>,
}

impl Syncs {
    /// Records that a call begins.
    pub fn begin(&self, now: Duration) -> DiskCall<'_> {
        lock(&self.0).running.push(now);
        DiskCall { syncs: self, began: now, synced: None }
    }

    pub fn times(&self) -> SyncTimes {
        let state = lock(&self.0);
        let mut sorted = Vec::from(state.recent.clone());
        sorted.sort_unstable();
        let recent = sorted.get(sorted.len() / 2).max(state.recent.back()).copied();
        SyncTimes {
            running_since: state.running.iter().min().copied(),
            recent: recent.unwrap_or_default(),
            last_end: state.last_end,
        }
    }
}

impl DiskCall<'_> {
    /// Ends the call, and counts it as a completed sync.
    pub fn synced(mut self, now: Duration) {
        self.synced = Some(now);
    }
}

impl Drop for DiskCall<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.syncs.0);
        if let Some(place) = state.running.iter().position(|began| *began == self.began) {
            state.running.swap_remove(place);
        }
        if let Some(now) = self.synced {
            if state.recent.len() == RECENT {
                state.recent.pop_front();
            }
            state.recent.push_back(now.saturating_sub(self.began));
            state.last_end = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn oldest_running_call_counts_and_a_failed_call_leaves_no_duration() {
        let syncs = Syncs::default();
        let (first, second) = (syncs.begin(SECOND), syncs.begin(2 * SECOND));
        assert_eq!(syncs.times().running_since, Some(SECOND));
        first.synced(4 * SECOND);
        let times =
            SyncTimes { running_since: Some(2 * SECOND), recent: 3 * SECOND, last_end: 4 * SECOND };
        assert_eq!(syncs.times(), times);
        drop(second);
        assert_eq!(syncs.times(), SyncTimes { running_since: None, ..times });
    }

    #[test]
    fn disk_is_slow_after_one_slow_sync_and_fast_only_after_most_recent_syncs_were() {
        let syncs = Syncs::default();
        let recent = [1, 1, 1, 9, 1, 9, 9, 9, 9, 1, 1, 1].map(|seconds| {
            syncs.begin(Duration::ZERO).synced(seconds * SECOND);
            syncs.times().recent.as_secs()
        });
        assert_eq!(recent, [1, 1, 1, 9, 1, 9, 9, 9, 9, 9, 9, 1]);
    }
}
