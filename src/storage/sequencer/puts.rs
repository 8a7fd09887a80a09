//! Runs of unconditional puts that share one batch.
//!
//! A run is accepted or refused as a whole, so that a retry has the same bytes. After a refusal that may concern only some of
//! its puts, the caller submits them one by one.

use bytes::Bytes;
use prkdb_types::{Batch, ErrorCode, ProducerStamp, headers::Ttl};

use super::{
    Condition, KeyWrite, Record, Sequencer, Verdict, check_range, overlay::Version,
    record::shared_batch, refused,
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

    fn batch(&self) -> Result<Batch, Verdict> {
        let records = self.puts.iter().map(|RunPut { key, value, timestamp_ms, ttl }| {
            (Record { timestamp_ms: *timestamp_ms, key, ttl: *ttl, headers: &[] }, Some(&**value))
        });
        shared_batch(self.producer.unwrap_or(ProducerStamp::NONE), records)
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
        let batch = run.batch()?;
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
