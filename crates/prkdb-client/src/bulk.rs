//! Conditional puts and deletions in bulk. Each change gets the result that it would get alone.
//!
//! The changes of a partition are sent in runs, which the node applies or refuses as a whole. A refusal lists the changes that prevent
//! the run, and the others are sent as a new run. If a cluster or a collection does not accept runs, each change is a request.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    ops::ControlFlow,
};

use bytes::Bytes;
use prkdb_proto::v1::{self, change_run_request};
use prkdb_types::{ErrorCode, ErrorKind, Retry, headers::Ttl, limits::RUN_CHANGES_MAX};
use tokio::task::JoinSet;

use crate::{
    attempts::Effect,
    client::Client,
    error::{ClientError, Outcome, RefusedChange},
    kv::{Condition, Delete, Put, Written, ttl_of_put},
    options::Transport,
    write::Write,
};

/// The largest size of a run with several changes.
const BYTES_MAX: usize = 1 << 20;
/// An upper bound of the bytes that a change needs in a request besides its key and its value.
const CHANGE_OVERHEAD_BYTES: usize = 64;
/// After so many refusals, a run is halved. Otherwise, one busy key after the other could delay all of its changes.
const REFUSALS_MAX: u32 = 2;

/// A put or a deletion for [`Client::write_all`]. It is not part of the stable API.
#[derive(Clone, Debug, Default)]
pub struct Change {
    /// The key.
    pub key: Bytes,
    /// The value; `None` deletes the key.
    pub value: Option<Bytes>,
    /// The condition. [`Condition::Absent`] never holds for a deletion.
    pub condition: Option<Condition>,
    /// With [`Condition::Absent`]: the key must have had no value since its tombstone at this offset.
    pub deleted_at: Option<u64>,
    /// The time to live of the value.
    pub ttl: Option<Ttl>,
    /// The time of the record; `None` selects the client's clock.
    pub timestamp_ms: Option<i64>,
}

/// The limits of [`Client::write_all`]. It is not part of the stable API.
#[derive(Clone, Copy, Debug)]
pub struct BulkLimits {
    /// The number of requests in flight. Each needs a producer ID.
    pub requests: usize,
    /// The number of changes in a request, which is also limited by `run-changes`.
    pub changes: usize,
}

impl BulkLimits {
    /// Returns the limits for so many requests in flight, which are as large as possible.
    pub fn of_requests(requests: usize) -> Self {
        Self { requests, changes: RUN_CHANGES_MAX }
    }
}

impl Change {
    fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + CHANGE_OVERHEAD_BYTES
    }

    fn effective_condition(&self) -> Option<Condition> {
        match (&self.value, self.condition) {
            // No key has this version.
            (None, Some(Condition::Absent)) => Some(Condition::Version(u64::MAX)),
            (_, condition) => condition,
        }
    }

    fn to_message(&self, now_ms: i64) -> change_run_request::Change {
        use change_run_request::change::Condition::{IfAbsent, IfVersion};
        change_run_request::Change {
            key: self.key.clone(),
            value: self.value.clone(),
            timestamp_ms: self.timestamp_ms.unwrap_or(now_ms),
            ttl_ms: self.ttl.filter(|_| self.value.is_some()).map(ttl_of_put),
            condition: self.effective_condition().map(|condition| match condition {
                Condition::Absent => IfAbsent(true),
                Condition::Version(version) => IfVersion(version),
            }),
            deleted_at: self.deleted_at,
        }
    }

    /// Returns whether the key had a value before this change was applied, if that follows from the change.
    fn existed(&self) -> Option<bool> {
        if self.value.is_none() {
            return Some(true);
        }
        self.condition.map(|condition| condition != Condition::Absent)
    }

    async fn send_alone(self, client: Client, collection: String) -> Result<Written, ClientError> {
        let condition = self.effective_condition();
        let Some(value) = self.value else {
            let mut delete = Delete::new(collection, self.key);
            delete.timestamp_ms = self.timestamp_ms;
            if let Some(Condition::Version(version)) = condition {
                delete = delete.if_version(version);
            }
            return Box::pin(client.delete(delete)).await;
        };
        let mut put = Put::new(collection, self.key, value);
        put.timestamp_ms = self.timestamp_ms;
        put.request.ttl_ms = self.ttl.map(ttl_of_put);
        put.request.deleted_at = self.deleted_at;
        if let Some(condition) = condition {
            put = put.only_if(condition);
        }
        Box::pin(client.put(put)).await
    }
}

/// The changes of one request.
#[derive(Debug, Default)]
struct Part {
    /// Their positions among all changes, in ascending order.
    positions: Vec<usize>,
    partition: u32,
    refusals: u32,
}

impl Part {
    fn single(position: usize) -> Self {
        Self { positions: vec![position], ..Self::default() }
    }
}

/// One call of [`Client::write_all`].
struct Bulk<'a, F> {
    client: &'a Client,
    collection: &'a str,
    changes: &'a [Change],
    limits: BulkLimits,
    answered: F,
    /// No change at or after this position is sent any more.
    end: usize,
    unsent: VecDeque<Part>,
}

impl Client {
    /// Writes changes, and passes each result to `answered` with the position of its change. The changes of one key are applied in
    /// order, and all others in any order. It is not part of the stable API.
    ///
    /// If `answered` breaks with a position, no change at or after that position is sent any more. The changes that are in flight
    /// still get their results, unless they turn out to need another request. A change without a result is not applied.
    ///
    /// Cancel safety: if the future is dropped, the changes without a result may be applied.
    #[doc(hidden)]
    pub async fn write_all(
        &self,
        collection: &str,
        changes: &[Change],
        limits: BulkLimits,
        answered: impl FnMut(usize, Result<Written, ClientError>) -> ControlFlow<usize>,
    ) {
        let (end, unsent) = (changes.len(), VecDeque::new());
        let mut bulk = Bulk { client: self, collection, changes, limits, answered, end, unsent };
        for round in rounds(changes) {
            let mut positions = round.as_slice();
            // A single write looks the collection up, and has the right error if that fails.
            if self.shared.routes.unexpired(collection).is_none()
                && let Some((first, others)) = positions.split_first()
            {
                bulk.unsent.push_back(Part::single(*first));
                bulk.send_unsent().await;
                positions = others;
            }
            bulk.unsent = bulk.parts_of(positions).into();
            bulk.send_unsent().await;
        }
    }
}

/// Returns the positions of the first change of each key, then those of the second change of each key, and so on.
fn rounds(changes: &[Change]) -> Vec<Vec<usize>> {
    let mut counts = HashMap::<&[u8], usize>::with_capacity(changes.len());
    let mut rounds = Vec::<Vec<usize>>::new();
    for (position, change) in changes.iter().enumerate() {
        let earlier = counts.entry(&change.key).or_default();
        match rounds.get_mut(*earlier) {
            Some(round) => round.push(position),
            None => rounds.push(vec![position]),
        }
        *earlier += 1;
    }
    rounds
}

impl<F: FnMut(usize, Result<Written, ClientError>) -> ControlFlow<usize>> Bulk<'_, F> {
    /// Divides the changes of different keys into requests, in the order of their first changes.
    fn parts_of(&self, positions: &[usize]) -> Vec<Part> {
        let shared = &self.client.shared;
        let partitions = shared.routes.known(self.collection).filter(|partitions| {
            partitions.accepts_change_runs
                && !partitions.has_client_partitioner()
                && shared.options.transport == Transport::Stream
        });
        let Some(partitions) = partitions else {
            return positions.iter().copied().map(Part::single).collect();
        };
        let count_max = self.limits.changes.min(RUN_CHANGES_MAX);
        let bytes_max = BYTES_MAX.min(partitions.message_bytes_max / 2);
        let mut parts = Vec::new();
        let mut open = BTreeMap::<u32, (Part, usize)>::new();
        for &position in positions {
            let Some(change) = self.changes.get(position) else { continue };
            let partition = partitions.of(&change.key);
            let (part, bytes) = open.entry(partition).or_default();
            let is_full = part.positions.len() >= count_max || *bytes + change.bytes() > bytes_max;
            if is_full && !part.positions.is_empty() {
                parts.push(std::mem::take(part));
                *bytes = 0;
            }
            part.partition = partition;
            part.positions.push(position);
            *bytes += change.bytes();
        }
        parts.extend(open.into_values().map(|(part, _)| part));
        parts.sort_unstable_by_key(|part| part.positions.first().copied());
        parts
    }

    async fn send_unsent(&mut self) {
        let mut requests = JoinSet::new();
        loop {
            while requests.len() < self.limits.requests.max(1)
                && let Some(mut part) = self.unsent.pop_front()
            {
                part.positions.retain(|position| *position < self.end);
                self.start(part, &mut requests);
            }
            match requests.join_next().await {
                Some(Ok((part, result))) => self.conclude(part, result),
                Some(Err(error)) if error.is_panic() => {
                    std::panic::resume_unwind(error.into_panic());
                }
                // A task is cancelled only if the runtime shuts down.
                Some(Err(_)) => std::future::pending().await,
                None => return,
            }
        }
    }

    /// Sends a request, whose result is that of its first change.
    fn start(&self, part: Part, requests: &mut JoinSet<(Part, Result<Written, ClientError>)>) {
        let (client, collection) = (self.client.clone(), self.collection.to_owned());
        let mut changes = part.positions.iter().filter_map(|position| self.changes.get(*position));
        if part.positions.len() > 1 {
            let now_ms = client.shared.options.clock.now_ms();
            let changes = changes.map(|change| change.to_message(now_ms)).collect();
            let run =
                Write::Run(v1::ChangeRunRequest { collection, changes, ..Default::default() });
            requests.spawn(async move {
                let attempts = client.attempts("write", Effect::Sequenced);
                (part, Box::pin(client.shared.write(run, attempts)).await.map(Written::from))
            });
        } else if let Some(change) = changes.next().cloned() {
            requests.spawn(async move { (part, change.send_alone(client, collection).await) });
        }
    }

    fn conclude(&mut self, part: Part, result: Result<Written, ClientError>) {
        if let [position] = part.positions[..] {
            return self.answer(position, result);
        }
        match result {
            Ok(first) => {
                for (position, distance) in part.positions.into_iter().zip(0..) {
                    let offset = first.offset.saturating_add(distance);
                    let existed = self.changes.get(position).and_then(Change::existed);
                    self.answer(position, Ok(Written { offset, existed, previous: None, ..first }));
                }
            }
            Err(ClientError::Refused(refusal)) if refusal.code == ErrorCode::VersionMismatch => {
                self.send_others(part, refusal.refused_changes);
            }
            Err(error) if may_concern_some(&error) => {
                for position in part.positions.into_iter().rev() {
                    self.unsent.push_front(Part::single(position));
                }
            }
            Err(error) => {
                for position in part.positions {
                    self.answer(position, Err(error.clone()));
                }
            }
        }
    }

    /// Passes on the results of the changes that have prevented a run, and queues its other changes.
    fn send_others(&mut self, mut part: Part, refused: Vec<RefusedChange>) {
        let mut refused = refused.into_iter().peekable();
        for (in_run, position) in std::mem::take(&mut part.positions).into_iter().enumerate() {
            match refused.next_if(|it| it.position == in_run).map(|it| it.refusal) {
                None => part.positions.push(position),
                // Sent alone, this change would not have left the client.
                Some(_) if position >= self.end => {}
                Some(Some(refusal)) if refusal.code.retry() == Retry::Automatic => {
                    self.unsent.push_front(Part::single(position));
                }
                Some(Some(refusal)) => self.answer(position, Err(ClientError::Refused(refusal))),
                Some(None) => {
                    let absent = v1::WriteReply { partition: part.partition, ..Default::default() };
                    self.answer(position, Ok(absent.into()));
                }
            }
        }
        part.refusals += 1;
        if part.refusals >= REFUSALS_MAX {
            let positions = part.positions.split_off(part.positions.len() / 2);
            self.unsent.push_front(Part { positions, ..part });
        }
        self.unsent.push_front(part);
    }

    fn answer(&mut self, position: usize, result: Result<Written, ClientError>) {
        if let ControlFlow::Break(end) = (self.answered)(position, result) {
            self.end = self.end.min(end);
        }
    }
}

/// Returns whether a run has failed for a reason that some of its changes may not have alone: a size, a split, or a full space quota,
/// which allows deletions.
fn may_concern_some(error: &ClientError) -> bool {
    error.outcome() == Some(Outcome::NotApplied)
        && (error.kind() == ErrorKind::Invalid || error.code() == ErrorCode::QuotaExceeded)
}
