//! The built-in index of softly deleted records, with which the engine counts the other records without reading them.
//!
//! An entry is the number of the index and the key of a record. The number alone marks the index as complete. Earlier releases of
//! PrkDB remove all of these entries as garbage when they open the collection, so the index is then built again.

use std::{
    ops::Bound,
    sync::atomic::{AtomicU8, Ordering},
};

use bytes::Bytes;
use prkdb_types::{
    adapter::KeyRange,
    record::{StoredSchema, entry_prefix},
};

use super::{
    Collection, Store, envelope,
    lookup::after_all,
    open::{STEP_ENTRIES_MAX, commit},
    port::{Change, View},
    schema::Schema,
};
use crate::db::DbError;

/// After so many attempts with a concurrent commit, the keys of a snapshot are counted one by one.
const COUNT_ATTEMPTS_MAX: usize = 8;

/// Whether a collection may have softly deleted records. It never goes back to [`Self::NONE`].
#[derive(Default)]
pub(super) struct Presence(AtomicU8);

impl Presence {
    const UNKNOWN: u8 = 0;
    const NONE: u8 = 1;
    const SOME: u8 = 2;

    /// Call it before the commit that marks a record.
    pub(super) fn expect_some(&self) {
        self.0.store(Self::SOME, Ordering::SeqCst);
    }

    fn found_none(&self) {
        let _is_outdated =
            self.0.compare_exchange(Self::UNKNOWN, Self::NONE, Ordering::SeqCst, Ordering::SeqCst);
    }

    #[inline]
    fn is_none(&self) -> bool {
        self.0.load(Ordering::SeqCst) == Self::NONE
    }
}

/// Returns the key of a record's entry; `None` without the index. An empty key gives the mark of completeness.
pub(super) fn entry(stored: &StoredSchema, key: &[u8]) -> Option<Bytes> {
    let number = u16::try_from(stored.deleted_number).ok().filter(|number| *number != 0)?;
    Some([&entry_prefix(number), key].concat().into())
}

const ALL: KeyRange = (Bound::Unbounded, Bound::Unbounded);

fn count<V>(
    mut rows: impl Iterator<Item = Result<V, DbError>>,
    counts: impl Fn(V) -> bool,
) -> Result<usize, DbError> {
    rows.try_fold(0, |count, row| Ok(count + usize::from(counts(row?))))
}

/// Counts the entries of the index; `None` unless it is complete.
fn count_entries<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
) -> Result<Option<usize>, DbError> {
    let Some(mark) = schema.indexes(view)?.and_then(|it| entry(&it.schema, &[])) else {
        return Ok(None);
    };
    if view.stamp(Schema::<T>::INDEXES, &mark)?.is_none() {
        return Ok(None);
    }
    let end = after_all(mark.to_vec());
    count(view.keys(Schema::<T>::INDEXES, (Bound::Excluded(mark), end))?, |_| true).map(Some)
}

impl Store {
    /// Counts the records that are not softly deleted.
    #[inline]
    pub(super) fn count_active<T: Collection>(&self, schema: &Schema<T>) -> Result<usize, DbError> {
        if schema.deleted.is_none() {
            let all = self.0.count(Schema::<T>::RECORDS);
            if schema.deleted.is_none() {
                return all;
            }
        }
        self.count_without_deleted(schema)
    }

    #[cold]
    fn count_without_deleted<T: Collection>(&self, schema: &Schema<T>) -> Result<usize, DbError> {
        let records = Schema::<T>::RECORDS;
        let Some(mut revision) = self.0.revision() else {
            return count_by_headers::<T>(self.view()?.as_ref());
        };
        let mut attempts = 1;
        let (view, all) = loop {
            let (view, all) = (self.view()?, self.0.count(records)?);
            let before = std::mem::replace(&mut revision, self.0.revision().unwrap_or_default());
            if before == revision || attempts == COUNT_ATTEMPTS_MAX {
                break (view, (before == revision).then_some(all));
            }
            attempts += 1;
        };
        let Some(deleted) = count_entries(schema, view.as_ref())? else {
            return count_by_headers::<T>(view.as_ref());
        };
        if deleted == 0 {
            schema.deleted.found_none();
        }
        let all = all.map_or_else(|| count(view.keys(records, ALL)?, |_| true), Ok)?;
        Ok(all.saturating_sub(deleted))
    }

    /// Builds the index unless it is complete. No record is written meanwhile, because the collection is being opened.
    pub(super) fn list_deleted<T: Collection>(&self, stored: &StoredSchema) -> Result<(), DbError> {
        let (space, records) = (Schema::<T>::INDEXES, Schema::<T>::RECORDS);
        let Some(mark) = entry(stored, &[]) else { return Ok(()) };
        let view = self.view()?;
        if view.stamp(space, &mark)?.is_some() {
            return Ok(());
        }
        let listed = |key, expires_ms| Change { space, key, value: Some(Bytes::new()), expires_ms };
        let mut changes = Vec::new();
        for row in view.scan(records, ALL)? {
            let (key, value) = row?;
            if envelope::is_soft_deleted(&value) {
                let expires_ms = view.expiry(records, &key, None)?;
                changes.extend(entry(stored, &key).map(|key| listed(key, expires_ms)));
            }
            if changes.len() >= STEP_ENTRIES_MAX {
                commit(self.view()?, std::mem::take(&mut changes))?;
            }
        }
        changes.push(listed(mark, None));
        commit(self.view()?, changes)
    }
}

fn count_by_headers<T: Collection>(view: &dyn View) -> Result<usize, DbError> {
    count(view.scan(Schema::<T>::RECORDS, ALL)?, |(_, stored)| !envelope::is_soft_deleted(&stored))
}
