//! `InitProducerId`, and the requests that add to transactions, end them and show them.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, DescribeProducersRequest, DescribeProducersResponse,
    DescribeTransactionsRequest, DescribeTransactionsResponse, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest, InitProducerIdResponse, ListTransactionsRequest,
    ListTransactionsResponse, ProducerId, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
    add_partitions_to_txn_response::{
        AddPartitionsToTxnPartitionResult, AddPartitionsToTxnTopicResult,
    },
    describe_producers_response::{PartitionResponse, ProducerState, TopicResponse},
    describe_transactions_response::{self, TopicData},
    list_transactions_response,
    txn_offset_commit_response::{TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic},
};
use prkdb_node::{
    router::Route,
    security::{Action, Resource},
    transactions::{self, Partition, Phase, Producer, Refusal, Row},
};
use prkdb_types::{ErrorCode, sequence_after};
use tracing::warn;

use super::{
    call::{Call, distinct, int32, random, text},
    commits,
    errors::{Code, Error, Result, Role},
    members::caller,
};

/// Kafka's names of the states that a transaction has here, and of the two others.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// Returns Kafka's error for a refusal. Older versions of requests lack the code `PRODUCER_FENCED`.
pub(super) fn refused(call: &Call, refusal: Refusal, knows_fenced: bool) -> Error {
    Error::from(match refusal {
        Refusal::Fenced if knows_fenced => Code::ProducerFenced,
        Refusal::Fenced => Code::InvalidProducerEpoch,
        Refusal::UnknownProducer => Code::InvalidProducerIdMapping,
        Refusal::InvalidState => Code::InvalidTxnState,
        Refusal::NotAllowed => Code::TransactionalIdAuthorizationFailed,
        Refusal::InvalidTimeout => Code::InvalidTransactionTimeout,
        Refusal::Limit(limit) => {
            // These answers have no room for a message.
            warn!(limit, client = %call.client_id, "a transaction is refused at a limit");
            Code::PolicyViolation
        }
        Refusal::OldConnection => {
            call.session.closing.cancel();
            Code::CoordinatorNotAvailable
        }
        Refusal::Group(refusal) => Error::from(refusal).code(Role::Coordinator),
        Refusal::Failed(failure) if failure.code == ErrorCode::MemberRefused => {
            warn!(%failure, "a transaction is refused");
            // All clients treat this code as final.
            Code::TransactionalIdAuthorizationFailed
        }
        Refusal::Failed(failure) => return failure.into(),
    })
}

fn producer<'a>(call: &Call, id: &'a str, producer: ProducerId, epoch: i16) -> Producer<'a> {
    Producer { id, producer: producer.0, epoch, connection: call.session.accepted }
}

/// Starts a producer. One without a transactional id gets a random id, so that nodes need not agree on a counter.
pub(super) async fn init_producer(
    call: &Call,
    request: InitProducerIdRequest,
) -> InitProducerIdResponse {
    let started = match request.transactional_id.filter(|id| !id.is_empty()) {
        None => random().map(|bits| ((bits >> 1).cast_signed(), 0)),
        Some(id) => {
            let producer = producer(call, &id, request.producer_id, request.producer_epoch);
            let row =
                transactions::init(&call.context, producer, request.transaction_timeout_ms).await;
            row.map(|row| (row.current.producer, epoch(&row)))
                .map_err(|it| refused(call, it, call.version >= 4))
        }
    };
    let response = InitProducerIdResponse::default().with_error_code(call.code(&started));
    let (id, epoch) = started.unwrap_or((-1, -1));
    response.with_producer_id(id.into()).with_producer_epoch(epoch)
}

fn epoch(row: &Row) -> i16 {
    row.current.epoch.try_into().unwrap_or(i16::MAX)
}

fn partition_of(route: &Route, index: i32) -> Result<Partition> {
    if route.collection.has_ranges() {
        // A split would have to divide the pending keys of a transaction.
        warn!(topic = %route.collection.name, "a transaction is refused: collections with ranges do not support Kafka transactions");
        return Err(Code::InvalidTopicException.into());
    }
    Ok(Partition {
        collection: route.collection.id,
        number: route.place(index.cast_unsigned())?.number,
    })
}

/// Adds all partitions, or none.
pub(super) async fn add_partitions(
    call: &Call,
    request: AddPartitionsToTxnRequest,
) -> AddPartitionsToTxnResponse {
    let (mut topics, mut partitions, mut are_all_known) = (Vec::new(), Vec::new(), true);
    for topic in request.v3_and_below_topics {
        let route = call.topic(Action::Write, &topic.name).await;
        let results = topic.partitions.into_iter().map(|index| {
            let partition = route.clone().and_then(|route| partition_of(&route, index));
            let result = AddPartitionsToTxnPartitionResult::default().with_partition_index(index);
            let result = result.with_partition_error_code(call.code(&partition));
            are_all_known &= partition.is_ok();
            partitions.extend(partition);
            result
        });
        topics.push(
            AddPartitionsToTxnTopicResult::default()
                .with_name(topic.name)
                .with_results_by_partition(results.collect()),
        );
    }
    let added = if are_all_known {
        let id = &request.v3_and_below_transactional_id;
        let producer = producer(
            call,
            id,
            request.v3_and_below_producer_id,
            request.v3_and_below_producer_epoch,
        );
        let added = transactions::add_partitions(&call.context, producer, &partitions).await;
        added.map_err(|refusal| refused(call, refusal, call.version >= 2))
    } else {
        Err(Code::OperationNotAttempted.into())
    };
    let results = topics.iter_mut().flat_map(|topic| &mut topic.results_by_partition);
    results
        .filter(|one| one.partition_error_code == 0)
        .for_each(|one| one.partition_error_code = call.code(&added));
    AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(topics)
}

pub(super) async fn add_offsets(
    call: &Call,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    let producer =
        producer(call, &request.transactional_id, request.producer_id, request.producer_epoch);
    let added = transactions::add_group(&call.context, producer, &request.group_id).await;
    let added = added.map(|shard| call.session.stalls.expect_offsets(call, shard));
    let added = added.map_err(|refusal| refused(call, refusal, call.version >= 2));
    AddOffsetsToTxnResponse::default().with_error_code(call.code(&added))
}

pub(super) async fn end(call: &Call, request: EndTxnRequest) -> EndTxnResponse {
    let producer =
        producer(call, &request.transactional_id, request.producer_id, request.producer_epoch);
    call.session.stalls.end();
    let ended = transactions::end(&call.context, producer, request.committed).await;
    EndTxnResponse::default()
        .with_error_code(call.code(&ended.map_err(|it| refused(call, it, call.version >= 2))))
}

pub(super) async fn commit_offsets(
    call: &Call,
    request: TxnOffsetCommitRequest,
) -> TxnOffsetCommitResponse {
    let (mut response, mut offsets) = (TxnOffsetCommitResponse::default(), BTreeMap::new());
    for topic in request.topics {
        let route = call.topic(Action::Read, &topic.name).await;
        let partitions = topic.partitions.into_iter().map(|asked| {
            let note = (asked.committed_leader_epoch, asked.committed_metadata);
            let offset = commits::checked(
                call,
                &route,
                (asked.partition_index, asked.committed_offset),
                note,
            );
            let answer = TxnOffsetCommitResponsePartition::default()
                .with_partition_index(asked.partition_index);
            let answer = answer.with_error_code(call.code(&offset));
            offsets.extend(offset);
            answer
        });
        let answer = TxnOffsetCommitResponseTopic::default().with_partitions(partitions.collect());
        response.topics.push(answer.with_name(topic.name));
    }
    let member = caller(
        &request.member_id,
        request.group_instance_id.as_ref(),
        request.generation_id_or_member_epoch,
    );
    let producer =
        producer(call, &request.transactional_id, request.producer_id, request.producer_epoch);
    let written = transactions::commit_offsets(
        &call.context,
        producer,
        (&request.group_id, &member),
        &offsets,
    )
    .await;
    let code = call.audited_code(&written.map_err(|refusal| refused(call, refusal, false)));
    let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
    partitions.filter(|one| one.error_code == 0).for_each(|one| one.error_code = code);
    response
}

fn state(row: &Row) -> &'static str {
    match row.phase() {
        Phase::Empty => "Empty",
        Phase::Open => "Ongoing",
        Phase::Committing => "PrepareCommit",
        Phase::Aborting => "PrepareAbort",
        Phase::Committed => "CompleteCommit",
        Phase::Aborted => "CompleteAbort",
    }
}

pub(super) async fn describe(
    call: &Call,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut response = DescribeTransactionsResponse::default();
    for id in distinct(request.transactional_ids, Clone::clone) {
        let found = transactions::describe(&call.context, &id)
            .await
            .map_err(|refusal| refused(call, refusal, true));
        let found = found.and_then(|row| Ok(row.ok_or(Code::TransactionalIdNotFound)?));
        let answer =
            describe_transactions_response::TransactionState::default().with_transactional_id(id);
        let answer = answer.with_error_code(call.code(&found));
        response.transaction_states.push(match found {
            Err(_) => answer,
            Ok(row) => answer
                .with_transaction_state(text(state(&row)))
                .with_transaction_timeout_ms(row.timeout_ms)
                .with_transaction_start_time_ms(if row.is_unfinished() { row.began_ms } else { -1 })
                .with_producer_id(row.current.producer.into())
                .with_producer_epoch(epoch(&row))
                .with_topics(visible_topics(call, &row)),
        });
    }
    response
}

fn visible_topics(call: &Call, row: &Row) -> Vec<TopicData> {
    let catalog = call.node().catalog();
    let topic = |partitions: &[Partition]| {
        let name = catalog.collections.get(&partitions.first()?.collection)?.name.as_str();
        let numbers = partitions.iter().map(|partition| int32(partition.number)).collect();
        let topic = TopicData::default().with_topic(text(name).into()).with_partitions(numbers);
        call.context.lists(Resource::Collection(name)).then_some(topic)
    };
    row.partitions
        .chunk_by(|one, next| one.collection == next.collection)
        .filter_map(topic)
        .collect()
}

pub(super) async fn list(
    call: &Call,
    request: ListTransactionsRequest,
) -> ListTransactionsResponse {
    let states: BTreeSet<_> = request.state_filters.into_iter().collect();
    // A job that starts asks for its open transactions, which are few among its ids.
    let is_unfinished = |state: &str| state == "Ongoing" || state.starts_with("Prepare");
    let only_unfinished = request.duration_filter >= 0
        || (!states.is_empty() && states.iter().all(|state| is_unfinished(state)));
    let rows = transactions::list(&call.context, only_unfinished).await.map_err(Error::from);
    let response = ListTransactionsResponse::default().with_error_code(call.code(&rows));
    let producers: BTreeSet<_> = request.producer_id_filters.into_iter().collect();
    let is_asked = |(_, row, age_ms): &(String, Row, i64)| {
        (states.is_empty() || states.contains(&text(state(row))))
            && (producers.is_empty() || producers.contains(&ProducerId(row.current.producer)))
            && (request.duration_filter < 0
                || (row.is_unfinished() && *age_ms > request.duration_filter))
    };
    let listed = rows.unwrap_or_default().into_iter().filter(is_asked).map(|(id, row, _)| {
        list_transactions_response::TransactionState::default()
            .with_transactional_id(text(&id).into())
            .with_producer_id(row.current.producer.into())
            .with_transaction_state(text(state(&row)))
    });
    let unknown = states.iter().filter(|name| !STATES.contains(&name.as_str())).cloned();
    response.with_transaction_states(listed.collect()).with_unknown_state_filters(unknown.collect())
}

pub(super) async fn producers(
    call: &Call,
    request: DescribeProducersRequest,
) -> DescribeProducersResponse {
    let mut response = DescribeProducersResponse::default();
    for topic in distinct(request.topics, |topic| topic.name.clone()) {
        let route = call.topic(Action::Read, &topic.name).await;
        let partitions =
            distinct(topic.partition_indexes, |index| *index).into_iter().map(|index| {
                let found = route.clone().and_then(|route| producers_of(call, &route, index));
                let answer = PartitionResponse::default()
                    .with_partition_index(index)
                    .with_error_code(call.code(&found));
                answer.with_active_producers(found.unwrap_or_default())
            });
        response.topics.push(
            TopicResponse::default().with_name(topic.name).with_partitions(partitions.collect()),
        );
    }
    response
}

fn producers_of(call: &Call, route: &Route, index: i32) -> Result<Vec<ProducerState>> {
    let place = call.led(route, index, -1)?;
    let shard = &call.node().shard(place.shard)?.shard;
    let open = shard
        .open_transactions()
        .into_iter()
        .filter(|open| open.begin.partition == place.partition);
    let firsts: BTreeMap<i64, u64> = open.map(|open| (open.begin.producer, open.first)).collect();
    let states = shard.producers(place.partition).into_iter().map(|(id, epoch, last)| {
        ProducerState::default()
            .with_producer_id(id.into())
            .with_producer_epoch(epoch.into())
            .with_last_sequence(sequence_after(last.sequence, last.count.saturating_sub(1)))
            .with_last_timestamp(last.append_time_ms)
            .with_coordinator_epoch(-1)
            .with_current_txn_start_offset(firsts.get(&id).map_or(-1, |first| first.cast_signed()))
    });
    Ok(states.collect())
}
