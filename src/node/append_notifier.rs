//! Wakes readers when partitions of a shard grow.
//!
//! Apply reports which partitions got records. A subscriber is woken once, only for its own partitions, and takes the
//! set of those that grew.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use prkdb_driver::signal::lock;
use tokio::sync::Notify;

/// The subscribers of each partition of a shard.
#[derive(Debug, Default)]
pub struct AppendNotifier {
    by_partition: Mutex<BTreeMap<u32, Vec<Arc<Subscriber>>>>,
    /// Lets apply skip the lock if there are no listeners.
    listeners: AtomicUsize,
}

/// The partitions that grew, over all shards that one reader follows.
#[derive(Debug, Default)]
pub struct Subscriber {
    grown: Mutex<BTreeSet<u32>>,
    notify: Notify,
}

impl Subscriber {
    /// Waits until a partition has grown since [`Subscriber::take`] was called.
    ///
    /// Cancel safety: nothing is lost.
    pub async fn wait(&self) {
        while lock(&self.grown).is_empty() {
            self.notify.notified().await;
        }
    }

    /// Returns the partitions that have grown.
    pub fn take(&self) -> BTreeSet<u32> {
        std::mem::take(&mut *lock(&self.grown))
    }

    fn mark_grown(&self, partition: u32) {
        if lock(&self.grown).insert(partition) {
            self.notify.notify_one();
        }
    }
}

impl AppendNotifier {
    /// Subscribes to partitions until the listener is dropped.
    pub fn listen(
        self: &Arc<Self>,
        partitions: Vec<u32>,
        subscriber: &Arc<Subscriber>,
    ) -> Listener {
        let mut by_partition = lock(&self.by_partition);
        for partition in &partitions {
            by_partition.entry(*partition).or_default().push(Arc::clone(subscriber));
        }
        self.listeners.fetch_add(1, Ordering::SeqCst);
        Listener {
            append_notifier: Arc::clone(self),
            subscriber: Arc::clone(subscriber),
            partitions,
        }
    }

    /// Reports that partitions have grown. A new subscriber misses nothing, because it reads before it waits.
    pub(super) fn grew(&self, partitions: impl Iterator<Item = u32>) {
        if self.listeners.load(Ordering::SeqCst) == 0 {
            return;
        }
        let by_partition = lock(&self.by_partition);
        for partition in partitions {
            for subscriber in by_partition.get(&partition).map_or(&[][..], Vec::as_slice) {
                subscriber.mark_grown(partition);
            }
        }
    }

    /// Reports that any partition may have changed or been removed.
    pub(super) fn changed(&self) {
        for (partition, listening) in lock(&self.by_partition).iter() {
            for subscriber in listening {
                subscriber.mark_grown(*partition);
            }
        }
    }
}

/// A subscription, which ends when it is dropped.
#[derive(Debug)]
pub struct Listener {
    append_notifier: Arc<AppendNotifier>,
    subscriber: Arc<Subscriber>,
    partitions: Vec<u32>,
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut by_partition = lock(&self.append_notifier.by_partition);
        for partition in &self.partitions {
            let Some(listening) = by_partition.get_mut(partition) else { continue };
            listening.retain(|other| !Arc::ptr_eq(other, &self.subscriber));
            if listening.is_empty() {
                by_partition.remove(partition);
            }
        }
        self.append_notifier.listeners.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_listener_hears_of_its_own_partitions_alone() {
        let append_notifier = Arc::new(AppendNotifier::default());
        let subscriber = Arc::new(Subscriber::default());
        let listener = append_notifier.listen(vec![3, 5], &subscriber);
        append_notifier.grew([4].into_iter());
        assert!(subscriber.take().is_empty());
        append_notifier.grew([5, 4, 3].into_iter());
        append_notifier.grew([3].into_iter());
        subscriber.wait().await;
        assert_eq!(subscriber.take(), BTreeSet::from([3, 5]));
        append_notifier.changed();
        subscriber.wait().await;
        assert_eq!(subscriber.take().len(), 2);
        drop(listener);
        append_notifier.grew([3].into_iter());
        append_notifier.changed();
        assert!(subscriber.take().is_empty());
    }
}
