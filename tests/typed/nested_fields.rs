//! An update keeps the stored fields that it does not change, and refuses to change a field in which it would lose a value.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use prkdb::prelude::*;
use prkdb_types::record::entries::Form;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::nested_values::{Nested, STORED};

/// Any record, as another release or program would write it.
#[derive(Collection, Serialize, Deserialize)]
#[collection(name = "records")]
struct Any {
    id: u8,
    #[serde(flatten)]
    fields: BTreeMap<String, Value>,
}

/// Stores some fields, updates them as a `T`, copies the record as a `T`, and returns the fields of the copy.
fn updated<T: Collection<Id = u8>>(fields: Value, change: fn(&mut T)) -> Result<Value, String> {
    let [storage, copy] = [(); 2].map(|()| Arc::new(MemoryStorage::new()));
    let release = |storage| IndexedStorage::new(Arc::clone(storage));
    release(&storage)
        .put(&Any { id: 0, fields: serde_json::from_value(fields).unwrap() })
        .wait()
        .unwrap();
    release(&storage).update::<T, _>(&0, change).wait().map_err(|error| error.to_string())?;
    release(&storage).clone_to::<T>(&release(&copy)).wait().unwrap();
    Ok(json!(release(&copy).get::<Any>(&0).wait().unwrap().unwrap().fields))
}

#[test]
fn stored_value_is_kept_and_can_be_changed_only_if_it_round_trips() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct Record {
        id: u8,
        value: Nested,
    }
    for (stored, lost) in STORED {
        let record = json!({ "value": stored.parse::<Value>().unwrap(), "age": 9 });
        assert_eq!(updated(record.clone(), |_: &mut Record| {}), Ok(record.clone()));
        let replaced = updated(record, |it: &mut Record| it.value = Nested::Replaced);
        match lost {
            Some(path) => assert!(
                replaced.as_ref().is_err_and(|it| it.contains(path)),
                "{stored}: {replaced:?}"
            ),
            None => assert_eq!(replaced, Ok(json!({ "value": "Replaced", "age": 9 }))),
        }
    }
}

#[test]
fn update_moves_aliases_stores_defaults_and_omits_a_cleared_option() {
    #[derive(Collection, Serialize, Deserialize, Default)]
    #[collection(name = "records")]
    #[serde(default, rename_all = "camelCase")]
    struct User {
        id: u8,
        #[serde(alias = "phone")]
        mobile_number: u8,
        #[serde(skip_serializing_if = "Option::is_none")]
        limit: Option<u8>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
        level: u8,
        #[serde(skip_deserializing)]
        rank: u8,
    }
    let stored = json!({ "phone": 5, "limit": 1, "tags": [], "rank": 3 });
    let kept = updated(stored.clone(), |_: &mut User| {});
    assert_eq!(
        kept,
        Ok(json!({ "mobileNumber": 5, "limit": 1, "tags": [], "rank": 3, "level": 0 }))
    );
    let changed = updated(stored, |it: &mut User| {
        *it = User { mobile_number: 6, tags: Vec::new(), rank: 4, ..User::default() }
    });
    assert_eq!(changed, Ok(json!({ "mobileNumber": 6, "tags": [], "rank": 4, "level": 0 })));
}

#[test]
fn omitted_value_can_be_changed_only_if_it_is_empty() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct Note {
        id: u8,
        #[serde(default, skip_serializing_if = "is_short")]
        text: String,
    }
    fn is_short(text: &str) -> bool {
        text.len() < 2
    }
    let change = |it: &mut Note| it.text = "long".into();
    assert_eq!(updated(json!({ "text": "" }), change), Ok(json!({ "text": "long" })));
    assert!(updated(json!({ "text": "x" }), change).unwrap_err().contains("`text`"));
}

#[test]
fn flattened_type_is_refused_for_an_unknown_name() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "method")]
    enum Payment {
        Card { number: u8 },
        Cash,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct Order {
        id: u8,
        #[serde(alias = "sum")]
        total: u8,
        #[serde(flatten)]
        payment: Payment,
    }
    let pay_cash = |it: &mut Order| it.payment = Payment::Cash;
    let known = updated(json!({ "sum": 1, "method": "Card", "number": 4, "fee": null }), pay_cash);
    assert_eq!(known, Ok(json!({ "total": 1, "method": "Cash", "fee": null })));
    let error = updated(json!({ "total": 1, "method": "Card", "number": 4, "fee": 3 }), pay_cash)
        .unwrap_err();
    assert!(error.contains("record '0'") && error.contains("`fee`"), "{error}");
}

#[test]
fn write_is_refused_for_a_nested_name_that_is_not_read_and_for_nothing_else() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct Theme {
        font_size: Option<u32>,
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
    let store = IndexedStorage::new(MemoryStorage::new());
    let put = |font_size| {
        let (tags, scores) = ((0..20).collect(), (0..20).map(|it| (it.to_string(), it)).collect());
        store.put(&Profile { id: 0, theme: Theme { font_size }, tags, scores, rank: 1 }).wait()
    };
    put(None).unwrap();
    assert!(put(Some(12)).unwrap_err().to_string().contains("`theme.fontSize`"));
}

#[test]
fn update_converts_the_unchanged_fields_of_an_earlier_version() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct Old {
        id: u8,
        zip: u8,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "records")]
    struct New {
        id: u8,
        zip: String,
    }
    impl Versioned for New {
        const VERSION: u32 = 2;
        type PreviousVersion = Old;

        fn migrate(old: Old) -> Self {
            Self { id: old.id, zip: old.zip.to_string() }
        }
    }
    let storage = Arc::new(MemoryStorage::new());
    let release = || IndexedStorage::new(Arc::clone(&storage));
    release().put(&Old { id: 0, zip: 150 }).wait().unwrap();
    release().update::<New, _>(&0, |_| {}).wait().unwrap();
    assert_eq!(release().get::<New>(&0).wait().unwrap().unwrap().zip, "150");
}

#[test]
fn extension_includes_its_type_and_a_shorter_list_loses_a_value_but_no_entry() {
    let form = |bytes: &'static [u8]| Form::of_message_pack(bytes).unwrap();
    assert_eq!(
        form(b"\x92\xc7\x01\x05x\x07"),
        Form::List(vec![Form::Bytes(b"\x05x"), Form::Int(7)])
    );
    let (long, short) = (form(b"\x93\x01\x02\x03"), form(b"\x92\x01\x02"));
    assert_eq!((long.lost_in(&short), long.missing_in(&short)), (Some(String::new()), None));
}
