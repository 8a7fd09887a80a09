//! Sends conditional puts: each is a request of its own. Many run at a time, but puts with the same key stay in
//! order.

use std::sync::Arc;

use futures_util::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use prkdb_client::{BatchAnswer, Client, Partitions, Put, Ttl};
use prkdb_documents::failure::Result;
use prkdb_types::{headers::TTL_MS, murmur2};

use super::{lane::Batch, pipeline::Stamps, read::Record};
use crate::support::writer::Writer;

/// Number of lanes for each unit of `--concurrency`. Puts in a lane are sent one after the other.
pub(super) const LANES: u32 = 16;

/// Puts in progress.
pub(crate) struct Puts {
    client: Client,
    pub(super) writer: Writer,
    pub(super) partitions: Arc<Partitions>,
    collection: String,
    pub(super) stamps: Stamps,
    lanes: u32,
    running: FuturesUnordered<BoxFuture<'static, BatchAnswer>>,
}

/// Returns the time to live, which a put has in a separate field.
pub(super) fn ttl(record: &Record) -> Option<Ttl> {
    let (_, text) = record.headers.iter().rfind(|(name, _)| name == TTL_MS)?;
    match str::from_utf8(text.as_ref()?).ok()? {
        "never" => Some(Ttl::Never),
        digits => digits.parse().ok().map(Ttl::Ms),
    }
}

/// Makes all conditional writes and transactions of a client one writer, so that `revert` can select them.
///
/// # Errors
/// Exit 13.
pub(super) fn pin_writer(client: &Client, partitions: &Partitions) -> Result<Writer> {
    let writer = Writer::draw_for_conditional_load()?;
    client.pin_writes(writer.producer_ids(), partitions.collection().id);
    Ok(writer)
}

impl Puts {
    /// Prepares puts to a collection.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) fn new(
        client: Client,
        collection: String,
        partitions: Arc<Partitions>,
        stamps: Stamps,
        concurrency: u16,
    ) -> Result<Self> {
        let lanes = u32::from(concurrency) * LANES;
        let (writer, running) = (pin_writer(&client, &partitions)?, FuturesUnordered::new());
        Ok(Self { client, writer, partitions, collection, stamps, lanes, running })
    }

    /// Returns the number of lanes.
    pub(crate) fn lanes(&self) -> u32 {
        self.lanes
    }

    /// Returns the lane of a key.
    pub(crate) fn lane(&self, key: &[u8]) -> u32 {
        murmur2(key) % self.lanes
    }

    /// Sends a batch, which contains one record.
    pub(crate) fn start(&mut self, lane: u32, batch: &Batch) {
        let Some(entry) = batch.entries.first() else { return };
        let key = entry.record.key.clone().unwrap_or_default();
        let value = entry.record.value.clone().unwrap_or_default();
        let mut put = Put::new(self.collection.clone(), key, value)
            .timestamp_ms(self.stamps.now_ms())
            .if_absent();
        if let Some(ttl) = ttl(&entry.record) {
            put = put.ttl(ttl);
        }
        let client = self.client.clone();
        self.running
            .push(Box::pin(async move { BatchAnswer::of_put(lane, client.put(put).await) }));
    }

    /// Waits for the next answer; forever if no put is in progress.
    ///
    /// Cancel safety: dropping the future loses no answer.
    pub(crate) async fn next(&mut self) -> BatchAnswer {
        match self.running.next().await {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }
}
