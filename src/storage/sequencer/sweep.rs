//! Tombstones for keys that are expired.

use bytes::Bytes;
use prkdb_types::{
    BatchBuilder, Compression, ProducerStamp,
    headers::{self, Operation},
};

use super::{Answer, Sequencer, Verdict, WriteRequest, overlay::KeyUnderWay, refused};
use crate::{
    bug::bug,
    kv::{
        lineage::owner_of,
        state::{Expired, State},
        tree::Leaf,
    },
};

impl Expired {
    /// Returns the write that appends the tombstones of these keys.
    pub fn sweep(self, reason: Operation) -> WriteRequest {
        let Self { collection, partition, keys } = self;
        WriteRequest::Sweep { partition, collection, keys, reason }
    }
}

impl Sequencer {
    /// Appends tombstones for those of the keys that still have the version they were found with, and are
    /// expired at the time of the entry.
    pub(super) fn decide_sweep(
        &mut self,
        state: &State,
        (partition, collection): (u32, u32),
        keys: &[(Bytes, u64)],
        reason: Operation,
    ) -> Result<Verdict, Verdict> {
        // The tombstone of a key in an annex belongs to the child.
        let target = if bug!(MirrorExpiresKeys) {
            self.served(state, owner_of(partition))
        } else {
            self.target(state, owner_of(partition))
        }?;
        if reason == Operation::Trimmed {
            super::check_trim(state, partition)?;
        }
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        let why = [(headers::OPERATION, reason.name().as_bytes())];
        let mut swept = Vec::with_capacity(keys.len());
        let mut passed_over = None;
        let leaves = state.leaves(collection, keys.iter().map(|(key, _)| key.as_ref()));
        for ((key, version), leaf) in keys.iter().zip(leaves) {
            let is_over = |leaf: Leaf| {
                (leaf.partition, leaf.version) == (partition, *version)
                    && (reason == Operation::Trimmed
                        || leaf.is_expired(self.now_ms)
                        || bug!(SweptUnexpired))
            };
            if !leaf.is_some_and(is_over) || !state.is_at_home(partition, key) {
                continue;
            }
            let under_way = match self.overlay.writes_key(target.partition, collection, key) {
                _ if bug!(SweptUnseen) => KeyUnderWay::No,
                // If the key were skipped, a trim could remove its record and leave it in the index.
                KeyUnderWay::Maybe(entry) if bug!(SweepPassesOver) => KeyUnderWay::Yes(entry),
                seen => seen,
            };
            match under_way {
                // A tombstone would erase a write that commits later. A trim must wait, since the key has its record.
                KeyUnderWay::No if state.is_pending(collection, key) && !bug!(SweptPending) => {
                    if reason == Operation::Trimmed {
                        super::pending::check_not_pending(state, collection, key)?;
                    }
                    continue;
                }
                KeyUnderWay::No => {}
                // The key gets another version once that entry is applied.
                KeyUnderWay::Yes(entry) => {
                    passed_over = passed_over.max(Some(entry));
                    continue;
                }
                KeyUnderWay::Maybe(entry) => return Err(Verdict::WaitFor(entry)),
            }
            builder
                .push(self.now_ms, Some(key), None, &why)
                .map_err(|error| refused(error.code(), error.to_string()))?;
            swept.push(key);
        }
        if swept.is_empty() {
            let answer = Answer::Absent { partition };
            return Err(Verdict::Answered { rests_on: passed_over, answer });
        }
        let batch = builder.finish().map_err(|error| refused(error.code(), error.to_string()))?;
        let header = batch.header();
        let verdict = self.accept(state, &target, batch, &header)?;
        self.overlay.expect_keys(self.gathering, swept.len());
        for key in swept {
            // The clone counts a reference.
            self.overlay.write_key(self.gathering, collection, key.clone(), None);
        }
        Ok(verdict)
    }
}
