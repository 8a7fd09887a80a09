//! Stores the values that serde or a migration fills in, when an index is built over them. A default such as the current
//! time differs at each read, so the record would otherwise never match its index entry again.

use bytes::Bytes;

use super::{
    Collection, envelope, fields,
    schema::{Schema, Stored, declared_values},
};
use crate::db::DbError;

/// Returns the new stored form of a record; `None` if its index values follow from the one that it has.
pub(super) fn completed<T: Collection>(
    schema: &Schema<T>,
    found: &Stored<T>,
    stored: &[u8],
) -> Result<Option<Bytes>, DbError> {
    let is_current = found.header.version == schema.version;
    if is_current && !T::HAS_INDEXED_DEFAULTS {
        return Ok(None);
    }
    let values = declared_values(&found.record);
    let has_values = |form: &[u8]| {
        schema.record(&found.key, form).is_ok_and(|it| declared_values(&it) == values)
    };
    if is_current {
        let whole = schema.prepare(&found.record, found.header)?.value;
        let (_, known) = envelope::open(T::DESCRIPTOR.name, stored)?;
        let (_, all) = envelope::open(T::DESCRIPTOR.name, &whole)?;
        // The stored fields stay as they are, because another release of the program may need them.
        let merged = fields::with_missing::<T>(known, all)
            .map(|it| envelope::with_header(&found.header, &it));
        if let Some(merged) = merged.filter(|merged| has_values(merged)) {
            return Ok(Some(merged));
        }
    }
    if has_values(stored) {
        return Ok(None);
    }
    Ok(Some(schema.prepare(&found.record, found.header)?.value))
}
