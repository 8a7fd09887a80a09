//! Progress of a group member in its partitions: pure state.
//!
//! Each partition has three offsets: records before them were returned, processed and committed. A partition can be
//! released once all three are equal, or after a time limit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::CollectionPartition;

/// Time for the caller to process the last records of a partition before it is released.
const UNDONE: Duration = Duration::from_secs(10);

/// Progress in all partitions. The sets make frequent questions cheap with many partitions.
#[derive(Debug, Default)]
pub(super) struct Progress {
    partitions: BTreeMap<CollectionPartition, PartitionProgress>,
    /// Partitions with records that were returned and not processed.
    undone: BTreeSet<CollectionPartition>,
    /// Partitions with records that were processed and not committed.
    uncommitted: BTreeSet<CollectionPartition>,
    /// Number of partitions that others are to get.
    revoked: usize,
    /// When the caller last processed a part of the returned records.
    progressed: Option<Instant>,
}

/// Progress in one partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionProgress {
    /// The next offset to return.
    pub(super) next: u64,
    /// Records before this offset were processed.
    pub(super) done: u64,
    committed: u64,
    pub(super) is_paused: bool,
    /// Since when another member waits for it.
    revoked: Option<Instant>,
}

/// Offsets to commit, by collection.
pub(super) type Commits = BTreeMap<Arc<str>, Vec<(u32, u64)>>;

impl Progress {
    /// Adds a partition, at its committed offset.
    pub(super) fn begin(&mut self, partition: CollectionPartition, offset: u64) {
        self.remove(&partition);
        let progress = PartitionProgress {
            next: offset,
            done: offset,
            committed: offset,
            is_paused: false,
            revoked: None,
        };
        self.partitions.insert(partition, progress);
    }

    pub(super) fn get(&self, partition: &CollectionPartition) -> Option<&PartitionProgress> {
        self.partitions.get(partition)
    }

    pub(super) fn has_unprocessed(&self, partition: &CollectionPartition) -> bool {
        self.get(partition).is_some_and(|it| it.done < it.next)
    }

    /// Pauses or continues a partition; returns whether that changes anything.
    pub(super) fn pause(&mut self, partition: &CollectionPartition, is_paused: bool) -> bool {
        let progress = self.partitions.get_mut(partition);
        progress.is_some_and(|it| std::mem::replace(&mut it.is_paused, is_paused) != is_paused)
    }

    pub(super) fn partitions(&self) -> impl Iterator<Item = &CollectionPartition> {
        self.partitions.keys()
    }

    /// Records that everything before `next` was returned.
    pub(super) fn hand_out(&mut self, partition: &CollectionPartition, next: u64) {
        if let Some(progress) = self.partitions.get_mut(partition) {
            progress.next = next;
            if progress.done != next {
                // The clone counts a reference.
                self.undone.insert(partition.clone());
            }
        }
    }

    /// Records that all returned records were processed.
    pub(super) fn finish(&mut self) {
        for partition in std::mem::take(&mut self.undone) {
            if let Some(progress) = self.partitions.get_mut(&partition) {
                progress.done = progress.next;
                self.uncommitted.insert(partition);
            }
        }
    }

    /// Records that the returned records of a partition before `offset` were processed. A caller that makes progress gets
    /// more time before any partition is released, because its records may wait behind those of others.
    pub(super) fn finish_before(
        &mut self,
        partition: &CollectionPartition,
        offset: u64,
        now: Instant,
    ) {
        let progress = self.partitions.get_mut(partition);
        if let Some(progress) = progress.filter(|it| it.done < offset && offset <= it.next) {
            progress.done = offset;
            self.progressed = Some(now);
            // The clone counts a reference.
            self.uncommitted.insert(partition.clone());
        }
    }

    /// Continues at another offset, which is committed next.
    pub(super) fn seek(&mut self, partition: &CollectionPartition, offset: u64) {
        if let Some(progress) = self.partitions.get_mut(partition) {
            (progress.next, progress.done) = (offset, offset);
            // A transaction may have changed the committed offset without the member's knowledge.
            progress.committed = u64::MAX;
            self.undone.remove(partition);
            // The clone counts a reference.
            self.uncommitted.insert(partition.clone());
        }
    }

    /// Returns offsets that are processed and not committed.
    pub(super) fn commits(&self) -> Commits {
        let mut commits = Commits::new();
        for of in &self.uncommitted {
            let progress = self.partitions.get(of).filter(|it| it.done != it.committed);
            if let Some(progress) = progress {
                // The clone counts a reference.
                let offsets = commits.entry(Arc::clone(&of.collection)).or_default();
                offsets.push((of.partition, progress.done));
            }
        }
        commits
    }

    /// Records the committed offsets.
    pub(super) fn commit(&mut self, collection: &Arc<str>, offsets: &[(u32, u64)]) {
        for (partition, offset) in offsets {
            // The clone counts a reference.
            let of =
                CollectionPartition { collection: Arc::clone(collection), partition: *partition };
            if let Some(progress) = self.partitions.get_mut(&of) {
                progress.committed = *offset;
                if progress.done == *offset {
                    self.uncommitted.remove(&of);
                }
            }
        }
    }

    /// Records that a transaction has processed and committed everything before `offset`.
    pub(super) fn commit_processed(&mut self, partition: &CollectionPartition, offset: u64) {
        let progress = self.partitions.get_mut(partition);
        if let Some(progress) = progress.filter(|it| (it.done..=it.next).contains(&offset)) {
            (progress.done, progress.committed) = (offset, offset);
        }
    }

    /// Records since when another member waits for a partition, or `None`; returns whether that changes anything.
    pub(super) fn revoke(
        &mut self,
        partition: &CollectionPartition,
        since: Option<Instant>,
    ) -> bool {
        match self.partitions.get_mut(partition) {
            Some(progress) if progress.revoked.is_some() != since.is_some() => {
                progress.revoked = since;
                self.revoked = match since {
                    Some(_) => self.revoked + 1,
                    None => self.revoked - 1,
                };
                true
            }
            _ => false,
        }
    }

    /// Returns whether some partition has to be released.
    pub(super) fn has_revoked(&self) -> bool {
        self.revoked > 0
    }

    /// Removes and returns the partitions that can be released.
    pub(super) fn take_finished(&mut self, now: Instant) -> Vec<CollectionPartition> {
        let is_finished = |progress: &PartitionProgress| {
            progress.revoked.is_some_and(|since| {
                let since = self.progressed.map_or(since, |progressed| progressed.max(since));
                let is_given_up = now.duration_since(since) >= UNDONE;
                progress.done == progress.committed
                    && (progress.next == progress.done || is_given_up)
            })
        };
        let finished = self.partitions.iter().filter(|(_, progress)| is_finished(progress));
        let finished: Vec<CollectionPartition> = finished.map(|(of, _)| of.clone()).collect();
        for partition in &finished {
            self.remove(partition);
        }
        finished
    }

    /// Removes a partition.
    pub(super) fn remove(&mut self, partition: &CollectionPartition) {
        if let Some(removed) = self.partitions.remove(partition) {
            self.revoked -= usize::from(removed.revoked.is_some());
            self.undone.remove(partition);
            self.uncommitted.remove(partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(number: u32) -> CollectionPartition {
        CollectionPartition { collection: Arc::from("events"), partition: number }
    }

    #[test]
    fn what_is_done_is_committed_and_only_then_let_go() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        progress.begin(partition(0), 5);
        progress.begin(partition(1), 7);
        progress.hand_out(&partition(0), 9);
        assert!(progress.commits().is_empty(), "it is not done");
        assert!(
            progress.revoke(&partition(0), Some(now)) && progress.revoke(&partition(1), Some(now))
        );
        assert!(!progress.revoke(&partition(1), Some(now)));
        assert_eq!(progress.take_finished(now), [partition(1)], "nothing of it was handed out");
        progress.finish();
        let collection = Arc::from("events");
        assert_eq!(progress.commits(), Commits::from([(Arc::clone(&collection), vec![(0, 9)])]));
        assert!(progress.take_finished(now).is_empty(), "it is not committed");
        progress.commit(&collection, &[(0, 9)]);
        assert_eq!(progress.take_finished(now), [partition(0)]);
    }

    #[test]
    fn others_do_not_wait_for_ever_for_what_is_never_done() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        progress.begin(partition(0), 5);
        progress.hand_out(&partition(0), 9);
        progress.revoke(&partition(0), Some(now));
        assert!(progress.take_finished(now).is_empty());
        assert_eq!(progress.take_finished(now + UNDONE), [partition(0)]);
    }

    #[test]
    fn progress_delays_the_release_of_unprocessed_records() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        progress.begin(partition(0), 5);
        progress.hand_out(&partition(0), 9);
        progress.revoke(&partition(0), Some(now));
        progress.begin(partition(1), 5);
        progress.hand_out(&partition(1), 9);
        progress.finish_before(&partition(1), 6, now + UNDONE);
        assert!(progress.take_finished(now + UNDONE).is_empty());
        assert_eq!(progress.take_finished(now + 2 * UNDONE), [partition(0)]);
    }

    #[test]
    fn an_offset_that_was_sought_is_committed_though_it_lies_before() {
        let mut progress = Progress::default();
        progress.begin(partition(0), 5);
        progress.seek(&partition(0), 2);
        assert_eq!(progress.commits().into_values().next(), Some(vec![(0, 2)]));
    }
}
