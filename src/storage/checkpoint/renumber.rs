//! Renumbers segments; positions within them stay.

use std::collections::BTreeMap;

use super::codec::Malformed;

/// Maps the segments of one log to those of another, each with its number of used bytes.
#[derive(Debug, Default)]
pub(crate) struct Renumber(BTreeMap<u64, (u64, u64)>);

impl Renumber {
    /// Adds a segment of `len` bytes.
    pub(crate) fn add(&mut self, number: u64, new: u64, len: u64) {
        self.0.insert(number, (new, len));
    }

    /// Returns the new number of a segment; `None` for one that has none.
    pub(crate) fn get(&self, number: u64) -> Option<u64> {
        self.0.get(&number).map(|(new, _)| *new)
    }

    /// Returns the new number of a segment that has one, and bytes after a position.
    pub(crate) fn of_place(&self, number: u32, position: u32) -> Result<u32, Malformed> {
        let (new, len) = self.0.get(&number.into()).ok_or(Malformed)?;
        if u64::from(position) >= *len {
            return Err(Malformed);
        }
        u32::try_from(*new).map_err(|_| Malformed)
    }
}
