//! Bursts of concurrent writes, whose puts share batches. Keys repeat within a burst, among deletes and conditional writes.
//! Some bursts are sent in bulk, so that their deletes and conditional writes share batches too.
//!
//! The log decides the order of the writes. Each response must match a replay of the log, and that order must agree with real time.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::ControlFlow,
    time::Duration,
};

use futures_util::future::join_all;
use prkdb_client::{
    BulkLimits, Change, Client, ClientError, Condition, Consumer, ConsumerOptions, Delete,
    ErrorCode, Get, Outcome, Put, StartAt, Written, wire,
};
use tokio::time::sleep;

use crate::{
    chance,
    deadlines::bounded,
    keys, network,
    run::{Run, refuse_internal},
};

/// The timestamp of a record is this plus the number of its call, so that a tombstone can be traced to its call too.
const FIRST_TIMESTAMP_MS: i64 = 1_700_000_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Put,
    PutIf(Condition),
    Delete,
    DeleteIf(u64),
}

impl Write {
    fn is_put(self) -> bool {
        matches!(self, Self::Put | Self::PutIf(_))
    }

    /// Returns whether the write appends a record to a key that has this version, or no value.
    fn applies_to(self, version: Option<u64>) -> bool {
        match self {
            Self::Put => true,
            Self::Delete => version.is_some(),
            Self::PutIf(Condition::Absent) => version.is_none(),
            Self::PutIf(Condition::Version(wanted)) | Self::DeleteIf(wanted) => {
                version == Some(wanted)
            }
        }
    }
}

/// How a burst is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Each write is a call.
    Single,
    /// So many concurrent calls of `write_all` share the writes.
    Bulk(usize),
}

/// Returns the result of each change; `None` if it was not sent, because another one has failed.
pub(crate) async fn write_all(
    client: &Client,
    collection: &str,
    changes: &[Change],
) -> Vec<Option<Result<Written, ClientError>>> {
    let mut results = vec![None; changes.len()];
    let answered = |position: usize, result: Result<Written, ClientError>| {
        let has_failed = result.as_ref().is_err_and(|it| it.code() != ErrorCode::VersionMismatch);
        assert!(results[position].replace(result).is_none(), "a change has two results");
        if has_failed { ControlFlow::Break(0) } else { ControlFlow::Continue(()) }
    };
    Box::pin(client.write_all(collection, changes, BulkLimits::of_requests(4), answered)).await;
    let has_failure = results.iter().flatten().any(Result::is_err);
    assert!(has_failure || results.iter().all(Option::is_some), "a change has no result");
    results
}

#[derive(Debug)]
enum Response {
    Applied(Written),
    /// The write had no effect, because the key had this version, or no value.
    Saw(Option<u64>),
    Refused,
    Unknown,
}

impl Response {
    fn of(write: Write, result: Result<Written, ClientError>) -> Self {
        match result.inspect_err(refuse_internal) {
            Ok(written) if write.is_put() || written.existed == Some(true) => {
                Self::Applied(written)
            }
            Ok(_) => Self::Saw(None),
            Err(error) if error.code() == ErrorCode::VersionMismatch => {
                Self::Saw(error.current_version())
            }
            Err(error) if error.outcome() == Some(Outcome::NotApplied) => Self::Refused,
            Err(_) => Self::Unknown,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Stored {
    partition: u32,
    offset: u64,
    /// The number of its batch, if that has other records.
    shared_batch: Option<usize>,
}

#[derive(Debug)]
struct Call {
    key: String,
    write: Write,
    /// A burst begins after the previous burst has all its responses.
    burst: usize,
    response: Response,
    stored: Option<Stored>,
}

impl Call {
    /// Returns whether this call has certainly taken effect before another call began.
    fn precedes(&self, other: &Self) -> bool {
        self.burst < other.burst && !matches!(self.response, Response::Unknown)
    }

    /// Returns the version of the key after this call's record.
    fn version(&self) -> Option<u64> {
        self.stored.filter(|_| self.write.is_put()).map(|stored| stored.offset)
    }
}

/// The bursts that one client sends to one collection.
pub(crate) struct Bursts {
    pub(crate) collection: String,
    calls: RefCell<Vec<Call>>,
    count: Cell<usize>,
}

impl Bursts {
    pub(crate) fn new(collection: &str) -> Self {
        Self { collection: collection.to_owned(), calls: RefCell::default(), count: Cell::new(0) }
    }

    /// Creates the collection with two ranges.
    pub(crate) async fn create(&self, client: &Client, split_key: &'static str) {
        let settings =
            wire::CollectionSettings { cleanup: wire::Cleanup::Keep.into(), ..Default::default() };
        client.create_range_collection(&self.collection, settings, [split_key]).await.unwrap();
    }

    /// Sends bursts until the run ends, while the collection is split and connections are reset at random moments.
    pub(crate) async fn work(&self, run: &Run) {
        self.create(&run.hosts.client(None).await, "c").await;
        let client = run.hosts.client(Some(chance::millis(2000..8000))).await;
        let splits = async {
            for (partition, key) in [(0, "b"), (1, "d")] {
                sleep(chance::millis(0..6000)).await;
                let _refused = client
                    .split_partition(&self.collection, partition, Some(key.as_bytes()))
                    .await
                    .inspect_err(refuse_internal);
            }
        };
        let writes = async {
            while !run.is_ending() {
                let keys = keys::LETTERS.map(|letter| format!("{letter}{}", self.count.get() / 4));
                let writes = self.draw(&keys.each_ref().map(String::as_str));
                let form =
                    chance::one_of(&[Form::Single, Form::Single, Form::Bulk(1), Form::Bulk(2)]);
                tokio::join!(self.send_as(form, &client, &writes), sometimes_lose_responses());
                sleep(chance::millis(0..400)).await;
            }
        };
        tokio::join!(Box::pin(splits), Box::pin(writes));
    }

    /// Draws the writes of a burst. Their conditions use the last acknowledged versions.
    pub(crate) fn draw<'k>(&self, keys: &[&'k str]) -> Vec<(&'k str, Write)> {
        let draw = |_| {
            let key = chance::one_of(keys);
            let write = match (chance::below(12), self.last_version(key)) {
                (0, _) => Write::Delete,
                (1, _) => Write::PutIf(Condition::Absent),
                (2, Some(version)) => Write::PutIf(Condition::Version(version)),
                (3, Some(version)) => Write::DeleteIf(version),
                _ => Write::Put,
            };
            (key, write)
        };
        (0..2 + chance::below(12)).map(draw).collect()
    }

    pub(crate) fn last_version(&self, key: &str) -> Option<u64> {
        let offset = |call: &Call| match &call.response {
            Response::Applied(written) if call.key == key => Some(written.offset),
            _ => None,
        };
        self.calls.borrow().iter().filter_map(offset).max()
    }

    /// Starts the writes together, and waits for all responses.
    pub(crate) async fn send(&self, client: &Client, writes: &[(&str, Write)]) {
        self.send_as(Form::Single, client, writes).await;
    }

    pub(crate) async fn send_as(&self, form: Form, client: &Client, writes: &[(&str, Write)]) {
        let burst = self.count.replace(self.count.get() + 1);
        let first = self.calls.borrow().len();
        let changes: Vec<Change> = (first..).zip(writes).map(change_of).collect();
        let responses = async {
            let Form::Bulk(calls) = form else {
                return join_all(
                    changes.iter().map(async |it| Some(self.send_one(client, it).await)),
                )
                .await;
            };
            let parts = changes.chunks(changes.len().div_ceil(calls));
            let results = join_all(parts.map(|part| write_all(client, &self.collection, part)));
            results.await.into_iter().flatten().collect()
        };
        let results = bounded("a burst", Box::pin(responses)).await;
        let calls = writes.iter().zip(results).map(|(&(key, write), result)| {
            let response = result.map_or(Response::Refused, |result| Response::of(write, result));
            Call { key: key.to_owned(), write, burst, response, stored: None }
        });
        self.calls.borrow_mut().extend(calls);
    }

    async fn send_one(&self, client: &Client, change: &Change) -> Result<Written, ClientError> {
        let (key, timestamp_ms) = (change.key.clone(), change.timestamp_ms.unwrap());
        let Some(value) = change.value.clone() else {
            let delete = Delete::new(&self.collection, key).timestamp_ms(timestamp_ms);
            return match change.condition {
                Some(Condition::Version(version)) => {
                    client.delete(delete.if_version(version)).await
                }
                _ => client.delete(delete).await,
            };
        };
        let put = Put::new(&self.collection, key, value).timestamp_ms(timestamp_ms);
        client.put(change.condition.into_iter().fold(put, Put::only_if)).await
    }

    /// Compares the log and the keys with the responses, and counts the situations that the bursts have reached.
    pub(crate) async fn check(&self, run: &Run, client: &Client) {
        let mut calls = self.calls.take();
        self.find_records(run, client, &mut calls).await;
        let mut by_key = BTreeMap::<&str, Vec<&Call>>::new();
        for call in &calls {
            by_key.entry(&call.key).or_default().push(call);
        }
        let gets =
            by_key.keys().map(|key| client.get(Get::new(&self.collection, (*key).to_owned())));
        for ((key, calls), read) in by_key.iter().zip(join_all(gets).await) {
            // The offsets of a key also rise across a split.
            let mut log: Vec<&Call> =
                calls.iter().copied().filter(|it| it.stored.is_some()).collect();
            log.sort_by_key(|call| call.stored.map(|stored| stored.offset));
            check_replay(run, &log);
            calls.iter().for_each(|call| check_response(run, call, &log));
            let version = read.unwrap().value.map(|value| value.version);
            assert_eq!(version, log.last().and_then(|last| last.version()), "the version of {key}");
        }
    }

    async fn find_records(&self, run: &Run, client: &Client, calls: &mut [Call]) {
        // A description of the collection has older ends while a shard has no leader.
        let ends = client.list_offsets(&self.collection, Vec::new()).await.unwrap();
        let until = ends.iter().map(|it| (it.partition, it.log_end)).collect();
        let options = ConsumerOptions { start: StartAt::Earliest, until, ..Default::default() };
        let mut reader = Consumer::open(client, &self.collection, options).await.unwrap();
        while let Some(batch) = reader.next_batch().await.unwrap() {
            let is_shared = batch.records().count() > 1;
            run.count_up("shared_batches", is_shared.into());
            let shared_batch = is_shared.then(|| run.counted("shared_batches"));
            for record in batch.records().map(Result::unwrap) {
                let number = usize::try_from(record.timestamp_ms - FIRST_TIMESTAMP_MS).unwrap();
                let call = &mut calls[number];
                let value = call.write.is_put().then(|| number.to_string().into_bytes());
                assert_eq!(
                    (record.key, record.value),
                    (Some(call.key.as_bytes()), value.as_deref())
                );
                let stored =
                    Stored { partition: batch.partition, offset: record.offset, shared_batch };
                assert!(call.stored.is_none(), "a write is applied twice: {stored:?}, {call:?}");
                call.stored = Some(stored);
            }
        }
    }
}

/// Returns the change of the call with a number.
fn change_of((number, &(key, write)): (usize, &(&str, Write))) -> Change {
    Change {
        key: key.to_owned().into(),
        value: write.is_put().then(|| number.to_string().into()),
        condition: match write {
            Write::Put | Write::Delete => None,
            Write::PutIf(condition) => Some(condition),
            Write::DeleteIf(version) => Some(Condition::Version(version)),
        },
        timestamp_ms: Some(FIRST_TIMESTAMP_MS + i64::try_from(number).unwrap()),
        ..Change::default()
    }
}

/// Checks each record of a key against the records before it.
fn check_replay(run: &Run, log: &[&Call]) {
    for (at, call) in log.iter().enumerate() {
        let before = log[..at].last();
        let version = before.and_then(|before| before.version());
        assert!(
            call.write.applies_to(version),
            "a condition is ignored: {call:?} after {before:?}"
        );
        let overtaken = log[..at].iter().find(|earlier| call.precedes(earlier));
        assert!(
            overtaken.is_none(),
            "a late write replaces a newer one: {call:?} after {overtaken:?}"
        );
        if let Response::Applied(Written { existed: Some(existed), .. }) = call.response {
            assert_eq!(existed, version.is_some(), "`existed` of {call:?} after {before:?}");
        }
        count_dependency(run, call, before.copied());
    }
}

/// Checks the response of a call against the records of its key.
fn check_response(run: &Run, call: &Call, log: &[&Call]) {
    match (&call.response, call.stored) {
        (Response::Applied(written), Some(stored))
            if (written.partition, written.offset) == (stored.partition, stored.offset) =>
        {
            run.count("burst_writes");
            let is_in_run = call.write != Write::Put && stored.shared_batch.is_some();
            run.count_up("changes_in_runs", is_in_run.into());
            run.count_up("retried_changes_in_runs", (is_in_run && written.duplicate).into());
            run.count_up(
                "retried_shared_puts",
                (written.duplicate && stored.shared_batch.is_some()).into(),
            );
        }
        (Response::Saw(version), None) => {
            // The key had between `fewest` and `most` records during the call.
            let fewest = log.iter().rposition(|it| it.precedes(call)).map_or(0, |at| at + 1);
            let most = log.iter().position(|it| call.precedes(it)).unwrap_or(log.len());
            let mut states = (fewest..=most).map(|count| log[..count].last().copied());
            let seen = states.find(|last| last.and_then(Call::version) == *version);
            let seen = seen.filter(|_| !call.write.applies_to(*version));
            assert!(seen.is_some(), "no state of the key explains {call:?}: {log:?}");
            count_dependency(run, call, seen.flatten());
        }
        (Response::Refused, None) => run.count("refused_writes"),
        (Response::Unknown, _) => run.count("unknown_writes"),
        _ => panic!("the log contradicts the response: {call:?}"),
    }
}

/// Counts a call whose result depends on a put in a shared batch of the same burst.
fn count_dependency(run: &Run, call: &Call, before: Option<&Call>) {
    let batch_of = |call: &Call| call.stored?.shared_batch;
    let Some(batch) = before.filter(|it| it.burst == call.burst).and_then(batch_of) else { return };
    match call.write {
        Write::Put => {
            run.count_up("keys_repeated_in_batch", (batch_of(call) == Some(batch)).into());
        }
        Write::Delete => run.count("deletes_after_batch"),
        Write::PutIf(_) | Write::DeleteIf(_) => run.count("conditions_after_batch"),
    }
}

/// Resets the connections of the clients while a burst is in flight.
async fn sometimes_lose_responses() {
    if chance::one_in(12) {
        sleep(Duration::from_micros(chance::below(4000))).await;
        network::reset(0);
    }
}
