//! Decides which record owns each unique value after a draft.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::{ErrorCode, record::key_text};

use super::{Draft, Entry};
use crate::{
    db::DbError,
    typed::{
        Collection,
        by_key::ByKey,
        error::{is_unreadable, refused},
        limits,
        schema::Schema,
    },
};

/// Knows which entries the records of a type have.
pub(super) trait HasEntry: Send + Sync {
    /// Returns whether a record has an entry once the draft is applied.
    fn has_entry(&self, draft: &Draft, key: &Bytes, entry: &Bytes) -> Result<bool, DbError>;
    /// Returns the key of a record as text.
    fn id_text(&self, key: &Bytes) -> String;
    /// Returns the fields of an index as text.
    fn fields_of(&self, index: &str) -> String;
}

/// A value of a unique index that the draft assigns or releases.
pub(super) struct UniqueValue {
    index: &'static str,
    /// The records that claim the value, with their expiry times. More than one is a violation.
    pub(super) wanted_by: Vec<(Bytes, Option<i64>)>,
    schema: Arc<dyn HasEntry>,
}

impl Draft {
    pub(super) fn unique_value<T: Collection>(
        &mut self,
        schema: &Arc<Schema<T>>,
        entry: &Entry,
        index: &'static str,
    ) -> &mut UniqueValue {
        // The clones count references.
        self.unique.entry(Schema::<T>::INDEXES, entry.key.clone(), || UniqueValue {
            index,
            wanted_by: Vec::new(),
            schema: Arc::clone(schema) as _,
        })
    }

    /// Assigns each unique value to the one record that claims it. An entry whose record was removed, or has another
    /// value, does not count as a claim.
    pub(in crate::typed) fn settle_unique_values(&mut self) -> Result<(), DbError> {
        let unique = std::mem::replace(&mut self.unique, ByKey::new());
        for (space, entry, UniqueValue { index, mut wanted_by, schema }) in unique.into_values() {
            let holder = self.view_of(space, &entry).get(space, &entry)?;
            let other = holder.filter(|holder| wanted_by.iter().all(|(key, _)| key != holder));
            let is_held = match &other {
                Some(other) => schema.has_entry(self, other, &entry)?,
                None => false,
            };
            let wanted = wanted_by.pop();
            let other = other.filter(|_| is_held).or_else(|| wanted_by.pop().map(|(key, _)| key));
            if let (Some((key, _)), Some(other)) = (&wanted, &other) {
                let name = space.collection();
                let (id, other) = (schema.id_text(key), schema.id_text(other));
                let message = format!(
                    "collection '{name}': record '{id}' has the same value as record '{other}' in the unique index '{index}', over {}",
                    schema.fields_of(index)
                );
                return Err(refused(ErrorCode::UniqueViolation, message));
            }
            match wanted {
                Some((key, expires_ms)) => self.set_entry(space, entry, Some(key), expires_ms),
                None if is_held => {}
                None => self.set_entry(space, entry, None, None),
            }
        }
        Ok(())
    }
}

impl<T: Collection> HasEntry for Schema<T> {
    fn has_entry(&self, draft: &Draft, key: &Bytes, entry: &Bytes) -> Result<bool, DbError> {
        let Some(indexes) = self.indexes(draft.view.as_ref())? else { return Ok(false) };
        let found = match draft.record(self, key) {
            // The record is unreadable: assume that it still has the value.
            Err(error) if is_unreadable(&error) => return Ok(true),
            found => found?,
        };
        let Some(found) = found else { return Ok(false) };
        Ok(self.entries(&indexes, key, &found.record).iter().any(|own| own.key == *entry))
    }

    fn id_text(&self, key: &Bytes) -> String {
        key_text(T::DESCRIPTOR.key_kind, key)
    }

    fn fields_of(&self, index: &str) -> String {
        T::DESCRIPTOR.index(index).map_or_default(limits::fields)
    }
}
