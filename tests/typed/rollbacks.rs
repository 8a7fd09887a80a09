//! A rolled-back release, on the records of a newer release.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prkdb::{db::DbError, prelude::*};
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh, open};

#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "users")]
struct Older {
    id: u64,
    #[index]
    visits: u32,
}

#[derive(Collection, Serialize, Deserialize, Debug, Default, PartialEq)]
#[collection(name = "users")]
#[serde(default)]
struct Newer {
    id: u64,
    visits: u32,
    #[index(unique, sparse)]
    phone: Option<String>,
    photo: Vec<u8>,
    scores: BTreeMap<u8, Result<i128, f32>>,
}

fn newer(id: u64, visits: u32) -> Newer {
    let scores = [(1, Ok(i128::MIN)), (2, Err(0.5))].into();
    Newer { id, visits, phone: Some(id.to_string()), photo: vec![0xc1; 70_000], scores }
}

#[test]
fn newer_fields_survive_every_call_that_does_not_replace_the_record() {
    let (dir, db) = fresh();
    db.insert_batch(&[newer(1, 0), newer(2, 0), newer(3, 0)]).wait().unwrap();
    db.put_with_ttl(&newer(4, 0), Duration::from_hours(1)).wait().unwrap();
    drop(db);

    let db = open(&dir);
    drop(db.update::<Older, _>(&1, |it| it.visits += 1));
    drop(db.update::<Older, _>(&1, |it| it.visits += 1));
    drop(db.update_where(|it: &Older| it.id.is_multiple_of(2), |it| it.visits = 7));
    drop(db.soft_delete::<Older>(&3));
    assert!(db.restore::<Older>(&3).wait().unwrap());
    drop(db);

    let db = open(&dir);
    db.open_collection::<Newer>().wait().unwrap();
    for (id, visits) in [(1, 2), (2, 7), (3, 0), (4, 7)] {
        let found = db.query_unique_by::<Newer>("phone", &id.to_string()).wait().unwrap();
        assert!(found == Some(newer(id, visits)), "record {id}");
    }
    assert!(db.ttl::<Newer>(&4).wait().unwrap().is_some());
    assert_clean(&db);
}

#[test]
fn put_erases_removed_fields_even_if_an_update_follows_at_once() {
    let (dir, db) = fresh();
    db.put(&newer(1, 0)).wait().unwrap();
    drop(db);
    let db = open(&dir);
    drop(db.put(&Older { id: 1, visits: 5 }));
    db.update::<Older, _>(&1, |it| it.visits += 1).wait().unwrap();
    drop(db);
    let found = open(&dir).get::<Newer>(&1).wait().unwrap();
    assert_eq!(found, Some(Newer { id: 1, visits: 6, ..Newer::default() }));
}

// The stored list of variants excluded the previous release, even if no record had the new variant.
#[test]
fn previous_release_opens_unless_a_key_has_a_new_variant() {
    #[derive(Key, Serialize, Deserialize, Clone)]
    enum Two {
        A,
        #[serde(other)]
        B,
    }
    #[derive(Key, Serialize, Deserialize, Clone)]
    enum Three {
        A,
        B,
        C,
    }
    #[derive(Collection, Serialize, Deserialize)]
    struct Old {
        id: (Two, u16),
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "Old")]
    struct New {
        id: (Three, u16),
    }
    let storage = Arc::new(MemoryStorage::new());
    let release = || IndexedStorage::new(Arc::clone(&storage));
    let roll_back = || release().put(&Old { id: (Two::B, 0) }).wait();
    // More records than the sample that each opening reads.
    let records: Vec<_> = (0..1001).map(|number| New { id: (Three::A, number) }).collect();
    let running = release();
    running.insert_batch(&records).wait().unwrap();
    roll_back().unwrap();

    let new = New { id: (Three::C, 0) };
    assert_eq!(running.put(&new).wait().unwrap_err().code().name(), "collection_exists");
    release().put(&new).wait().unwrap();
    assert_eq!(roll_back().unwrap_err().code().name(), "collection_exists");
    release().delete::<New>(&new.id).wait().unwrap();
    roll_back().unwrap();
}

#[test]
fn rollback_of_a_rename_is_refused_once_a_value_has_the_new_name() {
    #[derive(Collection, Serialize, Deserialize)]
    struct Old {
        id: u8,
        phone: Option<u8>,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "Old")]
    struct New {
        id: u8,
        #[serde(alias = "phone")]
        mobile: Option<u8>,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "Old")]
    struct Remedy {
        id: u8,
        #[serde(alias = "mobile")]
        phone: Option<u8>,
    }
    let storage = Arc::new(MemoryStorage::new());
    let release = || IndexedStorage::new(Arc::clone(&storage));
    let (newer, older) = (release(), release());
    newer.put(&New { id: 0, mobile: None }).wait().unwrap();
    older.update::<Old, _>(&0, |it| it.phone = Some(1)).wait().unwrap();
    // Neither release can write once the other one has opened the collection.
    assert_eq!(
        newer.put(&New { id: 1, mobile: Some(1) }).wait().unwrap_err().code().name(),
        "collection_exists"
    );
    assert_eq!(release().update::<New, _>(&0, |_| {}).wait().unwrap().unwrap().mobile, Some(1));
    assert_eq!(
        older.put(&Old { id: 0, phone: None }).wait().unwrap_err().code().name(),
        "collection_exists"
    );
    assert_eq!(release().get::<Old>(&0).wait().err().unwrap().code().name(), "future_version");
    assert_eq!(release().get::<Remedy>(&0).wait().unwrap().unwrap().phone, Some(1));
}

macro_rules! contact {
    ($name:ident, $(#[$alias:meta])? $field:ident $(, after $previous:ident)?) => {
        #[derive(Collection, Serialize, Deserialize)]
        #[collection(name = "contacts")]
        struct $name {
            id: u8,
            $(#[$alias])?
            $field: Option<u8>,
        }
        $(impl Versioned for $name {
            const VERSION: u32 = 2;
            type PreviousVersion = $previous;

            fn migrate(old: $previous) -> Self {
                Self { id: old.id, mobile: old.mobile }
            }
        })?
    };
}

contact!(First, phone);
contact!(
    Second,
    #[serde(alias = "phone")]
    mobile
);
contact!(Third, mobile);

#[test]
fn removal_of_an_alias_is_refused_while_a_record_has_the_old_name() {
    let storage = Arc::new(MemoryStorage::new());
    let release = || IndexedStorage::new(Arc::clone(&storage));
    release().put(&First { id: 0, phone: Some(1) }).wait().unwrap();
    release().open_collection::<Second>().wait().unwrap();
    let error = release().get::<Third>(&0).wait().err().unwrap();
    assert!(error.to_string().contains(r#"alias = "phone""#), "{error}");
    release().update_where(|_: &Second| true, |_| {}).wait().unwrap();
    assert_eq!(release().get::<Third>(&0).wait().unwrap().unwrap().mobile, Some(1));
}

// Only the newest struct was checked, so an update erased the value that an earlier struct had missed.
#[test]
fn removal_of_an_alias_is_refused_in_the_struct_of_each_version() {
    contact!(InOld, mobile, after Second);
    contact!(InNew, #[serde(alias = "phone")] mobile, after Third);
    contact!(InBoth, #[serde(alias = "phone")] mobile, after Second);
    contact!(InNone, mobile, after Third);
    type Open = fn(&IndexedStorage) -> Result<(), DbError>;
    let upgrades: [Open; 3] = [
        |_| Ok(()),
        |db| db.open_collection::<InOld>().wait(),
        |db| db.open_collection::<InBoth>().wait(),
    ];
    for (case, upgrade) in upgrades.into_iter().enumerate() {
        let storage = Arc::new(MemoryStorage::new());
        let release = || IndexedStorage::new(Arc::clone(&storage));
        release().put(&First { id: 0, phone: Some(1) }).wait().unwrap();
        release().open_collection::<Second>().wait().unwrap();
        upgrade(&release()).unwrap();
        let error = release().update::<InNone, _>(&0, |_| {}).wait().err().unwrap();
        assert!(error.to_string().contains("struct of version 1"), "{case}: {error}");
        assert!(release().get::<InNew>(&0).wait().is_err(), "{case}");
        release().update::<InOld, _>(&0, |_| {}).wait().unwrap();
        assert_eq!(release().get::<InNone>(&0).wait().unwrap().unwrap().mobile, Some(1), "{case}");
    }
}
