//! Formats the keys of records for people.

use super::ValueKind;

/// Formats a record's key for people, as `Key::text` does; bytes that are no such key are escaped.
pub fn key_text(kind: ValueKind, key: &[u8]) -> String {
    let whole = last(kind, key).filter(|(_, rest)| rest.is_empty());
    whole.map_or_else(|| key.escape_ascii().to_string(), |(text, _)| text)
}

/// Returns the text of a value that ends the key, and the remaining bytes.
fn last(kind: ValueKind, bytes: &[u8]) -> Option<(String, &[u8])> {
    match kind {
        ValueKind::Text | ValueKind::Bytes => {
            let value = bytes.strip_prefix(&[0]).unwrap_or(bytes);
            Some((shown(kind, value), &[]))
        }
        ValueKind::Tuple([first @ .., end]) => {
            let (mut texts, mut rest) = (Vec::new(), bytes);
            for kind in first {
                let (text, after) = value(*kind, rest)?;
                texts.push(text);
                rest = after;
            }
            let (text, rest) = last(*end, rest)?;
            texts.push(text);
            Some((texts.join("/"), rest))
        }
        kind => value(kind, bytes),
    }
}

/// Returns the text of a self-delimiting value, and the bytes after it.
fn value(kind: ValueKind, bytes: &[u8]) -> Option<(String, &[u8])> {
    let rest = kind.skip(bytes)?;
    let own = bytes.get(..bytes.len() - rest.len())?;
    let (first, digits) = own.split_first()?;
    let text = match kind {
        ValueKind::Bool => (*first != 0).to_string(),
        ValueKind::Int => integer(*first, digits),
        ValueKind::Float | ValueKind::Float32 => {
            let ordered = u64::from_be_bytes(own.try_into().ok()?);
            let bits = if ordered >> 63 == 1 { ordered & !(1 << 63) } else { !ordered };
            f64::from_bits(bits).to_string()
        }
        ValueKind::Enum(variants) => {
            let position = digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit));
            (*variants.get(position)?).to_owned()
        }
        ValueKind::Text | ValueKind::Bytes => shown(kind, &super::codec::unescaped(own)),
        ValueKind::Optional(_) if *first == 0 => "none".to_owned(),
        ValueKind::Optional(kind) => value(*kind, digits)?.0,
        ValueKind::Tuple(kinds) => {
            let (mut texts, mut left) = (Vec::new(), own);
            for kind in kinds {
                let (text, after) = value(*kind, left)?;
                texts.push(text);
                left = after;
            }
            texts.join("/")
        }
        ValueKind::List(_) => own.escape_ascii().to_string(),
    };
    Some((text, rest))
}

fn integer(first: u8, digits: &[u8]) -> String {
    let is_negative = first < 0x80;
    let digit = |digit: &u8| u128::from(if is_negative { !digit } else { *digit });
    let magnitude = digits.iter().fold(0, |sum: u128, next| sum << 8 | digit(next));
    if !is_negative {
        return magnitude.to_string();
    }
    // Only the smallest integer has a magnitude that does not fit into an `i128`.
    i128::try_from(magnitude).map_or_else(|_| magnitude.to_string(), |it| (-1 - it).to_string())
}

fn shown(kind: ValueKind, bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if kind == ValueKind::Text => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::Key, *};

    fn assert_same<K: Key>(key: K) {
        assert_eq!(key_text(K::KIND, &key.record_key()), key.text());
    }

    #[test]
    fn the_text_of_a_key_follows_from_its_bytes() {
        for number in [i128::MIN, -70_000, -1, 0, 255, 256, i128::MAX] {
            assert_same(number);
            assert_same((number, "a"));
        }
        assert_same(u128::MAX);
        for text in ["", "\0", "a\0b\u{1}", "ä/b"] {
            assert_same(text.to_owned());
            assert_same((text, 7, text));
            assert_same(((text, 7), Some(text)));
            assert_same(text.as_bytes().to_vec());
        }
        for float in [f64::MIN, -2.5, 0.0, 0.1, f64::INFINITY] {
            assert_same(float);
        }
        assert_same((true, None::<u8>, Some(-3)));
        assert_eq!(key_text(ValueKind::Int, b"no number"), "no number");
    }
}
