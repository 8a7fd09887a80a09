//! Sends the puts of `--if-absent` in bulk. One batch is in flight at a time, so that puts with the same key stay in order, and all
//! records before a rejected one are stored.

use std::{cell::Cell, ops::ControlFlow, rc::Rc, sync::Arc};

use bytes::{Bytes, BytesMut};
use futures_util::future::LocalBoxFuture;
use prkdb_client::{BulkLimits, Change, Client, ClientError, Condition, Partitions, Ttl};
use prkdb_documents::failure::Result;
use prkdb_types::headers::TTL_MS;

use super::{
    answers::is_rejection,
    lane::Batch,
    pipeline::{Options, Stamps},
    read::Record,
};
use crate::support::writer::Writer;

/// Number of requests in flight for each unit of `--concurrency`.
pub(super) const REQUESTS: usize = 16;

/// The results of a batch. A record that is not listed was not sent.
#[derive(Debug, Default)]
pub(crate) struct PutResults {
    /// The positions of the stored records in their batch.
    pub(super) stored: Vec<usize>,
    /// The positions of the other records with their errors, in ascending order.
    pub(super) failed: Vec<(usize, ClientError)>,
}

/// Puts in progress.
pub(crate) struct Puts {
    client: Client,
    pub(super) writer: Writer,
    pub(super) partitions: Arc<Partitions>,
    collection: String,
    pub(super) stamps: Stamps,
    limits: BulkLimits,
    stops_at_error: bool,
    /// The rest of the batch in flight is not sent.
    is_cancelled: Rc<Cell<bool>>,
    running: Option<LocalBoxFuture<'static, PutResults>>,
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
        options: &Options,
    ) -> Result<Self> {
        Ok(Self {
            writer: pin_writer(&client, &partitions)?,
            client,
            partitions,
            collection,
            stamps: options.stamps.clone(),
            limits: BulkLimits {
                requests: options.window * REQUESTS,
                changes: options.cut.records,
            },
            stops_at_error: options.stops_at_error,
            is_cancelled: Rc::default(),
            running: None,
        })
    }

    /// Sends a batch. The previous batch must have its results.
    pub(crate) fn start(&mut self, batch: &Batch) {
        let changes = changes_of(batch, self.stamps.now_ms());
        let (client, collection) = (self.client.clone(), self.collection.clone());
        let (limits, stops_at_error) = (self.limits, self.stops_at_error);
        let is_cancelled = Rc::clone(&self.is_cancelled);
        self.running = Some(Box::pin(async move {
            let mut results = PutResults::default();
            let answered = |position, written: std::result::Result<_, ClientError>| {
                let flow = match &written {
                    _ if is_cancelled.get() => ControlFlow::Break(0),
                    Err(error) if !is_rejection(error) => ControlFlow::Break(0),
                    Err(_) if stops_at_error => ControlFlow::Break(position),
                    _ => ControlFlow::Continue(()),
                };
                match written {
                    Ok(_) => results.stored.push(position),
                    Err(error) => results.failed.push((position, error)),
                }
                flow
            };
            client.write_all(&collection, &changes, limits, answered).await;
            results.failed.sort_unstable_by_key(|(position, _)| *position);
            results
        }));
    }

    /// Makes the batch in flight end with the requests that were sent.
    pub(crate) fn cancel(&self) {
        self.is_cancelled.set(true);
    }

    /// Waits for the results of the batch in flight; forever if there is none.
    ///
    /// Cancel safety: dropping the future loses no result.
    pub(crate) async fn next(&mut self) -> PutResults {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        let results = running.await;
        self.running = None;
        results
    }
}

/// Returns the puts of a batch. Their keys and values share one allocation.
fn changes_of(batch: &Batch, timestamp_ms: i64) -> Vec<Change> {
    let records = batch.entries.iter().map(|entry| &entry.record);
    let mut buffer = BytesMut::with_capacity(records.clone().map(Record::payload).sum());
    let mut copy = |bytes: Option<&[u8]>| -> Bytes {
        buffer.extend_from_slice(bytes.unwrap_or_default());
        buffer.split().freeze()
    };
    let change = |record: &Record| Change {
        key: copy(record.key.as_deref()),
        value: Some(copy(record.value.as_deref())),
        condition: Some(Condition::Absent),
        deleted_at: None,
        ttl: ttl(record),
        timestamp_ms: Some(timestamp_ms),
    };
    records.map(change).collect()
}
