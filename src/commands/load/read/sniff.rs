//! Detects JSON by the first bytes of an input.

use std::borrow::Cow;

use serde::{Deserialize, de::IgnoredAny};

/// Beginning of the schema in lines that `consume` prints.
const CONSUMED: &str = "prkdb.consume/";

/// Form of JSON in an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JsonLayout {
    /// An object on each line.
    Lines {
        /// They are records in the format that `consume` prints.
        is_consumed: bool,
    },
    /// An array over several lines.
    Array,
    /// An array of several objects on a single line.
    ArrayOnOneLine,
    /// An object over several lines.
    Object,
}

impl JsonLayout {
    /// Detects the form of JSON; `None` for anything else, and for lines with other JSON values.
    pub(crate) fn of(begin: &[u8]) -> Option<Self> {
        let text = begin.trim_ascii_start();
        let is_array = match text.first()? {
            b'{' => false,
            b'[' => true,
            _ => return None,
        };
        let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
        let end = match values.next()? {
            Ok(_) => values.byte_offset(),
            // The value is longer than the part that was read.
            Err(_) if is_cut(text) => text.len(),
            Err(_) => return None,
        };
        let value = text.get(..end)?;
        match (memchr::memchr(b'\n', value), is_array) {
            (Some(_), true) => Some(Self::Array),
            (Some(_), false) => Some(Self::Object),
            (None, false) => {
                let rest = text.get(end..)?.split(|byte| *byte == b'\n').next()?;
                let lines = Self::Lines { is_consumed: is_consumed(value) };
                rest.trim_ascii().is_empty().then_some(lines)
            }
            (None, true) => {
                let is_alone = text.get(end..)?.trim_ascii().is_empty();
                (is_alone && has_objects(value)).then_some(Self::ArrayOnOneLine)
            }
        }
    }
}

/// Returns whether the first non-empty line is a JSON value; also true for an empty input.
pub(crate) fn starts_with_value(begin: &[u8]) -> bool {
    let text = begin.trim_ascii_start();
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.is_empty()
        || serde_json::from_slice::<IgnoredAny>(line).is_ok()
        || line.len() == text.len() && is_cut(line)
}

/// Returns whether a text is the beginning of a JSON value. The parser takes a number that ends after its sign, its point
/// or its `e` for invalid, so the text is also tried with a further digit.
fn is_cut(text: &[u8]) -> bool {
    let ends_early =
        |text: &[u8]| serde_json::from_slice::<IgnoredAny>(text).is_err_and(|error| error.is_eof());
    ends_early(text) || ends_early(&[text, b"0"].concat())
}

/// Returns whether the first non-empty line is a JSON array.
pub(crate) fn starts_with_array(begin: &[u8]) -> bool {
    let text = begin.trim_ascii_start();
    text.starts_with(b"[") && starts_with_value(text)
}

fn is_consumed(object: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Known<'a> {
        #[serde(borrow)]
        schema: Cow<'a, str>,
    }
    serde_json::from_slice::<Known<'_>>(object).is_ok_and(|it| it.schema.starts_with(CONSUMED))
}

/// Returns whether an array, which may be incomplete, contains several objects.
fn has_objects(array: &[u8]) -> bool {
    let first = array.strip_prefix(b"[").unwrap_or_default().trim_ascii_start();
    let mut objects = serde_json::Deserializer::from_slice(first).into_iter::<IgnoredAny>();
    let is_object = first.starts_with(b"{") && objects.next().is_some_and(|first| first.is_ok());
    let rest = first.get(objects.byte_offset()..).unwrap_or_default();
    is_object && rest.trim_ascii_start().starts_with(b",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_first_line_is_a_value_or_it_is_not() {
        for (text, is_value) in [
            ("", true),
            ("\n[1,2]\n3\n", true),
            ("{\"a\": \"cut off", true),
            ("// made\n[1]\n", false),
            ("[\n1,\n]\n", false),
            ("```json\n{}\n", false),
        ] {
            assert_eq!(starts_with_value(text.as_bytes()), is_value, "{text}");
        }
    }

    // A sample that ended inside a number was "not JSON", so the lines of an array were stored as records.
    #[test]
    fn json_is_recognised_wherever_the_sample_ends() {
        let object = r#"{"a": -1.5e+3, "b": [true, null, "\u00e9\n"], "c": -0.25E-2}"#;
        let array = format!("[\n{object}\n]");
        for end in 1..=object.len() {
            assert!(starts_with_value(&object.as_bytes()[..end]), "{end}");
            assert_eq!(JsonLayout::of(&array.as_bytes()[..end + 2]), Some(JsonLayout::Array));
        }
    }

    #[test]
    fn json_is_recognised_by_its_first_bytes() {
        let lines = |is_consumed| Some(JsonLayout::Lines { is_consumed });
        for (text, layout) in [
            ("{\"a\":1}\n{\"a\":2}\n", lines(false)),
            ("\r\n {\"a\":\"}\"}\r\n", lines(false)),
            ("{\"a\":1}", lines(false)),
            ("{\"schema\":\"prkdb.consume/1\",\"value\":\"x\"}\n", lines(true)),
            ("{\"schema\":\"other\"}\n", lines(false)),
            ("[\n{\"a\":1},\n{\"a\":2}\n]\n", Some(JsonLayout::Array)),
            ("[\n  {\"a\": 1, \"b", Some(JsonLayout::Array)),
            ("[{\"a\":1},\n{\"a\":2}]", Some(JsonLayout::Array)),
            ("[{\"a\":1},{\"a\":2}]\n", Some(JsonLayout::ArrayOnOneLine)),
            ("[{\"a\":1}, {\"a\":2}, {\"a", Some(JsonLayout::ArrayOnOneLine)),
            ("{\n  \"a\": 1\n}\n", Some(JsonLayout::Object)),
            // Lines of text, of keys and values, and of other JSON values.
            ("", None),
            ("[2024-01-15 10:00] started\n[2024-01-15 10:01] ended\n", None),
            ("{\"a\":1},first\n", None),
            ("{a} b\n", None),
            ("[{\"a\":1}]\n", None),
            ("[1,2]\n[3,4]\n", None),
            ("[1,2]\n", None),
            ("a,{\n", None),
        ] {
            assert_eq!(JsonLayout::of(text.as_bytes()), layout, "{text}");
        }
    }
}
