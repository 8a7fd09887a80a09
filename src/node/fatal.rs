//! Lets any thread end the node with an error. The first error wins.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use prkdb_driver::{Activities, Observer, signal::lock};
use prkdb_storage::StorageError;
use tokio::sync::Notify;

use super::{NodeError, metrics::Metrics};

/// Counts the work of a shard's threads, and ends the node when its log fails.
#[derive(Debug)]
pub(crate) struct ShardObserver {
    pub shard: u32,
    pub metrics: Arc<Metrics>,
    pub fatal: Fatal,
}

impl Observer for ShardObserver {
    fn flushed(&self, bytes: u64, entries: usize, took: Duration) {
        self.metrics.flushed(bytes, entries, took);
    }

    fn written_bytes(&self) -> u64 {
        self.metrics.appended_bytes()
    }

    fn activities(&self) -> &Activities {
        &self.metrics.activities
    }

    fn checkpointed(&self, bytes: u64, took: Duration) {
        self.metrics.checkpointed(bytes, took);
    }

    fn cleaned(&self, read: u64, written: u64, took: Duration) {
        self.metrics.cleaned(read, written, took);
    }

    fn failed(&self, source: StorageError) {
        self.fatal.raise(NodeError::Shard { shard: self.shard, source });
    }
}

/// The error that ends the node. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct Fatal(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    error: Mutex<Option<NodeError>>,
    raised: Notify,
    /// Some error other than the node's removal was raised.
    has_failed: AtomicBool,
}

impl Fatal {
    /// Ends the node with `error`, unless another one did.
    pub(crate) fn raise(&self, error: NodeError) {
        self.0.has_failed.store(true, Ordering::SeqCst);
        self.raise_removal(error);
    }

    /// Returns whether the node must end without answering its open requests.
    pub(crate) fn has_failed(&self) -> bool {
        self.0.has_failed.load(Ordering::SeqCst)
    }

    /// As [`Fatal::raise`], for a healthy node that is no longer a member.
    pub(crate) fn raise_removal(&self, error: NodeError) {
        let mut first = lock(&self.0.error);
        first.get_or_insert(error);
        drop(first);
        self.0.raised.notify_one();
    }

    /// Waits for the error.
    ///
    /// Cancel safety: an error that was raised is not lost.
    pub(crate) async fn raised(&self) -> NodeError {
        loop {
            if let Some(error) = self.take() {
                return error;
            }
            self.0.raised.notified().await;
        }
    }

    /// As [`Fatal::raised`], but does not return for a removal alone.
    pub(crate) async fn failed(&self) -> NodeError {
        while !self.has_failed() {
            self.0.raised.notified().await;
        }
        self.raised().await
    }

    /// Takes the error, if there is one.
    pub(crate) fn take(&self) -> Option<NodeError> {
        lock(&self.0.error).take()
    }
}
