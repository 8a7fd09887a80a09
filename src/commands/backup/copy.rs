//! Copies the records of a collection from one cluster to a new collection in another, and keeps the expiry of each key.

use std::{collections::HashMap, time::Duration};

use bytes::Bytes;
use prkdb_client::{
    Client, ClientError, Clock, Consumer, ConsumerOptions, Delete, Producer, ProducerOptions, Put,
    Record, Row, Scan, wire,
};
use prkdb_storage::kv::layout::{Layout, Range};
use prkdb_types::{
    Compression,
    headers::{self, Operation, Ttl, TtlText},
};
use tokio::time::Instant;

/// How long one reading of the target's time is used. A copied value expires at most this much later than its original.
const TIME_READING_AGE_MAX: Duration = Duration::from_millis(250);

type Result<T> = std::result::Result<T, ClientError>;

/// A client of a cluster, and the name of a collection there.
pub(super) type Place<'a> = (&'a Client, &'a str);

pub(super) struct Copied {
    pub(super) records: u64,
    /// Values that the source has, and whose expiry has passed in the target cluster.
    pub(super) expired: u64,
}

/// The time by which values expire in the target cluster. It differs from the clock if that was set, or if retention is paused.
struct TargetTime<'a> {
    target: Place<'a>,
    /// Stands in for nodes that do not report their time.
    clock: &'a dyn Clock,
    reading: Option<(Instant, i64)>,
}

impl TargetTime<'_> {
    /// Returns the time to live of a value that is written now and must expire at `expires_ms`.
    async fn until(&mut self, expires_ms: i64) -> Result<u64> {
        let now_ms = match self.reading {
            Some((read_at, now_ms)) if read_at.elapsed() < TIME_READING_AGE_MAX => now_ms,
            _ => {
                let (cluster, name) = self.target;
                let reported = cluster.describe_collection(name).await?.log_time_ms;
                let now_ms = reported.unwrap_or_else(|| self.clock.now_ms());
                self.reading = Some((Instant::now(), now_ms));
                now_ms
            }
        };
        let left_ms = u64::try_from(expires_ms.saturating_sub(now_ms)).unwrap_or(0);
        Ok(left_ms.min(prkdb_types::limits::MAX_TTL_MS))
    }
}

/// Fills a collection that is empty and has no default time to live.
pub(super) async fn copy(from: Place<'_>, to: Place<'_>, clock: &dyn Clock) -> Result<Copied> {
    let ((backup, name), (cluster, target)) = (from, to);
    let partitions = backup.partitions(name).await?;
    if partitions.has_client_partitioner() {
        let changes =
            prkdb_client::CollectionChanges { client_partitioner: true, ..Default::default() };
        cluster.alter_collection(target, changes).await?;
    }
    // The node ends the Kafka transactions of the backup by itself. Until then, partitions end at their first records.
    while !backup.list_transactions().await?.is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let settings = partitions.collection().settings.unwrap_or_default();
    let is_keyed = settings.key_index() != wire::KeyIndex::Off;
    let expiries = if is_keyed { expiries(from).await? } else { HashMap::new() };
    let bounds = backup.list_offsets(name, Vec::new()).await?;
    let until = bounds.iter().map(|bound| (bound.partition, bound.log_end)).collect();
    let options = ConsumerOptions { until, ..ConsumerOptions::default() };
    let first = Consumer::open(backup, name, options.clone()).await?.next_batch().await?;
    let codec = first.and_then(|first| first.batch.header().compression().ok());
    let writing = ProducerOptions {
        compression: codec.unwrap_or(Compression::None),
        ..ProducerOptions::default()
    };
    let mut consumer = Consumer::open(backup, name, options).await?;
    let producer = Producer::open(cluster, target, writing).await?;
    let mut time = TargetTime { target: to, clock, reading: None };
    let mut expired = 0;
    while let Some(record) = consumer.next().await {
        if record.is_err() {
            // The partial copy keeps the records that were read before the error.
            producer.close().await?;
        }
        let record = record?;
        let expiry = record.key.as_deref().and_then(|key| expiries.get(key));
        let mut ttl = None;
        if let Some((_, expires_ms)) = expiry.filter(|(version, _)| *version == record.offset) {
            let left_ms = time.until(*expires_ms).await?;
            expired += u64::from(left_ms == 0);
            ttl = Some(TtlText::new(Ttl::Ms(left_ms)));
        }
        let kept = record.headers().filter(|(name, _)| ttl.is_none() || *name != headers::TTL_MS);
        let mut headers: Vec<_> =
            kept.map(|(name, value)| (name, value.unwrap_or_default())).collect();
        headers.retain(|(name, _)| {
            !prkdb_storage::bug!(CopyDropsHeaders) || name.starts_with("prkdb.")
        });
        headers.extend(ttl.as_ref().map(|ttl| (headers::TTL_MS, ttl.as_bytes())));
        let copied = Record {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
            timestamp_ms: Some(record.timestamp_ms),
            // The copy's ranges are numbered in the order of their keys, and a parent has old records of its children.
            partition: (!partitions.has_ranges() || record.key.is_none())
                .then_some(record.partition),
        };
        let _delivery = producer.enqueue(copied).await?;
    }
    close(&producer, partitions.count()).await?;
    if partitions.has_client_partitioner() || partitions.has_ranges() {
        Box::pin(correct_keys(from, to, &mut time)).await?;
    } else if is_keyed {
        Box::pin(expire_surplus_keys(from, to, partitions.count())).await?;
    }
    Ok(Copied { records: producer.counts().records, expired })
}

async fn close(producer: &Producer, partitions: u32) -> Result<()> {
    producer.close().await?;
    (0..partitions).find_map(|number| producer.failure(number)).map_or(Ok(()), Err)
}

/// Returns the version and the expiry of each key that expires. Only the key index knows them: a record has neither its
/// append time nor the default that applied to it.
async fn expiries((backup, name): Place<'_>) -> Result<HashMap<Bytes, (u64, i64)>> {
    let mut rows = backup.scan(Scan::new(name).keys_only()).await?;
    let mut found = HashMap::new();
    while let Some(row) = rows.next_row().await? {
        if let Some(expires_ms) = row.expires_at_ms {
            // A slice would keep its whole page in memory.
            found.insert(Bytes::copy_from_slice(&row.key), (row.version, expires_ms));
        }
    }
    Ok(found)
}

/// Removes the keys that had expired in the source, whose tombstones were not yet written when the backup was taken.
async fn expire_surplus_keys(
    (backup, name): Place<'_>,
    (cluster, target): Place<'_>,
    partitions: u32,
) -> Result<()> {
    let mut originals = backup.scan(Scan::new(name).keys_only()).await?;
    let mut copies = cluster.scan(Scan::new(target).keys_only()).await?;
    let producer = Producer::open(cluster, target, ProducerOptions::default()).await?;
    let headers = [(headers::OPERATION, Operation::Expired.name().as_bytes())];
    let mut original = originals.next_row().await?;
    while let Some(Row { key, partition, .. }) = copies.next_row().await? {
        while original.as_ref().is_some_and(|row| row.key < key) {
            original = originals.next_row().await?;
        }
        if original.as_ref().is_none_or(|row| row.key != key) {
            let tombstone = Record {
                key: Some(&key),
                value: None,
                headers: &headers,
                timestamp_ms: None,
                partition: Some(partition),
            };
            let _delivery = producer.enqueue(tombstone).await?;
        }
    }
    close(&producer, partitions).await
}

/// Gives each key of the copy the value that it has in the backup. With the partitioner `client` a key can have records
/// in several partitions, and copying does not keep the order between partitions. The parent of a range may have
/// the value of a key whose tombstone the child has lost by a trim.
async fn correct_keys(
    (backup, name): Place<'_>,
    (cluster, target): Place<'_>,
    time: &mut TargetTime<'_>,
) -> Result<()> {
    let first_versions = first_versions((backup, name)).await?;
    let mut originals = backup.scan(Scan::new(name)).await?;
    let mut copies = cluster.scan(Scan::new(target)).await?;
    let mut copied = copies.next_row().await?;
    loop {
        let original = originals.next_row().await?;
        let end = original.as_ref().map(|row| &row.key);
        while let Some(deleted) = copied.take_if(|row| end.is_none_or(|end| row.key < *end)) {
            cluster.delete(Delete::new(target, deleted.key)).await?;
            copied = copies.next_row().await?;
        }
        let Some(original) = original else { return Ok(()) };
        let found = copied.take_if(|row| row.key == original.key);
        if let Some(row) = &found {
            copied = copies.next_row().await?;
            if is_same_record(row, &original) {
                continue;
            }
        } else if first_versions.get(&original.partition).is_some_and(|it| original.version < *it) {
            continue;
        }
        let mut put =
            Put::new(target, original.key, original.value).timestamp_ms(original.timestamp_ms);
        if let Some(expires_ms) = original.expires_at_ms {
            let left_ms = time.until(expires_ms).await?;
            if left_ms == 0 && found.is_none() {
                continue;
            }
            put = put.ttl(Duration::from_millis(left_ms));
        }
        cluster.put(put).await?;
    }
}

/// Returns for each range the version before which its inherited keys have lost their records. The node deletes such keys
/// about a second after a retention, so a backup can still contain them.
async fn first_versions((backup, name): Place<'_>) -> Result<HashMap<u32, u64>> {
    let described = backup.describe_collection(name).await?.collection.unwrap_or_default();
    let ranges = described.ranges.iter().map(|range| Range {
        parent: range.parent,
        first_offset: range.first_offset,
        ..Range::default()
    });
    let layout = Layout { ranges: ranges.collect(), ..Layout::default() };
    let bounds = backup.list_offsets(name, Vec::new()).await?;
    let starts: HashMap<_, _> = bounds.iter().map(|it| (it.partition, it.log_start)).collect();
    let log_start = |number| starts.get(&number).copied().unwrap_or_default();
    Ok(starts.keys().map(|child| (*child, layout.trimmed_before(*child, log_start))).collect())
}

/// An older record of the key may have the same value, and another expiry.
fn is_same_record(copy: &Row, original: &Row) -> bool {
    copy.value == original.value
        && copy.timestamp_ms == original.timestamp_ms
        && copy.expires_at_ms.is_some() == original.expires_at_ms.is_some()
}
