//! Finds the option in which a resumed run differs from its checkpoint.

use serde_json::Value;

/// The fields of `Parsing` and `Shape`, whose debug texts a checkpoint stores, and the options that set them.
const FIELDS: [(&str, &str); 19] = [
    ("separator", "--separator or --format"),
    ("terminator", "--null"),
    ("is_escaped", "--escape"),
    ("comment", "--comment"),
    ("has_header", "--header-row or a selected column"),
    ("key_columns", "--key-column"),
    ("key_separator", "--key-separator"),
    ("value_column", "--value-column"),
    ("timestamp_column", "--timestamp-column or --timestamp-format"),
    ("timestamp", "--timestamp-field"),
    ("format", "--timestamp-format"),
    ("key", "--key or --key-field"),
    ("null_key", "--null-key"),
    ("tombstone", "--tombstone"),
    ("partition", "--partition"),
    ("timestamp_ms", "--timestamp"),
    ("headers", "--header"),
    ("ttl", "--ttl"),
    ("is_exact", "--format"),
];

/// Describes the first difference between two results of `Job::fingerprint`.
pub(super) fn describe(then: &Value, now: &Value) -> Option<String> {
    let mut names = [then, now].into_iter().filter_map(Value::as_object).flat_map(|it| it.keys());
    let name = names.find(|name| then.get(name) != now.get(name))?;
    let option = match name.as_str() {
        "command" => "the command".to_owned(),
        "quotes" => "--format".to_owned(),
        "escapes" => "--escape".to_owned(),
        name => format!("--{}", name.replace('_', "-")),
    };
    let option = match (name.as_str(), then.get(name), now.get(name)) {
        ("parsing" | "records", Some(Value::String(then)), Some(Value::String(now))) => {
            differing_option(then, now)
        }
        (_, Some(then), Some(now)) => {
            return Some(format!("{option} was {then}, but is now {now}"));
        }
        _ => &option,
    };
    Some(format!("{option} differs from the first run"))
}

fn differing_option(then: &str, now: &str) -> &'static str {
    let common: String =
        then.chars().zip(now.chars()).map_while(|(a, b)| (a == b).then_some(a)).collect();
    let found = FIELDS
        .iter()
        .filter_map(|(field, option)| Some((common.rfind(&format!(" {field}: "))?, *option)));
    found.max().map_or("--format", |(_, option)| option)
}
