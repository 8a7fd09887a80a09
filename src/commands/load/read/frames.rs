//! Binary records.
//!
//! | size | field | byte order |
//! |---|---|---|
//! | 4 | length of the key | big-endian |
//! | n | key | |
//! | 4 | length of the value | big-endian |
//! | m | value | |

use std::io;

use super::{Item, Reader, Record, Scanner};

/// Reader of this format.
pub struct Frames {
    scanner: Scanner,
}

impl Frames {
    /// Creates a reader.
    pub fn new(scanner: Scanner) -> Self {
        Self { scanner }
    }

    /// Reads a length and that number of bytes; appends both to `raw`.
    fn part(&mut self, raw: &mut Vec<u8>) -> io::Result<Part> {
        let got = self.scanner.take(4)?;
        raw.extend_from_slice(&self.scanner.raw);
        let Ok(length) = <[u8; 4]>::try_from(self.scanner.raw.as_slice()) else {
            return Ok(if got == 0 { Part::Nothing } else { Part::Truncated });
        };
        let length = u64::from(u32::from_be_bytes(length));
        let got = self.scanner.take(length)?;
        if got < length {
            raw.extend_from_slice(&self.scanner.raw);
            return Ok(Part::Truncated);
        }
        if self.scanner.is_too_long && length > 0 {
            return Ok(Part::TooLong);
        }
        raw.extend_from_slice(&self.scanner.raw);
        Ok(Part::Bytes(self.scanner.raw.clone()))
    }
}

/// Returns what follows a length and that number of bytes.
fn after_part(bytes: &[u8]) -> Option<&[u8]> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    rest.get(usize::try_from(u32::from_be_bytes(*length)).ok()?..)
}

enum Part {
    Nothing,
    Truncated,
    TooLong,
    Bytes(Vec<u8>),
}

impl Reader for Frames {
    fn next(&mut self) -> io::Result<Option<Item>> {
        let start = self.scanner.place;
        let mut raw = Vec::new();
        let key = self.part(&mut raw)?;
        if matches!(key, Part::Nothing) {
            return Ok(None);
        }
        let value = match key {
            Part::Truncated => Part::Truncated,
            _ => self.part(&mut raw)?,
        };
        let is_kept = u64::try_from(raw.len()) == Ok(self.scanner.place.offset - start.offset);
        if !is_kept {
            // A partial copy would make the later frames of the rejects file unreadable.
            raw.clear();
        }
        let content = match (key, value) {
            (Part::Bytes(key), Part::Bytes(value)) => Ok(Record::new(key, value)),
            (Part::TooLong, _) | (_, Part::TooLong) => Err(super::delimited::too_long()),
            _ if is_kept => Err(format!("truncated frame at byte {}", start.offset)),
            _ => Err(format!("truncated frame at byte {}; too long to be kept", start.offset)),
        };
        // There are no lines: errors contain the number of the record.
        self.scanner.place.record += 1;
        self.scanner.place.line = self.scanner.place.record;
        Ok(Some(Item { start, end: self.scanner.place, content, raw }))
    }

    fn skipped(&self) -> u64 {
        0
    }

    fn may_wait(&self) -> bool {
        after_part(self.scanner.buffered()).and_then(after_part).is_none()
    }
}
