//! Copying records out of a store: to another store, or from the feed of commits.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use prkdb_types::{ErrorCode, limits::MAX_TRANSACTION_WRITES, record::RecordHeader};

use super::{
    Collection, Key as _, Store, defaults, envelope,
    limits::COMMIT_BYTES_MAX,
    port::View,
    schema::{Prepared, Schema},
};
use crate::db::{DbError, Reply};

impl Store {
    /// Copies the records that a collection has now to another store. Returns how many. Records of the other store with
    /// the same keys are replaced. The copies have the stored bytes, including the fields of other releases, and softly deleted
    /// records stay so.
    ///
    /// A collection that fits into one commit is copied completely or not at all. A larger one takes several commits:
    /// after an error a part of it may be there, and the call can be repeated.
    ///
    /// # Errors
    /// The errors of [`Store::put`].
    pub fn clone_to<T: Collection>(&self, other: &Self) -> Reply<usize> {
        let (this, other) = (self.clone(), other.clone());
        let source = self.schema::<T>().and_then(|schema| Ok((schema, self.view()?)));
        Reply::on_thread("clone-to", move || {
            let (schema, view) = source?;
            other.open_collection::<T>().wait()?;
            let (mut from, mut limit, mut copied) = (Bound::Unbounded, MAX_TRANSACTION_WRITES, 0);
            loop {
                let ahead_ms = other.0.expiry_clock_ms().saturating_sub(this.0.expiry_clock_ms());
                let records = read_part(view.as_ref(), &schema, from.clone(), limit, ahead_ms)?;
                let Some(last) = records.last().map(|it| it.key.clone()) else { return Ok(copied) };
                let count = records.len();
                match other.put_stored::<T>(records).wait() {
                    Ok(()) => {
                        copied += count;
                        from = Bound::Excluded(last);
                    }
                    // The size of a commit depends on the other store's indexes, and on the records that it replaces.
                    Err(error) if error.code() == ErrorCode::MessageTooLarge && count > 1 => {
                        limit = count / 2;
                    }
                    Err(error) => return Err(error),
                }
            }
        })
    }

    fn put_stored<T: Collection>(&self, records: Vec<Prepared>) -> Reply<()> {
        self.write(move |draft, schema: &Arc<Schema<T>>| {
            records.iter().try_for_each(|record| draft.put(schema, record).map(drop))
        })
    }

    /// Creates the collection of a type and its indexes if they are missing, as the first write would.
    ///
    /// # Errors
    /// The errors of [`Store::put`].
    pub fn open_collection<T: Collection>(&self) -> Reply<()> {
        self.schema::<T>().map_or_else(|error| Reply::ready(Err(error)), |it| self.opened(&it))
    }

    /// Decodes a key and value that a feed or a scan of the type's collection returned. Returns `None` for a record that
    /// is softly deleted.
    ///
    /// # Errors
    /// The errors of [`Store::get`].
    pub fn decode_record<T: Collection>(
        &self,
        key: Bytes,
        value: &[u8],
    ) -> Result<Option<T>, DbError> {
        let stored = self.with_schema(|schema: &Schema<T>| schema.read(key, value))?;
        Ok((!stored.header.is_soft_deleted).then_some(stored.record))
    }
}

/// Reads at most `limit` records, and about as many bytes as one commit takes. Their times of expiry are converted to a
/// clock that is `ahead_ms` ahead.
fn read_part<T: Collection>(
    view: &dyn View,
    schema: &Schema<T>,
    from: Bound<Bytes>,
    limit: usize,
    ahead_ms: i64,
) -> Result<Vec<Prepared>, DbError> {
    let (mut records, mut bytes) = (Vec::new(), 0);
    for row in view.scan(Schema::<T>::RECORDS, (from, Bound::Unbounded))?.take(limit) {
        let (key, stored) = row?;
        let found = schema.read(key, &stored)?;
        let expires_ms = view.expiry(Schema::<T>::RECORDS, &found.key, found.header.expires_ms)?;
        let expires_ms = expires_ms.map(|at| at.saturating_add(ahead_ms));
        let stored = defaults::completed(schema, &found, &stored)?.unwrap_or(stored);
        let (header, fields) = envelope::open(T::DESCRIPTOR.name, &stored)?;
        let id = found.record.id().text().into();
        records.push(Prepared::of_fields(
            found.key,
            id,
            RecordHeader { expires_ms, ..header },
            fields,
        ));
        bytes += stored.len();
        if bytes > COMMIT_BYTES_MAX {
            break;
        }
    }
    Ok(records)
}
