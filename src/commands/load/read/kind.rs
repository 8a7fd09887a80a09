//! Detects files that would be stored as something else: other packings and encodings, and lines that end with CR alone.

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
    (b"\x1f\x9d\x90", compressed("zcat")),
    (b"\x28\xb5\x2f\xfd", compressed("zstdcat")),
    (b"\xfd7zXZ\0", compressed("xzcat")),
    (b"\x04\x22\x4d\x18", compressed("lz4cat")),
    (b"7z\xbc\xaf\x27\x1c", ARCHIVE),
    (b"PK\x03\x04", ARCHIVE),
    (b"PAR1\x15", Foreign { what: "it is Parquet", convert: None }),
];
const ARCHIVE: Foreign = Foreign { what: "it is an archive or a spreadsheet", convert: None };
const TAR: Foreign = Foreign { what: "it is a tar archive", convert: Some("tar -xO <") };
/// Where a tar header names its format.
const TAR_MAGIC_AT: usize = 257;
const UTF_32: Foreign = Foreign { what: "it is UTF-32", convert: Some("iconv -f UTF-32 -t UTF-8") };
const RETURNS: Foreign =
    Foreign { what: "its lines end with CR alone", convert: Some("tr '\\r' '\\n' <") };

const fn compressed(convert: &'static str) -> Foreign {
    Foreign { what: "it is compressed", convert: Some(convert) }
}

/// Recognises UTF-16 without a byte order mark: in Latin text, every second byte is NUL.
fn unmarked_utf_16(begin: &[u8]) -> Option<Foreign> {
    let units = begin.as_chunks::<2>().0;
    let is_mostly = |is_latin: fn(&&[u8; 2]) -> bool| {
        units.len() > 2 && 10 * units.iter().filter(is_latin).count() > 9 * units.len()
    };
    let convert = if is_mostly(|unit| matches!(unit, [1..=255, 0])) && units.contains(b"\n\0") {
        "iconv -f UTF-16LE -t UTF-8"
    } else if is_mostly(|unit| matches!(unit, [0, 1..=255])) && units.contains(b"\0\n") {
        "iconv -f UTF-16BE -t UTF-8"
    } else {
        return None;
    };
    Some(Foreign { what: "it is UTF-16 without a byte order mark", convert: Some(convert) })
}

/// Inspects the first bytes of an input. Encodings and line ends matter only if it `is_text`.
pub(crate) fn foreign(begin: &[u8], is_text: bool) -> Option<Foreign> {
    let has = |at: usize, magic: &[u8]| begin.get(at..).is_some_and(|rest| rest.starts_with(magic));
    if let Some((_, kind)) = KINDS.iter().find(|(magic, _)| has(0, magic)) {
        return Some(*kind);
    }
    if has(0, b"BZh") && has(4, b"1AY&SY") {
        return Some(compressed("bzcat"));
    }
    if has(TAR_MAGIC_AT, b"ustar\x0000") || has(TAR_MAGIC_AT, b"ustar  \0") {
        return Some(TAR);
    }
    if !is_text {
        return None;
    }
    if has(0, b"\xff\xfe\0\0") || has(0, b"\0\0\xfe\xff") {
        return Some(UTF_32);
    }
    if begin.contains(&0) {
        return unmarked_utf_16(begin);
    }
    // The last byte may be the first half of a line break.
    let inside = begin.get(..begin.len().saturating_sub(1)).unwrap_or_default();
    let has_return = memchr::memchr(b'\r', inside).is_some();
    (has_return && memchr::memchr(b'\n', begin).is_none()).then_some(RETURNS)
}
