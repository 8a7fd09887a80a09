//! Escapes stored bytes as text that is safe to print.
//!
//! `--encoding escape` reads this form: `\\ \n \r \t \0 \xNN`. Valid UTF-8 stays unchanged except for control
//! characters, and nothing is lost.

use std::fmt::Write as _;

/// Returns bytes as text without control characters, which `--encoding escape` can read.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    escape_into(&mut text, bytes);
    text
}

/// Returns whether bytes are ASCII that [`escape_bytes`] leaves as it is.
#[expect(
    clippy::needless_bitwise_bool,
    reason = "without branches, each instruction checks many bytes"
)]
pub fn is_printable(bytes: &[u8]) -> bool {
    bytes.iter().fold(true, |all, byte| all & matches!(byte, b' '..=b'~') & (*byte != b'\\'))
}

/// Appends bytes in the form of [`escape_bytes`].
pub fn escape_into(text: &mut String, bytes: &[u8]) {
    if is_printable(bytes) {
        // ASCII is always valid UTF-8.
        text.push_str(std::str::from_utf8(bytes).unwrap_or_default());
        return;
    }
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            escape_char(text, c);
        }
        for byte in chunk.invalid() {
            push_hex(text, *byte);
        }
    }
}

fn escape_char(text: &mut String, c: char) {
    match c {
        '\\' => text.push_str("\\\\"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        c if is_unsafe(c) => {
            let mut buffer = [0; 4];
            for byte in c.encode_utf8(&mut buffer).bytes() {
                push_hex(text, byte);
            }
        }
        c => text.push(c),
    }
}

/// Returns whether a character is a control character, or changes the direction of text.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{2028}' | '\u{2029}')
}

fn push_hex(text: &mut String, byte: u8) {
    // Writing to a String cannot fail.
    let _ = write!(text, "\\x{byte:02x}");
}

/// Returns a message on one line, without control characters; backslashes stay unchanged.
pub fn one_line(message: &str) -> String {
    let mut text = String::with_capacity(message.len());
    for c in message.chars() {
        if c == '\\' { text.push(c) } else { escape_char(&mut text, c) }
    }
    text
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
    fn no_control_character_survives() {
        let all: Vec<u8> = (0..=255).collect();
        assert!(!escape_bytes(&all).chars().any(char::is_control));
    }
}
