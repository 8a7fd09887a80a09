//! Where a page of results ended.

use std::{fmt, str::FromStr};

use prkdb_types::{ErrorCode, crc32c};

use super::{super::error::refused, Query};
use crate::{db::DbError, typed::Collection};

/// Where a page of results ended. It belongs to the query that it came from: another one refuses it.
///
/// Its text can be handed to the caller of a web service, and parsed when it comes back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// Identifies the query that it came from.
    query: u32,
    /// The results of the pages so far.
    pub(super) given: u32,
    /// The position of the last of them in the order of the query.
    pub(super) position: Vec<u8>,
}

impl Cursor {
    pub(super) fn new(query: u32, given: usize, position: Vec<u8>) -> Self {
        Self { query, given: u32::try_from(given).unwrap_or(u32::MAX), position }
    }
}

impl<T: Collection> Query<'_, T> {
    /// Returns a fingerprint of the conditions and the order. Of closures it includes only their
    /// number.
    pub(super) fn number(&self) -> u32 {
        let mut about = T::DESCRIPTOR.name.as_bytes().to_vec();
        for condition in &self.conditions {
            condition.describe(&mut about);
        }
        about.extend(&self.other_filters);
        for key in &self.order {
            about.push(0);
            about.extend(key.field.as_bytes());
            about.push(u8::from(key.is_descending));
        }
        about.extend(
            [self.filters.len(), usize::from(self.with_deleted)]
                .map(usize::to_le_bytes)
                .as_flattened(),
        );
        about.extend(self.after.iter().flatten());
        crc32c(&about)
    }

    /// Refuses a cursor that came from another query.
    pub(super) fn check(&self, cursor: &Cursor) -> Result<(), DbError> {
        if cursor.query == self.number() {
            return Ok(());
        }
        let message = format!(
            "collection '{}': the cursor belongs to a query with other filters, or another order",
            T::DESCRIPTOR.name
        );
        Err(refused(ErrorCode::InvalidArgument, message))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{:08x}", self.query, self.given)?;
        self.position.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A text that is no cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is not a cursor: expected an even number of hexadecimal digits, at least 16")]
pub struct BadCursor;

impl FromStr for Cursor {
    type Err = BadCursor;

    fn from_str(text: &str) -> Result<Self, BadCursor> {
        let digit = |byte: u8| match byte {
            b'0'..=b'9' => Ok(byte - b'0'),
            b'a'..=b'f' => Ok(byte - b'a' + 10),
            _ => Err(BadCursor),
        };
        let (pairs, rest) = text.as_bytes().as_chunks::<2>();
        if !rest.is_empty() {
            return Err(BadCursor);
        }
        let byte = |[high, low]: &[u8; 2]| Ok(digit(*high)? << 4 | digit(*low)?);
        let bytes: Vec<u8> = pairs.iter().map(byte).collect::<Result<_, _>>()?;
        let (query, rest) = bytes.split_first_chunk().ok_or(BadCursor)?;
        let (given, position) = rest.split_first_chunk().ok_or(BadCursor)?;
        Ok(Self {
            query: u32::from_be_bytes(*query),
            given: u32::from_be_bytes(*given),
            position: position.to_vec(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_survives_as_text() {
        let cursor = Cursor::new(7, 260, vec![0, 0x1f, 0xff]);
        assert_eq!(cursor.to_string(), "0000000700000104001fff");
        assert_eq!("0000000700000104001fff".parse(), Ok(cursor));
        for wrong in ["", "0000000700000", "000000070000010g", "00000007000001FF", "+1", "ä"] {
            assert_eq!(wrong.parse::<Cursor>(), Err(BadCursor), "{wrong}");
        }
    }
}
