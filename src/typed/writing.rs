//! Writing the fields of a record, and reading them back where a type may not be able to.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use prkdb_types::{
    ErrorCode,
    record::{
        Key,
        entries::{Form, is_listed},
    },
};

use super::{
    Collection, decode,
    encode::{Doubt, Notes},
    error::refused,
    fields,
    planted::planted,
    schema::{Schema, declared_values},
};
use crate::db::DbError;

/// So many records are read back even of a type that seems exact: the derive cannot see a hand-written `Serialize`.
const FIRST_RECORDS: usize = 64;

/// The results of read-back checks for a type.
#[derive(Default)]
pub(super) struct Writing {
    /// Whether the type cannot read `Vec<u8>` as bytes.
    has_no_bytes: AtomicBool,
    /// Number of records that were read back.
    read_back: AtomicUsize,
    /// A record was read back with other values in its key or its indexes.
    has_differed: AtomicBool,
}

impl<T: Collection> Schema<T> {
    /// Encodes the fields of a record for a comparison.
    pub(super) fn unchecked_fields(&self, record: &T) -> Option<Vec<u8>> {
        let notes = Notes::new::<T>(!self.writing.has_no_bytes.load(Ordering::Relaxed));
        let mut out = Vec::new();
        notes.write(record, &mut out).ok().map(|()| out)
    }

    /// Appends the fields of a record. Returns the record as it will be read, unless its key and its index values are known to
    /// stay the same. `has_closures`: an index may depend on any field.
    ///
    /// # Errors
    /// `invalid_argument` if the record would not be read back as it is.
    pub(super) fn put_fields(
        &self,
        record: &T,
        has_closures: bool,
        out: &mut Vec<u8>,
    ) -> Result<Option<T>, DbError> {
        let Writing { has_no_bytes, read_back, has_differed } = &self.writing;
        let is_early = read_back.load(Ordering::Relaxed) < FIRST_RECORDS;
        let is_exact = T::HAS_EXACT_FIELDS && !has_differed.load(Ordering::Relaxed);
        let is_trusted = is_exact && !is_early && !has_closures;
        let writes_bytes = !has_no_bytes.load(Ordering::Relaxed);
        let begin = out.len();
        let written = write(record, writes_bytes, is_trusted, out).or_else(|problem| {
            out.truncate(begin);
            let as_numbers = writes_bytes.then(|| write(record, false, false, out).ok()).flatten();
            has_no_bytes.fetch_or(as_numbers.is_some(), Ordering::Relaxed);
            as_numbers.ok_or_else(|| not_stored(record, &problem))
        });
        let Some(read) = written?.filter(|_| !planted!(CallersValueIndexed)) else {
            return Ok(None);
        };
        let has_same_key = read.id().record_key() == record.id().record_key();
        if !has_same_key || is_early && declared_values(&read) != declared_values(record) {
            has_differed.store(true, Ordering::Relaxed);
        }
        if is_early {
            read_back.fetch_add(1, Ordering::Relaxed);
        }
        if !has_same_key {
            let problem = format!(
                "serde reads its key back as '{}'; give the key that value before you write the record",
                read.id().text()
            );
            return Err(not_stored(record, &problem));
        }
        Ok(Some(read))
    }
}

fn not_stored<T: Collection>(record: &T, problem: &str) -> DbError {
    let (name, id) = (T::DESCRIPTOR.name, record.id().text());
    let message = format!("collection '{name}': record '{id}' cannot be stored: {problem}");
    refused(ErrorCode::InvalidArgument, message)
}

/// Appends a record, and reads it back unless it `is_trusted`.
fn write<T: Collection>(
    record: &T,
    writes_bytes: bool,
    is_trusted: bool,
    out: &mut Vec<u8>,
) -> Result<Option<T>, String> {
    let begin = out.len();
    let notes = Notes::new::<T>(writes_bytes);
    notes.write(record, out).map_err(|error| error.to_string())?;
    // A type that seems exact has these only with a hand-written `Serialize`.
    let irregular = notes.count(Doubt::LeftOut)
        + notes.count(Doubt::NoneInSome)
        + notes.count(Doubt::Flattened);
    if is_trusted && irregular == 0 {
        return Ok(None);
    }
    let end = out.len();
    let read = read_back(record, &notes, out, begin);
    out.truncate(end);
    read.map(Some)
}

/// Reads back the record at `begin`, and appends its second encoding, which saves an allocation. The error describes what
/// would be lost.
fn read_back<T: Collection>(
    record: &T,
    notes: &Notes,
    out: &mut Vec<u8>,
    begin: usize,
) -> Result<T, String> {
    let len = out.len() - begin;
    let read: T = decode::read(out.get(begin..).unwrap_or_default()).map_err(|error| {
        format!("it could not be read back: {error}. Hint: {}", unreadable_hint(notes))
    })?;
    let again = Notes::new::<T>(notes.writes_bytes);
    again.write(&read, out).map_err(|error| error.to_string())?;
    let (written, rewritten) = out.get(begin..).unwrap_or_default().split_at(len);
    for (doubt, problem) in [
        (Doubt::LeftOut, "is left out by `skip_serializing_if`, and its default is another value"),
        (Doubt::NoneInSome, "is `Some(None)`, which is read as `None`: use an enum instead"),
        (
            Doubt::Binary,
            "is read as another value: serde's `flatten`, `untagged` and `tag` do not support bytes and integers of 128 bits",
        ),
    ] {
        let is_lost = again.count(doubt) < notes.count(doubt);
        let is_gained = doubt == Doubt::Binary && again.count(doubt) > notes.count(doubt);
        if is_lost || is_gained {
            let mut fields = notes.fields_with(doubt, if is_lost { record } else { &read });
            fields.dedup();
            return Err(format!("`{}` {problem}", fields.join("`, `")));
        }
    }
    if written != rewritten
        && let Some(name) = unread_name::<T>(written, rewritten)
    {
        return Err(format!(
            "serde writes the field `{name}`, but does not read that name: rename the field in both directions, or add #[serde(alias = \"{name}\")]"
        ));
    }
    if written != rewritten
        && let Some((written, again)) =
            Form::of_message_pack(written).zip(Form::of_message_pack(rewritten))
        && let Some(path) = written.without(T::COMPUTED_FIELDS).lost_in(&again)
    {
        return Err(format!(
            "serde writes the field `{path}`, but does not read its value back. Rename a field in both directions, replace a nested `skip_deserializing` with `skip`, and normalise a value before you write it"
        ));
    }
    Ok(read)
}

/// Returns a top-level name that the type writes but does not read, if its value comes back with other bytes, even only in another order.
fn unread_name<'b, T: Collection>(written: &'b [u8], rewritten: &[u8]) -> Option<&'b str> {
    let (accepted, rewritten) = (fields::accepted_names::<T>()?, fields::split(rewritten)?);
    let mut unread = fields::split(written)?
        .into_iter()
        .filter(|it| !accepted.contains(&it.name) && !is_listed(T::COMPUTED_FIELDS, it.name));
    unread.find(|field| rewritten.iter().all(|other| other.bytes != field.bytes)).map(|it| it.name)
}

fn unreadable_hint(notes: &Notes) -> String {
    let mut hints = Vec::new();
    if notes.count(Doubt::LeftOut) + notes.count(Doubt::Flattened) > 0 {
        hints.push("add #[serde(default)] to each field that has `skip_serializing_if`");
    }
    if notes.count(Doubt::Binary) > 0 {
        hints.push(
            "serde's `flatten`, `untagged` and `tag` cannot read bytes and integers of 128 bits",
        );
    }
    hints.push(
        "remove `skip_serializing` and `rename(serialize = ..)` from fields that must be stored",
    );
    hints.join("; ")
}
