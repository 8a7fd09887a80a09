//! The stored bytes of whole records. `docs/internals/typed-format.md` describes them.

use std::{ops::Bound, sync::Arc, time::Duration};

use prkdb::{prelude::*, storage::clock::ManualClock, typed::adapter::IndexedStorage};
use prkdb_types::{
    adapter::{StorageAdapter, WriteBatch},
    transaction::Order,
};
use serde::{Deserialize, Serialize};

#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "users")]
struct User {
    id: u64,
    #[index(unique)]
    email: String,
    #[index]
    #[serde(rename = "years")]
    age: u8,
}

/// Returns all keys and values of a storage as text.
fn rows(storage: &dyn StorageAdapter) -> Vec<String> {
    let snapshot = storage.snapshot().unwrap();
    let rows = snapshot.scan((Bound::Unbounded, Bound::Unbounded), Order::Forward);
    let text = |row: Result<(bytes::Bytes, bytes::Bytes), _>| {
        let (key, value) = row.unwrap();
        format!("{} = {}", key.escape_ascii(), value.escape_ascii())
    };
    rows.map(text).collect()
}

#[test]
fn a_collection_has_these_bytes_in_an_adapter() {
    let storage = Arc::new(MemoryStorage::new());
    let clock = Arc::new(ManualClock::new(1000));
    let store = IndexedStorage::with_clock(Arc::clone(&storage), clock);
    store.insert(&User { id: 7, email: "a@b.c".into(), age: 40 }).wait().unwrap();
    store.soft_delete::<User>(&7).wait().unwrap();
    let second = User { id: 300, email: "d@e.f".into(), age: 40 };
    store.put_with_ttl(&second, Duration::from_secs(1)).wait().unwrap();
    let expected = [
        // The records: the key, then format, flags and version, when it expires, and the fields.
        r"users\x00\x00\x81\x07 = \x01\x01\x01\x83\xa2id\x07\xa5email\xa5a@b.c\xa5years(",
        r"users\x00\x00\x82\x01, = \x01\x02\x01\xd0\x07\x00\x00\x00\x00\x00\x00\x83\xa2id\xcd\x01,\xa5email\xa5d@e.f\xa5years(",
        // The schema.
        r#"users\x00\x01\x00\x00 = \x08\x01\x12\x03int\x1a\x1a\x08\x01\x12\x05email\x1a\x05email\"\x04text(\x018\x01\x1a\x13\x08\x02\x12\x03age\x1a\x03age\"\x03int8\x01 \x03(\x012\x02id"#,
        // The unique index 1: the value leads to the key.
        r"users\x00\x01\x00\x01a@b.c\x00 = \x81\x07",
        r"users\x00\x01\x00\x01d@e.f\x00 = \x82\x01,",
        // The index 2: the value, and the key.
        r"users\x00\x01\x00\x02\x81(\x81\x07 = ",
        r"users\x00\x01\x00\x02\x81(\x82\x01, = ",
        // The list of expiries: the mark that it is complete, then the time and the key of each record that expires.
        r"users\x00\x02 = ",
        r"users\x00\x02\x00\x00\x00\x00\x00\x00\x07\xd0\x82\x01, = ",
    ];
    assert_eq!(rows(&storage), expected);
}

/// A later release makes another field the key.
#[derive(Collection, Serialize, Deserialize, Debug)]
#[collection(name = "users")]
struct ByAge {
    id: u64,
    #[key]
    #[serde(rename = "years")]
    age: u64,
}

#[tokio::test]
async fn a_collection_of_the_first_release_opens_and_knows_its_key_by_its_records() {
    let storage = Arc::new(MemoryStorage::new());
    let store = IndexedStorage::new(Arc::clone(&storage));
    store.insert(&User { id: 7, email: "a@b.c".into(), age: 40 }).await.unwrap();
    // The first release did not store which field is the key.
    let schema = b"users\0\x01\0\0";
    let stored = storage.snapshot().unwrap().get(schema).unwrap().unwrap();
    let first = stored.strip_suffix(b"2\x02id").unwrap().to_vec();
    storage.apply(WriteBatch::new().put(schema.to_vec(), first)).await.unwrap();

    let error = IndexedStorage::new(Arc::clone(&storage)).get::<ByAge>(&7).await.unwrap_err();
    assert_eq!(error.code().name(), "collection_exists", "{error}");
    let store = IndexedStorage::new(Arc::clone(&storage));
    assert_eq!(store.get::<User>(&7).await.unwrap().unwrap().age, 40);
    store.delete::<User>(&8).await.unwrap();
    let now = storage.snapshot().unwrap().get(schema).unwrap();
    assert_eq!(now, Some(stored), "the next write stores it");
}
