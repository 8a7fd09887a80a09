//! Checks that a type's key matches the stored keys, at its first read or write. Otherwise a key's
//! bytes could address another record.

use std::ops::Bound;

use prkdb_types::{
    ErrorCode,
    record::{Key, key_text},
};

use super::{
    Collection, Store, error::refused, indexes::check_key_kind, port::View, schema::Schema,
};
use crate::db::DbError;

/// Number of records to check if the collection does not store its key fields.
const RECORDS_MAX: usize = 1000;

impl Store {
    /// Refuses a type with other keys than the stored ones.
    pub(super) fn check_keys<T: Collection>(&self, schema: &Schema<T>) -> Result<(), DbError> {
        if schema.are_keys_checked() {
            return Ok(());
        }
        let view = self.view()?;
        // A missing collection is checked once it exists.
        let Some(indexes) = schema.indexes(view.as_ref())? else { return Ok(()) };
        check_key_kind(T::DESCRIPTOR, &indexes.schema)?;
        let stored = &indexes.key_fields;
        if stored.is_empty() {
            check_records(schema, view.as_ref(), stored, RECORDS_MAX)?;
        } else if stored != T::KEY_FIELDS && !T::KEY_FIELDS.is_empty() {
            // A field that only has another name now has the same values.
            check_records(schema, view.as_ref(), stored, usize::MAX)?;
        }
        schema.set_keys_checked();
        Ok(())
    }
}

/// Refuses a type in whose records another field has the key.
fn check_records<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
    stored: &[String],
    records_max: usize,
) -> Result<(), DbError> {
    let rows = view.scan(Schema::<T>::RECORDS, (Bound::Unbounded, Bound::Unbounded))?;
    for row in rows.take(records_max) {
        let (key, value) = row?;
        // Reading the record reports the error.
        let Ok(record) = schema.record(&key, &value) else { continue };
        if record.id().record_key() == key {
            continue;
        }
        let (name, text) = (T::DESCRIPTOR.name, key_text(T::DESCRIPTOR.key_kind, &key));
        let was = match stored {
            [] => "another field".to_owned(),
            fields => format!("`{}`", fields.join("`, `")),
        };
        let message = format!(
            "collection '{name}' has {was} as its key, and its type has `{}`: record '{text}' would be found as '{}'. Give the type its old key, or another collection",
            T::KEY_FIELDS.join("`, `"),
            record.id().text()
        );
        return Err(refused(ErrorCode::CollectionExists, message));
    }
    Ok(())
}
