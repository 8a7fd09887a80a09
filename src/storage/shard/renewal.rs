//! Changes the time to live of an existing value.

use bytes::Bytes;
use prkdb_types::headers::{self, Ttl};

use super::Shard;
use crate::{
    StorageError,
    kv::tree::Leaf,
    sequencer::{Condition, WriteRequest},
};

impl Shard {
    /// Returns a write that sets a key's time to live: a copy of its record, or a tombstone for
    /// zero. Both have the timestamp `now_ms`, so that a revert of that period selects them. It is conditional on the key's version.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn renewal(
        &self,
        (partition, collection): (u32, u32),
        key: Bytes,
        leaf: Leaf,
        ttl: Ttl,
        now_ms: i64,
    ) -> Result<WriteRequest, StorageError> {
        let (producer, condition) = (None, Condition::IfVersion(leaf.version));
        let (found, headers) = self.record(leaf)?;
        if ttl == Ttl::Ms(0) {
            return Ok(WriteRequest::Delete {
                partition,
                collection,
                key,
                timestamp_ms: now_ms,
                producer,
                condition,
            });
        }
        let others = headers.into_iter().filter(|(name, _)| name != headers::TTL_MS);
        Ok(WriteRequest::Put {
            partition,
            collection,
            key,
            value: found.value,
            timestamp_ms: now_ms,
            producer,
            condition,
            ttl: Some(ttl),
            headers: others.collect(),
        })
    }
}
