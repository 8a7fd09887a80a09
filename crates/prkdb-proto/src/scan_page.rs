//! Encodes and decodes the rows of a `ScanReply` in place, without a reference-counted buffer for each key and value.

use std::ops::Range;

use bytes::Bytes;
use prost::{
    Message as _,
    encoding::{DecodeContext, WireType, decode_key, skip_field},
};

use crate::v1::{ScanReply, scan_reply::Row};

const ROWS_FIELD: u32 = 1;
/// The largest size of a row besides its key and its value: eight fields, each with a key and a number.
const FRAMING_BYTES_MAX: usize = 8 * 11;

/// A [`Row`] that borrows its key and its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of `Row`")]
pub struct RowView<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    pub version: u64,
    pub partition: u32,
    pub timestamp_ms: i64,
    pub expires_at_ms: Option<i64>,
    pub ttl_ms: Option<u64>,
}

impl<'a> RowView<'a> {
    /// Appends the row to an encoded `ScanReply`, with the same bytes as the generated code.
    #[inline]
    pub fn encode(&self, page: &mut Vec<u8>) {
        let unless_default = |number: u64| (number != 0).then_some(number);
        let numbers = [
            (3, unless_default(self.version)),
            (4, unless_default(self.partition.into())),
            (5, unless_default(self.timestamp_ms.cast_unsigned())),
            (6, self.expires_at_ms.map(i64::cast_unsigned)),
            (7, self.ttl_ms),
        ];
        let mut len = 0;
        for bytes in [self.key, self.value].into_iter().filter(|bytes| !bytes.is_empty()) {
            len += field_len(bytes.len() as u64) + bytes.len();
        }
        len += numbers.iter().filter_map(|(_, number)| number.map(field_len)).sum::<usize>();
        page.reserve(FRAMING_BYTES_MAX + self.key.len() + self.value.len());
        push_field(page, 1, WireType::LengthDelimited, len as u64);
        for (field, bytes) in [(1, self.key), (2, self.value)] {
            if !bytes.is_empty() {
                push_field(page, field, WireType::LengthDelimited, bytes.len() as u64);
                page.extend_from_slice(bytes);
            }
        }
        for (field, number) in numbers {
            if let Some(number) = number {
                push_field(page, field, WireType::Varint, number);
            }
        }
    }

    #[inline]
    fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let mut row = Self::default();
        while !bytes.is_empty() {
            match take_key(&mut bytes)? {
                (1, WireType::LengthDelimited) => row.key = take_delimited(&mut bytes)?,
                (2, WireType::LengthDelimited) => row.value = take_delimited(&mut bytes)?,
                (field @ 3..=7, WireType::Varint) => {
                    let number = take_varint(&mut bytes)?;
                    match field {
                        3 => row.version = number,
                        4 => row.partition = u32::try_from(number).ok()?,
                        5 => row.timestamp_ms = number.cast_signed(),
                        6 => row.expires_at_ms = Some(number.cast_signed()),
                        _ => row.ttl_ms = Some(number),
                    }
                }
                (1..=7, _) => return None,
                (field, kind) => bytes = after_unknown_field(field, kind, bytes)?,
            }
        }
        Some(row)
    }
}

/// Reads the key of a field. Those of a row have one byte.
#[inline]
fn take_key(bytes: &mut &[u8]) -> Option<(u32, WireType)> {
    let (key, rest) = match **bytes {
        [key @ 8..0x80, ref rest @ ..] if key & 7 == WireType::Varint as u8 => {
            ((u32::from(key >> 3), WireType::Varint), rest)
        }
        [key @ 8..0x80, ref rest @ ..] if key & 7 == WireType::LengthDelimited as u8 => {
            ((u32::from(key >> 3), WireType::LengthDelimited), rest)
        }
        _ => other_key(bytes)?,
    };
    *bytes = rest;
    Some(key)
}

#[cold]
fn other_key(mut bytes: &[u8]) -> Option<((u32, WireType), &[u8])> {
    Some((decode_key(&mut bytes).ok()?, bytes))
}

#[cold]
fn after_unknown_field(field: u32, kind: WireType, mut bytes: &[u8]) -> Option<&[u8]> {
    skip_field(kind, field, &mut bytes, DecodeContext::default()).ok().map(|()| bytes)
}

/// Reads a number. The library's function is not inlined, and takes a fifth of the time of `prkdb scan`.
#[inline]
fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            // The tenth byte has room for only one bit.
            return (shift < 63 || byte < 2).then_some(number);
        }
    }
    None
}

#[inline]
fn field_len(number: u64) -> usize {
    1 + prost::encoding::encoded_len_varint(number)
}

/// Appends the key of a field below 16, and a number: its value, or its length.
#[inline]
fn push_field(page: &mut Vec<u8>, field: u8, kind: WireType, mut number: u64) {
    page.push((field << 3) | kind as u8);
    while number >= 0x80 {
        page.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    page.push((number & 0x7f) as u8);
}

#[inline]
fn take_delimited<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes)?).ok()?;
    bytes.split_off(..len)
}

/// The rows of a `ScanReply` that have not been read yet.
#[derive(Debug, Default)]
pub struct EncodedRows {
    page: Bytes,
    rows: std::vec::IntoIter<Range<usize>>,
}

impl EncodedRows {
    /// Splits an encoded reply into its rows and its other fields. Returns `None` if it is malformed.
    pub fn of(page: Bytes) -> Option<(Self, ScanReply)> {
        let mut rows = Vec::new();
        let mut others = ScanReply::default();
        let mut rest = page.as_ref();
        while !rest.is_empty() {
            match take_key(&mut rest)? {
                (ROWS_FIELD, WireType::LengthDelimited) => {
                    let len = take_delimited(&mut rest)?.len();
                    let end = page.len() - rest.len();
                    rows.push(end - len..end);
                }
                (field, kind) => {
                    others.merge_field(field, kind, &mut rest, DecodeContext::default()).ok()?;
                }
            }
        }
        Some((Self { page, rows: rows.into_iter() }, others))
    }

    /// Returns whether all rows have been read.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rows.len() == 0
    }

    /// Reads the next row. Returns `None` if there is none, or if it is malformed.
    #[inline]
    pub fn next_view(&mut self) -> Option<RowView<'_>> {
        RowView::decode(self.page.get(self.rows.next()?)?)
    }

    /// As [`Self::next_view`]. The key and the value keep the whole page in memory.
    pub fn next_row(&mut self) -> Option<Row> {
        let view = RowView::decode(self.page.get(self.rows.next()?)?)?;
        let RowView { key, value, version, partition, timestamp_ms, expires_at_ms, ttl_ms } = view;
        let (key, value) = (self.page.slice_ref(key), self.page.slice_ref(value));
        Some(Row { key, value, version, partition, timestamp_ms, expires_at_ms, ttl_ms })
    }
}
