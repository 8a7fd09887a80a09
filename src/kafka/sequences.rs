//! Which batches of a connection may start a producer at any sequence.
//!
//! A partition forgets producers, for example when its topic is created again, and Kafka then takes any sequence. But a
//! batch must not overtake an earlier one that failed: the client sends that one again, and it would be out of order.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, RandomState},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prkdb_types::BatchHeader;
use tokio::time::Instant;
use uuid::Uuid;

/// A batch that was neither stored nor sent again for this long was given up by its client.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// Partitions with an unstored batch that a connection keeps track of (`kafka-open-sequences`).
const OPEN_MAX: usize = 4096;

/// The first batch that is not stored yet, for each producer and partition of a connection.
#[derive(Default)]
pub(super) struct OpenSequences {
    hash: RandomState,
    /// By a hash, since a topic's name would keep its whole request in memory.
    first: Mutex<HashMap<u64, (i32, Instant)>>,
}

/// A batch before which no other one is open.
pub(super) struct First(u64);

impl OpenSequences {
    fn first(&self) -> MutexGuard<'_, HashMap<u64, (i32, Instant)>> {
        self.first.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a batch for a partition of a topic; returns `None` if an earlier batch of its producer is open.
    pub(super) fn open(&self, partition: (&str, Uuid, i32), batch: &[u8]) -> Option<First> {
        let header = BatchHeader::peek(batch).filter(BatchHeader::has_producer)?;
        let key = self.hash.hash_one((partition, header.producer_id, header.producer_epoch));
        let (mut first, now) = (self.first(), Instant::now());
        let is_open = |since: &Instant| now.duration_since(*since) < RETRY_TIME_MAX;
        if first.len() >= OPEN_MAX {
            first.retain(|_, (_, since)| is_open(since));
        }
        let follows = first
            .get(&key)
            .is_some_and(|(sequence, since)| *sequence != header.base_sequence && is_open(since));
        if follows || first.len() >= OPEN_MAX {
            return None;
        }
        first.insert(key, (header.base_sequence, now));
        Some(First(key))
    }

    /// Notes that a batch is stored, so that its partition knows the producer.
    pub(super) fn close(&self, First(key): &First) {
        self.first().remove(key);
    }
}
