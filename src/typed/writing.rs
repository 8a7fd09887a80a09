//! Writing the fields of a record, and reading them back where a type may not be able to.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use arc_swap::{ArcSwap, Guard};
use prkdb_types::{ErrorCode, record::Key};

use super::{
    Collection, decode,
    encode::{Doubt, Notes, Place, Places},
    error::refused,
    planted::planted,
    schema::{Schema, declared_values},
};
use crate::db::DbError;

/// So many records are read back even of a type that seems exact: the derive cannot see a hand-written `Serialize`.
const FIRST_RECORDS: usize = 64;

/// The results of read-back checks for a type.
#[derive(Default)]
pub(super) struct Writing {
    /// The places that were read back.
    places: ArcSwap<Places>,
    /// Whether the type cannot read `Vec<u8>` as bytes.
    has_no_bytes: AtomicBool,
    /// Number of records that were read back.
    read_back: AtomicUsize,
    /// A record was read back with other values in its key or its indexes.
    has_differed: AtomicBool,
}

/// The places that were read back, loaded once for all records of a call.
pub(super) type KnownPlaces = Guard<Arc<Places>>;

impl Writing {
    pub(super) fn known_places(&self) -> KnownPlaces {
        self.places.load()
    }
}

impl<T: Collection> Schema<T> {
    /// Appends the fields of a record.
    pub(super) fn put_fields(
        &self,
        record: &T,
        known: &mut KnownPlaces,
        out: &mut Vec<u8>,
    ) -> Result<(), DbError> {
        let begin = out.len();
        let has_no_bytes = self.writing.has_no_bytes.load(Ordering::Relaxed);
        let outcome = self.put_fields_as(record, !has_no_bytes, known, out);
        if outcome.is_ok() || has_no_bytes {
            return outcome;
        }
        out.truncate(begin);
        if self.put_fields_as(record, false, known, out).is_err() {
            return outcome;
        }
        self.writing.has_no_bytes.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns a record as it will be read, unless its key and its index values are known to stay the same.
    /// `has_closures`: an index may depend on any field.
    ///
    /// # Errors
    /// `invalid_argument` if the record would be read with another key.
    pub(super) fn as_read_back(
        &self,
        record: &T,
        (key, stored): (&[u8], &[u8]),
        has_closures: bool,
    ) -> Result<Option<T>, DbError> {
        let Writing { read_back, has_differed, .. } = &self.writing;
        let is_early = read_back.load(Ordering::Relaxed) < FIRST_RECORDS;
        let is_exact = T::HAS_EXACT_FIELDS && !has_differed.load(Ordering::Relaxed);
        if is_exact && !is_early && !has_closures || planted!(CallersValueIndexed) {
            return Ok(None);
        }
        let unreadable = |error| not_stored(record, &format!("it could not be read back: {error}"));
        let read = self.record(key, stored).map_err(unreadable)?;
        let has_same_key = read.id().record_key() == key;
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

    fn put_fields_as(
        &self,
        record: &T,
        writes_bytes: bool,
        known: &mut KnownPlaces,
        out: &mut Vec<u8>,
    ) -> Result<(), DbError> {
        let begin = out.len();
        let notes = Notes::new(known, writes_bytes);
        notes.write(record, out).map_err(|error| not_stored(record, &error.to_string()))?;
        let new = notes.new.take();
        if new.is_empty() {
            return Ok(());
        }
        let written = out.get(begin..).unwrap_or_default();
        if let Some(problem) = problem_of::<T>(written, &notes, &new) {
            return Err(not_stored(record, &problem));
        }
        self.writing.places.rcu(|known| {
            let mut known = Places::clone(known);
            known.add(&new);
            known
        });
        *known = self.writing.known_places();
        Ok(())
    }
}

fn not_stored<T: Collection>(record: &T, problem: &str) -> DbError {
    let (name, id) = (T::DESCRIPTOR.name, record.id().text());
    let message = format!("collection '{name}': record '{id}' cannot be stored: {problem}");
    refused(ErrorCode::InvalidArgument, message)
}

/// Reads a record back. Returns the problem, if there is one.
fn problem_of<T: Collection>(written: &[u8], notes: &Notes<'_>, new: &[Place]) -> Option<String> {
    let record: T = match decode::read(written) {
        Ok(record) => record,
        Err(error) => {
            let help = if new.iter().any(|place| place.doubt == Doubt::Binary) {
                "serde's `flatten`, `untagged` and `tag` cannot read bytes and integers of 128 bits"
            } else {
                "add #[serde(default)] to each field that has `skip_serializing_if`"
            };
            return Some(format!("its type could not read it: {error}. Hint: {help}"));
        }
    };
    let (none, mut scratch) = (Places::default(), Vec::with_capacity(written.len()));
    let again = Notes::new(&none, notes.writes_bytes);
    again.write(&record, &mut scratch).err().map(|error| error.to_string()).or_else(|| {
        let lost = [Doubt::LeftOut, Doubt::Binary, Doubt::NoneInSome]
            .into_iter()
            .find(|doubt| notes.count(*doubt) != again.count(*doubt))?;
        let mut fields: Vec<&str> =
            new.iter().filter(|place| place.doubt == lost).map(|place| place.field).collect();
        fields.dedup();
        let fields = fields.join("`, `");
        Some(match lost {
            Doubt::NoneInSome => format!(
                "`{fields}` is `Some(None)`, which is read as `None`: use an enum instead"
            ),
            Doubt::LeftOut => format!(
                "`{fields}` is left out by `skip_serializing_if`, and its default is another value"
            ),
            Doubt::Binary | Doubt::Flattened => format!(
                "`{fields}` is read as another value: serde's `flatten`, `untagged` and `tag` do not support bytes and integers of 128 bits"
            ),
        })
    })
}
