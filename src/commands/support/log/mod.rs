//! Reads the log of a collection between known offsets, for `diff`, `revert` and `get --history`.

mod holes;

use std::ops::Range;

use prkdb_client::{Client, Consumer, ConsumerOptions, FetchedBatch, StartAt, wire};
use prkdb_documents::failure::Result;
use prkdb_types::{
    RecordView,
    headers::{self, Operation, Ttl},
};

pub(crate) use self::holes::Holes;
use super::{output::Cell, progress::Progress, session::Session, writer::Writer};

/// The offsets that a partition has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
    pub(crate) start: u64,
    /// The offset after the last readable record.
    pub(crate) end: u64,
    /// The number of further offsets, which an open transaction keeps from readers.
    pub(crate) held: u64,
}

/// The identity, the settings and the offsets of a collection at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(crate) cluster_id: Vec<u8>,
    pub(crate) last_recovery: u64,
    pub(crate) collection: wire::Collection,
    /// By partition.
    pub(crate) bounds: Vec<Bounds>,
    /// The offsets that never had a record. Those of one partition are in ascending order.
    pub(crate) gaps: Vec<wire::Gap>,
}

/// A partition, and the offsets to read there.
pub(crate) type Span = (u32, Range<u64>);

impl State {
    /// Requests the current state. The timeout of the session applies to the requests.
    ///
    /// # Errors
    /// 3 if the collection does not exist.
    pub(crate) async fn of(session: &Session, client: &Client, name: &str) -> Result<Self> {
        let client = client.with_deadline(session.deadline());
        let metadata = client.metadata(&[name]).await?;
        let request = wire::ListOffsetsRequest {
            collection: name.to_owned(),
            items: Vec::new(),
            with_gaps: true,
        };
        let wire::ListOffsetsReply { items: mut offsets, gaps } =
            client.list_offsets_with(request).await?;
        offsets.sort_unstable_by_key(|it| it.partition);
        let bounds =
            offsets.iter().map(|it| Bounds { start: it.log_start, end: it.log_end, held: it.held });
        Ok(Self {
            cluster_id: Vec::from(metadata.cluster_id),
            last_recovery: metadata.last_recovery,
            collection: metadata.collections.into_iter().next().unwrap_or_default(),
            bounds: bounds.collect(),
            gaps,
        })
    }

    pub(crate) fn settings(&self) -> wire::CollectionSettings {
        self.collection.settings.unwrap_or_default()
    }

    pub(crate) fn has_key_index(&self) -> bool {
        self.settings().key_index() != wire::KeyIndex::Off
    }

    pub(crate) fn is_compacted(&self) -> bool {
        self.settings().cleanup() == wire::Cleanup::Compact
    }

    pub(crate) fn is_same_collection(&self, other: &Self) -> bool {
        self.cluster_id == other.cluster_id && self.collection.id == other.collection.id
    }

    /// Returns whether the collection is the same, and was neither altered, split nor recovered in between.
    pub(crate) fn has_same_definition(&self, other: &Self) -> bool {
        self.is_same_collection(other)
            && (self.last_recovery, self.collection.version)
                == (other.last_recovery, other.collection.version)
            && self.bounds.len() == other.bounds.len()
    }

    /// Returns all readable offsets.
    pub(crate) fn spans(&self) -> Vec<Span> {
        (0..).zip(&self.bounds).map(|(number, it)| (number, it.start..it.end)).collect()
    }
}

/// A record, with the properties of its batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entry<'a> {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) timestamp_ms: i64,
    /// Empty for a record without a key.
    pub(crate) key: &'a [u8],
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) writer: Option<Writer>,
    /// The producer ID. A writer can have several, each with its own sequences.
    pub(crate) lane: i64,
    /// It is the first record that its producer has written to this partition.
    pub(crate) is_first_of_producer: bool,
    /// Why the node has written this tombstone.
    pub(crate) operation: Option<Operation>,
    pub(crate) ttl: Option<Ttl>,
    /// All headers except for the time to live.
    pub(crate) headers: Vec<(&'a str, Option<&'a [u8]>)>,
}

impl<'a> Entry<'a> {
    fn of(batch: &FetchedBatch, record: &RecordView<'a>) -> Self {
        let header = batch.batch.header();
        let writer = u64::try_from(header.producer_id).ok().map(Writer::of);
        let is_first_batch = header.producer_epoch == 0 && header.base_sequence == 0;
        Self {
            partition: batch.partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key.unwrap_or_default(),
            value: record.value,
            writer,
            lane: header.producer_id,
            is_first_of_producer: is_first_batch && record.offset == batch.batch.base_offset(),
            // A client that copies such a tombstone with its header writes an ordinary deletion.
            operation: Operation::of(record).filter(|_| writer.is_none()),
            ttl: headers::ttl(record).ok().flatten(),
            headers: record.headers().filter(|(name, _)| *name != headers::TTL_MS).collect(),
        }
    }

    pub(crate) fn value_cell(&self) -> Cell {
        self.value.map_or(Cell::Absent, |value| Cell::Bytes(value.to_vec()))
    }

    pub(crate) fn writer_cell(&self) -> Cell {
        self.writer.map_or(Cell::Absent, |writer| Cell::Text(writer.to_string()))
    }
}

/// Opens a consumer of some spans; `None` if they are all empty.
///
/// # Errors
/// 1 if the first offsets were removed meanwhile, 3 if the collection does not exist.
pub(crate) async fn consumer(
    session: &Session,
    client: &Client,
    name: &str,
    spans: &[Span],
) -> Result<Option<Consumer>> {
    let spans = || spans.iter().filter(|(_, offsets)| !offsets.is_empty());
    if spans().next().is_none() {
        return Ok(None);
    }
    let options = ConsumerOptions {
        partitions: spans().map(|(number, it)| (*number, StartAt::Offset(it.start))).collect(),
        until: spans().map(|(number, it)| (*number, it.end)).collect(),
        ..ConsumerOptions::default()
    };
    let client = client.with_deadline(session.deadline());
    Ok(Some(Box::pin(Consumer::open(&client, name, options)).await?))
}

/// Reads the records of each key in order. It skips records that are removed meanwhile, so they appear as [`Holes`].
pub(crate) struct Reader {
    consumer: Option<Consumer>,
    progress: Progress,
    /// The next offset of each partition, for the progress.
    next: Vec<u64>,
}

impl Reader {
    /// Starts to read. With a `task`, a terminal shows the progress.
    ///
    /// # Errors
    /// As [`consumer`].
    pub(crate) async fn open(
        session: &Session,
        client: &Client,
        name: &str,
        spans: &[Span],
        task: Option<&'static str>,
    ) -> Result<Self> {
        let consumer = consumer(session, client, name, spans).await?.map(Consumer::skip_trimmed);
        let total = spans
            .iter()
            .map(|(_, it)| it.end.saturating_sub(it.start))
            .fold(0, u64::saturating_add);
        let is_shown = session.stderr.has_progress && task.is_some();
        let progress = Progress::of_task(is_shown, task.unwrap_or_default(), total);
        let mut next =
            vec![0; spans.iter().map(|(number, _)| *number as usize + 1).max().unwrap_or(0)];
        for (number, offsets) in spans {
            next.get_mut(*number as usize).into_iter().for_each(|it| *it = offsets.start);
        }
        Ok(Self { consumer, progress, next })
    }

    /// Passes the records of the next batch to `visit`. Returns `false` at the end.
    ///
    /// # Errors
    /// The errors of `visit` and of the node.
    pub(crate) async fn next(
        &mut self,
        mut visit: impl FnMut(&Entry<'_>) -> Result,
    ) -> Result<bool> {
        let Some(consumer) = &mut self.consumer else { return Ok(false) };
        let Some(batch) = consumer.next_batch().await? else {
            return Ok(false);
        };
        for record in batch.records() {
            visit(&Entry::of(&batch, &record?))?;
        }
        if let Some(next) = self.next.get_mut(batch.partition as usize) {
            let before = std::mem::replace(next, batch.next_offset());
            self.progress.advance(batch.next_offset().saturating_sub(before));
        }
        // A signal is noticed only when this task yields.
        tokio::task::coop::consume_budget().await;
        Ok(true)
    }
}
