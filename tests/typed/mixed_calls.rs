//! Typed writes together with raw writes, hooks and changes of collections, none of them awaited in between.

use prkdb::{
    db::{CollectionChanges, Event},
    prelude::*,
    typed::ChangeEvent,
};
use prkdb_types::{CollectionSettings, KeyIndex, headers::Ttl};
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh, open};

#[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
struct Item {
    id: u64,
    #[index]
    count: u64,
}

impl Hooks for Item {}

fn item(id: u64, count: u64) -> Item {
    Item { id, count }
}

fn default_ttl(ttl: Ttl) -> CollectionChanges {
    CollectionChanges { ttl: Some(ttl), ..CollectionChanges::default() }
}

#[test]
fn put_after_a_pending_drop_is_stored_in_a_new_collection() {
    let (dir, db) = fresh();
    for round in 0..10 {
        drop(db.put(&item(1, round)));
        drop(db.drop_collection("Item"));
        db.put(&item(2, round)).wait().unwrap();
        assert_eq!(db.query_by::<Item>("count", &round).wait().unwrap(), [item(2, round)]);
        assert_clean(&db);
    }
    drop(db.drop_collection("Item"));
    db.close().unwrap();
    assert!(open(&dir).collection("Item").is_err());
}

#[test]
fn drop_notifies_watchers_and_is_refused_for_an_index() {
    let (_dir, db) = fresh();
    db.put(&item(1, 0)).wait().unwrap();
    let mut changes = db.watch();
    let refused = db.drop_collection("__index.Item").wait().unwrap_err();
    assert_eq!(refused.code().name(), "invalid_argument");
    db.drop_collection("Item").wait().unwrap();
    let deleted = ChangeEvent::Deleted { collection: "Item".into(), id: "1".into() };
    assert_eq!(changes.try_recv(), Some(deleted));
}

#[test]
fn default_ttl_applies_to_later_puts_and_not_to_updates() {
    let (_dir, db) = fresh();
    let update_all = || db.update_where(|_: &Item| true, |it| it.count += 1);
    drop(db.put(&item(1, 0)));
    drop(db.alter_collection("Item", default_ttl(Ttl::Ms(3_600_000))));
    drop(db.put(&item(2, 0)));
    drop(update_all());
    drop(db.alter_collection("Item", default_ttl(Ttl::Never)));
    drop(db.put(&item(3, 0)));
    update_all().wait().unwrap();
    let expires = [1, 2, 3].map(|id| db.ttl::<Item>(&id).wait().unwrap().is_some());
    assert_eq!(expires, [false, true, false]);
}

#[test]
fn raw_write_follows_queued_typed_writes() {
    let (_dir, db) = fresh();
    (0..=100).for_each(|count| drop(db.put(&item(1, count))));
    db.kv().put("done", "").wait().unwrap();
    assert_eq!(db.get::<Item>(&1).wait().unwrap(), Some(item(1, 100)));
}

#[tokio::test]
async fn write_with_hooks_is_submitted_at_its_call() {
    let (_dir, db) = fresh();
    let mut first = item(1, 0);
    let inserted = db.insert_with_hooks(&mut first);
    drop(db.delete_with_hooks(&item(1, 0)));
    db.insert(&item(1, 5)).await.unwrap();
    inserted.await.unwrap();
    assert_eq!(db.get::<Item>(&1).await.unwrap(), Some(item(1, 5)));
}

// The partition was checked at the call, before the earlier change had added it.
#[test]
fn append_reaches_a_partition_that_a_pending_change_adds() {
    let (_dir, db) = fresh();
    let settings =
        CollectionSettings { key_index: KeyIndex::Off, ..CollectionSettings::with_partitions(1) };
    let stream = db.stream_in(&db.create_collection("events", settings).wait().unwrap());
    for added in 1..6 {
        let changes =
            CollectionChanges { partitions: Some(added + 1), ..CollectionChanges::default() };
        drop(db.alter_collection("events", changes));
        let replies = [added, added + 1, added].map(|to| stream.append(to, &[Event::new("")]));
        let offsets =
            replies.map(|reply| reply.wait().map(|it| it.offset).map_err(|it| it.code().name()));
        assert_eq!(offsets, [Ok(0), Err("partition_not_found"), Ok(1)]);
    }
}
