//! Converts JSON values to bytes.

use base64::Engine as _;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Hint for text that is not UTF-8, to append to an error.
pub const FROM_WINDOWS: &str =
    "; iconv -f WINDOWS-1252 -t UTF-8 converts a file of an older Windows program";

/// Returns the text of a string, or any other value as JSON without spaces.
///
/// # Errors
/// The string is invalid.
pub fn value_bytes(value: &RawValue) -> Result<Vec<u8>, String> {
    if value.get().starts_with('"') {
        let text: String = serde_json::from_str(value.get()).map_err(|error| error.to_string())?;
        return Ok(text.into_bytes());
    }
    let mut compact = Vec::with_capacity(value.get().len());
    let mut is_inside = false;
    let mut is_escaped = false;
    for byte in value.get().bytes() {
        if !is_inside && byte.is_ascii_whitespace() {
            continue;
        }
        compact.push(byte);
        is_inside ^= byte == b'"' && !is_escaped;
        is_escaped = is_inside && byte == b'\\' && !is_escaped;
    }
    Ok(compact)
}

/// Decodes base64 from the field `name`.
///
/// # Errors
/// The problem.
pub fn base64(name: &str, text: &str) -> Result<Vec<u8>, String> {
    let engine = base64::engine::general_purpose::STANDARD;
    engine.decode(text).map_err(|error| format!("{name}: {}", error.to_string().to_lowercase()))
}

/// Distinguishes the value `null`, which is a tombstone, from a missing field.
pub fn present<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<&'de RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Decodes the fields `key` and `key_b64`, of which a line may have one.
pub fn key(text: Option<String>, encoded: Option<String>) -> Result<Option<Vec<u8>>, String> {
    match (text, encoded) {
        (Some(_), Some(_)) => Err("both 'key' and 'key_b64'".to_owned()),
        (text, None) => Ok(text.map(String::into_bytes)),
        (None, Some(encoded)) => base64("key_b64", &encoded).map(Some),
    }
}

/// Decodes the fields `value` and `value_b64`, of which a line must have one. `null` is `None`.
pub fn value(json: Option<&RawValue>, encoded: Option<String>) -> Result<Option<Vec<u8>>, String> {
    match (json, encoded) {
        (Some(_), Some(_)) => Err("both 'value' and 'value_b64'".to_owned()),
        (Some(json), None) if json.get() == "null" => Ok(None),
        (Some(json), None) => value_bytes(json).map(Some),
        (None, Some(encoded)) => base64("value_b64", &encoded).map(Some),
        (None, None) => Err("no field 'value' or 'value_b64'".to_owned()),
    }
}

/// Returns a message about an invalid line. The caller adds the line number, so this only names the column.
pub fn wrong(line: &[u8], error: &serde_json::Error) -> String {
    let text = error.to_string();
    let end = text.find(" at line 1 column").unwrap_or(text.len());
    let what = text.get(..end).unwrap_or(&text);
    let hint = if error.is_eof() || line.trim_ascii_start().starts_with(b"[") {
        "; each line must be an object: an array, or JSON over several lines, is converted by jq -c '.[]' or jq -c ."
    } else {
        ""
    };
    format!("{what} at column {}{hint}", error.column())
}
