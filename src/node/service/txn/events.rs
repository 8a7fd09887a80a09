//! Commits that also append events, and commit offsets of a consumer group.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_proto::v1::{self, commit_events_request};
use prkdb_storage::sequencer::{Attached, Basis, Events, WriteRequest};
use prkdb_types::{
    BatchBuilder, BatchError, Compression, ErrorCode, ProducerStamp,
    batch::Keyless,
    limits::{MAX_KEYED_BATCH_RECORDS, MAX_TRANSACTION_WRITES},
    sequence_after, shell,
};

use super::{
    commit::{self, Gathered},
    snapshots::Kept,
};
use crate::{
    batches,
    context::Context,
    groups::consumed::Consumed,
    outcome::{Failure, Written, invalid},
    router::Route,
    rows::Attempts,
    security::{Action, Resource},
    service::kv::{self, Write},
};

/// Checks the caller's rights to the events and offsets of a commit.
pub(super) fn permit(context: &Context, request: &v1::CommitEventsRequest) -> Result<(), Failure> {
    for events in &request.events {
        context.permits(Action::Write, Resource::Collection(&events.collection))?;
    }
    for consumed in &request.consumed {
        context.permits(Action::Commit, Resource::Group(&request.group))?;
        context.permits(Action::Read, Resource::Collection(&consumed.collection))?;
    }
    Ok(())
}

/// Returns whether a commit has keys or events. One with offsets alone never waits for a rate.
pub(super) fn has_records(request: &v1::CommitEventsRequest) -> bool {
    let mut parts = request.transaction.iter().flat_map(|keys| &keys.parts);
    !request.events.is_empty() || parts.any(|part| !part.changes.is_empty())
}

/// Appends the keys, the events and the offsets as one entry. `bytes` is the size of the request.
pub(super) async fn commit(
    context: &Context,
    (mut request, bytes): (v1::CommitEventsRequest, usize),
    kept: Option<Result<Kept, Failure>>,
) -> Result<Written, Failure> {
    for events in &request.events {
        let route = context.known_route(Action::Write, &events.collection).await?;
        if check_takes_events(&route).is_err() {
            context.node.catch_up_catalog().await?;
        }
    }
    let consumed = Consumed::of(context, &request).await?;
    let mut gathered =
        commit::gather(context, request.transaction.take().unwrap_or_default(), kept)?;
    let events = batches_of(context, &mut gathered, &request.events)?;
    let has_own_records = !events.is_empty() || !gathered.transaction.changes.is_empty();
    if let Some(consumed) = &consumed {
        gathered
            .meet(consumed.shard)
            .map_err(|_| offsets_elsewhere(&request.group, consumed.shard))?;
    }
    let Gathered { shard, kept, routes, transaction, .. } = gathered;
    let Some(shard) = shard.filter(|_| has_own_records || consumed.is_some()) else {
        return Err(invalid("the transaction writes nothing"));
    };
    let mut attempts = Attempts::default();
    loop {
        context.check_deadline()?;
        // The leader has every acknowledged row of the group, and the sequencer answers only in this term.
        let term = context.node.check_leads(shard)?;
        let term = Some(kept.as_ref().map_or(term, |kept| kept.term));
        // The clones count references.
        let mut attached = Attached { events: events.clone(), ..Attached::default() };
        let (mut transaction, mut refusal) = (transaction.clone(), None);
        if let Some(consumed) = &consumed {
            let snapshot = context.node.shard(shard)?.shard.snapshot();
            refusal = consumed.attach(&context.node, &snapshot, &mut attached)?;
            // Offsets alone have no producer that would show a repeat. Writing them again changes nothing.
            if refusal.is_some()
                && !has_own_records
                && consumed.is_committed(&context.node, &snapshot)?
            {
                (refusal, transaction.basis) = (None, Basis::Nothing);
            }
        }
        if refusal.is_some() {
            // The sequencer refuses it, unless it is the repeat of the commit that has moved the offset.
            transaction.basis = Basis::Lost;
        }
        transaction.attached = Some(attached);
        let request = WriteRequest::Transaction(Arc::new(transaction));
        let write = Write { shard, request, routes: routes.clone(), term, may_arrive_again: false };
        match (kv::submit(context, context.hold(bytes)?, write).await, refusal) {
            (Ok(written), _) => return Ok(written),
            (Err(failure), Some(refusal)) if failure.code == ErrorCode::SnapshotGone => {
                return Err(refusal);
            }
            (Err(failure), _) => attempts.is_applied(Err(failure))?,
        };
    }
}

fn offsets_elsewhere(group: &str, shard: u32) -> Failure {
    let message = format!(
        "the offsets of group '{group}' are in shard {shard}, and the transaction's keys or events in another"
    );
    Failure::new(ErrorCode::CrossShard, message).with_hint(
        "create the collections with --colocate; if the cluster spreads its groups over shards, use a different group name",
    )
}

/// Refuses a collection whose partitions may move: a move would break a service that works today.
fn check_takes_events(route: &Route) -> Result<(), Failure> {
    let name = route.collection.name.as_str();
    if route.collection.has_ranges() {
        return Err(invalid(format!(
            "collection '{name}' has ranges: a transaction can put its keys, but cannot append events to it"
        )));
    }
    if !route.collection.is_movable() {
        return Ok(());
    }
    let message = format!(
        "the partitions of collection '{name}' can move, so a transaction cannot append events to it"
    );
    let hint = format!("prkdb collection alter {}", shell::name_with(name, "--colocate"));
    Err(Failure::new(ErrorCode::CrossShard, message).with_hint(hint))
}

/// Encodes and checks the events. Every attempt of a commit gives the same bytes.
fn batches_of(
    context: &Context,
    gathered: &mut Gathered<'_>,
    all: &[commit_events_request::Events],
) -> Result<Vec<Events>, Failure> {
    let count =
        all.iter().map(|it| it.events.len()).sum::<usize>() + gathered.transaction.changes.len();
    if count > MAX_TRANSACTION_WRITES {
        let message = format!(
            "the transaction writes {count} keys and events, limit {MAX_TRANSACTION_WRITES}"
        );
        return Err(Failure::new(ErrorCode::MessageTooLarge, message));
    }
    let mut keys_written: BTreeMap<u32, u32> = BTreeMap::new();
    for change in &gathered.transaction.changes {
        *keys_written.entry(change.partition).or_default() += 1;
    }
    let (mut batches, mut named) = (Vec::new(), BTreeSet::new());
    for commit_events_request::Events { collection, partition: number, sequence, events } in all {
        let route = gathered.route(Action::Write, collection)?;
        check_takes_events(&route)?;
        let place = route.place(*number)?;
        gathered.meet(place.shard)?;
        if !named.insert(place.partition) {
            return Err(invalid(format!("the events name {collection}/{number} twice")));
        }
        let first = i32::try_from(*sequence)
            .map_err(|_| invalid(format!("sequence {sequence} is too large")))?;
        let mut before = keys_written.get(&place.partition).copied().unwrap_or(0);
        let keyless = if route.is_compacted() { Keyless::Refused } else { Keyless::Allowed };
        for some in events.chunks(MAX_KEYED_BATCH_RECORDS as usize) {
            let base_sequence = sequence_after(first, before);
            let stamp = gathered
                .producer
                .map_or(ProducerStamp::NONE, |stamp| ProducerStamp { base_sequence, ..stamp });
            let bytes = encode(stamp, gathered.transaction.timestamp_ms, some)
                .map_err(|error| Failure::new(error.code(), error.to_string()))?;
            let (_, write) = batches::write_of(&context.node, &route, *number, bytes, keyless)?;
            if let WriteRequest::Batch { partition, collection, batch } = write {
                let has_keys = some.iter().any(|event| event.key.is_some());
                batches.push(Events { partition, collection, batch, has_keys });
            }
            before += MAX_KEYED_BATCH_RECORDS;
        }
    }
    Ok(batches)
}

fn encode(
    stamp: ProducerStamp,
    timestamp_ms: i64,
    events: &[commit_events_request::Event],
) -> Result<bytes::Bytes, BatchError> {
    let mut builder = BatchBuilder::new(stamp, Compression::None);
    for event in events {
        let headers: Vec<(&str, &[u8])> =
            event.headers.iter().map(|it| (it.name.as_str(), it.value.as_ref())).collect();
        let timestamp_ms = event.timestamp_ms.unwrap_or(timestamp_ms);
        builder.push(timestamp_ms, event.key.as_deref(), event.value.as_deref(), &headers)?;
    }
    builder.finish_bytes()
}
