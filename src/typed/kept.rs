//! The parts of a stored record that an update keeps, because they may belong to another release of the program.
//!
//! An update stores the fields of the type as the type writes them. It keeps a stored top-level field only if that has the same
//! effect: the closure did not change the field, and its stored form differs only by entries that the type ignores. It never
//! merges inside a nested struct, where a value could end up under both its name and its alias, which serde cannot read.

use prkdb_types::record::entries::{
    Change, Difference, Form, Syntax, is_listed, is_reordering, must_keep,
};

use super::{
    Collection, decode,
    fields::{self, Field},
    planted::planted,
    writing::warn_once,
};

/// Reads the encoded fields of a record, and encodes them again.
type Reencode<'r> = &'r dyn Fn(&[u8]) -> Option<Form>;

/// The encoded fields of a record during an update.
#[derive(Clone, Copy)]
pub(super) struct Update<'b> {
    pub(super) stored: &'b [u8],
    /// The record as the type encodes it before the closure runs; empty if it cannot be encoded.
    pub(super) before: &'b [u8],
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
        let differs = self.stored != self.before
            && !is_reordering(self.stored, self.before)
            && !planted!(NestedFieldsErased);
        let forms = differs.then(|| [self.stored, self.before].map(Form::of_message_pack));
        let Some([Some(stored), Some(before)]) = forms else {
            return fields::with_unknown(self.written, self.stored, old, encode);
        };
        let reencode = |bytes: &[u8]| Form::of_message_pack(&encode(&decode::read(bytes).ok()?)?);
        let mut differences = stored.probed_differences(&before, Syntax::MessagePack, &reencode);
        differences.retain(|it| !is_listed(T::COMPUTED_FIELDS.unwrap_or_default(), it.field));
        let kept = self.with_unchanged(&differences);
        let so_far = kept.as_deref().unwrap_or(self.written);
        let merged = match fields::accepted_names::<T>() {
            Some(_) => fields::with_unknown(so_far, self.stored, old, encode),
            None => self.with_flattened(so_far, &differences, &reencode),
        };
        let merged = merged.or(kept);
        self.warn_of_lost::<T>(&differences, merged.as_deref().unwrap_or(self.written));
        merged
    }

    /// Returns the written fields, with the stored bytes for each unchanged field that has unknown entries.
    fn with_unchanged(self, differences: &[Difference<'_>]) -> Option<Vec<u8>> {
        let (stored, before) = (fields::split(self.stored)?, fields::split(self.before)?);
        let (mut written, mut is_any_kept) = (fields::split(self.written)?, false);
        for field in &mut written {
            if must_keep(differences.iter().filter(|it| it.field == field.name))
                && before.iter().any(|it| it.bytes == field.bytes)
                && let Some(found) = stored.iter().find(|it| it.name == field.name)
            {
                (*field, is_any_kept) = (*found, true);
            }
        }
        is_any_kept.then(|| fields::join(&written))?
    }

    /// Adds to `so_far` the stored entries that a type with `flatten` ignores. Such a type does not list the names that it reads.
    fn with_flattened(
        self,
        so_far: &[u8],
        differences: &[Difference<'_>],
        reencode: Reencode<'_>,
    ) -> Option<Vec<u8>> {
        let (stored, written) = (fields::split(self.stored)?, fields::split(so_far)?);
        let known = [fields::split(self.before)?, written.clone()].concat();
        // Otherwise a name of this type may be an alias of an unknown entry in the other release.
        if known.iter().any(|field| fields::position(&stored, field.name).is_none()) {
            return None;
        }
        let is_unknown = |field: &Field<'_>, differences: &[Difference<'_>]| {
            fields::position(&known, field.name).is_none()
                && differences
                    .iter()
                    .any(|it| it.field == field.name && it.change == Change::Unknown)
        };
        let unknown: Vec<_> = stored.into_iter().filter(|it| is_unknown(it, differences)).collect();
        if unknown.is_empty() {
            return None;
        }
        let merged = fields::join(&[written.as_slice(), &unknown].concat())?;
        // Another variant of a flattened enum may read an entry that the stored variant has ignored.
        let (form, plain) = (Form::of_message_pack(&merged)?, Form::of_message_pack(self.written)?);
        let after = form.probed_differences(&plain, Syntax::MessagePack, reencode);
        unknown.iter().all(|field| is_unknown(field, &after)).then_some(merged)
    }

    /// Logs the stored values that the type does not read, and that the update does not keep.
    fn warn_of_lost<T: Collection>(self, differences: &[Difference<'_>], merged: &[u8]) {
        let [stored, merged] =
            [self.stored, merged].map(|it| fields::split(it).unwrap_or_default());
        let replaced =
            stored.iter().filter(|field| merged.iter().all(|it| it.bytes != field.bytes));
        for Field { name, .. } in replaced {
            for difference in differences.iter().filter(|it| it.field == *name) {
                let problem = if difference.is_erased() {
                    format!(
                        "erased the stored field `{}`, which the type does not have",
                        difference.path
                    )
                } else if difference.change == Change::Altered {
                    format!(
                        "replaced a stored value in `{name}` that the type reads as another value, such as an unknown variant or a rounded number"
                    )
                } else {
                    continue;
                };
                warn_once::<T>(&format!(
                    "an update has {problem}; if another release needs it, change the type with `Versioned`"
                ));
            }
        }
    }
}
