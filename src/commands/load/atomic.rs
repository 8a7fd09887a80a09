//! `batch-put --atomic`: reads the whole input, and writes it in one transaction if all conditions hold.

use std::{cell::Cell, collections::BTreeMap, ffi::OsStr, sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use prkdb_client::{
    Client, ClientError, ErrorCode, Isolation, Transaction, TransactionOptions, Ttl, wire,
};
use prkdb_documents::{
    envelope::ttl_header,
    escape::escape_bytes,
    failure::{Failure, Outcome, Result, Stop},
};
use prkdb_types::{headers::TTL_MS, limits::MAX_TRANSACTION_WRITES};
use tokio::time::{Instant, sleep};

use super::{
    checkpoint::Rejected,
    conditional::pin_writer,
    end::{End, conclude},
    intake::excess,
    job::{Job, Kind},
    prepare::{MESSAGE_OVERHEAD, metadata},
    read::{InputPosition, Record},
    report::Tally,
    run::open_rejects,
    source::Source,
};
use crate::support::{
    input::{self, Encoding},
    output::{Object, readable_size},
    runtime::Signals,
    session::{self, Session},
    writer::Writer,
};

/// The number of keys that a node reads in one request.
const READ_KEYS_MAX: usize = 4096;
/// Largest size of the sequence number of a partition in a commit.
const SEQUENCE_BYTES: usize = 16;
/// First and longest pause after a conflict.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));
const NOTHING_WRITTEN: &str = "nothing was written";
const COMMIT_SENT: &str = "the commit was sent, so either all records are stored or none";
const REPEAT_HINT: &str = "the commit may still be applied. A repetition applies it at most once only with --if-version for a key that it writes; \
    exit code 7 can then mean that this attempt was applied";

/// The version that a key must have.
#[derive(Clone, Debug)]
pub(crate) struct Condition {
    key: Bytes,
    /// `None` if the key must not exist.
    version: Option<u64>,
}

impl Condition {
    pub(super) fn new(key: Bytes, version: Option<u64>) -> Self {
        Self { key, version }
    }

    /// Parses the values of `--if-version`.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn parse(key: &OsStr, version: &OsStr) -> Result<Self> {
        let key = Bytes::from(input::key(key, Encoding::default())?);
        let text = version.to_string_lossy();
        if text == "absent" {
            return Ok(Self { key, version: None });
        }
        let Ok(version) = text.parse() else {
            let message = format!(
                "--if-version {}: '{text}' is not a version or 'absent'",
                escape_bytes(&key)
            );
            let hint = "read the version with: prkdb get KEY --columns version";
            return Err(Failure::usage(message).hint(hint).into());
        };
        Ok(Self { key, version: Some(version) })
    }

    /// Returns why the condition does not hold for a key with this version.
    fn violation(&self, found: Option<u64>) -> Option<String> {
        let why = match (found, self.version) {
            (Some(found), Some(wanted)) if found != wanted => {
                format!("has version {found}, not {wanted}")
            }
            (Some(found), None) => format!("already exists, with version {found}"),
            (None, Some(wanted)) => format!("does not exist, but must have version {wanted}"),
            _ => return None,
        };
        Some(format!("key '{}' {why}", escape_bytes(&self.key)))
    }
}

/// The writes of the transaction, within the limits of the node.
pub(super) struct Changes {
    /// The last value of each key; `None` deletes the key.
    values: BTreeMap<Bytes, Option<Bytes>>,
    /// The size of the commit so far.
    bytes: usize,
    limits: wire::Limits,
    default_ttl: Ttl,
    origin: Origin,
}

/// Where the changes come from, for the error if they are too large.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    Input,
    /// The plan of `--sync`, whose input must not be split.
    Plan,
}

/// Returns the size of a field in a message.
fn field_bytes(length: usize) -> usize {
    1 + prost::length_delimiter_len(length) + length
}

fn change_bytes(key: &[u8], value: Option<&Bytes>) -> usize {
    field_bytes(field_bytes(key.len()) + value.map_or(0, |value| field_bytes(value.len())))
}

impl Changes {
    /// Refuses a collection that a transaction cannot write. The result must not depend on the keys, or a script would fail only
    /// for some inputs.
    pub(super) fn new(
        metadata: wire::MetadataReply,
        conditions: &[Condition],
        origin: Origin,
    ) -> Result<Self> {
        let collection = metadata.collections.into_iter().next().unwrap_or_default();
        let (name, settings) = (&collection.name, collection.settings.unwrap_or_default());
        if settings.key_index() == wire::KeyIndex::Off {
            let message = format!("--atomic: collection '{name}' has no key index");
            let hint = "use a collection that was created without --no-index";
            return Err(Failure::of(ErrorCode::InvalidArgument, message).hint(hint).into());
        }
        let shard = collection.partitions.first().map(|place| place.shard);
        if collection.partitions.iter().any(|place| Some(place.shard) != shard) {
            let message = format!(
                "--atomic: collection '{name}' is in several shards, but a transaction covers one shard"
            );
            let hint =
                "use a collection that was created with: prkdb collection create NAME --colocate";
            return Err(Failure::of(ErrorCode::CrossShard, message).hint(hint).into());
        }
        let reads: usize =
            conditions.iter().map(|condition| field_bytes(condition.key.len())).sum();
        Ok(Self {
            values: BTreeMap::new(),
            bytes: reads + collection.partitions.len() * SEQUENCE_BYTES,
            limits: metadata.limits.unwrap_or_default(),
            default_ttl: if settings.ttl_ms == 0 { Ttl::Never } else { Ttl::Ms(settings.ttl_ms) },
            origin,
        })
    }

    /// Returns why a transaction cannot store a record as it is.
    fn refusal(&self, record: &Record) -> Option<String> {
        let keeps_default = match record.headers.iter().rfind(|(name, _)| name == TTL_MS) {
            Some(own) => *own == ttl_header(self.default_ttl),
            None => !record.is_lasting || self.default_ttl == Ttl::Never,
        };
        if record.value.is_some() && !keeps_default {
            return Some("the record needs another time to live than the collection's default, which --atomic cannot set; remove its ttl_ms to use the default".to_owned());
        }
        if record.headers.iter().any(|(name, _)| !name.starts_with("prkdb.")) {
            return Some("the record has headers, which --atomic cannot store".to_owned());
        }
        excess(record, self.limits.max_key_bytes, self.limits.max_value_bytes)
    }

    pub(super) fn add(&mut self, key: &Bytes, value: Option<Bytes>) -> Result {
        self.bytes += change_bytes(key, value.as_ref());
        if let Some(replaced) = self.values.insert(key.clone(), value) {
            self.bytes -= change_bytes(key, replaced.as_ref());
        }
        let limit = self.limits.max_message_bytes;
        let (subject, split) = match self.origin {
            Origin::Input => ("input", "split the input, or "),
            Origin::Plan => ("plan", ""),
        };
        let (message, remedy) = if self.values.len() > MAX_TRANSACTION_WRITES {
            (format!("--atomic: the {subject} has more than {MAX_TRANSACTION_WRITES} keys"), "")
        } else if self.bytes as u64 + MESSAGE_OVERHEAD > limit {
            let message = format!(
                "--atomic: the {subject} does not fit into one message of {} (max-message)",
                readable_size(limit)
            );
            (message, ", or raise the limit: prkdb serve --max-message SIZE")
        } else {
            return Ok(());
        };
        let hint = format!("{split}load it without --atomic{remedy}");
        Err(Failure::of(ErrorCode::MessageTooLarge, message).hint(hint).into())
    }
}

/// Runs the load. A signal leaves all records stored or none.
pub(super) async fn run(session: &mut Session, job: &Job<'_>, conditions: &[Condition]) -> Result {
    let started = Instant::now();
    let mut signals = Signals::new()?;
    let sent = Cell::new(None);
    let loaded = tokio::select! {
        // Ctrl-C also stops the writer of a pipe, which must not look like the end of the input.
        biased;
        code = signals.next() => Err(interrupted(code, session.is_writing.get()).into()),
        loaded = load(session, job, conditions, &sent) => loaded,
    };
    let (tally, revertible) =
        loaded.map_err(|stop| with_outcome(stop, |failure| with_writer(failure, sent.get())))?;
    let concluded = conclude(session, job, &tally, started.elapsed(), End::Finished, Ok(()));
    if let Some(writer) = revertible {
        writer.offer_undo(session, &job.collection);
    }
    concluded
}

fn interrupted(code: u8, is_committing: bool) -> Failure {
    let failure = Failure::interrupted(code, "interrupted");
    if is_committing {
        failure.after(COMMIT_SENT).outcome(Outcome::Unknown).hint(REPEAT_HINT)
    } else {
        not_sent(failure)
    }
}

/// Adds the writer, so that a script can revert a commit whose outcome is unknown.
fn with_writer(failure: Failure, writer: Option<Writer>) -> Failure {
    let Some(writer) = writer else { return failure };
    let mut details = Object::default();
    details.add("writer", writer);
    failure.details(details.into())
}

fn not_sent(failure: Failure) -> Failure {
    failure
        .after(format!("the commit was not sent, so {NOTHING_WRITTEN}"))
        .outcome(Outcome::NotApplied)
}

pub(super) fn not_written(failure: Failure) -> Failure {
    failure.after(NOTHING_WRITTEN).outcome(Outcome::NotApplied)
}

/// Adds to an error what has become of the records.
fn with_outcome(stop: Stop, describe: impl FnOnce(Failure) -> Failure) -> Stop {
    match stop {
        Stop::Failed(failure) => describe(*failure).into(),
        quiet @ Stop::Quiet(_) => quiet,
    }
}

/// Also returns the writer, if `revert` accepts the collection. It stores the writer in `sent` when it sends a commit.
async fn load(
    session: &Session,
    job: &Job<'_>,
    conditions: &[Condition],
    sent: &Cell<Option<Writer>>,
) -> Result<(Tally, Option<Writer>)> {
    let client = session.client().await.map_err(|stop| with_outcome(stop, not_sent))?;
    let metadata =
        metadata(session, &client, job).await.map_err(|stop| with_outcome(stop, not_sent))?;
    let mut changes = Changes::new(metadata, conditions, Origin::Input)?;
    let mut tally =
        read(session, job, &mut changes).await.map_err(|stop| with_outcome(stop, not_written))?;
    if changes.values.is_empty() && !job.run.allow_empty {
        // The summary reports the empty input.
        return Ok((tally, None));
    }
    let mut conditions = conditions.to_vec();
    if job.kind == (Kind::Puts { if_absent: true }) {
        conditions
            .extend(changes.values.keys().map(|key| Condition { key: key.clone(), version: None }));
    }
    if let Some(restore_point) = job.restore_point.filter(|_| !job.run.dry_run) {
        let announced = restore_point.announce(session, &client, &job.collection).await;
        announced.map_err(|failure| not_written(*failure))?;
    }
    // The timeout does not include the wait for the input.
    let client = client.with_deadline(session.deadline());
    // The commit would look up the partitions itself, and a failure could then not report that the commit was never sent.
    let partitions = client.partitions(&job.collection).await;
    let partitions = partitions.map_err(|error| not_sent(session::failure(&error)))?;
    let writer = pin_writer(&client, &partitions)?;
    commit(session, &client, job, &changes, &conditions, || sent.set(Some(writer))).await?;
    tally.writer = sent.get();
    let revertible = tally.revertible_writer(&partitions);
    Ok((tally, revertible))
}

/// Reads the whole input, or fails at the first rejected record.
async fn read(session: &Session, job: &Job<'_>, changes: &mut Changes) -> Result<Tally> {
    let mut source = Source::start_beside(job, InputPosition::default(), None).await?;
    source.notices.iter().for_each(|notice| notice.print(session.stderr));
    let mut rejects = open_rejects(job, Rejected::default(), source.header_row.as_deref())?;
    let (name, mut tally) = (job.input.name(), Tally::default());
    while let Some(chunk) = source.chunks.recv().await {
        let items = chunk.map_err(|error| Failure::io(format_args!("read {name}"), &error))?;
        source.report_doubts(session.stderr);
        for item in items.into_iter().filter(|item| item.start.record >= job.run.skip) {
            let refusal = |record: &Record| {
                let is_repeated = job.kind == (Kind::Puts { if_absent: true })
                    && record.key.as_deref().is_some_and(|key| changes.values.contains_key(key));
                if is_repeated {
                    return Some("the key occurs twice, so --if-absent cannot hold".to_owned());
                }
                changes.refusal(record)
            };
            match item.content.and_then(|record| refusal(&record).map_or(Ok(record), Err)) {
                Ok(record) => {
                    tally.count(&record);
                    changes.add(
                        &record.key.unwrap_or_default().into(),
                        record.value.map(Bytes::from),
                    )?;
                }
                Err(reason) => {
                    if let Some(rejects) = &mut rejects {
                        rejects.add(item.start, &item.raw, &reason)?;
                        rejects.sync()?;
                    }
                    return Err(Failure::rejected(format!(
                        "{name}:{}: {reason}",
                        item.start.line + 1
                    ))
                    .into());
                }
            }
        }
    }
    source.report_doubts(session.stderr);
    tally.skipped = source.skipped.load(Ordering::Relaxed);
    Ok(tally)
}

/// Checks the conditions and commits, until there is no conflict. The deadline of the client ends the loop.
pub(super) async fn commit(
    session: &Session,
    client: &Client,
    job: &Job<'_>,
    changes: &Changes,
    conditions: &[Condition],
    before_send: impl Fn(),
) -> Result {
    let mut pause = PAUSES.0;
    loop {
        // The size was checked against the limit of the node.
        let options =
            TransactionOptions { isolation: Isolation::Serializable, bytes_max: usize::MAX };
        let mut transaction = client.begin_with(options);
        match stage(&mut transaction, &job.collection, changes, conditions).await {
            Ok(None) if !job.run.dry_run && !changes.values.is_empty() => {
                before_send();
                match session.writing(Box::pin(transaction.commit())).await {
                    Ok(_) => return Ok(()),
                    Err(error) if error.is_conflict() => {}
                    Err(error) => return Err(commit_failure(&error).into()),
                }
            }
            Ok(violation) => {
                // The process exits before a dropped transaction could release its snapshot, and a node keeps only so many.
                let _expires = transaction.rollback().await;
                let Some(why) = violation else { return Ok(()) };
                return Err(not_written(Failure::of(ErrorCode::VersionMismatch, why)).into());
            }
            Err(error) if error.is_conflict() => {}
            Err(error) => {
                let _expires = transaction.rollback().await;
                return Err(not_sent(session::failure(&error)).into());
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

/// Adds the changes to a transaction, and reads the keys of the conditions. Returns the first violation.
async fn stage(
    transaction: &mut Transaction,
    collection: &str,
    changes: &Changes,
    mut conditions: &[Condition],
) -> std::result::Result<Option<String>, ClientError> {
    for (key, value) in &changes.values {
        match value {
            Some(value) => transaction.put(collection, key.clone(), value.clone())?,
            None => transaction.delete(collection, key.clone())?,
        }
    }
    let mut count = READ_KEYS_MAX;
    while !conditions.is_empty() {
        let (first, rest) = conditions.split_at(count.min(conditions.len()));
        let keys: Vec<Bytes> = first.iter().map(|condition| condition.key.clone()).collect();
        match transaction.versions(collection, &keys).await {
            Ok(found) => {
                let violation = first.iter().zip(found).find_map(|(it, found)| it.violation(found));
                if violation.is_some() {
                    return Ok(violation);
                }
                conditions = rest;
            }
            // The response also contains the values.
            Err(error) if error.code() == ErrorCode::MessageTooLarge && first.len() > 1 => {
                count = first.len() / 2;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

fn commit_failure(error: &ClientError) -> Failure {
    let failure = session::failure(error);
    match error.outcome() {
        Some(prkdb_client::Outcome::NotApplied) => failure.after(NOTHING_WRITTEN),
        Some(prkdb_client::Outcome::Applied) => failure.after("all records are stored"),
        Some(prkdb_client::Outcome::Unknown) => failure.after(COMMIT_SENT).hint(REPEAT_HINT),
        None => failure.after(COMMIT_SENT),
    }
}
