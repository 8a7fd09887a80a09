//! Keeps a spreadsheet from running a cell of a CSV file as a formula, in a way that a load can reverse.
//!
//! A lone apostrophe could not be removed safely, because the files of other programs contain `'=x`. So the marker is an
//! apostrophe and the invisible U+2060, and a marker in the data is doubled.

use std::borrow::Cow;

const MARKER: &[u8] = "'\u{2060}".as_bytes();
/// A spreadsheet may split a cell at these bytes, depending on its locale.
const BREAKS: &[u8] = b";\t\r\n";

/// Returns the text after a sign that begins a formula. The full-width signs count too.
fn after_sign(text: &[u8]) -> Option<&[u8]> {
    match text {
        [b'=' | b'+' | b'-' | b'@', rest @ ..]
        | [0xef, 0xbc, 0x9d | 0x8b | 0x8d | 0xa0, rest @ ..] => Some(rest),
        _ => None,
    }
}

fn is_number(text: &[u8]) -> bool {
    text.iter().any(u8::is_ascii_digit)
        && str::from_utf8(text.trim_ascii()).is_ok_and(|it| it.parse::<f64>().is_ok())
}

/// Returns the number of bytes of the spaces and quotes with which a text begins.
fn indentation(text: &[u8]) -> usize {
    let valid = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    valid.len() - valid.trim_start_matches(|it: char| it.is_whitespace() || it == '"').len()
}

/// Returns a cell in which no part begins like a formula.
pub(super) fn escaped(cell: &[u8]) -> Cow<'_, [u8]> {
    // Without an early exit, each instruction checks many bytes.
    let is_special = |byte: u8| matches!(byte, b';' | b'\t' | b'\r' | b'\n' | b'\'');
    let has_special = cell.iter().fold(0, |found, byte| found | u8::from(is_special(*byte))) != 0;
    let begins_as_text = cell.first().is_none_or(|it| it.is_ascii_alphanumeric() || *it == b'{');
    if (begins_as_text && !has_special) || after_sign(cell) == Some(b"") {
        return cell.into();
    }
    let mut text = Vec::with_capacity(cell.len() + MARKER.len());
    let mut parts = cell.split_inclusive(|byte| BREAKS.contains(byte)).peekable();
    while let Some(part) = parts.next() {
        let (indentation, mut rest) = part.split_at(indentation(part));
        text.extend_from_slice(indentation);
        // A spreadsheet that does not split the cell reads a number together with the later parts.
        if after_sign(rest).is_some() && (parts.peek().is_some() || !is_number(rest)) {
            text.extend_from_slice(MARKER);
        }
        while let Some(at) = memchr::memmem::find(rest, MARKER) {
            let (before, after) = rest.split_at(at + MARKER.len());
            text.extend_from_slice(before);
            text.extend_from_slice(MARKER);
            rest = after;
        }
        text.extend_from_slice(rest);
    }
    text.into()
}

/// Returns whether a text has a marker of [`escaped`].
pub(crate) fn has_marker(text: &[u8]) -> bool {
    memchr::memchr_iter(b'\'', text).any(|at| text.split_at(at).1.starts_with(MARKER))
}

/// Reverses [`escaped`]. A marker that it cannot have written stays.
pub(crate) fn unescaped(mut cell: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(cell.len());
    while let Some(at) = memchr::memmem::find(cell, MARKER) {
        let (before, after) = (cell.split_at(at).0, cell.split_at(at + MARKER.len()).1);
        text.extend_from_slice(before);
        if after_sign(after).is_none() {
            text.extend_from_slice(MARKER);
        }
        cell = after.strip_prefix(MARKER).unwrap_or(after);
    }
    text.extend_from_slice(cell);
    text
}

/// Removes the lone apostrophe that version 0.1.9 wrote before a name, for saved files of offsets.
pub(crate) fn original(cell: &str) -> &str {
    let is_formula = |rest: &&str| {
        after_sign(rest.trim_ascii_start().as_bytes()).is_some_and(|it| !it.is_empty())
    };
    cell.strip_prefix('\'').filter(is_formula).unwrap_or(cell)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_precedes_each_formula_and_no_number() {
        for expected in
            ["#=1", " \"#@a", "a;#+b\t#-c\n#＝d", "#+49 170", "-5", "1;#-2.5;+3", "-", "a=b", "'=x"]
        {
            let cell = expected.replace('#', "");
            assert_eq!(
                escaped(cell.as_bytes()),
                expected.replace('#', "'\u{2060}").as_bytes(),
                "{expected}"
            );
        }
        assert_eq!(unescaped("a'\u{2060}b".as_bytes()), "a'\u{2060}b".as_bytes());
    }
}
