//! Writes take effect in the order of their calls, whether or not their replies are awaited.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
    mpsc,
};

use prkdb::{
    prelude::*,
    typed::planted::{Defect, plant},
};
use prkdb_types::adapter::{
    AdapterError, AdapterInfo, Applied, BoxFuture, Commit, LogLimit, Revision, Snapshot,
    StorageAdapter, WriteBatch,
};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{fresh, open};

/// A storage in memory whose commits wait while a gate is closed, and only proceed while they are polled.
#[derive(Debug)]
pub(crate) struct Gated {
    storage: MemoryStorage,
    is_open: watch::Sender<bool>,
    commits_left: AtomicUsize,
    defect: Option<Defect>,
}

impl Default for Gated {
    fn default() -> Self {
        Self {
            storage: MemoryStorage::new(),
            is_open: watch::Sender::new(true),
            commits_left: usize::MAX.into(),
            defect: None,
        }
    }
}

/// The gate opens when this is dropped.
pub(crate) struct ClosedGate<'a>(&'a Gated);

impl Drop for ClosedGate<'_> {
    fn drop(&mut self) {
        self.0.is_open.send_replace(true);
    }
}

impl Gated {
    /// Plants a defect for each thread that reads this storage, because the store's own thread computes some of the writes.
    /// The defect outlasts the storage, so the test's thread must hold its own guard.
    pub(crate) fn with_defect(defect: Defect) -> Self {
        Self { defect: Some(defect), ..Self::default() }
    }

    pub(crate) fn fail_after(&self, commits: usize) {
        self.commits_left.store(commits, Relaxed);
    }

    pub(crate) fn close_gate(&self) -> ClosedGate<'_> {
        self.is_open.send_replace(false);
        ClosedGate(self)
    }
}

impl StorageAdapter for Gated {
    fn info(&self) -> AdapterInfo {
        self.storage.info()
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, AdapterError> {
        std::mem::forget(self.defect.map(plant));
        self.storage.snapshot()
    }

    fn apply(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Applied, AdapterError>> {
        Box::pin(async {
            self.is_open.subscribe().wait_for(|is_open| *is_open).await.map(drop).unwrap();
            if self.commits_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_err() {
                return Err(AdapterError::Refused {
                    code: prkdb_types::ErrorCode::Io,
                    message: "an injected failure".into(),
                });
            }
            self.storage.apply(batch).await
        })
    }

    fn log(&self, from: Revision, limit: LogLimit) -> Result<Vec<Commit>, AdapterError> {
        self.storage.log(from, limit)
    }

    fn trim_log(&self, before: Revision) -> Result<(), AdapterError> {
        self.storage.trim_log(before)
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), AdapterError>> {
        self.storage.sync()
    }
}

#[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
struct Counter {
    id: u64,
    #[index]
    count: u64,
}

// The first write of a type was lost if its reply was dropped.
#[test]
fn close_and_drop_finish_writes_whose_replies_were_dropped() {
    for closes in [true, false] {
        let (dir, db) = fresh();
        drop(db.put(&Counter { id: 1, count: 0 }));
        (0..50).for_each(|_| drop(db.update::<Counter, _>(&1, |it| it.count += 1)));
        if closes {
            db.close().unwrap();
        } else {
            drop(db);
        }
        assert_eq!(open(&dir).get(&1).wait().unwrap(), Some(Counter { id: 1, count: 50 }));
    }
}

#[test]
fn independent_writes_are_submitted_without_waiting_for_each_other() {
    let storage = Arc::<Gated>::default();
    let store = IndexedStorage::new(Arc::clone(&storage));
    store.open_collection::<Counter>().wait().unwrap();
    let _closed = storage.close_gate();
    (0..20).for_each(|id| drop(store.put(&Counter { id, count: 0 })));
    assert_eq!(storage.is_open.receiver_count(), 20);
}

#[test]
fn closure_of_a_queued_write_may_panic_or_write() {
    let storage = Arc::<Gated>::default();
    let store = IndexedStorage::new(Arc::clone(&storage));
    store.open_collection::<Counter>().wait().unwrap();
    let closed = storage.close_gate();
    drop(store.put(&Counter { id: 1, count: 0 }));
    let panicking = store.update::<Counter, _>(&1, |_| panic!("planned"));
    let (inner, (sender, written)) = (store.clone(), mpsc::channel());
    let writing = store.update::<Counter, _>(&1, move |it| {
        sender.send(inner.put(&Counter { id: 2, count: it.count }).wait().is_ok()).unwrap();
    });
    drop(closed);
    assert_eq!(panicking.wait().unwrap_err().code().name(), "unknown_outcome");
    assert!(writing.wait().is_ok() && written.recv().unwrap());
}

#[test]
fn dropping_a_collection_follows_the_writes_before_it() {
    let (_dir, db) = fresh();
    let writes: Vec<_> = (0..20).map(|count| db.put(&Counter { id: 1, count })).collect();
    db.drop_collection("counter").wait().unwrap();
    assert!(writes.into_iter().all(|write| write.wait().is_ok()));
    assert_eq!(db.count::<Counter>().wait().unwrap(), 0);
}

// Writes beyond the limit of bytes in flight were refused, and `close` still succeeded.
#[test]
fn close_finishes_more_raw_writes_than_are_in_flight_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let db = PrkDb::open(dir.path().join("data")).unwrap();
    let value = bytes::Bytes::from(vec![7; 15 << 20]);
    let replies: Vec<_> = (0..12).map(|key| db.kv().put(key.to_string(), value.clone())).collect();
    db.close().unwrap();
    assert!(replies.into_iter().all(|reply| reply.wait().is_ok()));
}
