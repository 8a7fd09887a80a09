//! What a failed batch means for the later batches of its producer on the same connection.
//!
//! A partition forgets producers, for example when its topic is created again, and Kafka then takes any sequence. But a
//! batch must not overtake an earlier one that failed: the client sends that one again, and it would be out of order.
//!
//! Such a later batch is told to try again, and not that it leaves a gap. After a gap, librdkafka takes a new epoch and
//! numbers all unanswered batches again, so that those which a former leader has stored are stored twice.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prkdb_types::{BatchHeader, sequence_after};
use tokio::time::Instant;
use uuid::Uuid;

use super::errors::{Code, Error, Result, Role};

/// A batch that was neither stored nor sent again for this long was given up by its client.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// Partitions with an unstored batch that a connection keeps track of (`kafka-open-sequences`).
const OPEN_MAX: usize = 4096;

/// The batches that are not stored yet, for each producer and partition of a connection.
#[derive(Default)]
pub(super) struct OpenSequences {
    hash: RandomState,
    state: Mutex<State>,
}

/// By a hash of producer and partition, since a topic's name would keep its whole request in memory.
#[derive(Default)]
struct State {
    /// The sequence of the first batch that is not stored, and when it came.
    first: HashMap<u64, (i32, Instant)>,
    /// The sequence after the last answered batch, if the client will send that one again.
    after_failed: HashMap<u64, i32>,
}

/// A batch of an idempotent producer.
pub(super) struct Numbered {
    key: u64,
    sequence: i32,
    next: i32,
    /// No earlier batch of its producer is open.
    pub(super) is_first: bool,
}

impl OpenSequences {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a batch for a partition of a topic; returns `None` if it has no producer.
    pub(super) fn open(&self, partition: (&str, Uuid, i32), batch: &[u8]) -> Option<Numbered> {
        let header = BatchHeader::peek(batch).filter(BatchHeader::has_producer)?;
        let key = self.hash.hash_one((partition, header.producer_id, header.producer_epoch));
        let (first, now, sequence) =
            (&mut self.state().first, Instant::now(), header.base_sequence);
        let is_open = |since: &Instant| now.duration_since(*since) < RETRY_TIME_MAX;
        if first.len() >= OPEN_MAX {
            first.retain(|_, (_, since)| is_open(since));
        }
        let follows =
            first.get(&key).is_some_and(|(open, since)| *open != sequence && is_open(since));
        let is_first = !follows && first.len() < OPEN_MAX;
        if is_first {
            first.insert(key, (sequence, now));
        }
        let next = sequence_after(sequence, header.record_count());
        Some(Numbered { key, sequence, next, is_first })
    }

    /// Notes the result of a batch, and returns what its client is told. Call it in the order of the batches.
    pub(super) fn close<T>(&self, batch: &Numbered, result: Result<T>) -> Result<T> {
        let mut state = self.state();
        let follows_failed = state.after_failed.remove(&batch.key) == Some(batch.sequence);
        let Err(mut error) = result else {
            if batch.is_first {
                state.first.remove(&batch.key);
            }
            return result;
        };
        match error.code(Role::Leader) {
            Code::OutOfOrderSequenceNumber | Code::UnknownProducerId if follows_failed => {
                let message = "the producer's previous batch failed: send both again";
                error = Error::Kafka(Code::NotLeaderOrFollower, message.to_owned());
            }
            code if code.is_retriable() && code != Code::CorruptMessage => {}
            _ => return Err(error),
        }
        if state.after_failed.len() >= OPEN_MAX {
            state.after_failed.clear();
        }
        state.after_failed.insert(batch.key, batch.next);
        Err(error)
    }
}
