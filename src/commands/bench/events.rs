//! Measures producing events to a temporary collection, and reading them.
//!
//! The payloads are random. Every batch is encoded when it is sent, and every batch that is read is verified, and its
//! records are visited. With `--rate`, batches are sent at fixed times, and latencies count from those times.

mod producers;

use std::{cell::Cell, collections::BTreeMap, num::NonZeroU64, time::Duration};

use futures_util::future::{join, try_join_all};
use prkdb_client::{Client, Consumer, ConsumerOptions, StartAt, wire};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;
use tokio::{sync::Notify, time::Instant};

use super::{
    args::EventArgs, latencies::Latencies, machine::random, read,
    temporary_collection::TemporaryCollection,
};
use crate::support::session::Session;

/// Size of the random bytes that values are taken from.
const POOL_BYTES: usize = 1 << 20;
/// Largest size of a record besides its key and value, to estimate the size of a batch.
const RECORD_OVERHEAD: usize = 32;
/// The first value of each batch begins with the planned time of sending.
const DUE_BYTES: usize = 8;
/// Time limit for expected batches.
const PATIENCE: Duration = Duration::from_secs(30);

/// Result of a measurement.
pub(super) struct Seen {
    /// Latency of each batch.
    pub latencies: Latencies,
    /// Number of measured records.
    pub records: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Duration of the measurement.
    pub elapsed: Duration,
    /// Number of failed batches.
    pub errors: u64,
}

/// A node and a collection on it.
pub(super) struct Events<'a> {
    client: Client,
    collection: String,
    args: &'a EventArgs,
    value_size: usize,
    key_size: usize,
    pool: Vec<u8>,
}

/// Amount and rate to produce.
#[derive(Clone, Copy)]
struct Plan {
    started: Instant,
    counts_from: Instant,
    ends: Option<Instant>,
    /// Total number of batches.
    batches: Option<u64>,
    /// Batches to send per second.
    rate: Option<NonZeroU64>,
}

impl<'a> Events<'a> {
    /// Connects and creates the collection.
    ///
    /// # Errors
    /// 4 if no node answers, 2 if the sizes do not allow a batch.
    pub(super) async fn new(
        session: &Session,
        args: &'a EventArgs,
        made: &TemporaryCollection,
    ) -> Result<Self> {
        let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let (value_size, key_size) = (size(args.value_size), size(args.key_size));
        if !(DUE_BYTES..=POOL_BYTES / 2).contains(&value_size) || key_size > POOL_BYTES / 2 {
            let message = "--value-size: 8 to 524288 bytes, --key-size: up to 524288 bytes";
            return Err(Failure::usage(message).into());
        }
        let client = session.client().await?.with_deadline(None);
        let settings = wire::CollectionSettings {
            partitions: args.partitions,
            key_index: wire::KeyIndex::Off.into(),
            ..Default::default()
        };
        let collection = made.create(&client, settings, false).await?;
        let pool = random(POOL_BYTES)?;
        Ok(Self { client, collection, args, value_size, key_size, pool })
    }

    /// Measures producing.
    ///
    /// # Errors
    /// If nothing could be measured.
    pub(super) async fn produce(&self) -> Result<Seen> {
        let started = Instant::now();
        let batches = self.args.bytes.map(|bytes| self.batches(bytes));
        // With --bytes, all of them count; there is no warm-up.
        let counts_from = if batches.is_some() { started } else { started + self.args.warmup };
        let plan = Plan {
            started,
            counts_from,
            ends: batches.is_none().then(|| counts_from + self.args.duration),
            batches,
            rate: self.batch_rate(),
        };
        self.run(plan, self.args.clients).await
    }

    /// Produces events, then measures reading all of them.
    ///
    /// # Errors
    /// If nothing could be measured, or if other records are read than were produced.
    pub(super) async fn consume(&self) -> Result<Seen> {
        let started = Instant::now();
        let plan = Plan {
            started,
            counts_from: started,
            ends: None,
            batches: Some(self.batches(self.args.bytes.unwrap_or(2 << 30))),
            rate: None,
        };
        let produced = self.run(plan, 1).await?;
        let ends = self.ends().await?;
        let begun = Instant::now();
        let clients = usize::try_from(self.args.clients).unwrap_or(1);
        let mut shares: Vec<BTreeMap<u32, StartAt>> = vec![BTreeMap::new(); clients];
        for (index, partition) in ends.keys().enumerate() {
            if let Some(share) = shares.get_mut(index % clients) {
                share.insert(*partition, StartAt::Earliest);
            }
        }
        let shares = shares.into_iter().filter(|share| !share.is_empty());
        let read = if self.args.group {
            try_join_all(shares.map(|_| read::for_group(&self.client, &self.collection, &ends)))
                .await?
        } else {
            let readers = shares.map(|partitions| {
                let until = ends.clone();
                let options = ConsumerOptions { partitions, until, ..ConsumerOptions::default() };
                read::alone(&self.client, &self.collection, options)
            });
            try_join_all(readers).await?
        };
        let elapsed = begun.elapsed();
        let (records, bytes) =
            read.iter().fold((0, 0), |sum, (records, bytes)| (sum.0 + records, sum.1 + bytes));
        if (records, bytes) != (produced.records, produced.bytes) {
            let message = format!("{} records produced, {records} read", produced.records);
            return Err(Failure::of(ErrorCode::Internal, message).into());
        }
        Ok(Seen { latencies: Latencies::new()?, records, bytes, elapsed, errors: 0 })
    }

    /// Measures the time from the planned sending of a batch until it is read, at a fixed rate.
    ///
    /// # Errors
    /// As [`Events::consume`].
    pub(super) async fn follow(&self, rate: NonZeroU64) -> Result<Seen> {
        let options = ConsumerOptions { start: StartAt::Latest, ..ConsumerOptions::default() };
        let mut consumer = Consumer::open(&self.client, &self.collection, options).await?;
        let started = Instant::now();
        let counts_from = started + self.args.warmup;
        let ends = counts_from + self.args.duration;
        let plan = Plan {
            started,
            counts_from,
            ends: Some(ends),
            batches: None,
            rate: Some(self.per_batch(rate)),
        };
        let sent = Cell::new(None);
        let is_over = Notify::new();
        let producing = async {
            let seen = self.run_counted(plan, self.args.clients).await;
            // Batches that were not acknowledged may never arrive.
            sent.set(Some(seen.as_ref().map_or(0, |seen| seen.acknowledged.get())));
            is_over.notify_one();
            seen
        };
        let reading = async {
            let mut seen = Seen {
                latencies: Latencies::new()?,
                records: 0,
                bytes: 0,
                elapsed: self.args.duration,
                errors: 0,
            };
            let mut batches = 0;
            while sent.get().is_none_or(|sent| batches < sent) {
                let next = tokio::select! {
                    next = tokio::time::timeout(PATIENCE, consumer.next_batch()) => next,
                    // All batches may have been read before the last one was acknowledged.
                    () = is_over.notified() => continue,
                };
                let Ok(next) = next else {
                    let message = "an acknowledged batch was not received";
                    return Err(Failure::of(ErrorCode::Internal, message).into());
                };
                let Some(batch) = next? else { break };
                let now = Instant::now();
                let (mut records, mut bytes, mut due) = (0, 0, None);
                for record in batch.records() {
                    let record = record?;
                    let value = record.value.unwrap_or_default();
                    due = due.or_else(|| value.first_chunk::<DUE_BYTES>().copied());
                    bytes += record.key.map_or(0, <[u8]>::len) + value.len();
                    records += 1;
                }
                batches += 1;
                let due =
                    started + Duration::from_nanos(u64::from_be_bytes(due.unwrap_or_default()));
                if due >= counts_from {
                    seen.latencies.record(now.saturating_duration_since(due));
                    seen.records += records;
                    seen.bytes += u64::try_from(bytes).unwrap_or(u64::MAX);
                }
            }
            Ok::<_, prkdb_documents::failure::Stop>(seen)
        };
        let (produced, read) = join(producing, reading).await;
        let produced = produced?;
        let mut seen = read?;
        seen.errors = produced.errors.get();
        Ok(seen)
    }

    /// Returns the end of each partition.
    async fn ends(&self) -> Result<BTreeMap<u32, u64>> {
        let items = self.client.list_offsets(&self.collection, Vec::new()).await?;
        Ok(items.into_iter().map(|item| (item.partition, item.log_end)).collect())
    }

    /// Returns the number of batches with about `bytes` bytes of keys and values.
    fn batches(&self, bytes: u64) -> u64 {
        let batch = u64::try_from(self.batch_records() * (self.value_size + self.key_size));
        bytes.div_ceil(batch.unwrap_or(u64::MAX).max(1)).max(1)
    }

    /// Returns the number of records in a batch.
    fn batch_records(&self) -> usize {
        let record = self.value_size + self.key_size + RECORD_OVERHEAD;
        let fit = usize::try_from(self.args.batch_bytes).unwrap_or(usize::MAX) / record;
        usize::try_from(self.args.batch_size).unwrap_or(usize::MAX).min(fit).max(1)
    }

    /// Converts records per second to batches per second.
    fn per_batch(&self, rate: NonZeroU64) -> NonZeroU64 {
        let records = u64::try_from(self.batch_records()).unwrap_or(u64::MAX);
        NonZeroU64::new(rate.get() / records).unwrap_or(NonZeroU64::MIN)
    }

    fn batch_rate(&self) -> Option<NonZeroU64> {
        self.args.rate.map(|rate| self.per_batch(rate))
    }
}
