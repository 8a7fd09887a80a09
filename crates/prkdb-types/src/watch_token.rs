//! The position of a watch, as text that is safe in URLs, headers and shells.
//!
//! `w1.CLUSTER.COLLECTION.TIME.OFFSET-OFFSET[.kKEY].CHECKSUM`, all in hexadecimal digits.

use bytes::Bytes;

use crate::crc::crc32c;

/// The position of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    /// Checksum of the cluster's id, and of its last recovery.
    pub cluster: u32,
    /// Id of the collection.
    pub collection: u32,
    /// Every unread record was appended at this time of the log or later, in seconds since 1970.
    pub time_s: u64,
    /// Next offset of each partition.
    pub offsets: Vec<u64>,
    /// While initial keys are sent: the last one so far, or empty.
    pub initial_after: Option<Bytes>,
}

impl Token {
    /// Returns the next offset of a partition.
    pub fn offset(&self, partition: u32) -> u64 {
        self.offsets.get(partition as usize).copied().unwrap_or_default()
    }

    /// Returns whether no partition is before its offset in `offsets`.
    pub fn has_reached(&self, offsets: &[u64]) -> bool {
        self.offsets.iter().zip(offsets).all(|(own, other)| own >= other)
    }

    /// Moves a partition forward, never back.
    pub fn advance(&mut self, partition: u32, to: u64) {
        if let Some(offset) = self.offsets.get_mut(partition as usize) {
            *offset = to.max(*offset);
        }
    }

    /// Moves past the event of an initial key.
    pub fn pass_initial(&mut self, key: Bytes) {
        self.initial_after = Some(key);
    }

    /// Moves past the event of a change. All initial keys precede it.
    pub fn pass_change(&mut self, partition: u32, version: u64) {
        self.initial_after = None;
        self.advance(partition, version.saturating_add(1));
    }

    /// Returns the token as text.
    pub fn text(&self) -> String {
        let key_bytes = self.initial_after.as_ref().map_or(0, Bytes::len);
        let mut text = String::with_capacity(48 + 8 * self.offsets.len() + 2 * key_bytes);
        text.push_str("w1");
        for number in [self.cluster.into(), self.collection.into(), self.time_s] {
            push_hex(&mut text, '.', number, 1);
        }
        for (index, offset) in self.offsets.iter().enumerate() {
            push_hex(&mut text, if index == 0 { '.' } else { '-' }, *offset, 1);
        }
        if let Some(key) = &self.initial_after {
            text.push_str(".k");
            let digits = key.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
            text.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
        }
        let checksum = crc32c(text.as_bytes());
        push_hex(&mut text, '.', checksum.into(), 8);
        text
    }

    /// Reads a token; `None` if it is incomplete or damaged.
    pub fn parse(text: &str) -> Option<Self> {
        let number = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let (body, checksum) = text.trim().rsplit_once('.')?;
        number(checksum).filter(|checksum| *checksum == u64::from(crc32c(body.as_bytes())))?;
        let mut fields = body.strip_prefix("w1.")?.splitn(5, '.');
        let byte = |pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
        Some(Self {
            cluster: number(fields.next()?)?.try_into().ok()?,
            collection: number(fields.next()?)?.try_into().ok()?,
            time_s: number(fields.next()?)?,
            offsets: fields.next()?.split('-').map(number).collect::<Option<_>>()?,
            initial_after: match fields.next() {
                Some(key) => {
                    let pairs = key.strip_prefix('k')?.as_bytes().chunks(2);
                    Some(pairs.map(byte).collect::<Option<_>>()?)
                }
                None => None,
            },
        })
    }
}

/// Appends a separator and a number. Every event may have a token, and `write!` is slow for so many short numbers.
fn push_hex(text: &mut String, separator: char, number: u64, digits_min: u32) {
    text.push(separator);
    let digits = number.bit_width().div_ceil(4).max(digits_min);
    for digit in (0..digits).rev() {
        text.extend(char::from_digit(((number >> (4 * digit)) & 0xf) as u32, 16));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_written_as_by_format() {
        for number in [0, 9, 0xf, 0x10, 0xabc_def0, 0x1234_5678, u64::MAX] {
            let mut text = String::new();
            push_hex(&mut text, '.', number, 1);
            push_hex(&mut text, '-', number, 8);
            assert_eq!(text, format!(".{number:x}-{number:08x}"));
        }
    }

    #[test]
    fn a_token_reads_back_and_no_part_of_it_does() {
        for initial_after in [None, Some(Bytes::new()), Some(Bytes::from_static(b"\0.\xff"))] {
            let offsets = vec![0, u64::MAX, 7];
            let token = Token { cluster: 9, collection: 2, time_s: 5, offsets, initial_after };
            let text = token.text();
            assert_eq!(Token::parse(&text), Some(token));
            assert!((0..text.len()).all(|end| Token::parse(&text[..end]).is_none()));
        }
    }
}
