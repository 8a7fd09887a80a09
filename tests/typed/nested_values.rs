//! Nested values that another release has stored, and what an update does with them. The tests of `edge/` run them on JSON columns.

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher as _, RandomState},
};

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct Wallet {
    #[serde(default, skip_serializing)]
    pub(crate) credit: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Session {
    #[serde(default = "token")]
    pub(crate) token: String,
}

fn token() -> String {
    RandomState::new().hash_one(0).to_string()
}

#[derive(Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stop {
    city: u8,
}

/// Each variant is a type that the stored value is read as.
#[derive(Serialize, Deserialize)]
pub(crate) enum Nested {
    Wallet(Wallet),
    Defaults {
        #[serde(default)]
        active: bool,
        #[serde(default)]
        tags: Vec<u8>,
    },
    Alias {
        #[serde(alias = "phone")]
        mobile: Option<u8>,
    },
    Omitted {
        #[serde(default, skip_serializing_if = "String::is_empty")]
        note: String,
    },
    Events(Vec<Event>),
    Set(BTreeSet<Stop>),
    Map(HashMap<String, Stop>),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
pub(crate) enum Event {
    Paid {
        note: u8,
    },
    Sent {
        #[serde(default)]
        to: u8,
    },
    #[serde(other)]
    Unknown,
}

/// A stored value, and the value after an update of another field; `None` if it stays the same.
pub(crate) const UPDATES: &[(&str, Option<&str>)] = &[
    // Only entries that the type ignores differ.
    (r#"{"Wallet":{"zip":1}}"#, None),
    (r#"{"Wallet":{"limit":null}}"#, None),
    (r#"{"Alias":{"newer_name":5}}"#, None),
    (r#"{"Set":[{"city":2,"zip":1},{"city":3},{"city":1,"zip":2}]}"#, None),
    (r#"{"Map":{"a":{"city":1,"zip":1},"b":{"city":2},"c":{"city":3}}}"#, None),
    (r#"{"Events":[{"type":"Paid","note":1},{"type":"Sent","to":1,"note":1}]}"#, None),
    // The type stores its own fields in another form.
    (r#"{"Wallet":{"credit":50}}"#, Some(r#"{"Wallet":{}}"#)),
    (r#"{"Defaults":{"active":true}}"#, Some(r#"{"Defaults":{"active":true,"tags":[]}}"#)),
    (r#"{"Alias":{"phone":5}}"#, Some(r#"{"Alias":{"mobile":5}}"#)),
    (r#"{"Alias":{}}"#, Some(r#"{"Alias":{"mobile":null}}"#)),
    (r#"{"Omitted":{"note":""}}"#, Some(r#"{"Omitted":{}}"#)),
];

/// A stored value, the value after an update of another field, and the last name in the warning. The top-level field is `value`.
pub(crate) const LOSSES: &[(&str, &str, &str)] = &[
    (r#"{"Wallet":{"credit":50,"owner":1}}"#, r#"{"Wallet":{}}"#, "owner"),
    // The default has the same value as the erased field.
    (
        r#"{"Defaults":{"tags":[],"gold":false}}"#,
        r#"{"Defaults":{"active":false,"tags":[]}}"#,
        "gold",
    ),
    // Another item has a field with the same name.
    (
        r#"{"Events":[{"type":"Paid","note":1},{"type":"Sent","note":1}]}"#,
        r#"{"Events":[{"type":"Paid","note":1},{"type":"Sent","to":0}]}"#,
        "note",
    ),
    (r#"{"Events":[{"type":"Refunded"}]}"#, r#"{"Events":[{"type":"Unknown"}]}"#, "value"),
];

/// Returns the last name of each path.
pub(crate) fn last_names(paths: &[String]) -> BTreeSet<&str> {
    paths.iter().filter_map(|path| path.rsplit('.').next()).collect()
}
