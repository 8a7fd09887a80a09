//! The [`Position`]s of a group member, with indexes that make frequent questions cheap for many partitions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
    time::Duration,
};

use tokio::time::Instant;

use super::{
    CollectionPartition,
    position::{Phase, Position},
};

/// Time for the caller to process the last records of a partition before it is released.
const UNDONE: Duration = Duration::from_secs(10);

/// The progress of a member, which its batches and their transactions also update.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedProgress(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    progress: Mutex<Progress>,
    /// A partition must be read again or released, so the member must not wait for the end of its batch.
    has_news: AtomicBool,
}

impl SharedProgress {
    /// Do not drop a batch or call the program while you hold the guard.
    pub(super) fn lock(&self) -> MutexGuard<'_, Progress> {
        self.0.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies an event of a record or a transaction, and wakes the member if it has work as a result.
    pub(super) fn report(&self, of: &CollectionPartition, event: impl FnOnce(&mut Position)) {
        let mut progress = self.lock();
        progress.update(of, event);
        if progress.unsettled.contains(of) {
            self.0.has_news.store(true, Ordering::Relaxed);
            let waiting = progress.waiting.take();
            drop(progress);
            if let Some(waker) = waiting {
                waker.wake();
            }
        }
    }

    pub(super) fn has_news(&self) -> bool {
        self.0.has_news.load(Ordering::Relaxed)
    }

    pub(super) fn clear_news(&self) {
        self.0.has_news.store(false, Ordering::Relaxed);
    }

    /// Wakes the member at the next news.
    pub(super) fn wait(&self, waker: &Waker) {
        self.lock().waiting = Some(waker.clone());
        if self.has_news() {
            waker.wake_by_ref();
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Progress {
    positions: BTreeMap<CollectionPartition, Position>,
    /// Partitions with a forward seek that is not confirmed.
    sought: BTreeSet<CollectionPartition>,
    /// Partitions with an offset to commit.
    uncommitted: BTreeSet<CollectionPartition>,
    /// Partitions with a pending seek, rewind or release.
    unsettled: BTreeSet<CollectionPartition>,
    /// Partitions that were lost before their processed records were committed, and were not assigned again.
    lost: BTreeSet<CollectionPartition>,
    /// A transaction has failed since the last read, which explains the batches that the program drops.
    pub(super) has_failed_transaction: bool,
    /// The sequence number of the member's last request. The node ignores a commit that is not newer than a stored commit.
    pub(super) sequence: u64,
    /// The task that waits for records.
    waiting: Option<Waker>,
    /// When the caller last processed a part of the returned records.
    pub(super) progressed: Option<Instant>,
}

/// Offsets to commit, by collection.
pub(super) type Commits = BTreeMap<Arc<str>, Vec<(u32, u64)>>;

impl Progress {
    /// Starts a new or rewound partition at the group's offset.
    pub(super) fn begin(&mut self, of: &CollectionPartition, offset: u64) {
        self.lost.remove(of);
        self.positions.entry(of.clone()).or_default();
        self.update(of, |position| position.begin(offset));
    }

    pub(super) fn get(&self, of: &CollectionPartition) -> Option<&Position> {
        self.positions.get(of)
    }

    /// Applies an event to a partition; `None` if the member does not have it.
    pub(super) fn update<T>(
        &mut self,
        of: &CollectionPartition,
        event: impl FnOnce(&mut Position) -> T,
    ) -> Option<T> {
        let position = self.positions.get_mut(of)?;
        let result = event(position);
        let is_unsettled = position.phase() != Phase::Reading
            || position.must_rewind()
            || position.to_repeat().is_some()
            || position.revoked.is_some();
        for (index, is_listed) in [
            (&mut self.sought, position.has_unconfirmed_seek()),
            (&mut self.uncommitted, position.to_commit().is_some()),
            (&mut self.unsettled, is_unsettled),
        ] {
            if is_listed {
                // The clone counts a reference.
                index.insert(of.clone());
            } else {
                index.remove(of);
            }
        }
        Some(result)
    }

    pub(super) fn remove(&mut self, of: &CollectionPartition) {
        self.positions.remove(of);
        self.sought.remove(of);
        self.unsettled.remove(of);
        self.lost.extend(self.uncommitted.take(of));
    }

    /// Returns the partitions with a pending seek, rewind or release.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = (&CollectionPartition, &Position)> {
        self.unsettled.iter().filter_map(|of| self.positions.get_key_value(of))
    }

    /// Returns whether a partition is in a phase other than reading, and `is_wanted` accepts that phase.
    pub(super) fn has_phase(&self, is_wanted: impl Fn(Phase) -> bool) -> bool {
        self.unsettled().any(|(_, it)| it.phase() != Phase::Reading && is_wanted(it.phase()))
    }

    /// Confirms the offsets that seeks have skipped.
    pub(super) fn confirm_seeks(&mut self) {
        for of in self.sought.clone() {
            self.update(&of, Position::confirm_seeks);
        }
    }

    /// Returns the offsets that are processed and not committed.
    pub(super) fn commits(&self) -> Commits {
        let mut commits = Commits::new();
        for of in &self.uncommitted {
            if let Some(offset) = self.get(of).and_then(Position::to_commit) {
                // The clone counts a reference.
                commits.entry(Arc::clone(&of.collection)).or_default().push((of.partition, offset));
            }
        }
        commits
    }

    pub(super) fn has_uncommitted(&self) -> bool {
        !self.uncommitted.is_empty() || self.has_lost_commit()
    }

    pub(super) fn has_lost_commit(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Returns the partitions that must start again at the group's offset.
    pub(super) fn failed(&self) -> Vec<CollectionPartition> {
        self.unsettled().filter(|(_, it)| it.must_rewind()).map(|(of, _)| of.clone()).collect()
    }

    /// Returns the partitions with a dropped record, and its offset.
    pub(super) fn dropped(&self) -> Vec<(CollectionPartition, u64)> {
        self.unsettled().filter_map(|(of, it)| Some((of.clone(), it.to_repeat()?))).collect()
    }

    /// Returns the revoked partitions that can be released.
    pub(super) fn finished(&self, now: Instant) -> Vec<CollectionPartition> {
        let is_finished = |position: &Position| {
            position.revoked.is_some_and(|since| {
                let since = self.progressed.map_or(since, |progressed| progressed.max(since));
                let is_busy =
                    position.has_unprocessed() || matches!(position.phase(), Phase::Seeking { .. });
                position.to_commit().is_none() && (!is_busy || now.duration_since(since) >= UNDONE)
            })
        };
        self.unsettled().filter(|(_, it)| is_finished(it)).map(|(of, _)| of.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(number: u32) -> CollectionPartition {
        CollectionPartition { collection: Arc::from("events"), partition: number }
    }

    /// Returns two partitions that were read from 5 to 9. Partition 0 is revoked.
    fn revoked(now: Instant) -> Progress {
        let mut progress = Progress::default();
        for of in [partition(0), partition(1)] {
            progress.begin(&of, 5);
            progress.update(&of, |it| it.hold(1, 5, 9));
            progress.update(&of, |it| it.advance(9));
        }
        progress.update(&partition(0), |it| it.revoked = Some(now));
        progress
    }

    #[test]
    fn revoked_partition_is_released_after_its_commit() {
        let now = Instant::now();
        let mut progress = revoked(now);
        assert!(progress.commits().is_empty() && progress.finished(now).is_empty());
        for number in 0..2 {
            progress.update(&partition(number), |it| it.confirm(1, 5..9));
        }
        assert_eq!(progress.commits()["events"], [(0, 9), (1, 9)]);
        assert!(progress.finished(now + UNDONE).is_empty());
        progress.update(&partition(0), |it| it.committed(9));
        assert_eq!(progress.finished(now), [partition(0)]);
        progress.remove(&partition(0));
        assert!(!progress.has_lost_commit());
        progress.remove(&partition(1));
        assert!(progress.has_lost_commit());
    }

    #[test]
    fn unprocessed_records_delay_a_release_only_while_the_caller_makes_progress() {
        let now = Instant::now();
        let mut progress = revoked(now);
        assert_eq!(progress.finished(now + UNDONE), [partition(0)]);
        progress.progressed = Some(now + UNDONE);
        assert!(progress.finished(now + UNDONE).is_empty());
        assert_eq!(progress.finished(now + 2 * UNDONE), [partition(0)]);
    }
}
