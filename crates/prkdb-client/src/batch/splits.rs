//! Finds the new ranges before the caller learns that a split has made the server refuse a batch.

use std::sync::PoisonError;

use bytes::Bytes;
use prkdb_proto::v1::{ErrorDetail, ProduceReply, produce_reply::Message};
use prkdb_types::{Batch, DecompressLimit, ErrorCode, Records, limits::MAX_DECOMPRESSED_BATCH};

use crate::{
    attempts::{Effect, Fault},
    batch::writer::Core,
    client::Client,
    detail,
};

/// Returns the records of a batch that this client has encoded.
pub(crate) fn records_of(batch: Bytes) -> Option<Records> {
    Batch::parse(batch).ok()?.records(DecompressLimit::new(MAX_DECOMPRESSED_BATCH)).ok()
}

/// Stores the ranges that explain a refusal for a wrong partition. After a fault, the batch is sent again.
pub(super) async fn learn(client: &Client, core: &Core, reply: &ProduceReply) -> Result<(), Fault> {
    let Some(Message::Failed(failed)) = &reply.message else { return Ok(()) };
    let is_wrong =
        failed.detail.as_ref().is_some_and(|it| it.code == ErrorCode::WrongPartition.name());
    let Some(batch) = core.with(|windows| windows.batch_of(failed)).filter(|_| is_wrong) else {
        return Ok(());
    };
    let shared = client.shared();
    if let Some(known) = shared.routes.known(&core.collection) {
        shared.routes.forget(&known);
    }
    let now = Box::pin(shared.partitions_for(&core.collection, Effect::Sequenced)).await?;
    let Some(records) = records_of(batch).filter(|_| now.has_ranges()) else { return Ok(()) };
    let mut keys = records.iter().filter_map(|record| record.ok()?.key);
    if keys.all(|key| key.is_empty() || now.of(key) == failed.partition) {
        let message =
            format!("the node does not know of the split of partition {} yet", failed.partition);
        let detail = ErrorDetail {
            code: ErrorCode::NoLeader.name().to_owned(),
            message,
            ..ErrorDetail::default()
        };
        return Err(Fault::Refused(Box::new(detail::refusal(detail, None))));
    }
    let mut known = core.ranges.lock().unwrap_or_else(PoisonError::into_inner);
    if known.as_ref().is_none_or(|known| known.count() <= now.count()) {
        *known = Some(now);
    }
    Ok(())
}
