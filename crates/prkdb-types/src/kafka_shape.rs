//! Checks the lengths and counts of a Kafka message against the bytes that are there.
//!
//! The decoder of `kafka-protocol` reserves memory for whatever count it reads, so it only gets messages that pass here.

use bytes::Buf as _;

/// The most elements in all lists of one message, with the name of that limit. Each takes about 100 bytes when decoded.
pub type ItemLimit = (usize, &'static str);

/// Why a message cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(String);

impl Malformed {
    fn new(reason: impl Into<String>) -> Self {
        Self(reason.into())
    }

    fn truncated() -> Self {
        Self::new("the message is shorter than its length fields specify")
    }
}

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self::truncated()
    }
}

/// A field of a message.
#[derive(Clone, Copy, Debug)]
pub enum Field {
    /// A number, flag or id of this many bytes.
    Fixed(usize),
    /// A string.
    Text,
    /// Bytes.
    Blob,
    /// A list of plain values.
    List(&'static Field),
    /// A list of structures.
    Structs(&'static [Field]),
    /// A field of this version and later ones.
    Since(i16, &'static Field),
    /// A field of this version and earlier ones.
    Until(i16, &'static Field),
    /// A tagged field that the decoder reads with this size, whatever size it states.
    Tagged(usize, usize),
    /// As `Tagged`, for a structure of plain values. The size includes the count of its own tagged fields, which must be 0.
    TaggedStruct(usize, usize),
}

/// Walks over a message.
#[derive(Debug)]
pub struct Walk<'a> {
    /// The bytes that follow what was skipped.
    pub rest: &'a [u8],
    version: i16,
    is_flexible: bool,
    items: usize,
    limit: ItemLimit,
}

impl<'a> Walk<'a> {
    /// Begins at the first byte.
    pub fn new(rest: &'a [u8], version: i16, is_flexible: bool, limit: ItemLimit) -> Self {
        Self { rest, version, is_flexible, items: 0, limit }
    }

    /// Skips a structure with its tagged fields.
    ///
    /// # Errors
    /// The bytes do not have this structure, or exceed the limit.
    pub fn structure(&mut self, fields: &[Field]) -> Result<(), Malformed> {
        fields.iter().try_for_each(|field| self.field(*field))?;
        let tags = if self.is_flexible { self.varint()? } else { 0 };
        for _ in 0..self.counted(tags)? {
            let (tag, size) = (self.varint()?, self.varint()?);
            let last = size.checked_sub(1).and_then(|last| self.rest.get(last));
            let differs = |field: &Field| match *field {
                Field::Tagged(own, known) => own == tag && known != size,
                Field::TaggedStruct(own, known) => {
                    own == tag && (known != size || last != Some(&0))
                }
                _ => false,
            };
            if fields.iter().any(differs) {
                return Err(Malformed::new(format!("tagged field {tag} cannot have {size} bytes")));
            }
            self.skip(size)?;
        }
        Ok(())
    }

    fn field(&mut self, field: Field) -> Result<(), Malformed> {
        match field {
            Field::Fixed(size) => self.skip(size),
            Field::Text => self.length(2).and_then(|length| self.skip(length)),
            Field::Blob => self.length(4).and_then(|length| self.skip(length)),
            Field::List(item) => (0..self.count()?).try_for_each(|_| self.field(*item)),
            Field::Structs(fields) => (0..self.count()?).try_for_each(|_| self.structure(fields)),
            Field::Since(first, field) if self.version >= first => self.field(*field),
            Field::Until(last, field) if self.version <= last => self.field(*field),
            Field::Since(..) | Field::Until(..) | Field::Tagged(..) | Field::TaggedStruct(..) => {
                Ok(())
            }
        }
    }

    fn skip(&mut self, size: usize) -> Result<(), Malformed> {
        self.rest = self.rest.get(size..).ok_or_else(Malformed::truncated)?;
        Ok(())
    }

    /// Reads a length; null counts as 0.
    fn length(&mut self, size: usize) -> Result<usize, Malformed> {
        if self.is_flexible {
            return Ok(self.varint()?.saturating_sub(1));
        }
        let length =
            if size == 2 { self.rest.try_get_i16()?.into() } else { self.rest.try_get_i32()? };
        Ok(usize::try_from(length).unwrap_or(0))
    }

    fn count(&mut self) -> Result<usize, Malformed> {
        self.length(4).and_then(|count| self.counted(count))
    }

    fn counted(&mut self, count: usize) -> Result<usize, Malformed> {
        self.items = self.items.saturating_add(count);
        let (items, (limit, name)) = (self.items, self.limit);
        if items > limit {
            return Err(Malformed::new(format!("lists of {items} items, limit {limit} ({name})")));
        }
        Ok(count)
    }

    fn varint(&mut self) -> Result<usize, Malformed> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.rest.try_get_u8()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value as usize);
            }
        }
        Err(Malformed::new("a length has more than five bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_limit_is_inclusive_and_counts_all_lists_together() {
        let (bytes, list) = ([0, 0, 0, 2, 7, 7, 0, 0, 0, 1, 7], Field::List(&Field::Fixed(1)));
        let accepts =
            |limit| Walk::new(&bytes, 0, false, (limit, "items")).structure(&[list, list]).is_ok();
        assert_eq!([2, 3].map(accepts), [false, true]);
    }
}
