//! Deletes all keys that a scan finds, in batches.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use prkdb_client::{ClientError, Purpose, Scan, ScanStream, WriterOptions};
use prkdb_documents::failure::{Failure, Outcome, Result, Stop};
use prkdb_types::Compression;
use tokio::sync::mpsc;

use super::{
    args::BATCH_RECORDS_MAX,
    lane::Cut,
    link::Link,
    pipeline::{Options, Pipeline, Stamps},
    prepare::{limit, open_writer},
    read::{InputPosition, Item, Record},
    source::{Chunk, Source},
};
use crate::{
    delete::midway,
    support::{
        output::Object,
        progress::Progress,
        runtime::{Signals, runtime},
        session::{self, Session},
        writer::Writer,
    },
};

/// Number of keys that the scan passes on at once.
const CHUNK_KEYS: usize = 1000;
/// Length of the queue between scan and deletion.
const CHUNKS: usize = 4;
/// Largest size of a batch.
const BATCH_BYTES: usize = 1 << 20;
/// Unacknowledged batches for each partition.
const WINDOW: usize = 8;
/// Time for unacknowledged batches after an interrupt.
const DRAIN: Duration = Duration::from_secs(5);

/// The result of a deletion.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deleted {
    pub(crate) count: u64,
    pub(crate) writer: Option<Writer>,
    pub(crate) is_revertible: bool,
}

/// Deletes the keys that a scan finds.
///
/// # Errors
/// 8 if an error follows after some keys were deleted; 130 or 143 after a signal, with the number of deleted keys.
pub(crate) fn delete_found(session: &Session, collection: &str, scan: Scan) -> Result<Deleted> {
    runtime()?.block_on(async {
        let mut signals = Signals::new()?;
        let prepared = tokio::select! {
            prepared = prepare(session, collection, scan) => prepared?,
            code = signals.next() => return Err(Stop::Quiet(code)),
        };
        let Prepared { mut pipeline, rows, follows_values } = prepared;
        let ended = Box::pin(run(&mut pipeline, rows, follows_values, signals)).await;
        let (count, writer) = (pipeline.tally.written, pipeline.tally.writer);
        match ended {
            Ok(()) => {
                Ok(Deleted { count, writer, is_revertible: pipeline.revertible_writer().is_some() })
            }
            Err(Stop::Failed(failure)) => {
                let mut details = Object::default();
                details.add("deleted", count).add("writer", writer);
                Err(failure.details(details.into()).into())
            }
            Err(stop) => Err(stop),
        }
    })
}

struct Prepared {
    pipeline: Pipeline<'static>,
    rows: ScanStream,
    /// Producers choose the partitions, so a tombstone must go to the partition of its value.
    follows_values: bool,
}

async fn prepare(session: &Session, collection: &str, scan: Scan) -> Result<Prepared> {
    let failed = |error: ClientError| session::failure(&error);
    let client = session.streaming_client().await?;
    let partitions = client.partitions(collection).await.map_err(failed)?;
    let writer = WriterOptions { purpose: Purpose::Puts, ..WriterOptions::default() };
    let (writer, answers) = open_writer(session, &client, collection, writer).await?;
    let records = usize::try_from(BATCH_RECORDS_MAX).unwrap_or(usize::MAX);
    let mut options = Options {
        input: format!("collection '{collection}'"),
        cut: Cut { records, bytes: BATCH_BYTES },
        window: WINDOW,
        rate: None,
        stops_at_error: true,
        max_errors: 0,
        skip: 0,
        stamps: Stamps::Fixed(session.options.clock.now_ms()),
        compression: Compression::None,
        linger: None,
        max_key: u64::MAX,
        max_value: u64::MAX,
        names_partition: false,
        has_default_ttl: false,
    };
    limit(&mut options, &writer.limits());
    let follows_values = partitions.has_client_partitioner();
    let link = Link::Batches { writer, answers, partitions };
    let progress = Progress::new(session.stderr.has_progress, None);
    let rows = client.scan(scan.keys_only()).await.map_err(failed)?;
    Ok(Prepared { pipeline: Pipeline::new(link, options, progress), rows, follows_values })
}

async fn run(
    pipeline: &mut Pipeline<'_>,
    rows: ScanStream,
    follows_values: bool,
    mut signals: Signals,
) -> Result {
    let (sender, chunks) = mpsc::channel(CHUNKS);
    let reading = tokio::spawn(read(rows, follows_values, sender));
    let skipped = Arc::new(AtomicU64::new(0));
    let mut source = Source {
        chunks,
        skipped,
        records: Arc::default(),
        findings: Arc::default(),
        header_row: None,
        notices: Vec::new(),
        size: None,
        is_live: false,
    };
    let ended = tokio::select! {
        ended = pipeline.run(&mut source) => ended,
        code = signals.next() => {
            drain(pipeline).await;
            let deleted = pipeline.tally.written;
            let message = match pipeline.unanswered() {
                0 => format!("interrupted; {deleted} deleted"),
                sent => format!("interrupted; {deleted} deleted, and {sent} more may be deleted"),
            };
            let failure = Failure::interrupted(code, message);
            return Err(doubted(failure, pipeline).into());
        }
    };
    drop(source);
    match ended {
        Err(Stop::Failed(failure)) => {
            drain(pipeline).await;
            return Err(midway(doubted(*failure, pipeline), pipeline.tally.written).into());
        }
        Err(stop) => return Err(stop),
        Ok(()) => {}
    }
    let deleted = pipeline.tally.written;
    if let Some((_, message)) = &pipeline.tally.first_error {
        return Err(midway(Failure::rejected(message.clone()), deleted).into());
    }
    match reading.await {
        Ok(Err(error)) => Err(midway(session::failure(&error), deleted).into()),
        _ => Ok(()),
    }
}

/// Waits for unacknowledged batches, to know how many keys were deleted.
async fn drain(pipeline: &mut Pipeline<'_>) {
    // Further failures change nothing.
    let _drained = pipeline.drain(DRAIN).await;
}

/// Adds to an error that more keys may be deleted than were counted.
fn doubted(failure: Failure, pipeline: &Pipeline<'_>) -> Failure {
    if pipeline.unanswered() > 0 { failure.outcome(Outcome::Unknown) } else { failure }
}

/// Reads the keys of a scan, until the receiver ends.
async fn read(
    mut rows: ScanStream,
    follows_values: bool,
    sender: mpsc::Sender<Chunk>,
) -> std::result::Result<(), ClientError> {
    let mut place = InputPosition::default();
    let mut chunk = Vec::with_capacity(CHUNK_KEYS);
    while let Some(row) = rows.next_row().await? {
        let start = place;
        place = InputPosition {
            offset: start.offset + 1,
            record: start.record + 1,
            line: start.line + 1,
        };
        let partition = follows_values.then_some(row.partition);
        let record = Record { key: Some(row.key.to_vec()), partition, ..Record::default() };
        chunk.push(Item { start, end: place, content: Ok(record), raw: Vec::new() });
        if chunk.len() == CHUNK_KEYS {
            let full = std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_KEYS));
            if sender.send(Ok(full)).await.is_err() {
                return Ok(());
            }
        }
    }
    // This fails if the run has ended.
    let _sent = sender.send(Ok(chunk)).await;
    Ok(())
}
