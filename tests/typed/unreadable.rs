//! Types that serde writes and cannot read back: they are refused when they are written, and what is stored already can be
//! replaced and removed.

use std::{
    collections::{BTreeMap, HashSet},
    fmt::Debug,
    net::IpAddr,
};

use prkdb::prelude::*;
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh, open};

/// Asserts that a record is read as it was written, and that its collection goes on.
fn assert_kept<T: Collection + Debug + PartialEq>(record: &T) {
    let (_dir, db) = fresh();
    for _ in 0..2 {
        db.put(record).wait().unwrap();
        assert_eq!(db.get::<T>(&record.id()).wait().unwrap().as_ref(), Some(record));
    }
    assert_clean(&db);
}

/// Asserts that a record is refused with a message that has these parts, and that nothing of it is stored.
fn assert_refused<T: Collection + Debug>(record: &T, parts: &[&str]) {
    let (_dir, db) = fresh();
    for _ in 0..2 {
        let error = db.put(record).wait().unwrap_err();
        assert_eq!(error.code().name(), "invalid_argument");
        let message = error.to_string();
        for part in parts {
            assert!(message.contains(part), "no '{part}' in: {message}");
        }
    }
    assert_eq!(db.count::<T>().wait().unwrap(), 0);
}

/// The usual way to keep an empty list out of JSON. A missing list is no list without `#[serde(default)]`.
#[derive(Collection, Serialize, Deserialize, Debug, Clone, PartialEq)]
struct Article {
    id: u64,
    #[index]
    author: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
}

fn article(id: u64, tags: &[&str]) -> Article {
    Article { id, author: "ada".into(), tags: tags.iter().map(|tag| (*tag).into()).collect() }
}

#[test]
fn a_field_that_is_left_out_needs_a_default() {
    #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
    struct Reading {
        id: u64,
        #[serde(default = "ten", skip_serializing_if = "is_zero")]
        level: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<String>,
    }
    fn ten() -> u32 {
        10
    }
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for it")]
    fn is_zero(level: &u32) -> bool {
        *level == 0
    }
    assert_kept(&article(1, &["a"]));
    assert_refused(&article(2, &[]), &["record '2'", "missing field `tags`", "#[serde(default)]"]);
    assert_kept(&Reading { id: 1, level: 3, note: None });
    assert_refused(&Reading { id: 1, level: 0, note: None }, &["`level`", "default"]);
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq)]
struct Money {
    cents: i128,
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq)]
#[serde(untagged)]
enum Amount {
    Whole(u128),
    Text(String),
}

#[test]
fn what_serde_has_no_place_for_below_flatten_and_untagged_is_refused() {
    #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
    struct Account {
        id: u64,
        #[serde(flatten)]
        money: Money,
    }

    #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
    struct Entry {
        id: u64,
        plain: Money,
        amount: Amount,
    }

    #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
    struct Host {
        id: u64,
        address: IpAddr,
        #[serde(flatten)]
        more: BTreeMap<String, IpAddr>,
    }

    assert_refused(&Account { id: 1, money: Money { cents: 5 } }, &["record '1'", "`flatten`"]);
    let entry = |amount| Entry { id: 1, plain: Money { cents: -1 }, amount };
    assert_refused(&entry(Amount::Whole(5)), &["`amount`", "`untagged`"]);
    assert_kept(&entry(Amount::Text("five".into())));
    let address: IpAddr = [127, 0, 0, 1].into();
    assert_kept(&Host { id: 1, address, more: BTreeMap::new() });
    let more = BTreeMap::from([("next".to_owned(), address)]);
    assert_refused(&Host { id: 1, address, more }, &["record '1'"]);
}

#[test]
fn some_none_is_refused_where_it_would_come_back_as_none() {
    #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
    struct Setting {
        id: u64,
        #[index]
        limit: Option<Option<u32>>,
    }
    assert_kept(&Setting { id: 1, limit: None });
    assert_kept(&Setting { id: 1, limit: Some(Some(0)) });
    assert_refused(&Setting { id: 1, limit: Some(None) }, &["`limit`", "Some(None)"]);
}

#[derive(Serialize, Deserialize, Debug, Clone, PartialEq)]
#[serde(tag = "type")]
enum Event {
    Counted { by_hour: BTreeMap<u32, u64>, at: char, half: f32, raw: Vec<u8> },
    Nothing,
}

#[test]
fn everything_else_comes_back() {
    #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
    struct Log {
        id: u64,
        event: Event,
        #[serde(flatten)]
        more: BTreeMap<String, u64>,
    }
    let raw = vec![1, 200];
    let counted = Event::Counted { by_hour: BTreeMap::from([(3, 4)]), at: 'x', half: 0.1, raw };
    assert_kept(&Log { id: 1, event: counted, more: BTreeMap::from([("a".into(), 1)]) });
    assert_kept(&Log { id: 1, event: Event::Nothing, more: BTreeMap::new() });
}

#[test]
fn bytes_are_stored_as_bytes_where_the_type_can_read_them() {
    #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
    struct Picture {
        id: u64,
        pixels: Vec<u8>,
    }
    let picture = Picture { id: 1, pixels: vec![200; 10_000] };
    assert_kept(&picture);
    let (_dir, db) = fresh();
    db.put(&picture).wait().unwrap();
    let pictures = db.collection("Picture").unwrap();
    let stored = db.kv_in(&pictures).scan_prefix("").unwrap().next().unwrap().unwrap().1;
    assert!(stored.value.len() < 10_100, "{} bytes", stored.value.len());
}

/// `Article` as the first release stored it: without a look at whether it can be read.
#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "Article")]
struct Stored {
    id: u64,
    #[index]
    author: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
}

/// `Article` of a later release, with an index more.
#[derive(Collection, Serialize, Deserialize, Debug)]
#[collection(name = "Article")]
struct WithMore {
    id: u64,
    #[index(unique)]
    author: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tags: Vec<String>,
}

#[test]
fn a_record_that_cannot_be_read_is_named_replaced_and_removed() {
    let (dir, db) = fresh();
    for id in 1..4 {
        db.insert(&Stored { id, author: format!("author {id}"), tags: Vec::new() }).wait().unwrap();
    }
    drop(db);

    let db = open(&dir);
    let error = db.snapshot::<Article>().wait().unwrap_err().to_string();
    for part in ["record '1'", "missing field `tags`", "#[serde(default)]"] {
        assert!(error.contains(part), "no '{part}' in: {error}");
    }
    assert!(db.delete::<Article>(&1).wait().unwrap());
    assert!(!db.delete::<Article>(&1).wait().unwrap());
    db.put(&Article { id: 2, author: "author 2".into(), tags: vec!["a".into()] }).wait().unwrap();
    assert!(db.query_by::<Article>("author", "author 1").wait().unwrap().is_empty());
    assert_eq!(db.query_by::<Article>("author", "author 2").wait().unwrap().len(), 1);
    drop(db);

    // The new index waits for the record that is left. The database opens, and the others can be written.
    let data = dir.path().join("data");
    let db =
        PrkDb::builder().with_data_dir(data).register_collection::<WithMore>().build().unwrap();
    let error = db.query_unique_by::<WithMore>("author", "author 2").wait().unwrap_err();
    assert!(error.to_string().contains("record '3'"), "{error}");
    db.insert(&WithMore { id: 4, author: "author 4".into(), tags: vec!["a".into()] })
        .wait()
        .unwrap();
    assert!(db.delete::<WithMore>(&3).wait().unwrap());
    let found = db.query_unique_by::<WithMore>("author", "author 2").wait().unwrap();
    assert_eq!(found.map(|article| article.id), Some(2));
    assert_clean(&db);
}

#[test]
fn field_that_is_written_under_an_unread_name_is_refused_unless_it_is_computed() {
    #[derive(Collection, Serialize, Deserialize, Debug, Default)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct Profile {
        id: u64,
        display_name: Option<String>,
        #[serde(skip_deserializing)]
        last_seen: Option<uuid::Uuid>,
        #[serde(skip_deserializing, rename(serialize = "n"))]
        count: u8,
    }
    assert_refused(
        &Profile { display_name: Some("Ada".into()), ..Profile::default() },
        &["`displayName`"],
    );
    let computed = Profile { last_seen: Some(uuid::Uuid::max()), count: 1, ..Profile::default() };
    let (_dir, db) = fresh();
    db.put(&computed).wait().unwrap();
}

#[test]
fn unread_name_is_refused_although_its_default_has_the_same_bytes_in_another_order() {
    fn ascending() -> [u8; 2] {
        [1, 2]
    }
    #[derive(Collection, Serialize, Deserialize, Debug)]
    struct Renamed {
        id: u64,
        #[serde(default = "ascending", rename(serialize = "sequence"))]
        order: [u8; 2],
    }
    #[derive(Collection, Serialize, Deserialize, Clone, Debug)]
    #[serde(into = "Renamed")]
    struct Converted {
        id: u64,
        #[serde(default = "ascending")]
        order: [u8; 2],
    }
    impl From<Converted> for Renamed {
        fn from(Converted { id, order }: Converted) -> Self {
            Self { id, order }
        }
    }
    assert_refused(&Renamed { id: 1, order: [2, 1] }, &["`sequence`"]);
    assert_refused(&Converted { id: 1, order: [2, 1] }, &["`sequence`"]);
}

// A type with `flatten` does not list the names that it reads, so it was not checked.
#[test]
fn unread_name_is_refused_beside_a_flattened_field() {
    #[derive(Collection, Serialize, Deserialize, Debug, Default)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct Profile {
        id: u64,
        display_name: Option<String>,
        tags: HashSet<u32>,
        #[serde(flatten)]
        more: BTreeMap<String, serde_json::Value>,
    }
    assert_refused(
        &Profile { display_name: Some("Ada".into()), ..Profile::default() },
        &["`displayName`"],
    );
    let (_dir, db) = fresh();
    db.put(&Profile { tags: (0..50).collect(), ..Profile::default() }).wait().unwrap();
}

#[test]
fn refusal_of_a_field_that_is_never_written_names_its_attribute() {
    #[derive(Collection, Serialize, Deserialize, Debug)]
    struct Login {
        id: u64,
        #[serde(skip_serializing)]
        password: String,
    }
    assert_refused(
        &Login { id: 1, password: "x".into() },
        &["`password`", "remove `skip_serializing`"],
    );
}

// Only the first record with each construct was read back.
#[test]
fn every_record_is_checked_for_another_untagged_variant() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Size {
        Small {
            count: u8,
        },
        Large {
            count: u64,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            unit: Option<u8>,
        },
    }
    #[derive(Collection, Serialize, Deserialize)]
    struct Parcel {
        id: u64,
        size: Size,
    }
    let (_dir, db) = fresh();
    let put = |count| db.put(&Parcel { id: 1, size: Size::Large { count, unit: None } }).wait();
    put(1000).unwrap();
    assert_eq!(put(1).unwrap_err().code().name(), "invalid_argument");
}

// The build of the index stopped at the unreadable record.
#[test]
fn new_unique_index_is_enforced_behind_an_unreadable_record() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "codes")]
    struct Wide {
        id: u64,
        code: u64,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "codes")]
    struct Narrow {
        id: u64,
        #[index(unique)]
        code: u8,
    }
    let (dir, db) = fresh();
    db.insert_batch(&[Wide { id: 1, code: 1000 }, Wide { id: 2, code: 7 }]).wait().unwrap();
    drop(db);
    let refused = open(&dir).insert(&Narrow { id: 3, code: 7 }).wait().unwrap_err();
    assert_eq!(refused.code().name(), "unique_violation");
}
