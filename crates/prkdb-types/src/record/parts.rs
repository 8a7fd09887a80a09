//! Decodes the key of a record. The log has nothing else of a record that was deleted.

use super::{ValueKind, codec::unescaped};

/// The value of one field of a key.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum KeyPart {
    /// An integer, a `bool` as 0 or 1, or the position of an enum's variant.
    Int(i128),
    /// A floating-point number.
    Float(f64),
    /// Bytes, or text in UTF-8.
    Bytes(Vec<u8>),
}

/// Returns the values in a record's key, with nested tuples flattened. Returns `None` for bytes that are no key of this
/// kind, and for options, lists and integers above `i128::MAX`.
pub fn key_parts(kind: ValueKind, key: &[u8]) -> Option<Vec<KeyPart>> {
    let mut parts = Vec::new();
    read(kind, key, true, &mut parts)?.is_empty().then_some(parts)
}

/// Appends the parts of one value, and returns the bytes after it.
fn read<'k>(
    kind: ValueKind,
    bytes: &'k [u8],
    is_last: bool,
    parts: &mut Vec<KeyPart>,
) -> Option<&'k [u8]> {
    if let ValueKind::Tuple([first @ .., last]) = kind {
        let rest = first.iter().try_fold(bytes, |rest, kind| read(*kind, rest, false, parts))?;
        return read(*last, rest, is_last, parts);
    }
    if is_last && matches!(kind, ValueKind::Text | ValueKind::Bytes) {
        parts.push(KeyPart::Bytes(bytes.strip_prefix(&[0]).unwrap_or(bytes).to_vec()));
        return Some(&[]);
    }
    let (own, rest) = bytes.split_at(bytes.len() - kind.skip(bytes)?.len());
    let (&first, digits) = own.split_first()?;
    parts.push(match kind {
        ValueKind::Bool => KeyPart::Int(first.into()),
        ValueKind::Int | ValueKind::Enum(_) => {
            // The digits of a negative integer are its two's complement.
            let sign = -i128::from(first < 0x80);
            let append = |sum: i128, digit: &u8| sum.checked_mul(256)?.checked_add((*digit).into());
            KeyPart::Int(digits.iter().try_fold(sign, append)?)
        }
        ValueKind::Float | ValueKind::Float32 => {
            let ordered = u64::from_be_bytes(own.try_into().ok()?);
            KeyPart::Float(f64::from_bits(if first < 0x80 {
                !ordered
            } else {
                ordered ^ (1 << 63)
            }))
        }
        ValueKind::Text | ValueKind::Bytes => KeyPart::Bytes(unescaped(own)),
        ValueKind::Optional(_) | ValueKind::Tuple(_) | ValueKind::List(_) => return None,
    });
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::{super::Key, *};

    fn parts<K: Key>(key: &K) -> Option<Vec<KeyPart>> {
        key_parts(K::KIND, &key.record_key())
    }

    #[test]
    fn a_key_decodes_to_its_values() {
        for number in [i128::MIN, -257, -256, -1, 0, 255, 256, i128::MAX] {
            for text in ["", "\0", "a\0\u{1}"] {
                let bytes = || KeyPart::Bytes(text.into());
                let expected = vec![bytes(), KeyPart::Int(number), KeyPart::Float(-2.5), bytes()];
                assert_eq!(parts(&(text, number, (-2.5, text))), Some(expected));
            }
        }
        assert_eq!(parts(&u128::MAX), None);
    }
}
