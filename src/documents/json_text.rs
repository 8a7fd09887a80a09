//! Writes flat JSON objects with the same bytes as `serde_json`, for output with millions of them.
//!
//! Stored values are often JSON themselves, so every few bytes is a quote. `serde_json` makes two
//! copies of unknown length for each quote; a table of escapes needs neither a call nor a branch.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::Serialize;

/// For each byte, its form in a string. The last of the eight bytes is the length of that form.
static ESCAPES: [[u8; 8]; 256] = escapes();

#[expect(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "the compiler runs it"
)]
const fn escapes() -> [[u8; 8]; 256] {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    const fn short(letter: u8) -> [u8; 8] {
        [b'\\', letter, 0, 0, 0, 0, 0, 2]
    }
    let (mut table, mut at) = ([[0; 8]; 256], 0);
    while at < table.len() {
        table[at] = match at as u8 {
            byte @ (b'"' | b'\\') => short(byte),
            0x08 => short(b'b'),
            b'\t' => short(b't'),
            b'\n' => short(b'n'),
            0x0c => short(b'f'),
            b'\r' => short(b'r'),
            0..0x20 => [b'\\', b'u', b'0', b'0', HEX[at >> 4], HEX[at & 15], 0, 6],
            byte => [byte, 0, 0, 0, 0, 0, 0, 1],
        };
        at += 1;
    }
    table
}

/// Returns whether the bytes are ASCII that a JSON string contains unchanged.
#[expect(
    clippy::needless_bitwise_bool,
    reason = "without branches, each instruction checks many bytes"
)]
pub fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |is_plain, byte| {
        is_plain & matches!(byte, 0x20..0x80) & (*byte != b'"') & (*byte != b'\\')
    })
}

/// Appends the content of a JSON string, without the quotes around it.
pub fn escape(to: &mut Vec<u8>, text: &str) {
    if is_plain(text.as_bytes()) {
        return to.extend_from_slice(text.as_bytes());
    }
    // 42 escapes of 6 bytes end below 256, so a `u8` is an index that needs no check.
    let mut buffer = [0; 256 + 8];
    #[expect(clippy::indexing_slicing, reason = "both arrays have room for any u8")]
    for piece in text.as_bytes().chunks(42) {
        let mut end = 0_u8;
        for byte in piece {
            let form = &ESCAPES[usize::from(*byte)];
            buffer[usize::from(end)..][..8].copy_from_slice(form);
            end = end.wrapping_add(form[7]);
        }
        to.extend_from_slice(&buffer[..usize::from(end)]);
    }
}

/// An object on a line of its own. The names of its members must need no escapes.
pub struct JsonLine<'a>(&'a mut Vec<u8>);

impl<'a> JsonLine<'a> {
    /// Begins the object with its schema.
    pub fn begin(to: &'a mut Vec<u8>, schema: &str) -> Self {
        to.extend_from_slice(b"{\"schema\":");
        let mut line = Self(to);
        line.text(schema);
        line
    }

    /// Appends a line with an object that has no schema. It must have a member.
    pub fn item(to: &mut Vec<u8>, add_members: impl FnOnce(&mut JsonLine<'_>)) {
        let start = to.len();
        let mut line = JsonLine(to);
        add_members(&mut line);
        line.end();
        if let Some(comma) = to.get_mut(start) {
            *comma = b'{';
        }
    }

    /// Begins a member; its value must follow.
    #[inline]
    pub(crate) fn name(&mut self, name: &str, suffix: &str) -> &mut Self {
        self.0.extend_from_slice(b",\"");
        self.0.extend_from_slice(name.as_bytes());
        if !suffix.is_empty() {
            self.0.extend_from_slice(suffix.as_bytes());
        }
        self.0.extend_from_slice(b"\":");
        self
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.0.push(b'"');
        escape(self.0, text);
        self.0.push(b'"');
    }

    pub(crate) fn number(&mut self, number: impl itoa::Integer) {
        self.0.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    }

    pub(crate) fn value(&mut self, value: &impl Serialize) {
        // Writing to a Vec cannot fail.
        let _written = serde_json::to_writer(&mut *self.0, value);
    }

    /// Adds a member: as `name` if the bytes are UTF-8 or missing, else as `name_b64`.
    pub(crate) fn bytes(&mut self, name: &str, bytes: Option<&[u8]>) {
        match bytes.map(|bytes| (bytes, str::from_utf8(bytes))) {
            None => self.name(name, "").value(&()),
            Some((_, Ok(text))) => self.name(name, "").text(text),
            Some((bytes, Err(_))) => self.name(name, "_b64").text(&STANDARD.encode(bytes)),
        }
    }

    /// Ends the object and the line.
    pub fn end(self) {
        self.0.extend_from_slice(b"}\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_character_is_escaped_as_serde_json_does_it() {
        for character in ('\0'..='\u{100}').chain(['\u{2028}', '\u{1f980}']) {
            for count in [0, 1, 41, 42, 43, 200] {
                let text = character.to_string().repeat(count) + "x";
                let mut written = Vec::new();
                JsonLine(&mut written).text(&text);
                assert_eq!(written, serde_json::to_vec(&text).unwrap(), "{text:?}");
            }
        }
    }
}
