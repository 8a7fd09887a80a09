//! The parts of a stored record that an update keeps, because they may belong to another release of the program.
//!
//! An update keeps the stored form of each top-level field that its closure did not change, and replaces the other fields. It
//! never merges inside a nested struct, where a value could end up under both its name and its alias, which serde cannot read.

use prkdb_types::record::entries::{Form, Writer};

use super::{
    Collection, decode,
    fields::{self, Field},
    planted::planted,
    writing::warn_once,
};

/// The encoded fields of a record during an update.
#[derive(Clone, Copy)]
pub(super) struct Update<'b> {
    pub(super) stored: &'b [u8],
    /// The record as the type encodes it before the closure runs; `None` for a type without nested fields.
    pub(super) before: Option<&'b [u8]>,
    /// The record after the closure has run.
    pub(super) written: &'b [u8],
}

impl Update<'_> {
    /// Returns the fields to store; `None` if they are the written fields. `old` is the record that was read from `stored`.
    pub(super) fn merge<T: Collection>(
        self,
        old: &T,
        encode: impl Fn(&T) -> Option<Vec<u8>> + Copy,
    ) -> Option<Vec<u8>> {
        let before = self.before.filter(|it| *it != self.stored && !planted!(NestedFieldsErased));
        let Some(before) = before else {
            return fields::with_unknown(self.written, self.stored, old, encode);
        };
        let kept = self.with_unchanged(before);
        let update = Update { written: kept.as_deref().unwrap_or(self.written), ..self };
        let merged = match fields::accepted_names::<T>() {
            Some(_) => fields::with_unknown(update.written, self.stored, old, encode),
            None => update.with_flattened(before, encode),
        };
        let merged = merged.or(kept);
        warn_of_erased::<T>(self.stored, before, merged.as_deref().unwrap_or(self.written));
        merged
    }

    /// Returns the written fields, with the stored bytes for each field that is unchanged.
    fn with_unchanged(self, before: &[u8]) -> Option<Vec<u8>> {
        let (stored, before) = (fields::split(self.stored)?, fields::split(before)?);
        let stored_form = |field: Field<'_>| {
            let found =
                *stored.iter().find(|it| it.name == field.name && it.bytes != field.bytes)?;
            let is_unchanged = before.iter().any(|it| it.bytes == field.bytes);
            // A value that was read from an alias, or filled in as a default, must be written under its name.
            let form = |field: Field<'_>| Form::of_message_pack(field.value());
            (is_unchanged && form(found)?.contains(&form(field)?)).then_some(found)
        };
        let written = fields::split(self.written)?;
        let kept: Vec<_> = written.iter().map(|it| stored_form(*it).unwrap_or(*it)).collect();
        let differs = kept.iter().zip(&written).any(|(kept, written)| kept.bytes != written.bytes);
        differs.then(|| fields::join(&kept))?
    }

    /// Adds the stored entries that a type with `flatten` does not know. Such a type does not list the names that it reads.
    fn with_flattened<T: Collection>(
        self,
        before: &[u8],
        encode: impl Fn(&T) -> Option<Vec<u8>>,
    ) -> Option<Vec<u8>> {
        let (stored, written) = (fields::split(self.stored)?, fields::split(self.written)?);
        let known = [fields::split(before)?, written.clone()].concat();
        // Otherwise a name of this type may be an alias of an unknown entry, in this release or in the other.
        if known.iter().any(|field| fields::position(&stored, field.name).is_none()) {
            return None;
        }
        let unknown = stored.iter().filter(|field| fields::position(&known, field.name).is_none());
        let all: Vec<_> = written.iter().chain(unknown).copied().collect();
        let merged = fields::join(&all).filter(|_| all.len() > written.len())?;
        // Another variant of a flattened enum may read an entry that the stored variant has ignored.
        let form = |bytes: &[u8]| Form::of_message_pack(&encode(&decode::read(bytes).ok()?)?);
        form(self.written)?.contains(&form(&merged)?).then_some(merged)
    }
}

/// Logs the stored entries that the type does not read, and that the update does not keep.
fn warn_of_erased<T: Collection>(stored: &[u8], before: &[u8], merged: &[u8]) {
    let [Some(stored), Some(before), Some(merged)] =
        [stored, before, merged].map(Form::of_message_pack)
    else {
        return;
    };
    let accepted = fields::accepted_names::<T>().unwrap_or_default();
    for path in stored.lost_in(&before, Writer::Other, T::COMPUTED_FIELDS.unwrap_or_default()) {
        if !merged.has(path) && !accepted.contains(&path) {
            warn_once::<T>(&format!(
                "an update has erased the stored field `{path}`, which the type does not have; if another release needs the field, change the type with `Versioned`"
            ));
        }
    }
}
