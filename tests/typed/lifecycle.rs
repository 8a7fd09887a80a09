//! Records that expire, and records that are softly deleted.

use std::{sync::Arc, time::Duration};

use prkdb::{PrkDb, prelude::*, storage::clock::ManualClock, typed::Store};
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh};

#[derive(Collection, Serialize, Deserialize, Debug, PartialEq, Clone)]
struct Session {
    id: u64,
    #[index(unique)]
    token: String,
    #[index]
    user: u64,
}

fn session(id: u64, token: &str) -> Session {
    Session { id, token: token.into(), user: 1 }
}

const MINUTE: Duration = Duration::from_secs(60);

/// Puts sessions that expire after a minute and lets that pass. `settle` waits until the store knows the time.
fn records_expire_with_their_unique_values(store: &Store, clock: &ManualClock, settle: impl Fn()) {
    store.put_with_ttl(&session(1, "a"), MINUTE).wait().unwrap();
    store.put_with_ttl(&session(2, "b"), MINUTE).wait().unwrap();
    store.put_with_ttl(&session(3, "c"), MINUTE).wait().unwrap();
    assert_eq!(store.ttl::<Session>(&1).wait().unwrap(), Some(MINUTE));
    // An update keeps the time, a put does not.
    store.update::<Session, _>(&2, |session| session.user = 2).wait().unwrap();
    store.put(&session(3, "c")).wait().unwrap();
    assert_eq!(store.ttl::<Session>(&3).wait().unwrap(), None);
    // The hint that this lookup leaves must not outlive the record.
    let found: Option<Session> = store.query_unique_by("token", "a").wait().unwrap();
    assert_eq!(found, Some(session(1, "a")));
    clock.advance(2 * MINUTE);
    settle();
    assert_eq!(store.get::<Session>(&1).wait().unwrap(), None);
    assert_eq!(store.count::<Session>().wait().unwrap(), 1);
    assert_eq!(store.query_by::<Session>("user", &2).wait().unwrap(), []);
    assert_eq!(store.query_by::<Session>("user", &1).wait().unwrap(), [session(3, "c")]);
    assert_eq!(store.query_unique_by::<Session>("token", "a").wait().unwrap(), None);
    store.insert(&session(4, "a")).wait().unwrap();
    store.insert(&session(2, "d")).wait().unwrap();
    let found: Option<Session> = store.query_unique_by("token", "a").wait().unwrap();
    assert_eq!(found, Some(session(4, "a")));
}

#[test]
fn a_record_expires_in_a_database() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::new(1_000_000));
    let builder = PrkDb::builder().with_data_dir(dir.path().join("data"));
    let db = builder.with_clock(Arc::clone(&clock) as _).build().unwrap();
    records_expire_with_their_unique_values(&db, &clock, || {
        // The time of a database is that of its last write.
        db.kv().put("tick", "").wait().unwrap();
    });
    assert_clean(&db);
}

#[test]
fn a_record_expires_in_an_adapter() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let store = IndexedStorage::with_clock(MemoryStorage::new(), Arc::clone(&clock) as _);
    records_expire_with_their_unique_values(&store, &clock, || ());
}

#[test]
fn a_soft_delete_keeps_the_record_and_is_told() {
    let (_dir, db) = fresh();
    let mut changes = db.watch();
    db.insert(&session(1, "a")).wait().unwrap();
    assert!(db.soft_delete::<Session>(&1).wait().unwrap());
    assert!(db.soft_delete::<Session>(&1).wait().unwrap(), "it is there, and told once");
    assert!(!db.soft_delete::<Session>(&2).wait().unwrap());
    assert_eq!(db.query_active::<Session>().wait().unwrap(), []);
    assert_eq!(db.query::<Session>().where_user_eq(1).count().wait().unwrap(), 0);
    assert_eq!(db.snapshot::<Session>().wait().unwrap(), [session(1, "a")]);
    // It keeps its key and its unique value.
    let error = db.insert(&session(1, "b")).wait().unwrap_err();
    assert_eq!(error.code().name(), "already_exists");
    let error = db.insert(&session(2, "a")).wait().unwrap_err();
    assert_eq!(error.code().name(), "unique_violation");
    // An update leaves it hidden, a put brings it back, and so does a restore.
    assert_eq!(db.update::<Session, _>(&1, |session| session.user = 7).wait().unwrap(), None);
    assert_eq!(db.query_active::<Session>().wait().unwrap(), []);
    db.put(&session(1, "a")).wait().unwrap();
    assert_eq!(db.query_active::<Session>().wait().unwrap().len(), 1);
    db.soft_delete::<Session>(&1).wait().unwrap();
    assert!(db.restore::<Session>(&1).wait().unwrap());
    assert_eq!(db.query_active::<Session>().wait().unwrap().len(), 1);
    let told: Vec<bool> = std::iter::from_fn(|| changes.try_recv())
        .map(|change| matches!(change, ChangeEvent::Inserted { .. }))
        .collect();
    assert_eq!(told, [true, false, true, false, true]);
    assert_clean(&db);
}

#[test]
fn two_records_exchange_their_unique_values_in_one_commit() {
    let (_dir, db) = fresh();
    db.insert_batch(&[session(1, "a"), session(2, "b")]).wait().unwrap();
    let mut tx = db.transaction();
    tx.put(&session(1, "b")).unwrap();
    tx.put(&session(2, "a")).unwrap();
    tx.commit().wait().unwrap();
    let found: Option<Session> = db.query_unique_by("token", "a").wait().unwrap();
    assert_eq!(found.map(|session| session.id), Some(2));
    let error = db.insert_batch(&[session(3, "c"), session(4, "c")]).wait().unwrap_err();
    assert_eq!(error.code().name(), "unique_violation");
    let message = error.to_string();
    assert!(message.contains("record '4' has the same value as record '3'"), "{message}");
    assert_eq!(db.count::<Session>().wait().unwrap(), 2, "none of the two is there");
    let message = db.insert(&session(5, "b")).wait().unwrap_err().to_string();
    assert!(message.contains("record '5' has the same value as record '1'"), "{message}");
    assert_clean(&db);
}

#[test]
fn the_last_write_of_a_record_decides_its_entries() {
    let (_dir, db) = fresh();
    let of_user = |id, token, user| Session { user, ..session(id, token) };
    db.insert_batch(&[session(1, "a"), session(2, "b")]).wait().unwrap();
    let mut tx = db.transaction();
    // There and back, gone and back, and there only to go.
    tx.put(&of_user(1, "c", 2)).unwrap();
    tx.put(&session(1, "a")).unwrap();
    tx.delete(&session(2, "b")).unwrap();
    tx.insert(&of_user(2, "b", 3)).unwrap();
    tx.insert(&of_user(3, "d", 3)).unwrap();
    tx.delete(&session(3, "d")).unwrap();
    tx.commit().wait().unwrap();
    let ids = |user: u64| -> Vec<u64> {
        let found = db.query_by::<Session>("user", &user).wait().unwrap();
        found.iter().map(|session| session.id).collect()
    };
    assert_eq!([ids(1), ids(2), ids(3)], [vec![1], vec![], vec![2]]);
    let entries = db.query_unique_by::<Session>("token", "c").wait().unwrap();
    assert_eq!(entries, None);
    assert_clean(&db);
}

#[test]
fn a_record_that_is_found_again_and_again_is_the_newest() {
    let (_dir, db) = fresh();
    db.insert_batch(&[session(1, "a"), session(2, "b")]).wait().unwrap();
    let found =
        |token: &str| -> Option<Session> { db.query_unique_by("token", token).wait().unwrap() };
    for user in 2..20 {
        // After the first lookup, a hint has the record's position.
        for _ in 0..4 {
            assert_eq!(found("a").map(|session| session.user), Some(user - 1));
        }
        db.update::<Session, _>(&1, move |session| session.user = user).wait().unwrap();
        assert_eq!(found("a").map(|session| session.user), Some(user));
        assert_eq!(found("b"), Some(session(2, "b")));
    }
    db.delete::<Session>(&1).wait().unwrap();
    assert_eq!(found("a"), None);
    db.put(&session(3, "a")).wait().unwrap();
    assert_eq!(found("a"), Some(session(3, "a")));
}

#[test]
fn an_update_that_changes_the_key_is_refused() {
    let (_dir, db) = fresh();
    db.insert(&session(1, "a")).wait().unwrap();
    let error = db.update::<Session, _>(&1, |session| session.id = 2).wait().unwrap_err();
    assert_eq!(error.code().name(), "key_changed");
    assert_eq!(db.get::<Session>(&1).wait().unwrap(), Some(session(1, "a")));
}

#[test]
fn a_transaction_conflicts_with_a_write_of_what_it_read() {
    let (_dir, db) = fresh();
    db.insert(&session(1, "a")).wait().unwrap();
    let mut tx = db.transaction();
    let read: Session = tx.get(&1).unwrap().unwrap();
    assert_eq!(tx.get::<Session>(&2).unwrap(), None);
    tx.insert(&Session { id: 2, token: "b".into(), ..read }).unwrap();
    assert_eq!(tx.get::<Session>(&2).unwrap().unwrap().token, "b", "it sees its own writes");
    db.update::<Session, _>(&1, |session| session.user = 5).wait().unwrap();
    assert_eq!(tx.get::<Session>(&1).unwrap().unwrap().user, 1, "all it reads is of one moment");
    let error = tx.commit().wait().unwrap_err();
    assert!(error.is_conflict(), "{error}");
    assert_eq!(db.count::<Session>().wait().unwrap(), 1);
}

#[test]
fn a_transaction_can_be_the_first_to_use_a_type() {
    #[derive(Collection, Serialize, Deserialize)]
    struct Counter {
        id: u64,
        count: u64,
    }
    let (_dir, db) = fresh();
    let mut tx = db.transaction();
    assert_eq!(tx.get::<Session>(&1).unwrap(), None);
    assert!(tx.get::<Counter>(&1).unwrap().is_none());
    tx.insert(&session(1, "a")).unwrap();
    tx.insert(&Counter { id: 1, count: 1 }).unwrap();
    tx.commit().wait().unwrap();
    assert_eq!(db.count::<Session>().wait().unwrap(), 1);
    assert_eq!(db.get::<Counter>(&1).wait().unwrap().map(|counter| counter.count), Some(1));
}

#[test]
fn transaction_conflicts_with_a_record_of_a_recreated_collection() {
    let (_dir, db) = fresh();
    db.put(&session(1, "old")).wait().unwrap();
    let mut tx = db.transaction();
    let read = tx.get::<Session>(&1).unwrap().unwrap();
    db.drop_collection("Session").wait().unwrap();
    db.put(&session(1, "new")).wait().unwrap();
    tx.put(&read).unwrap();
    tx.commit().wait().unwrap_err();
    assert_eq!(db.get::<Session>(&1).wait().unwrap(), Some(session(1, "new")));
}

#[test]
fn transaction_keeps_the_expiry_only_of_a_record_that_it_has_read() {
    let ((_dir, db), adapter) = (fresh(), IndexedStorage::new(MemoryStorage::new()));
    for store in [&*db, &*adapter] {
        for (id, token) in [(1, "a"), (2, "b"), (3, "c")] {
            store.put_with_ttl(&session(id, token), 60 * MINUTE).wait().unwrap();
        }
        let mut tx = store.transaction();
        let [read, deleted] = [1, 3].map(|id| tx.get::<Session>(&id).unwrap().unwrap());
        tx.put(&Session { user: 2, ..read }).unwrap();
        tx.put(&session(2, "b")).unwrap();
        tx.delete(&deleted).unwrap();
        tx.put(&deleted).unwrap();
        tx.commit().wait().unwrap();
        assert_eq!(
            [1, 2, 3].map(|id| store.ttl::<Session>(&id).wait().unwrap().is_some()),
            [true, false, false]
        );
        assert_clean(store);
    }
}

#[test]
fn ttl_storage_applies_writes_in_the_order_of_their_calls() {
    let dir = tempfile::tempdir().unwrap();
    let open = || TtlStorage::new(WalStorage::open(dir.path().join("data")).unwrap());
    let sessions = open();
    for key in (0..20).map(|it| format!("session:{it}")) {
        let (login, logout) = (sessions.put_with_ttl(&key, "ada", MINUTE), sessions.delete(&key));
        logout.wait().and(login.wait()).unwrap();
        assert_eq!(sessions.get(&key).wait().unwrap(), None);
    }
    let replies = [
        sessions.put("kept", "1"),
        sessions.put(vec![0; 1 << 20], "too long"),
        sessions.put("kept", "2"),
    ];
    drop(sessions);
    assert_eq!(replies.map(|it| it.wait().is_ok()), [true, false, true]);
    assert_eq!(open().get("kept").wait().unwrap(), Some("2".into()));
}

#[test]
fn ttl_storage_does_not_persist_an_expired_key() {
    let clock = Arc::new(ManualClock::new(1_000_000));
    let sessions = TtlStorage::with_clock(MemoryStorage::new(), Arc::clone(&clock) as _);
    sessions.put_with_ttl("session", "ada", MINUTE).wait().unwrap();
    clock.advance(2 * MINUTE);
    sessions.persist("session").wait().unwrap();
    assert_eq!(sessions.get("session").wait().unwrap(), None);
}
