//! Renamed fields. The stored schema lists the aliases that releases have declared, so that a release which knows only the
//! earlier name of a field is refused, and does not miss the field's values.

use std::ops::Bound;

use prkdb_types::{
    ErrorCode,
    record::{StoredAlias, key_text},
};

use super::{Collection, envelope, error::refused, fields, port::View, schema::Schema};
use crate::db::DbError;

/// Returns whether a type reads the earlier name of a field, but not its later name.
fn is_missed<T: Collection>(StoredAlias { alias, name }: &StoredAlias) -> bool {
    let names = fields::accepted_names::<T>().unwrap_or(T::READ_NAMES);
    names.contains(&alias.as_str()) && !names.contains(&name.as_str())
}

/// Returns the aliases to store for a type that has passed [`check`]. Those of other releases stay, because records may still have their names.
pub(super) fn wanted<T: Collection>(stored: &[StoredAlias]) -> Vec<StoredAlias> {
    let mut all: Vec<_> = stored.iter().filter(|it| !is_missed::<T>(it)).cloned().collect();
    for (alias, name) in T::ALIASES {
        let own = StoredAlias { alias: (*alias).to_owned(), name: (*name).to_owned() };
        if !all.contains(&own) && !is_missed::<T>(&own) {
            all.push(own);
        }
    }
    all
}

/// Refuses a type that would miss a stored value, because another release has written it under a later name.
pub(super) fn check<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
    stored: &[StoredAlias],
) -> Result<(), DbError> {
    let missed: Vec<_> = stored.iter().filter(|it| is_missed::<T>(it)).collect();
    if missed.is_empty() {
        return Ok(());
    }
    let collection = T::DESCRIPTOR.name;
    for row in view.scan(Schema::<T>::RECORDS, (Bound::Unbounded, Bound::Unbounded))? {
        let (key, value) = row?;
        let (header, map) = envelope::open(collection, &value)?;
        let found =
            fields::split(map).filter(|_| header.version == schema.version).unwrap_or_default();
        let has_value = |it: &&&StoredAlias| {
            found.iter().any(|field| field.name == it.name && !field.is_null())
        };
        if let Some(StoredAlias { alias, name }) = missed.iter().find(has_value) {
            let message = format!(
                "collection '{collection}': another release has renamed the field `{alias}` to `{name}`, so this type would miss its value in record '{}'. Use that release, or add #[serde(alias = \"{name}\")] to the field",
                key_text(T::DESCRIPTOR.key_kind, &key)
            );
            return Err(refused(ErrorCode::FutureVersion, message));
        }
    }
    Ok(())
}
