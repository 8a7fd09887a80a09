//! The bytes of single values. Their order is that of the values, and each value is self-delimiting.
//!
//! `docs/internals/typed-format.md` has the table; stored keys have these bytes, so they do not change.

use super::ValueKind;

/// An integer as its sign and its magnitude; a negative one as the magnitude of `-1 - n`, which begins at 0.
pub(super) type Integer = (bool, u128);

/// Appends an integer: a byte that grows with the sign and the number of digits, then the digits without leading
/// zeros. All digits of a negative integer are inverted.
pub(super) fn put_int((is_negative, magnitude): Integer, out: &mut Vec<u8>) {
    let bytes = magnitude.to_be_bytes();
    let zeros = usize::try_from(magnitude.leading_zeros() / 8).unwrap_or_default();
    let digits = bytes.iter().skip(zeros);
    let len = u8::try_from(bytes.len() - zeros).unwrap_or_default();
    if is_negative {
        out.push(0x7f - len);
        out.extend(digits.map(|byte| !byte));
    } else {
        out.push(0x80 + len);
        out.extend(digits);
    }
}

/// Appends a number of 64 bits. There is one zero, and one value that is not a number, which comes last.
pub(super) fn put_float(value: f64, out: &mut Vec<u8>) {
    let value = if value.is_nan() { f64::NAN.abs() } else { value + 0.0 };
    let bits = value.to_bits();
    let ordered = if bits >> 63 == 1 { !bits } else { bits | 1 << 63 };
    out.extend(ordered.to_be_bytes());
}

/// Appends bytes and a zero that ends them. Zeros and ones among them are replaced, so that no zero is left.
pub(super) fn put_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.reserve(bytes.len() + 1);
    escape(bytes, out);
    out.push(0);
}

fn escape(bytes: &[u8], out: &mut Vec<u8>) {
    // Nearly all texts have no such byte. Checking every byte without an early exit lets the compiler vectorise the
    // loop.
    if bytes.iter().fold(0, |found, byte| found | u8::from(*byte < 2)) == 0 {
        out.extend_from_slice(bytes);
        return;
    }
    for byte in bytes {
        match byte {
            0 => out.extend([1, 1]),
            1 => out.extend([1, 2]),
            _ => out.push(*byte),
        }
    }
}

/// Appends bytes at the end of a key. They are not escaped, but a zero comes first if they are empty or begin with a
/// zero: a key has at least one byte.
pub(super) fn put_last_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    if matches!(bytes.first(), None | Some(0)) {
        out.push(0);
    }
    out.extend_from_slice(bytes);
}

/// Returns the bytes that were escaped: up to the zero that ends them, or all where they are a beginning.
pub(super) fn unescaped(escaped: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.iter().take_while(|byte| **byte != 0);
    while let Some(byte) = bytes.next() {
        out.push(if *byte == 1 { bytes.next().map_or(0, |next| next - 1) } else { *byte });
    }
    out
}

/// Returns the beginning of the keys of the records whose key has a value that begins with these bytes, and whether only one
/// key has it. Keys differ from other values at their end: see [`put_last_bytes`].
pub fn record_key_prefix(kind: ValueKind, value: &[u8]) -> (Vec<u8>, bool) {
    match kind {
        ValueKind::Text | ValueKind::Bytes => {
            let (text, is_whole) = (unescaped(value), value.last() == Some(&0));
            let mut key = Vec::with_capacity(text.len() + 1);
            if is_whole || !text.is_empty() {
                put_last_bytes(&text, &mut key);
            }
            (key, is_whole)
        }
        ValueKind::Tuple([first @ .., last]) => {
            let rest = first.iter().try_fold(value, |rest, kind| kind.skip(rest));
            let Some(rest) = rest.filter(|rest| !rest.is_empty()) else {
                return (value.to_vec(), false);
            };
            let (end, is_whole) = record_key_prefix(*last, rest);
            let begin = value.get(..value.len() - rest.len()).unwrap_or_default();
            ([begin, &end].concat(), is_whole)
        }
        kind => (value.to_vec(), kind.skip(value).is_some_and(<[u8]>::is_empty)),
    }
}

/// Returns the bytes that all texts with a common beginning begin with.
pub fn text_prefix(prefix: &str) -> Vec<u8> {
    let mut out = Vec::new();
    escape(prefix.as_bytes(), &mut out);
    out
}

/// Returns the beginning of a list of texts: a one before each text. A zero after the last text ends the list.
pub fn list_prefix(texts: &[String]) -> Vec<u8> {
    let mut out = Vec::new();
    for text in texts {
        out.push(1);
        put_bytes(text.as_bytes(), &mut out);
    }
    out
}

/// Returns the float that is nearest to an integer.
#[expect(clippy::cast_precision_loss, reason = "the nearest float is meant")]
pub(super) fn float_of((is_negative, magnitude): Integer) -> f64 {
    if is_negative { -(magnitude as f64) - 1.0 } else { magnitude as f64 }
}

/// Rounds a literal to the precision of a 32-bit field. A literal that is too large for 32 bits stays unchanged: it
/// matches no field.
#[expect(clippy::cast_possible_truncation, reason = "the nearest float of 32 bits is meant")]
pub(super) fn rounded_to_32_bits(value: f64) -> f64 {
    let rounded = value as f32;
    if rounded.is_finite() { f64::from(rounded) } else { value }
}
