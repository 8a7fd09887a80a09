//! Compares the records of typed collections with their indexes, both ways.

use std::{collections::BTreeSet, fmt, ops::Bound};

use bytes::Bytes;
use prkdb_types::record::Key;

use super::{
    Collection, Store, deleted, envelope,
    schema::{Entry, Schema},
};
use crate::db::{DbError, Reply};

/// Maximum number of problems that one call reports.
const PROBLEMS_MAX: usize = 1000;

/// The result of [`Store::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verification {
    /// The records that were read.
    pub records: usize,
    /// The entries of indexes that were read.
    pub entries: usize,
    /// The first 1,000 inconsistencies.
    pub problems: Vec<Problem>,
}

impl Verification {
    /// Returns whether records and indexes are consistent.
    pub fn is_clean(&self) -> bool {
        self.problems.is_empty()
    }

    fn add(&mut self, collection: &str, what: ProblemKind, detail: String) {
        if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(Problem { collection: collection.to_owned(), what, detail });
        }
    }
}

/// An inconsistency.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// The collection.
    pub collection: String,
    /// The problem.
    pub what: ProblemKind,
    /// The record or the entry.
    pub detail: String,
}

/// The kind of an inconsistency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProblemKind {
    /// A record cannot be read.
    UnreadableRecord,
    /// A record lacks an entry: a query by that index does not find it.
    MissingEntry,
    /// An entry has no record with its value. Queries skip the entry.
    StaleEntry,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.what {
            ProblemKind::UnreadableRecord => "a record cannot be read",
            ProblemKind::MissingEntry => "a record is missing from an index",
            ProblemKind::StaleEntry => "an entry of an index has no record",
        };
        write!(f, "collection '{}': {what}: {}", self.collection, self.detail)
    }
}

impl Store {
    /// Reads all records of the collections that types use, and all entries of their indexes, and compares them.
    ///
    /// # Errors
    /// [`DbError::Storage`] if the store cannot be read. Inconsistencies are not errors: see
    /// [`Verification::problems`].
    pub fn verify(&self) -> Reply<Verification> {
        let store = self.clone();
        Reply::on_thread("verify", move || {
            let mut found = Verification::default();
            for schema in store.0.registry().schemas() {
                schema.verify(&store, &mut found)?;
            }
            Ok(found)
        })
    }
}

pub(super) fn verify<T: Collection>(
    schema: &Schema<T>,
    store: &Store,
    found: &mut Verification,
) -> Result<(), DbError> {
    let (name, view) = (T::DESCRIPTOR.name, store.view()?);
    let Some(indexes) = schema.indexes(view.as_ref())? else { return Ok(()) };
    let all = || (Bound::Unbounded, Bound::Unbounded);
    let mut expected = BTreeSet::new();
    for row in view.scan(Schema::<T>::RECORDS, all())? {
        let (key, stored) = row?;
        found.records += 1;
        if let Some(entry) =
            deleted::entry(&indexes.schema, &key).filter(|_| envelope::is_soft_deleted(&stored))
        {
            if view.stamp(Schema::<T>::INDEXES, &entry)?.is_none() {
                found.add(
                    name,
                    ProblemKind::MissingEntry,
                    format!("softly deleted key \"{}\"", key.escape_ascii()),
                );
            }
            expected.insert(entry);
        }
        let record = match schema.read(key.clone(), &stored) {
            Ok(stored) => stored.record,
            Err(error) => {
                let detail = format!("key \"{}\": {error}", key.escape_ascii());
                found.add(name, ProblemKind::UnreadableRecord, detail);
                continue;
            }
        };
        if record.id().record_key() != key {
            let detail =
                format!("key \"{}\" has record '{}'", key.escape_ascii(), record.id().text());
            found.add(name, ProblemKind::UnreadableRecord, detail);
        }
        for Entry { key: entry, unique } in schema.entries(&indexes, &key, &record) {
            let stored = view.get(Schema::<T>::INDEXES, &entry)?;
            let wanted = if unique.is_some() { key.clone() } else { Bytes::new() };
            if stored != Some(wanted) {
                let detail =
                    format!("record '{}', \"{}\"", record.id().text(), entry.escape_ascii());
                found.add(name, ProblemKind::MissingEntry, detail);
            }
            expected.insert(entry);
        }
    }
    for due in view.due(name)? {
        // The entries of an expired record are removed with it, shortly after its expiry.
        let (_, key) = due?;
        if let Some(Ok(record)) =
            view.expired(Schema::<T>::RECORDS, &key)?.map(|it| schema.record(&key, &it))
        {
            expected.extend(schema.entries(&indexes, &key, &record).into_iter().map(|it| it.key));
        }
    }
    let mark = deleted::entry(&indexes.schema, &[]);
    for entry in view.keys(Schema::<T>::INDEXES, all())? {
        let entry = entry?;
        if entry == prkdb_types::record::SCHEMA_KEY || Some(&entry) == mark.as_ref() {
            continue;
        }
        found.entries += 1;
        if !expected.contains(&entry) {
            found.add(name, ProblemKind::StaleEntry, format!("\"{}\"", entry.escape_ascii()));
        }
    }
    Ok(())
}
