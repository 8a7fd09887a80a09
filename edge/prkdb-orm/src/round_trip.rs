//! Finds the values of a JSON text that are lost if a type reads it and writes it again.

use chrono::{DateTime, FixedOffset, NaiveDate, Timelike as _};
use prkdb_types::record::entries::Form;
use serde_json::Value as Json;

pub(crate) fn form_of(json: &Json) -> Form<'_> {
    match json {
        Json::Null => Form::Null,
        Json::Bool(value) => Form::Bool(*value),
        Json::Number(number) => number
            .as_i128()
            .map_or_else(|| Form::number(number.as_f64().unwrap_or(f64::NAN)), Form::Int),
        Json::String(text) => time(text).map_or(Form::Text(text.as_bytes()), Form::Int),
        Json::Array(items) => Form::List(items.iter().map(form_of).collect()),
        Json::Object(members) => Form::map(
            members
                .iter()
                .map(|(name, value)| (Form::Text(name.as_bytes()), form_of(value)))
                .collect(),
        ),
    }
}

/// Returns a number that identifies a time that chrono reads, with its date and offset, if any. Languages write the same time with different digits.
fn time(text: &str) -> Option<i128> {
    // chrono ignores the digits after the nanoseconds.
    let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
    if fraction.bytes().take_while(u8::is_ascii_digit).skip(9).any(|digit| digit != b'0') {
        return None;
    }
    let (local, offset) = if let Ok(time) = text.parse::<DateTime<FixedOffset>>() {
        (time.naive_local(), time.offset().local_minus_utc())
    } else if let Ok(time) = text.parse() {
        (time, i32::MAX)
    } else {
        (NaiveDate::MIN.and_time(text.parse().ok()?), i32::MIN)
    };
    let nanos = i128::from(local.and_utc().timestamp()) << 32 | i128::from(local.nanosecond());
    Some((nanos << 32) + i128::from(offset))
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

#[cfg(test)]
mod tests {
    use super::lost_path;

    #[test]
    fn spelling_of_a_time_does_not_matter_but_its_value_and_offset_do() {
        for (stored, again, is_lost) in [
            ("10:00:00.000Z", "10:00:00Z", false),
            ("10:00:00+00:00", "10:00:00Z", false),
            ("10:00:00.120000-01:00", "10:00:00.120-01:00", false),
            ("10:00:00.120000", "10:00:00.120", false),
            ("10:00:00.000+0000", "10:00:00Z", false),
            ("10:00:00.1234567890Z", "10:00:00.123456789Z", false),
            ("10:00:00.1234567891Z", "10:00:00.123456789Z", true),
            ("11:00:00+01:00", "10:00:00Z", true),
            ("10:00:00+01:00", "10:00:00Z", true),
            ("10:00:00Z", "10:00:00", true),
            ("10:00:00.5Z", "10:00:00Z", true),
            ("10:00:01Z", "10:00:00Z", true),
        ] {
            let [json, again] = [stored, again].map(|time| format!("\"2026-01-01T{time}\""));
            assert_eq!(lost_path(&json, &again, &[]).is_some(), is_lost, "{stored}");
        }
        assert_eq!(lost_path(r#""10:00:00.120000""#, r#""10:00:00.120""#, &[]), None);
        assert!(lost_path(r#""10:01""#, r#""10:00:00""#, &[]).is_some());
    }
}
