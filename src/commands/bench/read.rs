//! Reads all produced events, with and without a consumer group, to compare both.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_client::{Client, CollectionPartition, Consumer, ConsumerOptions, FetchedBatch};
use prkdb_documents::failure::Result;

/// Reads to the end; returns the number of records and bytes.
///
/// # Errors
/// Errors of the client.
pub(super) async fn alone(
    client: &Client,
    collection: &str,
    options: ConsumerOptions,
) -> Result<(u64, u64)> {
    let mut consumer = Consumer::open(client, collection, options).await?;
    let mut read = (0, 0);
    while let Some(batch) = consumer.next_batch().await? {
        count(&batch, &mut read)?;
    }
    Ok(read)
}

/// Like [`alone`], but as a member of a group with the name of the collection.
///
/// # Errors
/// As [`alone`].
pub(super) async fn for_group(
    client: &Client,
    collection: &str,
    ends: &BTreeMap<u32, u64>,
) -> Result<(u64, u64)> {
    let name: Arc<str> = Arc::from(collection);
    let end = |(partition, end): (&u32, &u64)| {
        (CollectionPartition { collection: Arc::clone(&name), partition: *partition }, *end)
    };
    let builder = Consumer::builder().group(collection).topics([collection]);
    let joining = builder.until(ends.iter().map(end)).join(client);
    let mut consumer = joining.await?;
    let mut read = (0, 0);
    while let Some(batch) = consumer.next_batch().await? {
        count(&batch, &mut read)?;
        batch.done();
    }
    consumer.leave().await?;
    // Only the last member can delete the group; for the others it still has members.
    let _still_used = client.delete_group(collection).await;
    Ok(read)
}

/// Adds the records of a batch, and the bytes of their keys and values.
fn count(batch: &FetchedBatch, (records, bytes): &mut (u64, u64)) -> Result {
    let mut size = 0;
    for record in batch.records() {
        let record = record?;
        size += record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
        *records += 1;
    }
    *bytes += u64::try_from(size).unwrap_or(u64::MAX);
    Ok(())
}
