//! Finds a key that different rows of a load have, because the last row would silently replace the others.
//!
//! The first keys are compared in memory, so that the row can be rejected. A larger load writes its hashes to temporary
//! files, which are compared at its end.

use std::{
    collections::HashSet,
    fs::File,
    hash::{BuildHasherDefault, Hash, Hasher},
    io::{self, BufWriter, Read as _, Seek as _, Write as _},
};

use twox_hash::{XxHash3_64, XxHash3_128};

use super::{
    job::{Job, Kind},
    parsing::Parsing,
};
use crate::support::digest::Unhashed;

/// The number of keys that are compared in memory. Their table needs about 35 MB.
const KEYS_IN_MEMORY_MAX: usize = 1_000_000;
/// The hashes of one file are sorted in memory, which takes 25 MB for a load of 100 million rows.
const FILES: usize = 64;
/// The bits of an entry that depend on the row. With the other 88, even billions of keys do not collide.
const ROW_BITS: u32 = 40;
/// A guess of the size of a row, by which the table is reserved.
const ROW_BYTES: u64 = 64;

/// The hashes of a key and of its row. Entries with the same key are equal.
#[derive(Clone, Copy, Debug)]
struct Entry(u128);

impl Entry {
    fn of(key: &[u8], value: Option<&[u8]>) -> Self {
        let row = value.map_or(0, XxHash3_64::oneshot) >> (u64::BITS - ROW_BITS);
        Self(XxHash3_128::oneshot(key) << ROW_BITS | u128::from(row))
    }

    fn key(self) -> u128 {
        self.0 >> ROW_BITS
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Entry {}

impl Hash for Entry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64((self.0 >> u64::BITS) as u64);
    }
}

/// The keys of a load.
pub(super) struct RepeatedKeys {
    in_memory: HashSet<Entry, BuildHasherDefault<Unhashed>>,
    in_memory_max: usize,
    /// Empty while all keys are in memory.
    files: Vec<BufWriter<File>>,
}

impl RepeatedKeys {
    /// Checks only the puts whose key an option selects. Other inputs are often changes, in which keys repeat.
    pub(super) fn of(job: &Job<'_>, input_bytes: Option<u64>) -> Option<Self> {
        let is_selected =
            !job.input.key_column.is_empty() || matches!(job.parsing, Parsing::Objects { .. });
        let rows = usize::try_from(input_bytes.unwrap_or(0) / ROW_BYTES).unwrap_or(usize::MAX);
        (is_selected && !job.keeps_last && matches!(job.kind, Kind::Puts { .. }))
            .then(|| Self::new(rows, KEYS_IN_MEMORY_MAX))
    }

    fn new(expected: usize, in_memory_max: usize) -> Self {
        let in_memory = HashSet::with_capacity_and_hasher(
            expected.min(in_memory_max),
            BuildHasherDefault::default(),
        );
        Self { in_memory, in_memory_max, files: Vec::new() }
    }

    /// Adds a row. Returns false if it is already known that another row has its key.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<bool> {
        let entry = Entry::of(key, value);
        if !self.files.is_empty() {
            return self.write(entry).map(|()| true).map_err(|error| of_files(&error));
        }
        if !self.in_memory.insert(entry) {
            return Ok(self.in_memory.get(&entry).is_some_and(|first| first.0 == entry.0));
        }
        if self.in_memory.len() == self.in_memory_max {
            self.move_to_files().map_err(|error| of_files(&error))?;
        }
        Ok(true)
    }

    fn move_to_files(&mut self) -> io::Result<()> {
        self.files = (0..FILES)
            .map(|_| tempfile::tempfile().map(BufWriter::new))
            .collect::<io::Result<_>>()?;
        std::mem::take(&mut self.in_memory).into_iter().try_for_each(|entry| self.write(entry))
    }

    fn write(&mut self, entry: Entry) -> io::Result<()> {
        let file = self.files.get_mut((entry.key() % FILES as u128) as usize);
        file.map_or(Ok(()), |file| file.write_all(&entry.0.to_be_bytes()))
    }

    /// Returns the number of keys with different rows that [`Self::add`] has accepted.
    pub(super) fn finish(self) -> io::Result<usize> {
        self.files
            .into_iter()
            .map(|file| count_repeated(file).map_err(|error| of_files(&error)))
            .sum()
    }
}

fn count_repeated(file: BufWriter<File>) -> io::Result<usize> {
    let (mut file, mut bytes) = (file.into_inner()?, Vec::new());
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    let (entries, _) = bytes.as_chunks_mut();
    entries.sort_unstable_by_key(|entry| u128::from_be_bytes(*entry));
    let keys = entries.chunk_by(|one, other| {
        Entry(u128::from_be_bytes(*one)) == Entry(u128::from_be_bytes(*other))
    });
    Ok(keys.filter(|rows| rows.first() != rows.last()).count())
}

fn of_files(error: &io::Error) -> io::Error {
    let why = prkdb_documents::failure::reason(error);
    io::Error::other(format!(
        "cannot compare its keys in {}: {why}; set TMPDIR, or pass --keep-last",
        std::env::temp_dir().display()
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::{collection::vec, option, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn each_key_with_different_rows_is_rejected_or_counted(
            rows in vec((0..40_u8, option::of(0..2_u8)), 0..40), in_memory_max in 1..30_usize,
        ) {
            let mut keys = RepeatedKeys::new(0, in_memory_max);
            let mut accepted = BTreeMap::<u8, BTreeSet<Option<u8>>>::new();
            for (key, value) in rows {
                let is_in_memory = accepted.len() < in_memory_max;
                let is_refused = is_in_memory && accepted.get(&key).is_some_and(|it| !it.contains(&value));
                prop_assert_eq!(keys.add(&[key], value.as_ref().map(std::slice::from_ref))?, !is_refused);
                if !is_refused {
                    accepted.entry(key).or_default().insert(value);
                }
            }
            prop_assert_eq!(keys.finish()?, accepted.values().filter(|rows| rows.len() > 1).count());
        }
    }
}
