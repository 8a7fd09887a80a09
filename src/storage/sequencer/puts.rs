//! Runs of unconditional puts that share one batch.
//!
//! A run is accepted or refused as a whole, so that a retry has the same bytes. After a refusal that may concern only some of
//! its puts, the caller submits them one by one.

use bytes::Bytes;
use prkdb_types::{
    Batch, BatchBuilder, BatchError, Compression, ErrorCode, ProducerStamp,
    headers::{self, Ttl, TtlText},
};

use super::{
    Condition, KeyWrite, Sequencer, Verdict, check_range, overlay::Version, refused,
    transaction::RECORD_BYTES,
};
use crate::{
    bug::bug,
    kv::state::{RecordSet, State},
};

/// One put of a run.
#[derive(Clone, Debug)]
pub struct RunPut {
    /// The key, not empty.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The producer's time.
    pub timestamp_ms: i64,
    /// The time to live; `None` selects the collection's default.
    pub ttl: Option<Ttl>,
}

/// Puts to one partition, which get consecutive offsets.
#[derive(Clone, Debug)]
pub struct PutRun {
    /// The partition's number in frames.
    pub partition: u32,
    /// Its collection.
    pub collection: u32,
    /// Identifies a retry. Each put uses one sequence number.
    pub producer: Option<ProducerStamp>,
    /// At least one, and at most [`PutRun::PUTS_MAX`]. A key may occur more than once.
    pub puts: Vec<RunPut>,
}

impl PutRun {
    /// The maximum number of puts (`run-puts`).
    pub const PUTS_MAX: usize = RecordSet::CAPACITY;

    /// Returns whether the puts must be submitted one by one after this refusal. A producer does that itself.
    pub fn must_split_after(&self, refusal: ErrorCode) -> bool {
        use ErrorCode::{IndexMemory, MessageTooLarge, WrongPartition};
        self.producer.is_none()
            && self.puts.len() > 1
            && matches!(refusal, WrongPartition | IndexMemory | MessageTooLarge)
    }

    fn batch(&self) -> Result<Batch, BatchError> {
        let bytes = self.puts.iter().map(|put| RECORD_BYTES + put.key.len() + put.value.len());
        let stamp = self.producer.unwrap_or(ProducerStamp::NONE);
        let mut builder = BatchBuilder::with_capacity(stamp, Compression::None, bytes.sum());
        for put in &self.puts {
            let text = put.ttl.map(TtlText::new);
            let ttl = text.as_ref().map(|text| (headers::TTL_MS, text.as_bytes()));
            builder.push(put.timestamp_ms, Some(&put.key), Some(&put.value), ttl.as_slice())?;
        }
        builder.finish()
    }
}

impl Sequencer {
    pub(super) fn decide_puts(&mut self, state: &State, run: &PutRun) -> Result<Verdict, Verdict> {
        let PutRun { partition, collection, .. } = *run;
        let count = run.puts.len();
        if count > PutRun::PUTS_MAX {
            let message =
                format!("the run has {count} puts, limit {} (run-puts)", PutRun::PUTS_MAX);
            return Err(refused(ErrorCode::MessageTooLarge, message));
        }
        let batch = run.batch().map_err(|error| refused(error.code(), error.to_string()))?;
        let header = batch.header();
        let target = self.target(state, partition)?;
        if bug!(RangeCheckedBeforeRetry) {
            run.puts.iter().try_for_each(|put| check_range(state, partition, &put.key))?;
        }
        if !bug!(RunAppliedTwice) {
            self.check_window(state, partition, &header)?;
        }
        for RunPut { key, .. } in &run.puts {
            check_range(state, partition, key)?;
            let write = KeyWrite { partition, collection, key, condition: Condition::None };
            self.check_index_memory(state, &write)?;
        }
        let verdict = self.accept(state, &target, batch, &header)?;
        if bug!(RunHiddenFromConditions) {
            return Ok(verdict);
        }
        let has_default_ttl = state.has_ttl(partition);
        self.overlay.expect_keys(self.gathering, count);
        for (put, offset) in run.puts.iter().zip(target.base_offset..) {
            let version = Version { offset, expires: has_default_ttl || put.ttl.is_some() };
            self.overlay.write_key(self.gathering, collection, put.key.clone(), Some(version));
        }
        Ok(verdict)
    }
}
