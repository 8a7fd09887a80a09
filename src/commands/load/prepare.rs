//! Asks the server for what a run needs: the collection, the limits, and a stream for batches.

use std::{path::Path, sync::Arc};

use prkdb_client::{
    BatchAnswers, BatchWriter, Client, ClientError, ErrorCode, Partitions, Purpose, WriterOptions,
    wire,
};
use prkdb_documents::failure::{Failure, Result};

use super::{
    args::BATCH_RECORDS_MAX,
    checkpoint::{self, State, Target},
    conditional::Puts,
    fingerprint::Input,
    history,
    job::{Job, Kind},
    lane::Cut,
    link::Link,
    pace::paced_count,
    pipeline::{Options, Stamps},
};
use crate::support::{
    output::readable_size,
    session::{self, Session},
};

/// Memory for incomplete batches of all lanes: with many partitions, batches are smaller.
pub(super) const OPEN_BYTES_MAX: u64 = 64 << 20;
/// Size of the headers of a batch and its message, which count against the server's limit.
pub(super) const MESSAGE_OVERHEAD: u64 = 1024;

/// The target, options and state of a run.
pub(crate) struct Prepared {
    /// Target of the records.
    pub link: Link,
    /// Options of the pipeline.
    pub options: Options,
    /// Checkpoint of an earlier run, or the first one of this run.
    pub state: Option<State>,
    /// `None` in a dry run.
    pub client: Option<Client>,
}

/// Prepares a run.
///
/// # Errors
/// 3 if the collection does not exist, 7 if a checkpoint does not match.
pub(crate) async fn prepare(session: &Session, job: &Job<'_>) -> Result<Prepared> {
    let mut options = options(session, job);
    if job.run.dry_run {
        return Ok(Prepared { link: Link::Dry, options, state: None, client: None });
    }
    let client = session.client().await?;
    let metadata = metadata(session, &client, job).await?;
    let client = client.with_deadline(session.deadline());
    let limits = metadata.limits.unwrap_or_default();
    limit(&mut options, &limits);
    options.has_default_ttl = (metadata.collections.iter())
        .any(|collection| collection.settings.is_some_and(|settings| settings.ttl_ms > 0));
    let partitions = client.partitions(&job.collection).await?;
    if let Kind::Puts { if_absent: true } = job.kind {
        let unlimited = client.with_deadline(None);
        let puts = Puts::new(unlimited, job.collection.clone(), partitions, &options)?;
        // The client divides each batch among the partitions.
        let bytes = job.run.batch_bytes.saturating_mul(job.sending.window.into());
        options.cut = Cut {
            records: (options.cut.records * options.window).min(paced_records(job, 1)?),
            bytes: usize::try_from(bytes.min(OPEN_BYTES_MAX)).unwrap_or(usize::MAX),
        };
        return Ok(Prepared { link: Link::Puts(puts), options, state: None, client: Some(client) });
    }
    let (partitions, count) = as_at_the_checkpoint(job, partitions)?;
    check_partition(job, partitions.count())?;
    let settings = partitions.collection().settings.unwrap_or_default();
    if partitions.has_client_partitioner() && settings.cleanup() == wire::Cleanup::Compact {
        // Only the size of its batch limits a record of a compacted Kafka topic.
        let most = limits.max_message_bytes.saturating_sub(MESSAGE_OVERHEAD);
        (options.max_key, options.max_value) =
            (options.max_key.max(most), options.max_value.max(most));
    }
    let bytes = batch_bytes(job, &limits, count)?;
    options.cut.bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    options.cut.records =
        batch_records(job, &limits, partitions.collection()).min(paced_records(job, count)?);
    let target =
        Target { partitions: count, ..target(&metadata, partitions.collection(), &options.cut) };
    let mut state = state(session, job, target)?;
    if let Some(state) = &mut state {
        let metadata = client.metadata(&[&job.collection]).await?;
        state.check_recovery(metadata.last_recovery)?;
    }
    let mut writer = WriterOptions { purpose: purpose(job.kind), ..WriterOptions::default() };
    if let Some(state) = &state {
        options.stamps = Stamps::Fixed(state.producer.timestamp_ms);
        if job.run.resume {
            writer.producer_id = Some(state.producer.id);
            let lanes = state.producer.lanes.iter();
            writer.sequences = lanes.map(|lane| (lane.partition, lane.sequence)).collect();
        }
    }
    let (writer, answers) = open_writer(session, &client, &job.collection, writer).await?;
    if let Some(State { producer, .. }) = &mut state {
        if job.run.resume {
            let client = client.with_deadline(session.deadline());
            let declared = history::declare(&client, &job.collection, producer, &writer);
            Box::pin(declared).await?;
        } else {
            producer.log_ends = history::log_ends(&client, &job.collection).await;
        }
    }
    Ok(Prepared {
        link: Link::Batches { writer, answers, partitions },
        options,
        state,
        client: Some(client),
    })
}

/// Returns the ranges by which an earlier run made its batches, and the number of partitions with which it began. It must
/// make the same batches again, whatever was split since; their refusals then lead it to the new ranges.
fn as_at_the_checkpoint(job: &Job<'_>, now: Arc<Partitions>) -> Result<(Arc<Partitions>, u32)> {
    let count = now.count();
    let Some(path) = job.run.checkpoint.as_ref().filter(|_| job.run.resume && now.has_ranges())
    else {
        return Ok((now, count));
    };
    let State { producer, target, .. } = checkpoint::read(path)?;
    let starts = producer
        .ranges
        .iter()
        .map(|(key, number)| (hex::decode(key).unwrap_or_default().into(), *number));
    let is_same =
        target.collection_id == now.collection().id && (1..=count).contains(&target.partitions);
    match now.with_range_starts(starts).filter(|_| is_same) {
        Some(then) => Ok((Arc::new(then), target.partitions)),
        None if is_same => Err(Failure::checkpoint_mismatch(
            "checkpoint: its key ranges do not match the collection".to_owned(),
        )
        .into()),
        // The comparison of the targets names the difference.
        None => Ok((now, count)),
    }
}

/// Returns the options of the pipeline, before the limits of the server are known.
pub(crate) fn options(session: &Session, job: &Job<'_>) -> Options {
    Options {
        input: job.input.name(),
        cut: Cut {
            records: usize::try_from(job.sending.batch_records).unwrap_or(usize::MAX),
            bytes: usize::try_from(job.run.batch_bytes).unwrap_or(usize::MAX),
        },
        window: usize::from(job.sending.window),
        rate: job.run.rate,
        stops_at_error: job.stops_at_error(),
        max_errors: job.run.max_errors,
        skip: job.run.skip,
        stamps: match job.kind {
            Kind::Puts { .. } => Stamps::Fixed(session.options.clock.now_ms()),
            Kind::Events { .. } => Stamps::Clock(Arc::clone(&session.options.clock)),
        },
        compression: job.sending.compression,
        linger: job.sending.linger.filter(|_| job.run.checkpoint.is_none()),
        // The largest limits that a node can have.
        max_key: 64 << 10,
        max_value: 16 << 20,
        names_partition: job.shape.partition.is_some(),
        has_default_ttl: false,
    }
}

pub(super) fn purpose(kind: Kind) -> Purpose {
    match kind {
        Kind::Puts { .. } => Purpose::Puts,
        Kind::Events { .. } => Purpose::Events,
    }
}

/// Returns the collection, and creates it if the options say so.
pub(super) async fn metadata(
    session: &Session,
    client: &Client,
    job: &Job<'_>,
) -> Result<wire::MetadataReply> {
    let create = match job.kind {
        Kind::Events { create, .. } => create,
        Kind::Puts { .. } => None,
    };
    let asked = client.metadata(&[&job.collection]).await;
    match (asked, create) {
        (Ok(metadata), _) => Ok(metadata),
        (Err(error), Some(partitions)) if is_missing(&error) => {
            create_collection(session, client, &job.collection, partitions).await?;
            let asked = client.metadata(&[&job.collection]).await;
            asked.map_err(|error| session::failure(&error).into())
        }
        (Err(error), None) if is_missing(&error) && matches!(job.kind, Kind::Events { .. }) => {
            Err(session::failure(&error).hint("pass --create to create the collection").into())
        }
        (Err(error), _) if error.code() == ErrorCode::PermissionDenied => {
            let for_write = client.partitions_to_write(&job.collection).await.err();
            Err(session::failure(&for_write.unwrap_or(error)).into())
        }
        (Err(error), _) => Err(session::failure(&error).into()),
    }
}

fn is_missing(error: &ClientError) -> bool {
    error.code().kind() == prkdb_client::ErrorKind::NotFound
}

/// Creates a collection with the default settings of `collection create`; another client may have created it first.
async fn create_collection(
    session: &Session,
    client: &Client,
    name: &str,
    partitions: u32,
) -> Result {
    let settings = wire::CollectionSettings { partitions, ..wire::CollectionSettings::default() };
    match session.writing(client.create_collection(name, settings)).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == ErrorCode::CollectionExists => Ok(()),
        Err(error) => Err(session::failure(&error).into()),
    }
}

/// Opens the stream for batches. The deadline only applies to this, not to the batches.
///
/// # Errors
/// 5 if it takes too long; else the answer of the server.
pub(crate) async fn open_writer(
    session: &Session,
    client: &Client,
    collection: &str,
    options: WriterOptions,
) -> Result<(BatchWriter, BatchAnswers)> {
    let unlimited = client.with_deadline(None);
    let opening = BatchWriter::open(&unlimited, collection, options);
    let opened = match session.timeout {
        None => opening.await,
        Some(timeout) => tokio::time::timeout(timeout, opening)
            .await
            .map_err(|_| session.deadline_passed("open a stream of batches"))?,
    };
    opened.map_err(|error| session::failure(&error).into())
}

/// Applies the limits of the server.
pub(crate) fn limit(options: &mut Options, limits: &wire::Limits) {
    if limits.max_key_bytes > 0 {
        options.max_key = limits.max_key_bytes;
    }
    if limits.max_value_bytes > 0 {
        options.max_value = limits.max_value_bytes;
    }
}

/// Refuses a partition that does not exist.
fn check_partition(job: &Job<'_>, partitions: u32) -> Result {
    match job.shape.partition {
        Some(named) if named >= partitions => {
            let message = format!(
                "partition {named} of collection '{}' does not exist: the partition count is {partitions}",
                job.collection
            );
            Err(Failure::of(ErrorCode::PartitionNotFound, message).into())
        }
        _ => Ok(()),
    }
}

fn batch_bytes(job: &Job<'_>, limits: &wire::Limits, partitions: u32) -> Result<u64> {
    let most = limits.max_message_bytes.saturating_sub(MESSAGE_OVERHEAD);
    if most > 0 && job.run.batch_bytes > most {
        let (asked, most) = (readable_size(job.run.batch_bytes), readable_size(most));
        let message = format!("--batch-bytes: {asked} exceeds the server's limit of {most}");
        return Err(Failure::usage(message).into());
    }
    Ok(job.run.batch_bytes.min(OPEN_BYTES_MAX / u64::from(partitions.max(1))))
}

/// Returns the largest number of records in a batch, which is smaller with a key index.
fn batch_records(job: &Job<'_>, limits: &wire::Limits, collection: &wire::Collection) -> usize {
    let settings = collection.settings.unwrap_or_default();
    let most = match (settings.key_index(), limits.max_keyed_batch_records) {
        (wire::KeyIndex::Off, _) => u32::MAX,
        (_, 0) => BATCH_RECORDS_MAX,
        (_, most) => most,
    };
    usize::try_from(job.sending.batch_records.min(most)).unwrap_or(usize::MAX)
}

/// Returns the largest batch that `--rate` allows. A resumed run must repeat the batches of the first run, whatever its own rate is.
fn paced_records(job: &Job<'_>, partitions: u32) -> Result<usize> {
    Ok(match (&job.run.checkpoint, job.run.rate) {
        (Some(path), _) if job.run.resume => {
            checkpoint::read(path)?.target.batch_records.max(1) as usize
        }
        (_, Some(rate)) => paced_count(rate, partitions),
        (_, None) => usize::MAX,
    })
}

fn target(metadata: &wire::MetadataReply, collection: &wire::Collection, cut: &Cut) -> Target {
    let settings = collection.settings.unwrap_or_default();
    Target {
        cluster_id: hex::encode(&metadata.cluster_id),
        collection: collection.name.clone(),
        collection_id: collection.id,
        partitions: settings.partitions,
        partitioner: settings.partitioner,
        batch_records: u32::try_from(cut.records).unwrap_or(u32::MAX),
        batch_bytes: u64::try_from(cut.bytes).unwrap_or(u64::MAX),
    }
}

/// Returns the state from the checkpoint, or a new one.
fn state(session: &Session, job: &Job<'_>, target: Target) -> Result<Option<State>> {
    let Some(path) = &job.run.checkpoint else { return Ok(None) };
    let input = Input::of(&job.input.file, job.parsing.has_lines())?;
    let fingerprint = serde_json::Value::from(job.fingerprint());
    if job.run.resume {
        let state = checkpoint::read(path)?;
        state.check(&input, &target, &fingerprint)?;
        return Ok(Some(state));
    }
    if Path::new(path).exists() {
        let message = format!("checkpoint {}: exists already", path.display());
        return Err(Failure::checkpoint_mismatch(message)
            .hint("continue with --resume, or remove the file to start again")
            .into());
    }
    let now_ms = session.options.clock.now_ms();
    Ok(Some(State::new(&input, target, fingerprint, now_ms)))
}
