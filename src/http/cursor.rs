//! The `next` of a list of keys or names. It has a prefix and a checksum, so that neither a key nor the cursor of another
//! list is mistaken for it.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use prkdb_types::crc::crc32c;

use super::{Call, Error, Result, reply::invalid};

/// Base64 does not contain a dot.
const PREFIX: &str = "c1.";

/// Returns the key or name after which a list continues, from the parameter `after`.
pub(super) fn last(call: &Call) -> Result<Option<Vec<u8>>> {
    let text = call.query.bytes("after").filter(|text| !text.is_empty());
    text.map(|text| decode(&list(call), &text).ok_or_else(refusal)).transpose()
}

/// Returns the `next` of a list whose last row has this key or name.
pub(super) fn next(call: &Call, last: &[u8]) -> String {
    encode(&list(call), last)
}

/// Refuses the `next` of this list in a parameter that is read as a key.
pub(super) fn refuse_as_key(call: &Call, parameter: &str, key: &[u8]) -> Result<()> {
    if decode(&list(call), key).is_none() {
        return Ok(());
    }
    let failure = invalid(format!("'{parameter}' takes a key, but this is the 'next' of a page"));
    Err(failure.hint("pass it as 'after'").into())
}

fn refusal() -> Error {
    invalid("the parameter 'after' is not the 'next' of an earlier page of this list")
        .hint("pass 'next' unchanged, or start the list again; only a list of keys can start at ?from=KEY")
        .into()
}

/// Identifies the list that a request reads. The names of collections are not case-sensitive.
fn list(call: &Call) -> String {
    format!("{} {}\n", call.path, call.name.to_ascii_lowercase())
}

fn checksum_of(list: &str, last: &[u8]) -> [u8; 4] {
    crc32c(&[list.as_bytes(), last].concat()).to_be_bytes()
}

fn encode(list: &str, last: &[u8]) -> String {
    let bytes = [last, &checksum_of(list, last)].concat();
    format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

fn decode(list: &str, text: &[u8]) -> Option<Vec<u8>> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX.as_bytes())?).ok()?;
    let (last, checksum) = bytes.split_last_chunk()?;
    (!last.is_empty() && checksum_of(list, last) == *checksum).then(|| last.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursor_is_refused_if_truncated_or_changed() {
        let cursor = encode("a", b"user\xff0009").into_bytes();
        assert_eq!(decode("a", &cursor).unwrap(), b"user\xff0009");
        for index in 0..cursor.len() {
            let mut changed = cursor.clone();
            changed[index] ^= 1;
            assert_eq!((decode("a", &cursor[..index]), decode("a", &changed)), (None, None));
        }
    }
}
