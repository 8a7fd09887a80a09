//! Removes the records that have expired in an adapter. The engine removes its own.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::ErrorCode;

use super::Draft;
use crate::{
    db::DbError,
    typed::{Collection, Key as _, error::is_unreadable, port::Space, schema::Schema},
};

/// Maximum number of expired records that one commit removes.
const REMOVED_RECORDS_MAX: usize = 256;
/// A commit takes no further expired record once it has this many changes of index entries.
const REMOVED_ENTRIES_MAX: usize = 4096;

impl Draft {
    /// Removes the record with a key and its index entries, if it has expired.
    pub(super) fn remove_if_expired<T: Collection>(
        &mut self,
        schema: &Arc<Schema<T>>,
        key: &Bytes,
    ) -> Result<(), DbError> {
        let space = Schema::<T>::RECORDS;
        let Some(stored) = self.view.expired(space, key)? else { return Ok(()) };
        if self.writes.get(space, key).is_some() {
            return Ok(());
        }
        match schema.read(key.clone(), &stored) {
            Ok(old) => {
                let indexes = self.indexes(schema)?;
                for entry in schema.entries(&indexes, key, &old.record) {
                    self.remove_entry(schema, &entry, key);
                }
                if !old.header.is_soft_deleted {
                    self.notify_deleted::<T>(old.record.id().text().into());
                }
            }
            // A record of a newer release does not prevent a rollback after it has expired.
            Err(error) if is_unreadable(&error) || error.code() == ErrorCode::FutureVersion => {
                self.remove_entries_of(schema, key)?;
            }
            Err(error) => return Err(error),
        }
        self.set(space, key.clone(), None, None);
        Ok(())
    }

    /// Removes the records that expired first. Returns whether there were any.
    pub(in crate::typed) fn remove_due<T: Collection>(
        &mut self,
        schema: &Arc<Schema<T>>,
    ) -> Result<bool, DbError> {
        let name = T::DESCRIPTOR.name;
        let due = self.view.due(name)?.take(REMOVED_RECORDS_MAX);
        for (listed, key) in due.collect::<Result<Vec<_>, _>>()? {
            if self.entries.len() >= REMOVED_ENTRIES_MAX {
                break;
            }
            self.footprint.get_mut().add(Schema::<T>::RECORDS, &key);
            self.remove_if_expired(schema, &key)?;
            // An older release does not maintain the list, so it may have replaced the record.
            self.set_entry(Space::Expiries(name), listed, None, None);
        }
        Ok(self.has_changes())
    }
}
