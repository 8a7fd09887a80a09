//! The indexes that a type declares, and the entries of its records.

use std::ops::Range;

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{Key, ValueKind};

/// The collection of a type, as the type declares it.
#[derive(Clone, Copy, Debug)]
pub struct Descriptor {
    /// The name of the collection.
    pub name: &'static str,
    /// The kind of its keys.
    pub key_kind: ValueKind,
    /// Its indexes.
    pub indexes: &'static [Index],
}

impl Descriptor {
    /// Returns the index with a name.
    pub fn index(&self, name: &str) -> Option<&'static Index> {
        self.indexes.iter().find(|index| index.name == name)
    }
}

/// An index over one field, or over several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Index {
    /// Its name. An index over one field has the name of the field if it is given no other.
    pub name: &'static str,
    /// The fields, as the struct names them.
    pub fields: &'static [&'static str],
    /// The kind of its values.
    pub kind: ValueKind,
    /// Whether two records may not have the same value.
    pub is_unique: bool,
    /// Whether records without a value are left out.
    pub is_sparse: bool,
}

/// The values that a record has in the indexes of its type.
#[derive(Debug, Default)]
pub struct IndexValues {
    /// The only index that is asked for.
    wanted: Option<usize>,
    values: Vec<(usize, Vec<u8>)>,
    compared: Option<Compared>,
    entries: Option<Entries>,
}

/// The keys of several entries, one after the other in one buffer.
#[derive(Debug, Default)]
pub struct Entries {
    /// The numbers of the indexes, by their positions; 0 where there is no index.
    pub numbers: Vec<u16>,
    /// The buffer: its earlier content, then the keys.
    pub bytes: Vec<u8>,
    /// The position of the record's key in the buffer.
    pub record_key: Range<usize>,
    /// The position of each entry's index, and the length of the entry's key.
    pub lens: Vec<(usize, usize)>,
}

/// A value that is compared with that of the record.
#[derive(Debug)]
struct Compared {
    /// The key of the entry. The value of the record is appended to it.
    entry: Vec<u8>,
    entry_len: usize,
    is_same: bool,
}

impl IndexValues {
    /// Returns a list that takes the value of one index alone.
    pub fn only(position: usize) -> Self {
        Self { wanted: Some(position), ..Self::default() }
    }

    /// Returns a list that compares the value of one index with that in the key of an entry, and keeps none.
    pub fn comparing(position: usize, entry: Vec<u8>) -> Self {
        let compared = Compared { entry_len: entry.len(), entry, is_same: false };
        Self { wanted: Some(position), compared: Some(compared), ..Self::default() }
    }

    /// Returns a list that appends the keys of the entries, and keeps no values.
    pub fn appending(entries: Entries) -> Self {
        Self { entries: Some(entries), ..Self::default() }
    }

    /// Returns the entries that were appended.
    pub fn into_entries(self) -> Entries {
        self.entries.unwrap_or_default()
    }

    /// Returns the key of the entry that was compared, and whether the record has its value.
    pub fn into_compared(self) -> (Vec<u8>, bool) {
        self.compared.map_or_else(Default::default, |it| (it.entry, it.is_same))
    }

    /// Adds the value of the index at a position of [`Descriptor::indexes`].
    pub fn add<K: Key + ?Sized>(&mut self, index: &Index, position: usize, value: &K) {
        let is_wanted = self.wanted.is_none_or(|wanted| wanted == position);
        if !is_wanted || (index.is_sparse && value.is_none()) {
            return;
        }
        if let Some(Entries { numbers, bytes, record_key, lens }) = &mut self.entries {
            let Some(number) = numbers.get(position).filter(|number| **number != 0) else { return };
            let begin = bytes.len();
            bytes.extend(number.to_be_bytes());
            value.encode(bytes);
            if !index.is_unique {
                bytes.extend_from_within(record_key.clone());
            }
            lens.push((position, bytes.len() - begin));
            return;
        }
        match &mut self.compared {
            Some(Compared { entry, entry_len, is_same }) => {
                value.encode(entry);
                let (known, own) = entry.split_at(*entry_len);
                *is_same = known.get(2..) == Some(own);
                entry.truncate(*entry_len);
            }
            None => self.values.push((position, value.encoded())),
        }
    }

    /// Returns each value with the position of its index.
    pub fn into_values(self) -> Vec<(usize, Vec<u8>)> {
        self.values
    }
}

/// The key of the schema among the entries of the indexes. No index has the number 0.
pub const SCHEMA_KEY: &[u8] = &[0, 0];

/// Returns the common prefix of the keys of an index's entries.
pub fn entry_prefix(number: u16) -> Vec<u8> {
    number.to_be_bytes().to_vec()
}

/// Returns the key of an entry: the number of the index, the value, and, unless the index is unique, the key of the
/// record.
pub fn entry_key(number: u16, value: &[u8], record_key: Option<&[u8]>) -> Bytes {
    let mut key = BytesMut::with_capacity(2 + value.len() + record_key.map_or(0, <[u8]>::len));
    put_entry_key(number, value, record_key, &mut key);
    key.freeze()
}

/// Appends the key that [`entry_key`] returns.
pub fn put_entry_key(number: u16, value: &[u8], record_key: Option<&[u8]>, out: &mut BytesMut) {
    out.put_u16(number);
    out.put_slice(value);
    out.put_slice(record_key.unwrap_or_default());
}

/// Puts the number of an index into the first two bytes of an entry's key.
pub fn set_entry_number(entry: &mut [u8], number: u16) {
    if let Some(first) = entry.first_chunk_mut() {
        *first = number.to_be_bytes();
    }
}

/// An entry of an index, taken apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryParts<'a> {
    /// The bytes of the value.
    pub value: &'a [u8],
    /// The key of the record; empty in an entry of a unique index, whose value in the store it is.
    pub record_key: &'a [u8],
}

impl<'a> EntryParts<'a> {
    /// Takes the key of an entry apart. Returns `None` if an index of this kind has no such entry.
    pub fn of(entry: &'a [u8], kind: ValueKind) -> Option<Self> {
        let rest = entry.get(2..)?;
        let record_key = kind.skip(rest)?;
        Some(Self { value: rest.get(..rest.len() - record_key.len())?, record_key })
    }
}
