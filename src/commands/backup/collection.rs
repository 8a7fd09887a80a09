//! Copies one collection of a backup, or of a point of an archive, to a running cluster.
//!
//! A backup only contains whole shards. It is restored to a temporary directory, a node serves that, and the command
//! reads the records there and writes them to the cluster.

use std::{path::Path, time::Duration};

use prkdb_client::{
    Client, ClientError, Consumer, ConsumerOptions, Delete, ErrorCode, Listing, Producer,
    ProducerOptions, Put, Record, Scan, latest::wire as latest,
};
use prkdb_documents::failure::{Failure, Result};

use crate::support::{
    child_node::Node,
    session::{self, Session},
};

/// A collection, and a client of its cluster.
type Place<'a> = (&'a Client, &'a str);

/// Copies a collection to the cluster of the session, and returns the number of its records. `fill` restores the source
/// to a directory.
///
/// # Errors
/// 3 if the backup does not contain it, 7 if the cluster has a collection of this name, and the errors of copying.
pub(crate) async fn restore(
    session: &Session,
    (name, target): (&str, &str),
    source: &str,
    fill: impl AsyncFnOnce(&Session, &Path) -> Result,
) -> Result<u64> {
    let failed = |error| session::failure(&error);
    let cluster = session.client().await?;
    match cluster.describe_collection(target).await {
        Ok(_) => {
            let message = format!("collection '{target}' exists; nothing was restored");
            let failure = Failure::of(ErrorCode::CollectionExists, message);
            return Err(failure.hint("give the restored one another name: --as NAME").into());
        }
        Err(error) if error.code() == ErrorCode::CollectionNotFound => {}
        Err(error) => return Err(failed(error).into()),
    }
    let dir = tempfile::Builder::new()
        .prefix("prkdb-restore-")
        .tempdir()
        .map_err(|error| Failure::io("create a temporary directory", &error))?;
    fill(session, &dir.path().join("data")).await?;
    let node = Node::start_for_backup(dir.path())?;
    let backup = node.connect(session).await?;
    let partitions = match backup.partitions(name).await {
        Ok(partitions) => partitions,
        Err(error) => {
            let all = backup.list_collections(Listing::Named).await.map_err(failed)?;
            let mut names: Vec<_> =
                all.into_iter().filter_map(|it| Some(it.collection?.name)).collect();
            names.sort_unstable();
            let hint = format!("it has: {}", names.join(", "));
            return Err(failed(error).context(format_args!("the {source}")).hint(hint).into());
        }
    };
    let settings = partitions.collection().settings.unwrap_or_default();
    // Copying a large backup took a while.
    let cluster = cluster.with_deadline(session.deadline());
    let described = backup.latest().describe_collection(name).await.map_err(failed)?;
    let latest::Collection { compaction, movable, .. } = described.collection.unwrap_or_default();
    let keys = partitions.range_starts().skip(1).map(|(key, _)| key.to_vec().into()).collect();
    let ranges = partitions.has_ranges().then_some(latest::SplitKeys { keys });
    // Others are movable without the mark, which older nodes lack.
    let movable = movable
        && (settings.placement() == latest::Placement::Colocated
            || (ranges.is_none() && settings.key_index() == latest::KeyIndex::On));
    let request = latest::CreateCollectionRequest {
        name: target.to_owned(),
        // The copy is encoded anew, and may be larger: the limit follows when it is complete.
        settings: Some(latest::CollectionSettings {
            retention_bytes: if settings.retention_bytes > 0 { u64::MAX >> 1 } else { 0 },
            ..settings
        }),
        compaction,
        ranges,
        movable,
    };
    session.writing(cluster.latest().create(request)).await.map_err(failed)?;
    let unlimited = cluster.with_deadline(None);
    let records = Box::pin(copy((&backup, name), (&unlimited, target))).await.map_err(|error| {
        failed(error).hint(format!("the copy is incomplete: prkdb collection drop {target}"))
    })?;
    if settings.retention_bytes > 0 {
        let limit = settings.retention_bytes;
        limit_size(session, (&cluster.with_deadline(session.deadline()), target), limit).await.map_err(|error| {
            failed(error).hint(format!("the copy is complete, and lacks its limit: prkdb collection alter {target} --retention {limit}B"))
        })?;
    }
    Ok(records)
}

/// Gives the copy its retention by size, or as much more as it needs to stay whole.
async fn limit_size(
    session: &Session,
    (cluster, target): Place<'_>,
    limit: u64,
) -> std::result::Result<(), ClientError> {
    let partitions = cluster.describe_collection(target).await?.partitions;
    let needed = partitions.iter().map(|partition| partition.size_bytes).fold(limit, u64::max);
    if needed > limit {
        session.stderr.warning(&format!(
            "the retention of {target} is {needed} bytes, and not {limit} as in the backup: a partition of the copy is that large"
        ));
    }
    let changes =
        prkdb_types::CollectionChanges { retention_bytes: Some(needed), ..Default::default() };
    cluster.alter_collection(target, changes).await.map(drop)
}

/// Fills a new collection; returns the number of records.
async fn copy(from: Place<'_>, to: Place<'_>) -> std::result::Result<u64, ClientError> {
    let ((backup, name), (cluster, target)) = (from, to);
    let partitions = backup.partitions(name).await?;
    if partitions.has_client_partitioner() {
        cluster.use_client_partitioner(target).await?;
    }
    // The node ends the Kafka transactions of the backup by itself. Until then, partitions end at their first records.
    while !backup.latest().list_transactions().await?.is_empty() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let bounds = backup.list_offsets(name, Vec::new()).await?;
    let until = bounds.iter().map(|bound| (bound.partition, bound.log_end)).collect();
    let options = ConsumerOptions { until, ..ConsumerOptions::default() };
    let first = Consumer::open(backup, name, options.clone()).await?.next_batch().await?;
    let codec = first.and_then(|first| first.batch.header().compression().ok());
    let compression = codec.unwrap_or(prkdb_types::Compression::None);
    let mut consumer = Consumer::open(backup, name, options).await?;
    let producer = Producer::open(
        cluster,
        target,
        ProducerOptions { compression, ..ProducerOptions::default() },
    )
    .await?;
    while let Some(record) = consumer.next().await.transpose()? {
        let headers: Vec<_> =
            record.headers().map(|(name, value)| (name, value.unwrap_or_default())).collect();
        let copied = Record {
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: &headers,
            timestamp_ms: Some(record.timestamp_ms),
            // The copy's ranges are numbered in the order of their keys, and a parent has old records of its children.
            partition: Some(record.partition)
                .filter(|_| !partitions.has_ranges() || record.key.is_none()),
        };
        producer.send(copied).await?;
    }
    producer.close().await?;
    if let Some(failure) = (0..partitions.count()).find_map(|number| producer.failure(number)) {
        return Err(failure);
    }
    if partitions.has_client_partitioner() || partitions.has_ranges() {
        Box::pin(correct_keys(from, to)).await?;
    }
    Ok(producer.counts().records)
}

/// Gives each key of the copy the value that it has in the backup. With the partitioner `client` a key can have records
/// in several partitions, and copying does not keep the order between partitions. The parent of a range may have
/// the value of a key whose tombstone the child has lost by a trim.
async fn correct_keys(
    (backup, name): Place<'_>,
    (cluster, target): Place<'_>,
) -> std::result::Result<(), ClientError> {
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
        if let Some(row) = copied.take_if(|row| row.key == original.key) {
            copied = copies.next_row().await?;
            if row.value == original.value {
                continue;
            }
        }
        let put =
            Put::new(target, original.key, original.value).timestamp_ms(original.timestamp_ms);
        let put = match original.ttl_ms {
            Some(ms) => put.ttl(Duration::from_millis(ms.max(1))),
            None => put,
        };
        cluster.put(put).await?;
    }
}
