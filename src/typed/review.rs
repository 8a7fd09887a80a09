//! Compares a type with the stored records and indexes, at its first read or write.
//!
//! The stored schema does not show every change of a type: the fields of a key struct may be reordered, or serde may read
//! a field differently. So records are read too. A type that finds other keys in them is refused, because a key could
//! address another record. An index in which it finds other values is not used, and is built again at the opening.

use std::{
    collections::{BTreeSet, HashSet},
    ops::Bound,
};

use bytes::Bytes;
use prkdb_types::{
    ErrorCode,
    record::{Key, key_text},
    transaction::Order,
};

use super::{
    Collection, Store, aliases,
    error::{is_unreadable, refused},
    indexes::{ActiveIndexes, check_key_kind, other_key_kind},
    limits::check_entry,
    lookup::{IndexReader, entries_with},
    open::not_unique,
    port::View,
    schema::{Schema, declared_values},
};
use crate::db::DbError;

/// Limits of the sample of records that is compared when nothing shows that the type has changed.
const SAMPLE_RECORDS: usize = 1000;
const SAMPLE_BYTES: usize = 4 << 20;
/// Number of entries at each end of an index whose records are compared too. The sample may miss a sparse index.
const SAMPLE_ENTRIES: usize = 16;

impl Store {
    /// Refuses a type with other keys than the stored ones, and finds the indexes that do not match it.
    pub(super) fn review<T: Collection>(&self, schema: &Schema<T>) -> Result<(), DbError> {
        if schema.outdated().is_some() {
            return Ok(());
        }
        let view = self.view()?;
        // A missing collection is checked once it exists.
        let Some(indexes) = schema.indexes(view.as_ref())? else { return Ok(()) };
        check_key_kind(T::DESCRIPTOR, &indexes.schema)?;
        aliases::check(schema, view.as_ref(), &indexes.schema.aliases)?;
        let mut outdated = review_records(schema, view.as_ref(), &indexes)?;
        for position in 0..indexes.declared.len() {
            if let Some(reader) = IndexReader::declared(schema, view.as_ref(), position)?
                && has_wrong_entry(&reader)?
            {
                outdated.insert(reader.number);
            }
        }
        schema.set_reviewed(outdated.into_iter().map(u32::from).collect());
        Ok(())
    }
}

/// Returns the numbers of the indexes in which the entry of a record is missing.
fn review_records<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
    indexes: &ActiveIndexes,
) -> Result<BTreeSet<u16>, DbError> {
    let fields = &indexes.schema.key_fields;
    let has_other_key = !fields.is_empty() && !T::KEY_FIELDS.is_empty() && fields != T::KEY_FIELDS;
    // Releases before 0.1.6 indexed the caller's values, which serde may have stored differently.
    let may_be_wrong = !T::HAS_EXACT_FIELDS && !indexes.schema.is_reviewed;
    // After a rollback, a key may have a variant that the type does not have.
    let misses_variants = !T::DESCRIPTOR.key_kind.reads(&indexes.schema.key_kind);
    let reads_all = has_other_key
        || misses_variants
        || may_be_wrong
        || indexes.schema.version != schema.version;
    let ready = indexes.declared.iter().flatten().filter(|index| index.is_ready);
    let ready: BTreeSet<u16> = ready.map(|index| index.number).collect();
    let (mut outdated, mut bytes) = (BTreeSet::new(), 0);
    let rows = view.scan(Schema::<T>::RECORDS, (Bound::Unbounded, Bound::Unbounded))?;
    for (count, row) in rows.enumerate() {
        if !reads_all && (count >= SAMPLE_RECORDS || bytes >= SAMPLE_BYTES) {
            break;
        }
        let (key, value) = row?;
        bytes += value.len();
        let record = match schema.record(&key, &value) {
            Ok(record) => record,
            Err(_) if misses_variants => {
                return Err(other_key_kind(T::DESCRIPTOR, &indexes.schema));
            }
            // Reading the record reports the error.
            Err(_) => continue,
        };
        if record.id().record_key() != key {
            return Err(other_key(&record, &key, fields));
        }
        for entry in schema.entries(indexes, &key, &record) {
            let Some(number) = entry.index_number().filter(|it| ready.contains(it)) else {
                continue;
            };
            let expected = if entry.unique.is_some() { key.clone() } else { Bytes::new() };
            if view.get(Schema::<T>::INDEXES, &entry.key)? != Some(expected) {
                outdated.insert(number);
            }
        }
    }
    Ok(outdated)
}

/// Returns whether one of the first or last entries of an index leads to a record with another value.
fn has_wrong_entry<T: Collection>(reader: &IndexReader<'_, T>) -> Result<bool, DbError> {
    let all = || entries_with(reader.number, (Bound::Unbounded, Bound::Unbounded));
    let first = reader.entries_in(all())?.take(SAMPLE_ENTRIES);
    // The first entries may all be `None`, which no change of a type affects.
    let last = reader.ordered_entries(all(), Order::Reverse)?.take(SAMPLE_ENTRIES);
    for entry in first.chain(last) {
        let (value, key) = entry?;
        let exists = reader.view.stamp(Schema::<T>::RECORDS, &key)?.is_some();
        if exists && matches!(reader.record(&value, key), Ok(None)) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn other_key<T: Collection>(record: &T, key: &[u8], stored_fields: &[String]) -> DbError {
    let (name, text) = (T::DESCRIPTOR.name, key_text(T::DESCRIPTOR.key_kind, key));
    let (fields, found) = (T::KEY_FIELDS.join("`, `"), record.id().text());
    let difference = match stored_fields {
        [] => format!("has another field as its key, and its type has `{fields}`"),
        stored if stored == T::KEY_FIELDS => {
            format!("was written with another form of its key `{fields}` than its type reads")
        }
        stored => format!("has `{}` as its key, and its type has `{fields}`", stored.join("`, `")),
    };
    let message = format!(
        "collection '{name}' {difference}: record '{text}' would be found as '{found}'. Give the type its old key, or another collection"
    );
    refused(ErrorCode::CollectionExists, message)
}

fn with_upgrade_hint(error: DbError) -> DbError {
    if !is_unreadable(&error) {
        return error;
    }
    let message = format!(
        "{error}. Only the previous release of the program can do that, because the collection was not upgraded. Otherwise, correct the struct that reads this record"
    );
    refused(error.code(), message)
}

/// Refuses another version of a type that cannot read or index all stored records. An older version passes until a record of
/// the newer version is written, so a failed upgrade does not have to be undone.
pub(super) fn check_upgrade<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
) -> Result<(), DbError> {
    let mut unique = HashSet::new();
    for row in view.scan(Schema::<T>::RECORDS, (Bound::Unbounded, Bound::Unbounded))? {
        let (key, stored) = row?;
        let record = schema.record(&key, &stored).map_err(with_upgrade_hint)?;
        for (position, value) in declared_values(&record) {
            let Some(index) = T::DESCRIPTOR.indexes.get(position) else { continue };
            let key_len = if index.is_unique { 0 } else { key.len() };
            check_entry(T::DESCRIPTOR, index, &key, size_of::<u16>() + value.len() + key_len)?;
            if index.is_unique && !unique.insert((position, value)) {
                return Err(not_unique(index.name, &record));
            }
        }
    }
    Ok(())
}

/// Refuses a new unique index over equal values before it is stored, because a stored index stops the writes of a running
/// release that does not have it.
pub(super) fn check_new_unique<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
    indexes: &ActiveIndexes,
) -> Result<(), DbError> {
    let declared = T::DESCRIPTOR.indexes.iter().zip(&indexes.declared);
    let new: Vec<_> = declared
        .map(|(index, stored)| (index.is_unique && stored.is_none()).then_some(index.name))
        .collect();
    if new.iter().all(Option::is_none) {
        return Ok(());
    }
    let mut unique = HashSet::new();
    for row in view.scan(Schema::<T>::RECORDS, (Bound::Unbounded, Bound::Unbounded))? {
        let (key, stored) = row?;
        // The build of the index reports this error.
        let Ok(record) = schema.record(&key, &stored) else { continue };
        for (position, value) in BTreeSet::from_iter(declared_values(&record)) {
            if let Some(Some(index)) = new.get(position)
                && !unique.insert((position, value))
            {
                return Err(not_unique(index, &record));
            }
        }
    }
    Ok(())
}
