//! The feed of commits, and watches of keys.

use std::{thread, time::Duration};

use prkdb::db::{Cleanup, CollectionSettings, DbError, ErrorCode, WatchFrom};
use prkdb_testkit::wait_until;

use super::{
    cleanup::{put_again, with_small_files},
    fresh, open,
};

#[test]
fn a_feed_has_whole_commits_of_its_collections_also_after_a_reopening() {
    let (dir, db) = fresh();
    let create = |name| db.create_collection(name, CollectionSettings::with_partitions(2)).wait();
    let both = [create("a").unwrap(), create("b").unwrap()];
    let (id, start) = (db.id(), db.feed_snapshot().revision());
    let mut tx = db.begin();
    tx.put_in(&both[0], "x", "1").unwrap();
    tx.put_in(&both[1], "y", "2").unwrap();
    tx.put("other", "3").unwrap();
    tx.commit().wait().unwrap();
    db.kv_in(&both[1]).delete("y").wait().unwrap();
    drop(db);
    let db = open(&dir);
    assert_eq!(db.id(), id);
    let mut feed = db.feed(&both, start).unwrap();
    let commits = feed.read().unwrap();
    let changes = |commit: usize| -> Vec<_> {
        commits[commit].changes.iter().map(|one| (one.collection, one.value.clone())).collect()
    };
    assert_eq!(changes(0), [(0, Some("1".into())), (1, Some("2".into()))]);
    assert_eq!(changes(1), [(1, None)]);
    assert!(feed.read().unwrap().is_empty());
    assert_eq!(db.feed(&both, u64::MAX).unwrap_err().code(), ErrorCode::OffsetOutOfRange);
    db.drop_collection("b").wait().unwrap();
    assert!(matches!(feed.read(), Err(DbError::NoSuchCollection { .. })));
}

#[test]
fn a_watch_has_the_initial_keys_then_changes_and_ends_with_the_database() {
    let (_dir, db) = fresh();
    db.kv().put("u:1", "old").wait().unwrap();
    let watch = db.kv().watch("u:", WatchFrom::Initial).unwrap();
    let watching = thread::spawn(|| watch.map(|event| event.unwrap().value).collect::<Vec<_>>());
    let mut later = db.watch_keys("u:").unwrap();
    db.kv().put("v:1", "other").wait().unwrap();
    db.kv().put_with_ttl("u:1", "new", Duration::from_millis(1)).wait().unwrap();
    assert!(!later.next().unwrap().unwrap().is_expired);
    let mut resumed = db.kv().watch("u:", WatchFrom::Revision(later.revision().unwrap())).unwrap();
    assert!(resumed.next().unwrap().unwrap().is_expired);
    db.close().unwrap();
    assert_eq!(watching.join().unwrap(), [Some("old".into()), Some("new".into()), None]);
}

#[test]
fn a_feed_is_refused_where_the_log_was_cleaned() {
    let dir = tempfile::tempdir().unwrap();
    let db = with_small_files(&dir);
    let settings =
        CollectionSettings { cleanup: Cleanup::Compact, ..CollectionSettings::with_partitions(1) };
    let all = [db.create_collection("c", settings).wait().unwrap()];
    put_again(&db, &all[0], 12);
    db.checkpoint().wait().unwrap();
    wait_until("the log is cleaned", || {
        let read = db.feed(&all, 0).unwrap().read();
        read.is_err_and(|error| error.code() == ErrorCode::OffsetOutOfRange)
    });
    let snapshot = db.feed_snapshot();
    assert_eq!(snapshot.scan_prefix(&all[0], b"").count(), 100);
    assert!(db.feed(&all, snapshot.revision()).unwrap().read().unwrap().is_empty());
}

#[test]
fn watch_token_is_refused_after_a_restore_and_in_another_collection() {
    let (dir, db) = fresh();
    db.backup(dir.path().join("backup")).wait().unwrap();
    let text = db.watch_keys("").unwrap().revision().unwrap().to_string();
    let from = WatchFrom::Revision(text.parse().unwrap());
    db.kv().watch("", from).unwrap();
    let restored = prkdb::PrkDb::open(dir.path().join("backup")).unwrap();
    let other = db.create_collection("other", CollectionSettings::default()).wait().unwrap();
    for kv in [restored.kv(), db.kv_in(&other)] {
        assert_eq!(kv.watch("", from).unwrap_err().code().name(), "token_too_old");
    }
    "7".parse::<prkdb::db::WatchToken>().unwrap_err();
}
