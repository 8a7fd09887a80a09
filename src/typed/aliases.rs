//! Renamed fields. The stored schema lists the aliases that releases have declared, so that a release which knows only one
//! name of a field is refused, and does not miss the field's values.

use std::ops::Bound;

use prkdb_types::{
    ErrorCode,
    record::{StoredAlias, key_text},
};

use super::{Collection, envelope, error::refused, fields, port::View, schema::Schema};
use crate::db::DbError;

/// Returns the name that a type does not read, if it reads only one of the two names of a field.
fn unread_name<T: Collection>(StoredAlias { alias, name }: &StoredAlias) -> Option<&str> {
    let names = fields::accepted_names::<T>().unwrap_or(T::READ_NAMES);
    match [alias, name].map(|it| names.contains(&it.as_str())) {
        [true, false] => Some(name),
        [false, true] => Some(alias),
        _ => None,
    }
}

/// Returns the aliases to store for a type that has passed [`check`]. Those of other releases stay, because records may still have their names.
pub(super) fn wanted<T: Collection>(stored: &[StoredAlias]) -> Vec<StoredAlias> {
    let mut all: Vec<_> =
        stored.iter().filter(|it| unread_name::<T>(it).is_none()).cloned().collect();
    for (alias, name) in T::ALIASES {
        let own = StoredAlias { alias: (*alias).to_owned(), name: (*name).to_owned() };
        if !all.contains(&own) && unread_name::<T>(&own).is_none() {
            all.push(own);
        }
    }
    all
}

/// Refuses a type that would miss a stored value, because another release has written it under another name.
pub(super) fn check<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
    stored: &[StoredAlias],
) -> Result<(), DbError> {
    let missed: Vec<_> = stored.iter().filter_map(|it| Some((it, unread_name::<T>(it)?))).collect();
    if missed.is_empty() {
        return Ok(());
    }
    let collection = T::DESCRIPTOR.name;
    for row in view.scan(Schema::<T>::RECORDS, (Bound::Unbounded, Bound::Unbounded))? {
        let (key, value) = row?;
        let (header, map) = envelope::open(collection, &value)?;
        let found =
            fields::split(map).filter(|_| header.version == schema.version).unwrap_or_default();
        let has_value = |unread: &str| found.iter().any(|it| it.name == unread && !it.is_null());
        if let Some((StoredAlias { alias, name }, unread)) =
            missed.iter().find(|it| has_value(it.1))
        {
            let message = format!(
                "collection '{collection}': another release has renamed the field `{alias}` to `{name}`, so this type would miss its value in record '{}'. Use that release, or add #[serde(alias = \"{unread}\")] to the field",
                key_text(T::DESCRIPTOR.key_kind, &key)
            );
            return Err(refused(
                if *unread == name.as_str() {
                    ErrorCode::FutureVersion
                } else {
                    ErrorCode::CollectionExists
                },
                message,
            ));
        }
    }
    Ok(())
}
