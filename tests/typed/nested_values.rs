//! Nested values that another release has stored, and what an update does with them. The tests of `edge/` run them on JSON columns.

use std::collections::{BTreeSet, HashMap};

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct Wallet {
    #[serde(default, skip_serializing)]
    #[allow(dead_code, clippy::allow_attributes, reason = "only the tests of `edge/` read it")]
    pub(crate) credit: u32,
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
    Replaced,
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

/// A stored value, and the end of the path for which a change of it is refused. An update of another field keeps each of them.
pub(crate) const STORED: &[(&str, Option<&str>)] = &[
    (r#"{"Wallet":{"limit":null}}"#, None),
    (r#"{"Defaults":{"active":true}}"#, None),
    (r#"{"Alias":{}}"#, None),
    (r#"{"Set":[{"city":2},{"city":3},{"city":1}]}"#, None),
    (r#"{"Wallet":{"credit":50}}"#, Some("Wallet.credit`")),
    (r#"{"Alias":{"phone":5}}"#, Some("Alias.phone`")),
    (r#"{"Omitted":{"note":""}}"#, Some("Omitted.note`")),
    (r#"{"Set":[{"city":1,"zip":2},{"city":3}]}"#, Some("Set.zip`")),
    (r#"{"Map":{"a":{"city":1,"zip":1},"b":{"city":2}}}"#, Some("Map.a.zip`")),
    // The default has the same value as the unknown field.
    (r#"{"Defaults":{"tags":[],"gold":false}}"#, Some("Defaults.gold`")),
    // Another item has a field with the same name.
    (r#"{"Events":[{"type":"Paid","note":1},{"type":"Sent","note":1}]}"#, Some("Events.note`")),
    (r#"{"Events":[{"type":"Refunded"}]}"#, Some("Events.type`")),
];
