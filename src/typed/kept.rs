//! The parts of a stored record that an update keeps, because they may belong to another release of the program.
//!
//! An update keeps the stored bytes of each top-level field that it does not change. It refuses to change a field whose stored
//! value does not round-trip. It never merges inside a nested struct, where a value could end up under both its name and its alias.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_types::record::entries::{Form, is_listed};

use super::{
    Collection,
    fields::{self, Field},
    planted::planted,
};

/// The encoded fields of a record during an update.
#[derive(Clone, Copy)]
pub(super) struct Update<'b> {
    pub(super) stored: &'b [u8],
    /// The record as the type encodes it before the change; empty if it cannot be encoded.
    pub(super) before: &'b [u8],
    /// The same instance after the change.
    pub(super) written: &'b [u8],
}

impl Update<'_> {
    /// Returns the fields to store; `None` if they are the written fields.
    ///
    /// # Errors
    /// The reason why the update would lose a stored value.
    pub(super) fn merge<T: Collection>(self) -> Result<Option<Vec<u8>>, String> {
        if self.stored == self.before || planted!(UnknownFieldsErased) {
            return Ok(None);
        }
        let [Some(stored), Some(before), Some(written)] =
            [self.stored, self.before, self.written].map(fields::split)
        else {
            // Without names, the whole record is one field.
            if self.written == self.before {
                return Ok(Some(self.stored.to_vec()));
            }
            return check_round_trip("", self.stored, self.before).map(|()| None);
        };
        let (before_by_name, written_by_name) = (by_name(&before), by_name(&written));
        let accepted = fields::accepted_names::<T>();
        let is_changed = |name: &str| {
            before_by_name.get(name).map(Field::value)
                != written_by_name.get(name).map(Field::value)
        };
        // Another release may read two of the names as one field, and then takes the first. So the changes come first.
        let mut merged: Vec<[&[u8]; 2]> = Vec::with_capacity(stored.len().max(written.len()));
        merged.extend(
            written.iter().filter(|it| is_changed(it.name)).map(|it| [it.key(), it.value()]),
        );
        let mut seen = BTreeSet::new();
        for field in &stored {
            let alias = T::ALIASES.iter().find(|(alias, _)| *alias == field.name);
            let name = alias.map_or(field.name, |(_, name)| name);
            if !seen.insert(name) {
                continue;
            }
            let read = before_by_name.get(name);
            let is_computed = is_listed(T::COMPUTED_FIELDS, name);
            let is_accepted = accepted.unwrap_or(T::READ_NAMES).contains(&field.name);
            if accepted.is_none()
                && read.is_none()
                && !is_accepted
                && !is_computed
                && !field.is_null()
            {
                // A flattened part may read the entry under an alias, or in another variant.
                return Err(format!(
                    "the stored record has the field `{name}`, which the type does not write, and a type with `flatten` cannot keep it"
                ));
            }
            if !is_changed(name) {
                let is_erased = planted!(NestedFieldsErased);
                merged.push([
                    read.unwrap_or(field).key(),
                    read.filter(|_| is_erased).unwrap_or(field).value(),
                ]);
                continue;
            }
            // `skip_serializing_if` omits an empty value that the type has read.
            let is_omitted = || {
                is_accepted
                    && read.is_none()
                    && Form::of_message_pack(field.value()).is_some_and(|it| it.is_empty())
            };
            if !(is_computed || is_omitted() || planted!(LossyChangeAllowed)) {
                check_round_trip(name, field.value(), read.map_or(NIL, Field::value))?;
            }
        }
        // The defaults that serde has filled in.
        let filled = written.iter().filter(|it| !is_changed(it.name) && !seen.contains(it.name));
        merged.extend(filled.map(|it| [it.key(), it.value()]));
        let mut map = fields::map_head(merged.len()).ok_or("the record has too many fields")?;
        merged.iter().flatten().for_each(|part| map.extend_from_slice(part));
        Ok(Some(map))
    }
}

const NIL: &[u8] = &[super::decode::marker::NIL];

/// Returns the first field with each name.
fn by_name<'b>(fields: &[Field<'b>]) -> BTreeMap<&'b str, Field<'b>> {
    fields.iter().rev().map(|field| (field.name, *field)).collect()
}

/// Refuses to change a stored value that its re-encoding does not have completely.
fn check_round_trip(name: &str, stored: &[u8], again: &[u8]) -> Result<(), String> {
    if stored == again {
        return Ok(());
    }
    let path = match Form::of_message_pack(stored).zip(Form::of_message_pack(again)) {
        Some((stored, again)) => stored.lost_in(&again),
        None => Some(String::new()),
    };
    let Some(path) = path else { return Ok(()) };
    let path = format!("{name}.{path}");
    Err(match path.trim_matches('.') {
        "" => "the type does not read and write back all stored values, so they would be lost"
            .to_owned(),
        path => format!(
            "the stored value of `{path}` would be lost, because the type does not read and write it back unchanged"
        ),
    })
}
