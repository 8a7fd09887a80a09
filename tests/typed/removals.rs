//! Whatever removes a record also removes its index entries and notifies watchers, or is refused.

use std::{ops::Bound::Unbounded, sync::Arc, time::Duration};

use prkdb::{
    db::{CollectionChanges, Order},
    prelude::*,
    storage::clock::ManualClock,
    typed::Store,
};
use prkdb_testkit::wait_until;
use prkdb_types::{
    adapter::{StorageAdapter, WriteBatch},
    headers::Ttl,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use uuid::Uuid;

use super::{assert_clean, fresh};

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "sessions")]
struct Session {
    id: Uuid,
    #[index]
    user: u64,
}

fn session(id: u128) -> Session {
    Session { id: Uuid::from_u128(id), user: 7 }
}

fn with_clock() -> (TempDir, Arc<ManualClock>, PrkDb) {
    let (dir, clock) = (tempfile::tempdir().unwrap(), Arc::new(ManualClock::new(1_000_000)));
    let builder = PrkDb::builder().with_data_dir(dir.path().join("data"));
    let db = builder.with_clock(Arc::clone(&clock) as _).build().unwrap();
    (dir, clock, db)
}

fn keys(storage: &MemoryStorage) -> Vec<bytes::Bytes> {
    let snapshot = storage.snapshot().unwrap();
    snapshot.scan((Unbounded, Unbounded), Order::Forward).map(|row| row.unwrap().0).collect()
}

fn assert_expiry_is_reported(store: &Store, clock: &ManualClock) {
    // The first was softly deleted before, and is not reported again.
    for id in [1, 2] {
        store.put_with_ttl(&session(id), MINUTE).wait().unwrap();
    }
    store.soft_delete::<Session>(&session(1).id).wait().unwrap();
    let (mut watch, mut event) = (store.watch(), None);
    clock.advance(2 * MINUTE);
    wait_until("the expiry is reported", || {
        event = watch.try_recv();
        event.is_some()
    });
    let (collection, id) = ("sessions".to_owned(), session(2).id.to_string());
    assert_eq!(event, Some(ChangeEvent::Deleted { collection, id }));
    assert_clean(store);
}

#[test]
fn engine_reports_expiry() {
    let (_dir, clock, db) = with_clock();
    assert_expiry_is_reported(&db, &clock);
}

#[test]
fn adapter_reports_expiry_and_removes_the_record() {
    let (storage, clock) = (Arc::new(MemoryStorage::new()), Arc::new(ManualClock::new(1000)));
    let store = IndexedStorage::with_clock(Arc::clone(&storage), Arc::clone(&clock) as _);
    store.open_collection::<Session>().wait().unwrap();
    let empty = keys(&storage);
    assert_expiry_is_reported(&store, &clock);
    assert_eq!(keys(&storage), empty);
}

#[test]
fn adapter_removes_the_expired_records_of_an_older_release() {
    let (storage, clock) = (Arc::new(MemoryStorage::new()), Arc::new(ManualClock::new(1000)));
    let open = || IndexedStorage::with_clock(Arc::clone(&storage), Arc::clone(&clock) as _);
    open().open_collection::<Session>().wait().unwrap();
    let empty = keys(&storage);
    open().put_with_ttl(&session(1), MINUTE).wait().unwrap();
    // Older releases have no list of expiries.
    let list = keys(&storage).into_iter().filter(|key| key.starts_with(b"sessions\0\x02"));
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(storage.apply(list.fold(WriteBatch::new(), WriteBatch::delete))).unwrap();
    clock.advance(2 * MINUTE);
    let store = open();
    store.open_collection::<Session>().wait().unwrap();
    wait_until("the record is removed", || keys(&storage) == empty);
}

/// A process that had not written an expiring record itself left the index entries of such records behind.
#[test]
fn adapter_removes_the_expired_records_of_another_process() {
    let (storage, clock) = (Arc::new(MemoryStorage::new()), Arc::new(ManualClock::new(1000)));
    let open = || IndexedStorage::with_clock(Arc::clone(&storage), Arc::clone(&clock) as _);
    let store = open();
    store.open_collection::<Session>().wait().unwrap();
    let empty = keys(&storage);
    for id in [1, 2] {
        open().put_with_ttl(&session(id), MINUTE).wait().unwrap();
    }
    clock.advance(2 * MINUTE);
    store.insert(&Session { user: 8, ..session(1) }).wait().unwrap();
    assert_clean(&store);
    store.delete::<Session>(&session(1).id).wait().unwrap();
    wait_until("the records are removed", || keys(&storage) == empty);
}

#[test]
fn default_ttl_applies_to_records_and_their_entries() {
    let (_dir, clock, db) = with_clock();
    db.put(&session(1)).wait().unwrap();
    let changes = CollectionChanges { ttl: Some(Ttl::of(MINUTE)), ..CollectionChanges::default() };
    db.alter_collection("sessions", changes).wait().unwrap();
    db.put(&session(2)).wait().unwrap();
    db.soft_delete::<Session>(&session(1).id).wait().unwrap();
    db.restore::<Session>(&session(1).id).wait().unwrap();
    let ttls = [1, 2].map(|id| db.ttl::<Session>(&session(id).id).wait().unwrap());
    assert_eq!(ttls, [None, Some(MINUTE)]);
    clock.advance(2 * MINUTE);
    db.kv().put("tick", "").wait().unwrap();
    assert_eq!(db.query_by::<Session>("user", &7).wait().unwrap().len(), 1);
    assert_clean(&db);
}

#[test]
fn retention_and_truncation_of_a_typed_collection_are_refused() {
    let (_dir, db) = fresh();
    db.put(&session(1)).wait().unwrap();
    let retention = CollectionChanges { retention_ms: Some(1000), ..CollectionChanges::default() };
    db.create_collection("other", prkdb::db::CollectionSettings::default()).wait().unwrap();
    db.alter_collection("other", retention).wait().unwrap();
    for name in ["sessions", "__index.sessions"] {
        let altered = db.alter_collection(name, retention).wait().map(drop);
        let truncated = db.stream_in(&db.collection(name).unwrap()).truncate(0, 1).wait().map(drop);
        for refused in [altered, truncated] {
            assert_eq!(refused.unwrap_err().code().name(), "invalid_argument", "{name}");
        }
    }
}

/// The clock's offset was saved twice a second and not at the close, so the next opening expired records early.
#[test]
fn record_survives_a_clock_step_just_before_the_close() {
    let (dir, clock, db) = with_clock();
    db.put_with_ttl(&session(1), MINUTE).wait().unwrap();
    clock.set_wall_ms(5_000_000);
    db.close().unwrap();
    let builder = PrkDb::builder().with_data_dir(dir.path().join("data"));
    let db = builder.with_clock(clock).build().unwrap();
    assert_eq!(db.ttl::<Session>(&session(1).id).wait().unwrap(), Some(MINUTE));
}
