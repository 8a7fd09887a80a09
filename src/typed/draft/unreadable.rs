//! The entries of an unreadable record. They cannot be computed from it, so the indexes are scanned.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::record::{EntryParts, entry_prefix};

use super::{Draft, Entry};
use crate::{
    db::DbError,
    typed::{Collection, lookup::starting_with, schema::Schema},
};

impl Draft {
    /// Removes all entries that lead to a key. Reads every entry of the declared indexes; those of
    /// closures are skipped by their readers, and end with the store.
    pub(super) fn remove_entries_of<T: Collection>(
        &mut self,
        schema: &Arc<Schema<T>>,
        key: &Bytes,
    ) -> Result<(), DbError> {
        let indexes = self.indexes(schema)?;
        self.depend_on_all_keys();
        let mut found = Vec::new();
        for (declared, active) in T::DESCRIPTOR.indexes.iter().zip(&indexes.declared) {
            let Some(active) = active else { continue };
            let range = starting_with(entry_prefix(active.number));
            if declared.is_unique {
                for row in self.view.scan(Schema::<T>::INDEXES, range)? {
                    let (entry, holder) = row?;
                    if holder == *key {
                        found.push(Entry { key: entry, unique: Some(declared.name) });
                    }
                }
                continue;
            }
            for entry in self.view.keys(Schema::<T>::INDEXES, range)? {
                let entry = entry?;
                let parts = EntryParts::of(&entry, declared.kind);
                if parts.is_some_and(|parts| parts.record_key == key) {
                    found.push(Entry { key: entry, unique: None });
                }
            }
        }
        for entry in &found {
            self.remove_entry(schema, entry, key);
        }
        self.list_deleted(schema, key, false, None)?;
        // The next record may have one of them again.
        self.is_rewritten = true;
        Ok(())
    }
}
