//! Applies the options that concern every record.

use prkdb_documents::envelope::ttl_header;
use prkdb_types::headers::{TTL_MS, Ttl};

use super::{Header, Record};

/// Properties that the options add to every record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shape {
    /// Key that means: this record has no key.
    pub null_key: Option<Vec<u8>>,
    /// Value that means: this record has no value.
    pub tombstone: Option<Vec<u8>>,
    /// Key of every record.
    pub key: Option<Vec<u8>>,
    /// Partition of every record.
    pub partition: Option<u32>,
    /// Timestamp of every record, in milliseconds since 1970.
    pub timestamp_ms: Option<i64>,
    /// Headers that are added before those of the record.
    pub headers: Vec<Header>,
    /// Time to live of records that have none.
    pub ttl: Option<Ttl>,
    /// The input spells out each key and value, as `consume` does, so an empty or missing one is no mistake.
    pub is_exact: bool,
}

impl Shape {
    /// Returns whether a record has its own time to live, which takes precedence over the option.
    pub fn is_ttl_overridden(&self, record: &Record) -> bool {
        self.ttl.is_some()
            && record.value.is_some()
            && record.headers.iter().any(|(name, _)| name == TTL_MS)
    }

    /// Makes a record the one to store.
    ///
    /// # Errors
    /// Why the record cannot be stored.
    pub fn apply(&self, record: &mut Record) -> Result<(), &'static str> {
        if self.null_key.is_some() && record.key == self.null_key {
            record.key = None;
        }
        if self.tombstone.is_some() && record.value == self.tombstone {
            record.value = None;
        }
        if self.key.is_some() {
            record.key.clone_from(&self.key);
        }
        if !self.headers.is_empty() {
            record.headers.splice(..0, self.headers.iter().cloned());
        }
        if let Some(ttl) = self.ttl.filter(|_| record.value.is_some()) {
            // Added at the front: if the record has its own, the last one counts.
            record.headers.insert(0, ttl_header(ttl));
            record.is_lasting = false;
        }
        record.partition = self.partition.or(record.partition);
        record.timestamp_ms = self.timestamp_ms.or(record.timestamp_ms);
        record.lacks_zone &= self.timestamp_ms.is_none();
        match (&record.key, &record.value) {
            _ if self.is_exact => Ok(()),
            (Some(key), _) if key.is_empty() => Err("empty key"),
            (None, None) => Err("neither a key nor a value"),
            _ => Ok(()),
        }
    }
}
