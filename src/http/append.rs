//! Appends records: the body as one, or one for each line of JSON.
//!
//! All lines are checked before any is sent, and the records of a partition travel as one batch.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    num::NonZeroU32,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
};

use prkdb_client::{
    BatchAnswer, BatchAnswers, BatchWriter, ClientError, Partitions, Purpose, WriterOptions, wire,
};
use prkdb_documents::{
    client_error,
    envelope::Record,
    failure::{Failure, Outcome},
    json_lines::{LineFormat, ObjectFields},
    placement::KeyRule,
    records::{OFFSETS, offset_row},
    timestamp::TimestampFormat,
};
use prkdb_node::{context::Admission, security::Action};
use prkdb_types::{
    Compression, ErrorCode,
    batch::{self, BatchBuilder, CheckedBatch, InputError, KeyRules, Keyless},
    limits::MAX_KEYED_BATCH_RECORDS,
};

use super::{Call, Result, limits::CALLS_MAX, reply::invalid};

/// Records of one request: they may all belong into one batch.
const RECORDS_MAX: usize = MAX_KEYED_BATCH_RECORDS as usize;

type Writer = (BatchWriter, BatchAnswers);

/// Idle writers, by the id and the name of their collection. Each is a producer that shards remember for days, so
/// requests reuse them.
#[derive(Default)]
pub(super) struct Writers {
    idle: Mutex<VecDeque<((u32, String), Writer)>>,
    /// Spreads requests with records without a key over the partitions.
    turn: AtomicU32,
}

impl Writers {
    fn idle(&self) -> MutexGuard<'_, VecDeque<((u32, String), Writer)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, collection: &(u32, String)) -> Option<Writer> {
        let mut idle = self.idle();
        let at = idle.iter().position(|(of, _)| of == collection)?;
        Some(idle.remove(at)?.1)
    }

    fn keep(&self, collection: (u32, String), writer: Writer) {
        let mut idle = self.idle();
        idle.push_front((collection, writer));
        idle.truncate(CALLS_MAX);
    }
}

/// A record, with its line in the body and its partition.
struct Line {
    number: usize,
    record: Record,
    partition: u32,
    /// Known once it is appended.
    offset: Option<u64>,
}

pub(super) async fn append(call: Call) -> Result {
    let mut lines = read(&call)?;
    let mut partitions = partitions(&call).await?;
    let writers = &call.connected.writers;
    let keyless = writers.turn.fetch_add(1, Ordering::Relaxed) % partitions.count();
    for line in &mut lines {
        let placed = place(&call, &partitions, &line.record, keyless);
        line.partition = placed.map_err(|error| {
            client_error::failure(&error).context(format!("line {}", line.number))
        })?;
    }
    check_copies(&partitions, &lines)?;
    let collection = (partitions.collection().id, call.name.clone());
    let mut writer = match writers.take(&collection) {
        Some(writer) if writer.0.slot(0).await.is_ok() => writer,
        _ => {
            let options = WriterOptions { purpose: Purpose::Events, ..Default::default() };
            BatchWriter::open(call.client(), &call.name, options).await?
        }
    };
    let now_ms = call.api.node.clock().wall_ms();
    while lines.iter().any(|line| line.offset.is_none()) {
        let sent = send(&writer.0, &partitions, &lines, now_ms).await?;
        let errors = acknowledged(&mut writer.1, sent, &mut lines).await;
        let Some((_, worst)) = errors.iter().max_by_key(|(_, error)| is_unknown(error)) else {
            continue;
        };
        let after_splits = follow_splits(&writer.0, &partitions, &errors, &mut lines);
        partitions = after_splits.ok_or_else(|| failure(worst, &lines))?;
    }
    writers.keep(collection, writer);
    let rows = lines.into_iter().map(|Line { record, partition, offset, .. }| {
        offset_row(
            partition,
            offset.unwrap_or_default(),
            record.timestamp_ms.unwrap_or(now_ms),
            record.key,
        )
    });
    Ok(call.done(&OFFSETS.document(rows)))
}

/// Refuses a copied record that is not in the partition that later writes of its key will use.
fn check_copies(partitions: &Partitions, lines: &[Line]) -> Result<()> {
    let mut copied =
        lines.iter().filter(|line| line.record.is_printed && !partitions.has_client_partitioner());
    let is_misplaced = |line: &&Line| {
        line.record.key.as_ref().is_some_and(|key| partitions.of(key) != line.partition)
    };
    let Some(Line { number, partition, .. }) = copied.find(is_misplaced) else { return Ok(()) };
    let message = format!(
        "line {number} is for partition {partition}, but its key belongs to another partition; nothing was appended"
    );
    let hint = "remove the field \"partition\" to place records by key, or the field \"schema\" to keep their partitions";
    Err(invalid(message).hint(hint).into())
}

fn read(call: &Call) -> Result<Vec<Line>> {
    let (key, partition) = (call.query.bytes("key"), call.query.get("partition")?);
    let line = |number, mut record: Record| {
        record.key = record.key.or_else(|| key.clone());
        if partition.is_some() && (record.is_printed || record.partition.is_none()) {
            (record.partition, record.is_printed) = (partition, false);
        }
        Line { number, record, partition: 0, offset: None }
    };
    if !call.has_json_lines() {
        call.query
            .only(&["key", "partition", "create"], "a body that is not application/x-ndjson")?;
        return Ok(vec![line(1, Record::event(call.body.to_vec()))]);
    }
    let (key_field, timestamp) = (call.query.get("key_field")?, call.query.get("timestamp_field")?);
    let format = match (key_field, timestamp) {
        (None, None) => LineFormat::Events(TimestampFormat::Auto),
        (key, timestamp) => {
            LineFormat::Objects(ObjectFields { key, timestamp, ..Default::default() })
        }
    };
    let hint = "; with ?key_field=F each line is a value, under the key in its field F";
    let mut lines = Vec::new();
    for (number, text) in (1..).zip(call.text_body().split(|byte| *byte == b'\n')) {
        if text.trim_ascii().is_empty() {
            continue;
        }
        if lines.len() == RECORDS_MAX {
            let message = format!("a request appends at most {RECORDS_MAX} records (http-records)");
            return Err(Failure::of(ErrorCode::MessageTooLarge, message).into());
        }
        let mut record = format.parse(text, hint).map_err(|why| {
            invalid(format!("line {number}: {why}; nothing was appended"))
                .hint("each line is {\"key\": …, \"value\": …}; curl keeps line breaks with --data-binary")
        })?;
        record.override_default_ttl();
        lines.push(line(number, record));
    }
    Ok(lines)
}

/// Returns the partitions that the client remembers, if the caller may write to them and the collection has not changed since.
async fn known_partitions(call: &Call) -> Option<Arc<Partitions>> {
    let known = call.client().known_partitions(&call.name)?;
    // Without a leader, the check would only delay the request that follows it.
    call.api.node.leader_of_shard(0)?;
    // The context has no name, so only the request that follows a refusal is audited.
    let context = Admission::of_node(&call.api.node).admit(call.caller.clone(), None, None);
    let route = context.current_route(Action::Write, &call.name).await.ok()?;
    let (now, then) = (&route.collection, known.collection());
    ((now.id, now.version) == (then.id, then.version)).then_some(known)
}

async fn partitions(call: &Call) -> Result<Arc<Partitions>> {
    let create = call.query.get::<NonZeroU32>("create")?;
    if let Some(known) = known_partitions(call).await {
        return Ok(known);
    }
    match call.client().partitions_to_write(&call.name).await {
        Err(error) if error.code() == ErrorCode::CollectionNotFound => {
            let hint = "add ?create=N to create it with N partitions";
            let count = create.ok_or_else(|| client_error::failure(&error).hint(hint))?;
            call.client().ensure_collection(&call.name, count.get()).await?;
            Ok(call.client().partitions_to_write(&call.name).await?)
        }
        found => Ok(found?),
    }
}

fn is_keyed(partitions: &Partitions) -> bool {
    partitions.collection().settings.unwrap_or_default().key_index() != wire::KeyIndex::Off
}

/// Checks a record, and returns its partition.
fn place(
    call: &Call,
    partitions: &Partitions,
    record: &Record,
    keyless: u32,
) -> std::result::Result<u32, ClientError> {
    let config = call.api.node.config();
    let rule = KeyRule::of(partitions);
    // A partition that the client has chosen itself is binding, as `produce --partition` is.
    let follows_key = record.is_printed && record.is_placed_by_key(rule);
    let partition = record
        .partition
        .filter(|_| !follows_key)
        .or(record.key.as_ref().map(|key| partitions.of(key)))
        .unwrap_or(keyless);
    if partition >= partitions.count() {
        let message = format!("collection '{}' has no partition {partition}", call.name);
        return Err(ClientError::Request { code: ErrorCode::PartitionNotFound, message });
    }
    batch::check_value(record.value.as_ref().map_or(0, Vec::len), config.max_value)?;
    if let Some(key) = &record.key {
        batch::check_key(
            key,
            prkdb_types::limits::key_limit(config.max_key, record.value.is_some()),
        )?;
        if rule.requires_own_partition {
            batch::check_partition(partition, partitions.of(key))?;
        }
    }
    Ok(partition)
}

/// Builds and checks a batch for each partition with lines to append, and then sends them. Returns their number.
async fn send(
    writer: &BatchWriter,
    partitions: &Partitions,
    lines: &[Line],
    now_ms: i64,
) -> std::result::Result<usize, ClientError> {
    let mut by_partition: BTreeMap<u32, Vec<&Record>> = BTreeMap::new();
    lines
        .iter()
        .filter(|line| line.offset.is_none())
        .for_each(|line| by_partition.entry(line.partition).or_default().push(&line.record));
    // A message has some bytes besides its batch.
    let bytes_max = usize::try_from(writer.limits().max_message_bytes)
        .unwrap_or(usize::MAX)
        .saturating_sub(1024);
    let mut batches = Vec::new();
    for (number, records) in by_partition {
        let slot = writer.slot(number).await?;
        let mut builder = BatchBuilder::new(slot.stamp(), Compression::None);
        for Record { key, value, headers, timestamp_ms, .. } in records {
            let headers: Vec<(&str, Option<&[u8]>)> =
                headers.iter().map(|(name, value)| (&**name, value.as_deref())).collect();
            let pushed = builder.push_with(
                timestamp_ms.unwrap_or(now_ms),
                key.as_deref(),
                value.as_deref(),
                &headers,
            );
            pushed.map_err(InputError::from)?;
            if builder.len_bytes() > bytes_max {
                let message = format!(
                    "the records of partition {number} have more than {bytes_max} bytes (max-message)"
                );
                return Err(ClientError::Request { code: ErrorCode::MessageTooLarge, message });
            }
        }
        let (count, bytes) = (builder.count(), builder.finish_bytes().map_err(InputError::from)?);
        // Sizes and partitions are checked already. This finds reserved headers and wrong times.
        let rules = KeyRules {
            bytes_max,
            value_bytes_max: bytes_max,
            records_max: MAX_KEYED_BATCH_RECORDS,
            decompressed_bytes_max: bytes_max,
            number,
            partition_of: &|_| number,
            keyless: Keyless::Allowed,
        };
        CheckedBatch::check(bytes.clone(), is_keyed(partitions).then_some(&rules))?;
        batches.push((slot, bytes, count));
    }
    let sent = batches.len();
    for (slot, bytes, count) in batches {
        slot.send(bytes, count, 0).map_err(|error| ClientError::UnknownOutcome {
            operation: "append",
            reason: error.to_string(),
        })?;
    }
    Ok(sent)
}

/// Waits for the answers to all batches, and gives the appended lines their offsets. Returns the failures, by partition.
async fn acknowledged(
    answers: &mut BatchAnswers,
    sent: usize,
    lines: &mut [Line],
) -> Vec<(u32, ClientError)> {
    let (mut offsets, mut errors) = (BTreeMap::new(), Vec::new());
    for _ in 0..sent {
        match answers.next_ack().await {
            Some(BatchAnswer::Acked(acked)) => {
                offsets.insert(acked.partition, acked.base_offset..);
            }
            Some(BatchAnswer::Failed(failed)) => errors.push((failed.partition, failed.error)),
            Some(BatchAnswer::NotApplied(batch)) => {
                errors.push((batch.partition, ClientError::Halted { partition: batch.partition }));
            }
            None => errors.push((
                0,
                ClientError::UnknownOutcome { operation: "append", reason: "no answer".to_owned() },
            )),
        }
    }
    for line in lines.iter_mut().filter(|line| line.offset.is_none()) {
        line.offset = offsets.get_mut(&line.partition).and_then(Iterator::next);
    }
    errors
}

/// If splits have caused all failures, gives the refused lines their new partitions, and returns the new ranges.
fn follow_splits(
    writer: &BatchWriter,
    before: &Partitions,
    errors: &[(u32, ClientError)],
    lines: &mut [Line],
) -> Option<Arc<Partitions>> {
    let now = writer.ranges_after_split().filter(|now| now.count() > before.count())?;
    for (partition, error) in errors {
        (error.code() == ErrorCode::WrongPartition).then(|| writer.resume(*partition).ok())??;
    }
    for line in lines.iter_mut().filter(|line| line.offset.is_none()) {
        line.partition = line.record.key.as_ref().map_or(line.partition, |key| now.of(key));
    }
    Some(now)
}

fn is_unknown(error: &ClientError) -> bool {
    error.outcome() != Some(prkdb_client::Outcome::NotApplied)
}

/// Returns the failure of a request in which a batch has failed.
fn failure(error: &ClientError, lines: &[Line]) -> super::reply::Error {
    let appended = lines.iter().filter(|line| line.offset.is_some());
    let appended: BTreeSet<u32> = appended.map(|line| line.partition).collect();
    if appended.is_empty() {
        return error.clone().into();
    }
    Failure::of(
        ErrorCode::UnknownOutcome,
        format!("records were appended to some partitions, and other partitions failed: {error}"),
    )
    .outcome(Outcome::Unknown)
    .details(serde_json::json!({ "appended_partitions": appended }))
    .into()
}
