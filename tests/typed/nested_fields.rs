//! Nested and flattened fields that a type does not read are kept, or cause a warning.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    mem::take,
    sync::Arc,
};

use prkdb::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    nested_values::{LOSSES, Nested, Session, UPDATES, Wallet, last_names},
    warnings,
};

/// Any record, as another release or program would write it.
#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "records")]
struct Any {
    id: u8,
    #[serde(flatten)]
    fields: BTreeMap<String, Value>,
}

/// Stores some fields, updates them as a `T`, and returns the stored fields.
fn updated<T: Collection<Id = u8>>(fields: Value, change: fn(&mut T)) -> Value {
    warnings::collect();
    let storage = Arc::new(MemoryStorage::new());
    let release = || IndexedStorage::new(Arc::clone(&storage));
    release().put(&Any { id: 0, fields: serde_json::from_value(fields).unwrap() }).wait().unwrap();
    release().update::<T, _>(&0, change).wait().unwrap().unwrap();
    json!(release().get::<Any>(&0).wait().unwrap().unwrap().fields)
}

#[test]
fn update_keeps_an_unchanged_struct_and_warns_once_of_a_changed_struct() {
    #[derive(Serialize, Deserialize)]
    struct Address {
        #[serde(alias = "town")]
        city: String,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct User {
        id: u8,
        visits: u8,
        home: Address,
    }
    let newer = || json!({ "visits": 0, "home": { "city": "Oslo", "zip": 150 }, "age": 9 });
    let visited = updated(newer(), |it: &mut User| it.visits += 1);
    assert_eq!(visited, json!({ "visits": 1, "home": { "city": "Oslo", "zip": 150 }, "age": 9 }));
    let older = updated(json!({ "visits": 0, "home": { "town": "Oslo" } }), |_: &mut User| {});
    assert_eq!(older["home"], json!({ "city": "Oslo" }), "a value moves from an alias to its name");
    assert!(warnings::fields_of::<User>().is_empty());
    for _ in 0..2 {
        let moved = updated(newer(), |it: &mut User| it.home.city = "Bergen".into());
        assert_eq!(moved, json!({ "visits": 0, "home": { "city": "Bergen" }, "age": 9 }));
    }
    assert_eq!(warnings::fields_of::<User>(), ["home.zip"]);
}

#[test]
fn update_keeps_a_stored_value_only_for_the_entries_that_the_type_ignores() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct Record {
        id: u8,
        value: Nested,
    }
    let record = |text: &str| json!({ "value": text.parse::<Value>().unwrap() });
    for (stored, expected) in UPDATES {
        assert_eq!(
            updated(record(stored), |_: &mut Record| {}),
            record(expected.unwrap_or(stored))
        );
        assert!(warnings::fields_of::<Record>().is_empty(), "{stored}");
    }
    for (stored, expected, name) in LOSSES {
        assert!(!last_names(&warnings::fields_of::<Record>()).contains(name), "{stored}");
        assert_eq!(updated(record(stored), |_: &mut Record| {}), record(expected));
        assert!(last_names(&warnings::fields_of::<Record>()).contains(name), "{stored}");
    }
    assert_eq!(warnings::fields_of::<Record>().len(), LOSSES.len());
}

/// A closure's change of a field with `skip_serializing` does not change the encoding, so the credit was paid at each update.
#[test]
fn update_stores_a_generated_default_and_removes_a_flattened_field_that_is_not_written() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct User {
        id: u8,
        paid: u32,
        session: Session,
        #[serde(flatten)]
        wallet: Wallet,
    }
    let stored = json!({ "paid": 0, "session": {}, "credit": 50, "zip": 1 });
    let pay = |it: &mut User| it.paid += take(&mut it.wallet.credit);
    let once = updated(stored, pay);
    let token = once["session"]["token"].as_str().unwrap();
    assert_eq!(once, json!({ "paid": 50, "session": { "token": token }, "zip": 1 }));
    assert_eq!(updated(once.clone(), pay), once);
    assert!(warnings::fields_of::<User>().is_empty());
}

#[test]
fn update_warns_of_a_number_that_it_rounds() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct Place {
        id: u8,
        latitude: f32,
    }
    let rounded = updated(json!({ "latitude": 0.1 }), |_: &mut Place| {});
    assert_eq!(rounded, json!({ "latitude": 0.1_f32 }));
    assert_eq!(warnings::fields_of::<Place>(), ["latitude"]);
}

#[test]
fn flattened_type_keeps_unknown_entries_unless_they_could_be_misread() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Contact {
        Phone {
            phone: Option<u8>,
        },
        Mail {
            #[serde(skip_serializing_if = "Option::is_none")]
            mail: Option<u8>,
        },
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct User {
        id: u8,
        #[serde(flatten)]
        contact: Contact,
    }
    let newer = || json!({ "kind": "Phone", "phone": 1, "mail": 2 });
    let changed = updated(newer(), |it: &mut User| it.contact = Contact::Phone { phone: Some(3) });
    assert_eq!(changed, json!({ "kind": "Phone", "phone": 3, "mail": 2 }));
    assert!(warnings::fields_of::<User>().is_empty());
    let other_variant = updated(newer(), |it: &mut User| it.contact = Contact::Mail { mail: None });
    assert_eq!(other_variant, json!({ "kind": "Mail" }));
    // The newer release reads `phone` as an alias of `mobile`, and would refuse a record with both.
    let renamed = updated(json!({ "kind": "Phone", "mobile": 1 }), |_: &mut User| {});
    assert_eq!(renamed, json!({ "kind": "Phone", "phone": null }));
    assert_eq!(warnings::fields_of::<User>(), ["mail", "mobile"]);
}

#[test]
fn write_warns_of_a_nested_name_that_is_not_read_and_of_nothing_else() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct Theme {
        font_size: Option<u32>,
        #[serde(default)]
        line_height: u32,
    }
    #[derive(Collection, Serialize, Deserialize)]
    struct Profile {
        id: u8,
        theme: Theme,
        tags: HashSet<u8>,
        scores: HashMap<String, u8>,
        #[serde(skip_deserializing)]
        rank: u8,
    }
    warnings::collect();
    let store = IndexedStorage::new(MemoryStorage::new());
    let put = |font_size, line_height| {
        let (tags, scores) = ((0..20).collect(), (0..20).map(|it| (it.to_string(), it)).collect());
        let theme = Theme { font_size, line_height };
        store.put(&Profile { id: 0, theme, tags, scores, rank: 1 }).wait().unwrap();
    };
    put(None, 0);
    assert!(warnings::fields_of::<Profile>().is_empty());
    put(Some(12), 2);
    put(Some(14), 2);
    assert_eq!(warnings::fields_of::<Profile>(), ["theme.fontSize", "theme.lineHeight"]);
}
