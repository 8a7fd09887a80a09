//! Quotes words for the commands in messages, which people copy into a shell.

use std::{ffi::OsStr, fmt::Write as _};

/// Returns a word, quoted if necessary, with escapes for bytes that cannot be printed.
pub fn quoted(word: &OsStr) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_=+:,./@%".contains(c);
    match word.to_str() {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) if !text.chars().any(char::is_control) => {
            format!("'{}'", text.replace('\'', "'\\''"))
        }
        _ => escaped(word.as_encoded_bytes()),
    }
}

/// Returns the arguments of a command that takes a name and options. A name that looks like an option comes after `--`.
pub fn name_with(name: &str, options: &str) -> String {
    let word = quoted(name.as_ref());
    let line = if name.starts_with('-') {
        format!("{options} -- {word}")
    } else {
        format!("{word} {options}")
    };
    line.trim().to_owned()
}

fn escaped(bytes: &[u8]) -> String {
    let mut text = String::from("$'");
    for byte in bytes {
        match byte {
            b'\'' | b'\\' => {
                text.push('\\');
                text.push(char::from(*byte));
            }
            b' '..=b'~' => text.push(char::from(*byte)),
            // Writing to a String cannot fail.
            _ => {
                let _ = write!(text, "\\x{byte:02x}");
            }
        }
    }
    text.push('\'');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_word_and_no_option() {
        for (name, line) in [
            ("orders.app", "orders.app --yes"),
            ("a $(b)", "'a $(b)' --yes"),
            ("it's", r"'it'\''s' --yes"),
            ("a\nb", r"$'a\x0ab' --yes"),
            ("--config=x", "--yes -- --config=x"),
        ] {
            assert_eq!(name_with(name, "--yes"), line);
        }
        assert_eq!([name_with("a", ""), name_with("-a", "")], ["a", "-- -a"]);
    }
}
