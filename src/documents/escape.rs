//! Escapes stored bytes as text that is safe to print.
//!
//! `--encoding escape` reads this form: `\\ \n \r \t \0 \xNN`. Valid UTF-8 stays unchanged except for control
//! characters, and nothing is lost.

use std::fmt::Write as _;

/// The number of bytes that are checked together.
const BLOCK_BYTES: usize = 16;

/// Returns bytes as text without control characters, which `--encoding escape` can read.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = Vec::with_capacity(bytes.len());
    escape_to(&mut text, bytes);
    into_string(text)
}

/// Appends bytes in the form of [`escape_bytes`].
pub fn escape_into(text: &mut String, bytes: &[u8]) {
    text.push_str(&escape_bytes(bytes));
}

/// As [`escape_into`], for output that is collected as bytes.
pub fn escape_to(text: &mut Vec<u8>, mut bytes: &[u8]) {
    loop {
        let (printable, rest) = bytes.split_at(printable_length(bytes));
        text.extend_from_slice(printable);
        let Some((first, after_first)) = rest.split_first() else { return };
        if first.is_ascii() {
            escape_char(text, char::from(*first));
            bytes = after_first;
        } else {
            // No character of several bytes contains an ASCII byte.
            let end = rest.iter().position(u8::is_ascii).unwrap_or(rest.len());
            let (beyond_ascii, after) = rest.split_at(end);
            escape_beyond_ascii(text, beyond_ascii);
            bytes = after;
        }
    }
}

/// Escaped text is always valid UTF-8.
fn into_string(text: Vec<u8>) -> String {
    String::from_utf8(text).unwrap_or_default()
}

/// Returns the number of leading bytes that are ASCII and need no escape.
#[expect(
    clippy::needless_bitwise_bool,
    reason = "without branches, each instruction checks many bytes"
)]
fn printable_length(bytes: &[u8]) -> usize {
    let is_printable = |byte: &u8| matches!(byte, b' '..=b'~') & (*byte != b'\\');
    let is_all =
        |block: &[u8; BLOCK_BYTES]| block.iter().fold(true, |all, it| all & is_printable(it));
    let (blocks, _) = bytes.as_chunks();
    let whole = blocks.iter().take_while(|block| is_all(block)).count();
    // The last block overlaps the one before it.
    if whole == blocks.len() && bytes.last_chunk().is_some_and(is_all) {
        return bytes.len();
    }
    let checked = whole * BLOCK_BYTES;
    checked + bytes.iter().skip(checked).take_while(|byte| is_printable(byte)).count()
}

fn escape_beyond_ascii(text: &mut Vec<u8>, bytes: &[u8]) {
    for chunk in bytes.utf8_chunks() {
        if chunk.valid().contains(is_unsafe) {
            chunk.valid().chars().for_each(|c| escape_char(text, c));
        } else {
            text.extend_from_slice(chunk.valid().as_bytes());
        }
        for byte in chunk.invalid() {
            push_hex(text, *byte);
        }
    }
}

fn escape_char(text: &mut Vec<u8>, c: char) {
    let mut buffer = [0; 4];
    match c {
        '\\' => text.extend_from_slice(b"\\\\"),
        '\n' => text.extend_from_slice(b"\\n"),
        '\r' => text.extend_from_slice(b"\\r"),
        '\t' => text.extend_from_slice(b"\\t"),
        c if is_unsafe(c) => c.encode_utf8(&mut buffer).bytes().for_each(|it| push_hex(text, it)),
        c => text.extend_from_slice(c.encode_utf8(&mut buffer).as_bytes()),
    }
}

/// Returns whether a character is a control character, or changes the direction of text.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{2028}' | '\u{2029}')
}

fn push_hex(text: &mut Vec<u8>, byte: u8) {
    let digit = |half: u8| if half < 10 { b'0' + half } else { b'a' + half - 10 };
    text.extend_from_slice(&[b'\\', b'x', digit(byte >> 4), digit(byte & 15)]);
}

/// Returns a message on one line, without control characters; backslashes stay unchanged.
pub fn one_line(message: &str) -> String {
    let mut text = Vec::with_capacity(message.len());
    for c in message.chars() {
        if c == '\\' { text.push(b'\\') } else { escape_char(&mut text, c) }
    }
    into_string(text)
}

/// Returns the same JSON without characters that a terminal would interpret. JSON itself only escapes those below
/// U+0020, and the others can only occur inside strings.
pub fn escape_json(json: &[u8]) -> Vec<u8> {
    let mut text = String::with_capacity(json.len());
    for c in String::from_utf8_lossy(json).chars() {
        if c > ' ' && is_unsafe(c) {
            // Writing to a String cannot fail.
            let _ = write!(text, "\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text.into_bytes()
}

/// Returns a message without keys and tokens. Messages name a key in double quotes. Everything from the first quote to
/// the last one goes, because a name in the message may have one too.
pub fn without_user_data(message: &str) -> String {
    let message = prkdb_tls::hide_tokens(message);
    let Some((before, rest)) = message.split_once('"') else { return message };
    format!("{before}\"…\"{}", rest.rsplit_once('"').map_or("", |(_, after)| after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_hidden_whatever_quotes_stand_around_it() {
        for (message, expected) in [
            ("collection 'c' is full", "collection 'c' is full"),
            (r#"key "a\"b" is wrong"#, "key \"…\" is wrong"),
            (r#"group '"': key "k" is wrong"#, "group '\"…\" is wrong"),
            (r#"key "cut sho"#, "key \"…\""),
        ] {
            assert_eq!(without_user_data(message), expected);
        }
    }

    #[test]
    fn text_stays_and_the_rest_is_escaped() {
        assert_eq!(escape_bytes("grün \\ \t".as_bytes()), "grün \\\\ \\t");
        assert_eq!(escape_bytes(b"\x00\xff\x1b[2J\n"), "\\x00\\xff\\x1b[2J\\n");
        assert_eq!(escape_bytes("\u{85}\u{202e}".as_bytes()), "\\xc2\\x85\\xe2\\x80\\xae");
    }

    #[test]
    fn escape_does_not_depend_on_the_position_in_a_block() {
        let specials: [(&[u8], &str); 8] = [
            (b"", ""),
            (b"\\", r"\\"),
            (b"\x1f\x7f", r"\x1f\x7f"),
            (b" ~", " ~"),
            ("é漢".as_bytes(), "é漢"),
            ("é\u{2028}é".as_bytes(), r"é\xe2\x80\xa8é"),
            (b"\xe6\xbc", r"\xe6\xbc"),
            (b"\xc3\xa9\xa9\r", r"é\xa9\r"),
        ];
        for (special, escaped) in specials {
            for (before, after) in (0..40).flat_map(|it| (0..40).map(move |after| (it, after))) {
                let (before, after) = ("a".repeat(before), "z".repeat(after));
                let bytes = [before.as_bytes(), special, after.as_bytes()].concat();
                assert_eq!(escape_bytes(&bytes), format!("{before}{escaped}{after}"));
            }
        }
    }

    #[test]
    fn no_control_character_survives() {
        let all: Vec<u8> = (0..=255).collect();
        assert!(!escape_bytes(&all).chars().any(char::is_control));
    }
}
