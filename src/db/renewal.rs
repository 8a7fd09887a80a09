//! A change of a key's time to live. It rewrites the value that the key has when the change takes effect.

use bytes::Bytes;
use prkdb_types::headers::Ttl;

use super::DbError;
use crate::storage::{
    Shard,
    kv::tree::NEVER,
    sequencer::{Condition, WriteRequest},
};

pub(super) struct Renewal {
    pub(super) partition: u32,
    pub(super) collection: u32,
    pub(super) key: Bytes,
    pub(super) ttl: Ttl,
    pub(super) timestamp_ms: i64,
    /// The version that was read last, and the write for it; `None` if nothing would change.
    pub(super) prepared: Option<(u64, WriteRequest)>,
}

impl Renewal {
    /// Prepares the write for the applied value of the key. Reads that value only if its version has changed.
    pub(super) fn prepare(&mut self, shard: &Shard) -> Result<(), DbError> {
        let leaf = shard.leaf(self.collection, &self.key);
        let leaf = leaf.filter(|leaf| self.ttl != Ttl::Never || leaf.expires_ms != NEVER);
        self.prepared.take_if(|(version, _)| leaf.is_none_or(|leaf| leaf.version != *version));
        if let (Some(leaf), None) = (leaf, &self.prepared) {
            let place = (self.partition, self.collection);
            let write =
                shard.renewal(place, self.key.clone(), leaf, self.ttl, self.timestamp_ms)?;
            self.prepared = Some((leaf.version, write));
        }
        Ok(())
    }

    /// Returns a write of the key that is always refused. Its verdict names the unapplied entry on which the key depends.
    pub(super) fn probe(&self) -> WriteRequest {
        WriteRequest::Delete {
            partition: self.partition,
            collection: self.collection,
            key: self.key.clone(),
            timestamp_ms: self.timestamp_ms,
            producer: None,
            condition: Condition::IfVersion(u64::MAX),
        }
    }
}
