//! Renamed fields. The stored schema lists the aliases that releases have declared, so that a release which knows only one
//! name of a field is refused, and does not miss the field's values. Each version of a type has its own struct, and so its own aliases.

use std::ops::Bound;

use prkdb_types::{
    ErrorCode,
    record::{StoredAlias, key_text},
};

use super::{Collection, envelope, error::refused, fields, port::View, schema::Schema};
use crate::db::DbError;

/// The names that the struct of one version reads.
pub(super) struct Names {
    version: u32,
    read: &'static [&'static str],
    aliases: &'static [(&'static str, &'static str)],
}

impl Names {
    pub(super) fn of<T: Collection>(version: u32) -> Self {
        let read = fields::accepted_names::<T>().unwrap_or(T::READ_NAMES);
        Self { version, read, aliases: T::ALIASES }
    }
}

/// A renamed field of which a struct reads only one name.
struct Missed<'a> {
    version: u32,
    alias: &'a str,
    name: &'a str,
    unread: &'a str,
}

/// Returns what the struct of a stored alias misses. The stored name has the form `VERSION:NAME`.
fn missed<'a>(
    structs: &[Names],
    StoredAlias { alias, name }: &'a StoredAlias,
) -> Option<Missed<'a>> {
    let (version, name) = name.split_once(':')?;
    let (version, alias) = (version.parse().ok()?, alias.as_str());
    let names = structs.iter().find(|it| it.version == version)?;
    let unread = match [alias, name].map(|it| names.read.contains(&it)) {
        [true, false] => name,
        [false, true] => alias,
        _ => return None,
    };
    Some(Missed { version, alias, name, unread })
}

/// Returns the aliases to store for a type that has passed [`check`]. Those of other releases stay, because records may still have their names.
pub(super) fn wanted<T: Collection>(stored: &[StoredAlias]) -> Vec<StoredAlias> {
    let (structs, mut all) = ((T::history().names)(), stored.to_vec());
    for Names { version, aliases, .. } in &structs {
        for (alias, name) in *aliases {
            let own = StoredAlias { alias: (*alias).to_owned(), name: format!("{version}:{name}") };
            if !all.contains(&own) {
                all.push(own);
            }
        }
    }
    all.retain(|it| missed(&structs, it).is_none());
    all
}

/// Refuses a type that would miss a stored value, because another release has written it under another name.
pub(super) fn check<T: Collection>(
    schema: &Schema<T>,
    view: &dyn View,
    stored: &[StoredAlias],
) -> Result<(), DbError> {
    let structs = (T::history().names)();
    let missed: Vec<_> = stored.iter().filter_map(|it| missed(&structs, it)).collect();
    if missed.is_empty() {
        return Ok(());
    }
    let collection = T::DESCRIPTOR.name;
    for row in view.scan(Schema::<T>::RECORDS, (Bound::Unbounded, Bound::Unbounded))? {
        let (key, value) = row?;
        let (header, map) = envelope::open(collection, &value)?;
        let found = fields::split(map).unwrap_or_default();
        let has_value = |unread: &str| found.iter().any(|it| it.name == unread && !it.is_null());
        if let Some(&Missed { version, alias, name, unread }) =
            missed.iter().find(|it| it.version == header.version && has_value(it.unread))
        {
            let place = if version == schema.version {
                String::new()
            } else {
                format!(" in the struct of version {version}")
            };
            let message = format!(
                "collection '{collection}': another release has renamed the field `{alias}` to `{name}`, so this type would miss its value in record '{}'. Use that release, or add #[serde(alias = \"{unread}\")] to the field{place}",
                key_text(T::DESCRIPTOR.key_kind, &key)
            );
            return Err(refused(
                if unread == name { ErrorCode::FutureVersion } else { ErrorCode::CollectionExists },
                message,
            ));
        }
    }
    Ok(())
}
