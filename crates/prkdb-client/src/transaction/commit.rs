//! One commit: its lane, its partitions, its attempts.
//!
//! Every attempt has the same producer, sequences and time, so that the server makes the same bytes of it and applies
//! it once: a repeat is recognised in each partition it writes to. The sequences advance only when it was applied.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use prkdb_proto::v1::{self, commit_events_request::Events, commit_txn_request};
use prkdb_types::{ErrorCode, Isolation, Retry, transaction::Buffer};
use prost::Message as _;

use super::{Committed, Kept, events::Attached, wire_range};
use crate::{
    attempts::{Attempts, Fault, Next},
    error::{ClientError, Outcome},
    lanes::{LaneGuard, PartitionKey},
    routes::Partitions,
    shared::Shared,
};

/// A commit between its attempts.
struct Course<'a> {
    request: v1::CommitTxnRequest,
    /// The events and offsets; without the keys of `request`.
    with_events: v1::CommitEventsRequest,
    attached: &'a Attached,
    lane: LaneGuard,
    /// How many records each partition gets.
    counts: BTreeMap<PartitionKey, u32>,
    routes: Vec<Arc<Partitions>>,
    /// The server for the next attempt.
    address: String,
    /// The cause of a refusal was already fixed once.
    mended: bool,
}

/// Returns whether a refusal says nothing about an earlier attempt: it was for a collection that is not there any
/// more, whose name another one has, or whose partitions have moved apart.
fn is_about_another(fault: &Fault) -> bool {
    let gone = [
        ErrorCode::CollectionNotFound,
        ErrorCode::PartitionNotFound,
        ErrorCode::SequenceReused,
        ErrorCode::CrossShard,
    ];
    fault.refused_with().is_some_and(|code| gone.contains(&code))
}

/// Returns whether the server that was asked may no longer lead.
fn doubts_leader(fault: &Fault) -> bool {
    let codes = [ErrorCode::NotLeader, ErrorCode::NoLeader, ErrorCode::Stopping];
    fault.refused_with().is_none_or(|code| codes.contains(&code))
}

impl Shared {
    /// Commits, and returns once all of it is durable and applied.
    ///
    /// Cancel safety: dropping the future retires the lane if the commit was in flight.
    pub(super) async fn commit(
        &self,
        (buffer, attached): (&Buffer<Arc<str>>, &Attached),
        kept: Option<&Kept>,
        mut attempts: Attempts,
    ) -> Result<Committed, ClientError> {
        let lane = self.lanes.take().await?;
        let mut course = Course {
            request: message(buffer, kept, self.options.clock.now_ms()),
            with_events: attached.offsets(),
            attached,
            lane,
            counts: BTreeMap::new(),
            routes: Vec::new(),
            address: kept.map_or_default(|kept| kept.address.clone()),
            mended: false,
        };
        loop {
            let fault = match self.try_commit(&mut course, &attempts).await {
                Ok(reply) => {
                    course.settle(true);
                    let v1::CommitTxnReply { revision, append_time_ms, duplicate } = reply;
                    return Ok(Committed { revision, append_time_ms, duplicate });
                }
                Err(fault) => fault,
            };
            if fault.refused_with() == Some(ErrorCode::WrongPartition)
                && course.routes.iter().any(|partitions| partitions.has_ranges())
            {
                course.routes.drain(..).for_each(|partitions| self.routes.forget(&partitions));
                course.lane.set_in_flight(false);
                if Box::pin(attempts.follow_split()).await {
                    continue;
                }
            }
            if !attempts.is_in_doubt() && self.mend_commit(&mut course, &fault)? {
                continue;
            }
            if attempts.is_in_doubt() && is_about_another(&fault) {
                let reason =
                    "a collection that it wrote to was dropped, replaced by another, or moved";
                let error = attempts.unknown(reason.to_owned());
                course.failed(&error, true);
                return Err(error);
            }
            if doubts_leader(&fault) {
                course.routes.iter().for_each(|partitions| self.routes.forget(partitions));
                course.address.clear();
            }
            let next = attempts.next(fault).await;
            if let Err(error) = &next {
                course.failed(error, attempts.is_in_doubt());
            } else {
                course.lane.set_in_flight(attempts.is_in_doubt());
            }
            match next? {
                Next::Again => {}
                Next::Follow(leader) => course.address = leader,
            }
        }
    }

    async fn try_commit(
        &self,
        course: &mut Course<'_>,
        attempts: &Attempts,
    ) -> Result<v1::CommitTxnReply, Fault> {
        // If an earlier attempt may be applied, repeat it unchanged.
        if !attempts.is_in_doubt() || course.counts.is_empty() {
            self.place_commit(course, attempts).await?;
        } else {
            Box::pin(self.check_collections(&course.routes, attempts)).await?;
        }
        let link = attempts.within(false, self.pool.for_operations(&course.address)).await?;
        let (bytes, limit) = (
            course.request.encoded_len() + course.with_events.encoded_len(),
            link.message_bytes_max(),
        );
        if u64::try_from(bytes).is_ok_and(|bytes| bytes > limit) {
            let message =
                format!("a transaction of {bytes} bytes exceeds the server's limit of {limit}");
            let code = ErrorCode::MessageTooLarge;
            return Err(Fault::Final(ClientError::Request { code, message }));
        }
        course.lane.set_in_flight(true);
        let keys = course.request.clone();
        let answer = async {
            let reply = if course.attached.is_empty() {
                link.txn().commit(attempts.request(keys)).await
            } else {
                let request = v1::CommitEventsRequest {
                    transaction: Some(keys),
                    ..course.with_events.clone()
                };
                link.txn().commit_events(attempts.request(request)).await
            };
            reply.map(tonic::Response::into_inner).map_err(|status| link.fault(status))
        };
        attempts.within(true, answer).await
    }

    /// Checks that each name still means the same collection. A new collection would not recognise a retry.
    async fn check_collections(
        &self,
        routes: &[Arc<Partitions>],
        attempts: &Attempts,
    ) -> Result<(), Fault> {
        for before in routes.iter().map(|partitions| partitions.collection()) {
            if let Some(known) = self.routes.known(&before.name) {
                self.routes.forget(&known);
            }
            let reason = match attempts.within(false, self.partitions(&before.name)).await {
                Ok(now) if now.collection().id == before.id => continue,
                Ok(_) => format!("collection '{}' was replaced by another", before.name),
                Err(Fault::Refused(refusal)) if refusal.code.retry() != Retry::Automatic => {
                    refusal.message
                }
                Err(fault) => return Err(fault),
            };
            return Err(Fault::Final(attempts.unknown(reason)));
        }
        Ok(())
    }

    /// Finds the partitions of the writes, and gives each its sequence.
    async fn place_commit(
        &self,
        course: &mut Course<'_>,
        attempts: &Attempts,
    ) -> Result<(), Fault> {
        (course.counts, course.routes) = (BTreeMap::new(), Vec::new());
        let producer = course.lane.producer(PartitionKey { collection: 0, partition: 0 });
        course.request.producer = Some(v1::Producer { sequence: 0, ..producer });
        for part in &mut course.request.parts {
            part.sequences.clear();
            if part.changes.is_empty() {
                continue;
            }
            let asked = attempts.within(false, self.partitions(&part.collection)).await;
            let partitions = asked?;
            let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
            for change in &part.changes {
                *counts.entry(partitions.of(&change.key)).or_default() += 1;
            }
            for (partition, count) in counts {
                let key = partitions.key(partition);
                let sequence = course.lane.producer(key).sequence;
                part.sequences.push(commit_txn_request::Sequence { partition, sequence });
                course.counts.insert(key, count);
                if course.address.is_empty() {
                    partitions.leader(partition).clone_into(&mut course.address);
                }
            }
            course.routes.push(partitions);
        }
        self.place_events(course, attempts).await
    }

    /// Finds the partitions of the events, and gives each its sequence.
    async fn place_events(
        &self,
        course: &mut Course<'_>,
        attempts: &Attempts,
    ) -> Result<(), Fault> {
        let first_consumed =
            course.attached.receipts.first().map(|receipt| receipt.origin.of.partition);
        let by_time = u32::try_from(course.request.timestamp_ms.rem_euclid(1 << 31)).unwrap_or(0);
        let (mut routes, mut placed) = (BTreeMap::new(), BTreeMap::new());
        for appended in &course.attached.events {
            let name = appended.collection.as_str();
            let partitions = match routes.entry(name) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(free) => {
                    free.insert(attempts.within(false, self.partitions(name)).await?)
                }
            };
            let partition = match (appended.partition, &appended.event.key) {
                (Some(partition), _) => partition,
                (None, Some(key)) => partitions.of(key),
                (None, None) => first_consumed.unwrap_or(by_time) % partitions.count(),
            };
            let key = partitions.key(partition);
            let events = placed.entry(key).or_insert_with(|| Events {
                collection: name.to_owned(),
                partition,
                sequence: course.lane.producer(key).sequence,
                events: Vec::new(),
            });
            events.events.push(appended.event.clone());
            *course.counts.entry(key).or_default() += 1;
            if course.address.is_empty() {
                partitions.leader(partition).clone_into(&mut course.address);
            }
        }
        course.with_events.events = placed.into_values().collect();
        course.routes.extend(routes.into_values());
        Ok(())
    }

    /// Fixes, once, the cause of a refused commit that was not applied: an outdated cache of a collection, or a
    /// producer that the cluster has forgotten. Returns whether to try again.
    fn mend_commit(&self, course: &mut Course<'_>, fault: &Fault) -> Result<bool, ClientError> {
        if course.mended {
            return Ok(false);
        }
        match fault.refused_with() {
            Some(
                ErrorCode::CollectionNotFound
                | ErrorCode::PartitionNotFound
                | ErrorCode::WrongPartition,
            ) => {
                for partitions in course.routes.drain(..) {
                    self.routes.forget(&partitions);
                }
            }
            Some(ErrorCode::UnknownProducer) => course.lane.renew()?,
            _ => return Ok(false),
        }
        course.lane.set_in_flight(false);
        course.mended = true;
        Ok(true)
    }
}

impl Course<'_> {
    /// Updates the lane according to the last answer; after an unknown outcome the lane is retired.
    fn failed(&mut self, error: &ClientError, in_doubt: bool) {
        match error.outcome() {
            Some(Outcome::Applied) => self.settle(true),
            Some(Outcome::NotApplied) if !in_doubt && !error.has_lost_count() => self.settle(false),
            _ => self.lane.set_in_flight(true),
        }
    }

    fn settle(&mut self, wrote: bool) {
        self.lane.set_in_flight(false);
        if wrote {
            for (key, count) in &self.counts {
                self.lane.advance_by(*key, *count);
            }
        }
    }
}

fn message(
    buffer: &Buffer<Arc<str>>,
    kept: Option<&Kept>,
    timestamp_ms: i64,
) -> v1::CommitTxnRequest {
    let mut parts: BTreeMap<&Arc<str>, commit_txn_request::Part> = BTreeMap::new();
    for (collection, key, value) in buffer.writes() {
        // The clones count references.
        let change = commit_txn_request::Change { key: key.clone(), value: value.cloned() };
        parts.entry(collection).or_default().changes.push(change);
    }
    let reads = buffer.reads();
    for (collection, keys) in &reads.keys {
        parts.entry(collection).or_default().reads.extend(keys.iter().cloned());
    }
    for range in &reads.ranges {
        let wire = wire_range(&range.from, &range.to);
        parts.entry(&range.collection).or_default().ranges.push(wire);
    }
    let named = |(name, part): (&Arc<str>, commit_txn_request::Part)| commit_txn_request::Part {
        collection: (**name).to_owned(),
        ..part
    };
    let isolation = match buffer.isolation() {
        Isolation::Snapshot => v1::Isolation::Snapshot,
        Isolation::Serializable => v1::Isolation::Serializable,
    };
    v1::CommitTxnRequest {
        snapshot: kept.map_or(0, |kept| kept.id),
        isolation: isolation.into(),
        parts: parts.into_iter().map(named).collect(),
        timestamp_ms,
        producer: None,
    }
}
