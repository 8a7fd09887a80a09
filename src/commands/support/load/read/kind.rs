//! Detects files that would be stored as something else: other packings and encodings, and lines that end with CR alone.

use std::io::{self, BufRead as _};

use super::Input;

/// An input that contains no lines of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Foreign {
    /// Name of the format.
    pub(crate) what: &'static str,
    /// Command that converts a file of this format to text, if there is one.
    pub(crate) convert: Option<&'static str>,
}

/// First bytes of such files.
const KINDS: [(&[u8], Foreign); 8] = [
    (b"\x1f\x8b\x08", compressed("zcat")),
    (b"\x28\xb5\x2f\xfd", compressed("zstdcat")),
    (b"BZh91AY&SY", compressed("bzcat")),
    (b"\xfd7zXZ\0", compressed("xzcat")),
    (b"PK\x03\x04", Foreign { what: "it is an archive or a spreadsheet", convert: None }),
    (b"PAR1\x15", Foreign { what: "it is Parquet", convert: None }),
    (b"\xff\xfe\0\0", UTF_32),
    (b"\0\0\xfe\xff", UTF_32),
];
const UTF_32: Foreign = Foreign { what: "it is UTF-32", convert: Some("iconv -f UTF-32 -t UTF-8") };
const RETURNS: Foreign =
    Foreign { what: "its lines end with CR alone", convert: Some("tr '\\r' '\\n' <") };

const fn compressed(convert: &'static str) -> Foreign {
    Foreign { what: "it is compressed", convert: Some(convert) }
}

/// Inspects the first bytes of an input with lines.
///
/// # Errors
/// Errors of the input.
pub(crate) fn foreign(input: &mut Input) -> io::Result<Option<Foreign>> {
    let begin = input.fill_buf()?;
    if let Some((_, kind)) = KINDS.iter().find(|(magic, _)| begin.starts_with(magic)) {
        return Ok(Some(*kind));
    }
    // The last byte may be the first half of a line break.
    let inside = begin.get(..begin.len().saturating_sub(1)).unwrap_or_default();
    let has_return = memchr::memchr(b'\r', inside).is_some();
    Ok((has_return && memchr::memchr(b'\n', begin).is_none()).then_some(RETURNS))
}
