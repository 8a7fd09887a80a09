//! What happens to a collection when its type changes, and who may write to it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use prkdb::{
    Key, PrkDb,
    db::{DbError, Event},
    prelude::*,
    typed::{
        adapter::IndexedStorage,
        planted::{Defect, plant},
    },
};
use prkdb_types::{
    CollectionSettings,
    adapter::{StorageAdapter, WriteBatch},
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{assert_clean, fresh, open};

/// Opens a database with a type.
fn open_with<T: Collection>(dir: &TempDir) -> Result<PrkDb, DbError> {
    PrkDb::builder().with_data_dir(dir.path().join("data")).register_collection::<T>().build()
}

/// Declares a struct with the fields of the others, in a module of its own.
macro_rules! version {
    ($name:ident, $(#[$id:meta])* $id_type:ty, $(#[$role:meta])* $role_type:ty) => {
        mod $name {
            use super::*;

            #[derive(Collection, Serialize, Deserialize, Debug, PartialEq, Clone)]
            #[collection(name = "users")]
            pub(super) struct User {
                $(#[$id])*
                pub id: $id_type,
                $(#[$role])*
                pub role: $role_type,
            }
        }
    };
}

version!(plain, u64, String);
version!(
    indexed,
    u64,
    #[index]
    String
);
version!(
    unique,
    u64,
    #[index(unique)]
    String
);
version!(other_key, String, String);

fn insert_two(dir: &TempDir) {
    let db = open_with::<plain::User>(dir).unwrap();
    let user = |id| plain::User { id, role: "admin".into() };
    db.insert_batch(&[user(1), user(2)]).wait().unwrap();
}

#[test]
fn an_index_that_is_added_finds_the_old_records() {
    let dir = tempfile::tempdir().unwrap();
    insert_two(&dir);
    let db = open_with::<indexed::User>(&dir).unwrap();
    assert_eq!(db.query_by::<indexed::User>("role", "admin").wait().unwrap().len(), 2);
    assert_clean(&db);
    drop(db);
    // Without a registration, the first use does it.
    drop(open_with::<plain::User>(&dir).unwrap());
    let db = open(&dir);
    assert_eq!(db.query_by::<indexed::User>("role", "admin").wait().unwrap().len(), 2);
    assert_clean(&db);
}

#[test]
fn an_index_that_is_removed_leaves_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_with::<indexed::User>(&dir).unwrap();
    db.insert(&indexed::User { id: 1, role: "admin".into() }).wait().unwrap();
    assert_eq!(db.verify().wait().unwrap().entries, 1);
    drop(db);
    let db = open_with::<plain::User>(&dir).unwrap();
    assert_eq!(db.verify().wait().unwrap().entries, 0);
    assert_clean(&db);
}

#[test]
fn an_index_cannot_become_unique_over_equal_values() {
    let dir = tempfile::tempdir().unwrap();
    insert_two(&dir);
    let error = open_with::<unique::User>(&dir).unwrap_err();
    assert_eq!(error.code().name(), "unique_violation");
    assert!(error.to_string().contains("record '2'"), "{error}");
    let db = open_with::<plain::User>(&dir).unwrap();
    db.delete::<plain::User>(&1).wait().unwrap();
    drop(db);
    assert_clean(&open_with::<unique::User>(&dir).unwrap());
}

#[test]
fn a_new_field_without_a_default_is_told() {
    #[derive(Collection, Serialize, Deserialize, Debug)]
    #[collection(name = "users")]
    struct User {
        id: u64,
        role: String,
        is_premium: bool,
    }
    let dir = tempfile::tempdir().unwrap();
    insert_two(&dir);
    let error = open(&dir).get::<User>(&1).wait().unwrap_err();
    assert_eq!(error.code().name(), "invalid_argument");
    let message = error.to_string();
    for part in ["missing field `is_premium`", "#[serde(default)]"] {
        assert!(message.contains(part), "no '{part}' in: {message}");
    }
}

#[test]
fn another_kind_of_key_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    insert_two(&dir);
    let error = open_with::<other_key::User>(&dir).unwrap_err();
    assert_eq!(error.code().name(), "collection_exists");
    assert!(error.to_string().contains("kind int"), "{error}");
    let db = open_with::<plain::User>(&dir).unwrap();
    let error = db.put(&indexed::User { id: 3, role: String::new() }).wait().unwrap_err();
    assert_eq!(error.code().name(), "collection_exists", "two types of one collection");
}

#[derive(Key, Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
enum Level {
    Low,
    High,
}

/// The same names in another order.
mod reordered {
    use super::{Deserialize, Key, Serialize};

    #[derive(Key, Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
    pub(super) enum Level {
        High,
        Low,
    }
}

version!(
    levels,
    u64,
    #[index]
    Level
);
version!(
    reordered_levels,
    u64,
    #[index]
    reordered::Level
);

#[test]
fn an_index_is_built_anew_when_variants_change_their_order() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_with::<levels::User>(&dir).unwrap();
    let user = |id, role| levels::User { id, role };
    db.insert_batch(&[user(1, Level::Low), user(2, Level::High)]).wait().unwrap();
    drop(db);
    let db = open_with::<reordered_levels::User>(&dir).unwrap();
    let found = db.query_by::<reordered_levels::User>("role", &reordered::Level::High);
    assert_eq!(found.wait().unwrap()[0].id, 2);
    assert_clean(&db);
}

#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "users")]
struct Later {
    id: u64,
    #[index]
    role: String,
}
impl Versioned for indexed::User {
    const VERSION: u32 = 1;
    type PreviousVersion = Self;
    fn migrate(old: Self) -> Self {
        old
    }
}
impl Versioned for Later {
    const VERSION: u32 = 2;
    type PreviousVersion = indexed::User;
    fn migrate(old: indexed::User) -> Self {
        Self { id: old.id, role: old.role.to_uppercase() }
    }
}

#[test]
fn a_later_version_is_found_by_its_own_values() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_with::<indexed::User>(&dir).unwrap();
    db.insert(&indexed::User { id: 1, role: "admin".into() }).wait().unwrap();
    drop(db);

    let builder = PrkDb::builder().with_data_dir(dir.path().join("data"));
    let db = builder.register_collection::<Later>().build().unwrap();
    assert!(db.query_by::<Later>("role", "admin").wait().unwrap().is_empty());
    assert_eq!(db.query_by::<Later>("role", "ADMIN").wait().unwrap().len(), 1);
    assert_clean(&db);
    drop(db);
    // A type knows its version whether it is registered or not.
    let db = open(&dir);
    db.insert(&Later { id: 2, role: "Editor".into() }).wait().unwrap();
    let roles = db.query::<Later>().pluck(|user| user.role.clone()).wait().unwrap();
    assert_eq!(roles, ["ADMIN", "Editor"]);
    drop(db);
    let error = open_with::<indexed::User>(&dir).unwrap_err();
    assert_eq!(error.code().name(), "future_version");
}

#[test]
fn a_later_version_reads_no_index_of_the_one_before() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_with::<indexed::User>(&dir).unwrap();
    db.insert(&indexed::User { id: 1, role: "admin".into() }).wait().unwrap();
    drop(db);
    // Nothing has opened the collection for its new type yet.
    let db = open(&dir);
    let query = || db.query::<Later>().where_role_eq("ADMIN");
    assert_eq!(query().explain().index, None);
    assert_eq!(query().count().wait().unwrap(), 1);
    assert_eq!(db.query_by::<Later>("role", "ADMIN").wait().unwrap().len(), 1);
    assert_eq!(query().explain().index, Some("role"));
    assert_clean(&db);
}

#[test]
fn only_records_are_written_to_a_typed_collection() {
    let (_dir, db) = fresh();
    // A handle from before the type was used knows no better.
    let settings = CollectionSettings::with_partitions(1);
    let early = db.create_collection("users", settings).wait().unwrap();
    db.insert(&indexed::User { id: 1, role: "admin".into() }).wait().unwrap();
    assert_eq!(db.collections(), ["default", "users"], "the indexes are internal");
    for name in ["users", "__index.users"] {
        let collection = db.collection(name).unwrap();
        let kv = db.kv_in(&collection);
        assert!(kv.count() > 0, "it can be read");
        let mut tx = db.begin();
        let errors = [
            kv.put("key", "value").wait().unwrap_err(),
            kv.delete("key").wait().unwrap_err(),
            tx.put_in(&collection, "key", "value").unwrap_err(),
            tx.delete_in(&collection, "key").unwrap_err(),
            db.stream_in(&collection).append(0, &[Event::new("value")]).wait().unwrap_err(),
        ];
        for error in errors {
            assert_eq!(error.code().name(), "invalid_argument", "{error}");
        }
    }
    db.kv_in(&early).put("key", "value").wait().unwrap_err();
    assert_clean(&db);
}

#[test]
fn a_collection_of_keys_becomes_no_typed_one() {
    let (_dir, db) = fresh();
    let settings = CollectionSettings::with_partitions(3);
    let users = db.create_collection("users", settings).wait().unwrap();
    db.kv_in(&users).put("key", "value").wait().unwrap();
    let error = db.insert(&plain::User { id: 1, role: String::new() }).wait().unwrap_err();
    assert_eq!(error.code().name(), "collection_exists");
    assert!(error.to_string().contains("not typed records"), "{error}");
    db.kv_in(&users).put("key", "next").wait().unwrap();
}

#[test]
fn a_collection_that_is_dropped_is_made_again() {
    let (_dir, db) = fresh();
    db.insert(&indexed::User { id: 1, role: "admin".into() }).wait().unwrap();
    db.drop_collection("users").wait().unwrap();
    assert_eq!(db.count::<indexed::User>().wait().unwrap(), 0);
    db.insert(&indexed::User { id: 1, role: "admin".into() }).wait().unwrap();
    assert_eq!(db.query_by::<indexed::User>("role", "admin").wait().unwrap().len(), 1);
    assert_clean(&db);
}

/// Returns a store with the index entries of user 1, but without the record. Older releases could truncate records so.
async fn with_stale_entries<T: Collection>(user: &T) -> IndexedStorage {
    let storage = Arc::new(MemoryStorage::new());
    let store = IndexedStorage::new(Arc::clone(&storage));
    store.insert(user).await.unwrap();
    storage.apply(WriteBatch::new().delete(&b"users\0\0\x81\x01"[..])).await.unwrap();
    store
}

#[tokio::test]
async fn a_record_that_an_index_names_may_be_truncated() {
    let db = with_stale_entries(&unique::User { id: 1, role: "admin".into() }).await;
    assert_eq!(db.query_unique_by::<unique::User>("role", "admin").wait().unwrap(), None);
    db.insert(&unique::User { id: 2, role: "admin".into() }).wait().unwrap();
    let found = db.query_unique_by::<unique::User>("role", "admin").wait().unwrap();
    assert_eq!(found.map(|user| user.id), Some(2));
}

#[tokio::test]
async fn a_planted_trust_in_stale_entries_is_caught() {
    let db = with_stale_entries(&indexed::User { id: 1, role: "admin".into() }).await;
    db.insert(&indexed::User { id: 1, role: "editor".into() }).wait().unwrap();
    let admins = || db.query_by::<indexed::User>("role", "admin").wait().unwrap().len();
    assert_eq!(admins(), 0);
    let _planted = plant(Defect::StaleEntryBelieved);
    assert_eq!(admins(), 1);
}

/// Makes an index again and again while others write. It has every record, each time.
#[test]
#[ignore = "slow"]
fn an_index_that_is_made_meanwhile_misses_no_write() {
    let (_dir, db) = fresh();
    let user = |id: u64| plain::User { id, role: format!("role {}", id % 10) };
    db.insert_batch(&(0..500).map(user).collect::<Vec<_>>()).wait().unwrap();
    let (is_over, next) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(1000)));
    let writer = {
        let (db, is_over, next) = (db.clone(), Arc::clone(&is_over), Arc::clone(&next));
        thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                let id = next.fetch_add(1, Ordering::Relaxed);
                db.insert(&user(id)).wait().unwrap();
                db.update::<plain::User, _>(&(id % 500), |user| user.role.push('!'))
                    .wait()
                    .unwrap();
                db.delete::<plain::User>(&(id - 3)).wait().unwrap();
            }
        })
    };
    prkdb_testkit::wait_until("the writer runs", || next.load(Ordering::Relaxed) > 1000);
    for _ in 0..10 {
        db.create_text_index::<plain::User, _>("words", |user| &user.role).wait().unwrap();
        db.create_compound_index::<plain::User>("role", |user| vec![user.role.clone()])
            .wait()
            .unwrap();
    }
    is_over.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    let count = db.count::<plain::User>().wait().unwrap();
    assert_eq!(db.search::<plain::User>("words", "ROLE").wait().unwrap().len(), count);
    assert_clean(&db);
}

#[test]
fn a_type_without_its_earlier_version_advises_restoring_it() {
    #[derive(Debug, Collection, Serialize, Deserialize)]
    #[collection(name = "users")]
    struct Unchained {
        id: u64,
        role: String,
    }
    impl Versioned for Unchained {
        const VERSION: u32 = 2;
        type PreviousVersion = Self;
        fn migrate(old: Self) -> Self {
            old
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let db = open_with::<indexed::User>(&dir).unwrap();
    db.insert(&indexed::User { id: 1, role: "admin".into() }).wait().unwrap();
    drop(db);
    let read = open_with::<Unchained>(&dir).and_then(|db| db.get::<Unchained>(&1).wait());
    let error = read.unwrap_err().to_string();
    assert!(error.contains("restore the earlier types"), "{error}");
}
