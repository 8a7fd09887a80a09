//! Checks the lengths and counts of a request against the bytes that are there.
//!
//! The decoder of `kafka-protocol` reserves memory for whatever count it reads, so it only gets requests that pass here.

use bytes::Buf as _;

use super::errors::Closed;

/// Elements of all lists of one request (`kafka-request-items`): each takes about 100 bytes when decoded.
const ITEMS_MAX: usize = 250_000;

/// A field of a request.
#[derive(Clone, Copy, Debug)]
pub(super) enum Field {
    /// A number, flag or id of this many bytes.
    Fixed(usize),
    Text,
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
}

/// Walks over a request.
pub(super) struct Walk<'a> {
    pub(super) rest: &'a [u8],
    version: i16,
    is_flexible: bool,
    items: usize,
}

impl<'a> Walk<'a> {
    pub(super) fn new(rest: &'a [u8], version: i16, is_flexible: bool) -> Self {
        Self { rest, version, is_flexible, items: 0 }
    }

    /// Skips a structure with its tagged fields.
    pub(super) fn structure(&mut self, fields: &[Field]) -> Result<(), Closed> {
        fields.iter().try_for_each(|field| self.field(*field))?;
        let tags = if self.is_flexible { self.varint()? } else { 0 };
        for _ in 0..self.counted(tags)? {
            let (tag, size) = (self.varint()?, self.varint()?);
            let differs = |field: &Field| matches!(*field, Field::Tagged(own, known) if own == tag && known != size);
            if fields.iter().any(differs) {
                return Err(Closed::new(format!("tagged field {tag} cannot have {size} bytes")));
            }
            self.skip(size)?;
        }
        Ok(())
    }

    fn field(&mut self, field: Field) -> Result<(), Closed> {
        match field {
            Field::Fixed(size) => self.skip(size),
            Field::Text => self.length(2).and_then(|length| self.skip(length)),
            Field::Blob => self.length(4).and_then(|length| self.skip(length)),
            Field::List(item) => (0..self.count()?).try_for_each(|_| self.field(*item)),
            Field::Structs(fields) => (0..self.count()?).try_for_each(|_| self.structure(fields)),
            Field::Since(first, field) if self.version >= first => self.field(*field),
            Field::Until(last, field) if self.version <= last => self.field(*field),
            Field::Since(..) | Field::Until(..) | Field::Tagged(..) => Ok(()),
        }
    }

    fn skip(&mut self, size: usize) -> Result<(), Closed> {
        self.rest = self.rest.get(size..).ok_or_else(Closed::truncated)?;
        Ok(())
    }

    /// Reads a length; null counts as 0.
    fn length(&mut self, size: usize) -> Result<usize, Closed> {
        if self.is_flexible {
            return Ok(self.varint()?.saturating_sub(1));
        }
        let length =
            if size == 2 { self.rest.try_get_i16()?.into() } else { self.rest.try_get_i32()? };
        Ok(usize::try_from(length).unwrap_or(0))
    }

    fn count(&mut self) -> Result<usize, Closed> {
        self.length(4).and_then(|count| self.counted(count))
    }

    fn counted(&mut self, count: usize) -> Result<usize, Closed> {
        self.items = self.items.saturating_add(count);
        if self.items > ITEMS_MAX {
            let items = self.items;
            return Err(Closed::new(format!(
                "lists of {items} items, limit {ITEMS_MAX} (kafka-request-items)"
            )));
        }
        Ok(count)
    }

    fn varint(&mut self) -> Result<usize, Closed> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.rest.try_get_u8()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value as usize);
            }
        }
        Err(Closed::new("a length has more than five bytes"))
    }
}
