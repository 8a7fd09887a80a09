//! Finds the values of a JSON text that are lost if a type reads it and writes it again.

use prkdb_types::record::entries::Form;
use serde_json::Value as Json;

pub(crate) fn form_of(json: &Json) -> Form<'_> {
    match json {
        Json::Null => Form::Null,
        Json::Bool(value) => Form::Bool(*value),
        Json::Number(number) => number
            .as_i128()
            .map_or_else(|| Form::number(number.as_f64().unwrap_or(f64::NAN)), Form::Int),
        Json::String(text) => Form::Text(text.as_bytes()),
        Json::Array(items) => Form::List(items.iter().map(form_of).collect()),
        Json::Object(members) => Form::map(
            members
                .iter()
                .map(|(name, value)| (Form::Text(name.as_bytes()), form_of(value)))
                .collect(),
        ),
    }
}

/// Returns the path of a value of `json` that its re-encoding `again` does not have. The top-level members in `computed` are exempt.
pub(crate) fn lost_path(json: &str, again: &str, computed: &[&str]) -> Option<String> {
    if json == again {
        return None;
    }
    match (json.parse(), again.parse()) {
        (Ok(json), Ok(again)) => form_of(&json).without(computed).lost_in(&form_of(&again)),
        _ => Some(String::new()),
    }
}

/// Names the value at a path in a message.
pub(crate) fn describe(path: &str) -> String {
    if path.is_empty() { "the value".to_owned() } else { format!("the value of `{path}`") }
}
