//! The record with a unique value.

use prkdb_types::record::{IndexValues, Key, ValueKind, set_entry_number};

use super::{
    Collection, Store,
    hints::HintedKey,
    lookup::{ResultOrder, declared, exactly, mismatch, put_literal},
    port::FoundAt,
    schema::Schema,
};
use crate::db::{DbError, Reply};

impl Store {
    /// Returns the record with a value in a unique index.
    ///
    /// # Errors
    /// The errors of [`Store::query_by`]. `index_type_mismatch` also if the index is not unique.
    pub fn query_unique_by<T: Collection>(
        &self,
        index: &str,
        value: &(impl Key + ?Sized),
    ) -> Reply<Option<T>> {
        let found = declared::<T>(index).and_then(|(position, index)| {
            if !index.is_unique {
                return Err(mismatch::<T>(index, ", and is not unique: use query_by"));
            }
            // The number of the index will come before the value.
            let mut entry = Vec::with_capacity(128);
            entry.extend([0, 0]);
            put_literal::<T, _>(index, value, &mut entry)?;
            Ok((position, entry))
        });
        let (position, mut entry) = match found {
            Ok(found) => found,
            Err(error) => return Reply::ready(Err(error)),
        };
        match self.latest_with(position, &mut entry) {
            Ok(Some(found)) => Reply::ready(Ok(found)),
            Ok(None) => self
                .find_by(position, Ok(exactly(entry.split_off(2))), ResultOrder::Keys)
                .map(|found: Vec<T>| found.into_iter().next()),
            Err(error) => Reply::ready(Err(error)),
        }
    }

    /// Reads the record that a hinted key has now, and returns where it was found.
    fn again<T: Collection>(
        &self,
        schema: &Schema<T>,
        hint: &HintedKey,
    ) -> Result<(Option<T>, FoundAt), DbError> {
        let (mut found, mut found_at) = (None, hint.found_at);
        self.0.read_hinted(T::DESCRIPTOR.name, hint.as_ref(), &mut found_at, &mut |stored| {
            found = schema.active(hint.as_ref(), stored)?;
            Ok(())
        })?;
        Ok((found, found_at))
    }

    /// Reads the record with a value in a unique index, without a view. The value is in `entry`, after two bytes for
    /// the number of the index. Returns `None` if the caller needs a view: the collection is not open yet, or the
    /// record changed after the entry was read.
    fn latest_with<T: Collection>(
        &self,
        position: usize,
        entry: &mut Vec<u8>,
    ) -> Result<Option<Option<T>>, DbError> {
        self.with_schema(|schema: &Schema<T>| {
            let declared = T::DESCRIPTOR.indexes.get(position);
            let Some((declared, index)) = declared.zip(schema.open_index(position)) else {
                return Ok(None);
            };
            // The caller may have given only the first of several fields, which is a range.
            if matches!(declared.kind, ValueKind::Tuple(_))
                && entry.get(2..).and_then(|value| declared.kind.skip(value)).is_none()
            {
                return Ok(None);
            }
            set_entry_number(entry, index.number);
            let is_same = |record: &T, entry: &mut Vec<u8>| {
                let mut own = IndexValues::comparing(position, std::mem::take(entry));
                record.index_values(&mut own);
                let (compared, is_same) = own.into_compared();
                *entry = compared;
                is_same
            };
            let hints = schema.hints(position);
            if let Some((hints, hint)) = hints.and_then(|hints| Some((hints, hints.get(entry)?)))
                // An error may be that of another record: the hint can be wrong.
                && let Ok((Some(record), found_at)) = self.again(schema, &hint)
                && is_same(&record, entry)
            {
                if found_at != hint.found_at {
                    hints.set(entry, hint.as_ref(), found_at);
                }
                return Ok(Some(Some(record)));
            }
            let (name, mut found, mut found_at) = (T::DESCRIPTOR.name, None, [0; 4]);
            let is_there = self.0.read_by_entry(name, entry, &mut found_at, &mut |stored| {
                found = schema.active(&[], stored)?;
                Ok(())
            })?;
            if !is_there {
                // Another process may have dropped the index, or rebuilt it under another number.
                return Ok((!self.0.is_shared()).then_some(None));
            }
            let Some(record) = found else { return Ok(None) };
            if !is_same(&record, entry) {
                return Ok(None);
            }
            if let Some(hints) = hints {
                hints.set(entry, &record.id().record_key(), found_at);
            }
            Ok(Some(Some(record)))
        })
    }
}
