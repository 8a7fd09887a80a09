//! Soft deletion, which changes only the header of a record.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::record::RecordHeader;

use super::Draft;
use crate::{
    db::DbError,
    typed::{Collection, deleted, envelope, schema::Schema},
};

impl Draft {
    /// Adds a record to the index of softly deleted records, or removes it.
    pub(super) fn list_deleted<T: Collection>(
        &mut self,
        schema: &Schema<T>,
        key: &[u8],
        is_listed: bool,
        expires_ms: Option<i64>,
    ) -> Result<(), DbError> {
        if let Some(entry) = deleted::entry(&self.indexes(schema)?.schema, key) {
            if is_listed {
                schema.deleted.expect_some();
            }
            self.set_entry(
                Schema::<T>::INDEXES,
                entry,
                is_listed.then(Bytes::new),
                expires_ms.filter(|_| is_listed),
            );
        }
        Ok(())
    }

    /// Sets or removes a record's mark of soft deletion. Returns whether the record exists.
    pub(in crate::typed) fn set_soft_deleted<T: Collection>(
        &mut self,
        schema: &Arc<Schema<T>>,
        key: &Bytes,
        id: String,
        is_soft_deleted: bool,
    ) -> Result<bool, DbError> {
        let Some(stored) = self.get(Schema::<T>::RECORDS, key)? else { return Ok(false) };
        let (header, fields) = envelope::open(T::DESCRIPTOR.name, &stored)?;
        if header.is_soft_deleted == is_soft_deleted {
            return Ok(true);
        }
        let indexes = self.indexes(schema)?;
        let expires_ms = self.current_expiry(Schema::<T>::RECORDS, key, header)?;
        if expires_ms.is_some()
            && let Ok(record) = schema.record(key, &stored)
        {
            for entry in schema.entries(&indexes, key, &record) {
                self.add_entry(schema, &entry, key, expires_ms);
            }
        }
        let marked = envelope::with_header(&RecordHeader { is_soft_deleted, ..header }, fields);
        self.set(Schema::<T>::RECORDS, key.clone(), Some(marked), expires_ms);
        self.list_deleted(schema, key, is_soft_deleted, expires_ms)?;
        if is_soft_deleted {
            self.notify_deleted::<T>(id.into());
        } else {
            self.notify_inserted::<T>(id.into());
        }
        Ok(true)
    }
}
