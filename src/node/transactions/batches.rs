//! Checks the records and offsets of a transaction against its row, at the leader of their partition.

use std::collections::BTreeMap;

use prkdb_storage::sequencer::{PendingBatch, WriteRequest};
use prkdb_types::{
    BatchBuilder, BatchError, Compression, ProducerStamp, batch::CheckedBatch,
    command::PartitionPlace,
};

use super::{Partition, Producer, Refusal, coordinator::now_ms, owners, row::Epoch, store};
use crate::{
    context::Context,
    groups::{self, CommitKey, classic},
    outcome::Failure,
    router::Route,
    rows::Attempts,
};

/// Returns the number of the producer's open transaction, if that has the partition.
async fn registered(
    context: &Context,
    (id, epoch): (&str, Epoch),
    route: &Route,
    place: PartitionPlace,
) -> Result<u64, Refusal> {
    let node = &context.node;
    let checked = || {
        let (row, _) = store::read(node, id)?.ok_or(Refusal::UnknownProducer)?;
        owners::check(context, id, &row)?;
        row.check_batch(
            epoch,
            Partition { collection: route.collection.id, number: place.number },
        )?;
        Ok::<_, Refusal>(row)
    };
    // This node's row may be outdated. But the next transaction begins only after this shard has ended the row's, and
    // the shard remembers that for longer than any timeout.
    if let Ok(row) = checked()
        && row.overdue_ms(now_ms(node)?) < 0
        && node.shard(place.shard)?.shard.last_ended(epoch.producer) < row.number
    {
        return Ok(row.number);
    }
    node.catch_up_catalog().await?;
    checked().map(|row| row.number)
}

/// Returns the write of a batch with the attribute of a transaction.
///
/// # Errors
/// A [`Refusal`] unless the id has an open transaction of the batch's producer with this partition.
pub async fn pending_batch(
    context: &Context,
    id: &str,
    route: &Route,
    place: PartitionPlace,
    batch: CheckedBatch,
) -> Result<WriteRequest, Refusal> {
    let epoch =
        Epoch { producer: batch.header().producer_id, epoch: batch.header().producer_epoch.into() };
    let number = registered(context, (id, epoch), route, place).await?;
    let (partition, collection, id) = (place.partition, route.collection.id, id.to_owned());
    Ok(WriteRequest::Pending(Box::new(PendingBatch {
        partition,
        collection,
        batch,
        id,
        number,
        versions: None,
    })))
}

/// Writes offsets of a group as pending rows, which the end of the transaction commits or drops.
///
/// # Errors
/// A [`Refusal`].
pub async fn commit_offsets(
    context: &Context,
    producer: Producer<'_>,
    (group, member): (&str, &classic::Caller),
    offsets: &BTreeMap<CommitKey, classic::Offset>,
) -> Result<(), Refusal> {
    let (node, mut attempts) = (&context.node, Attempts::default());
    let invalid = |error: BatchError| Failure::new(error.code(), error.to_string());
    loop {
        let rows = classic::pending_rows(context, group, member, offsets.clone())
            .await
            .map_err(Refusal::Group)?;
        let route = node.route(groups::COLLECTION)?;
        let place = route.of(group.as_bytes())?;
        let term = node.check_leads(place.shard)?;
        let number = registered(context, (producer.id, producer.epoch()), &route, place).await?;
        node.transactions.requests.admit((place.shard, term), producer.id, producer.connection)?;
        if offsets.is_empty() {
            return Ok(());
        }
        let (_, versions, changes) = rows.place(node, groups::COLLECTION, group)?;
        let stamp =
            ProducerStamp { id: producer.producer, epoch: producer.epoch, base_sequence: 0 };
        let (mut builder, now_ms) =
            (BatchBuilder::new(stamp, Compression::None), node.clock().wall_ms());
        for change in changes {
            builder
                .push(now_ms, Some(&change.key), change.value.as_deref(), &[])
                .map_err(invalid)?;
        }
        let batch = CheckedBatch::check(builder.finish_bytes().map_err(invalid)?, None)
            .and_then(CheckedBatch::in_transaction);
        let pending = PendingBatch {
            partition: place.partition,
            collection: route.collection.id,
            batch: batch.map_err(Failure::from)?,
            id: producer.id.to_owned(),
            number,
            versions: Some(versions),
        };
        let written = node.write_in(
            place.shard,
            Some(term),
            WriteRequest::Pending(Box::new(pending)),
            Some(context.deadline),
        );
        if attempts.is_applied(written.await.map(drop))? {
            return Ok(());
        }
    }
}
