//! `Produce`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use kafka_protocol::messages::{
    ProduceRequest, ProduceResponse,
    produce_response::{BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse},
};
use prkdb_node::{
    batches::{kafka_write_of, refused_kafka_records},
    core::Submission,
    limits::{REQUEST_TIME_MAX, names, size_and_limit},
    outcome::{Failure, Written, WrittenKind},
    quotas::Direction,
    router::Route,
    security::Action,
    transactions::pending_batch,
};
use prkdb_storage::sequencer::WriteRequest;
use prkdb_types::{ErrorCode, command::PartitionPlace};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::{
    call::{Call, int32, message},
    errors::{Closed, Code, Error, Result},
    quotas::throttle_time_ms,
    sequences::Numbered,
    settings,
    transactions::refused,
};

/// Minimum time limit of a write: with `acks=1`, clients count on Kafka ignoring the timeout.
const WRITE_TIME_MIN: Duration = Duration::from_secs(5);

/// Invalid records that one answer names (`kafka-record-errors`).
const RECORD_ERRORS_MAX: usize = 10_000;

/// A batch that is with its shard.
struct UnderWay {
    place: PartitionPlace,
    answered: oneshot::Receiver<Result<Written, Failure>>,
    /// The time that its records got, with `LogAppendTime`.
    append_time_ms: Option<i64>,
}

/// The answer for a partition, and the batch that it waits for.
type Answering = (PartitionProduceResponse, Option<Numbered>, Result<UnderWay>);

/// A request whose batches are with their shards.
pub(super) struct Submitted {
    topics: Vec<(TopicProduceResponse, Vec<Answering>)>,
    deadline: Instant,
}

/// Both steps at once. A connection takes them separately, and reads on between them.
pub(super) async fn produce(call: &Call, request: ProduceRequest) -> ProduceResponse {
    submit(call, request).await.finish(call).await
}

/// Checks the batches and hands them to their shards, in order.
pub(super) async fn submit(call: &Call, request: ProduceRequest) -> Submitted {
    let mut topics = Vec::with_capacity(request.topic_data.len());
    let id = request.transactional_id.as_ref().map_or("", |id| id.as_str());
    let mut errors_left = if call.version >= 8 { RECORD_ERRORS_MAX } else { 0 };
    for topic in request.topic_data {
        let route = match request.acks {
            -1..=1 => call.topic_of(Action::Write, &topic.name, topic.topic_id).await,
            _ => Err(Code::InvalidRequiredAcks.into()),
        };
        let mut partitions = Vec::with_capacity(topic.partition_data.len());
        for partition in topic.partition_data {
            let batch = partition.records.unwrap_or_default();
            let numbered =
                call.session.sequences.open((&topic.name, topic.topic_id, partition.index), &batch);
            let is_first = numbered.as_ref().is_some_and(|numbered| numbered.is_first);
            let submitted = async {
                submit_batch(call, &route.clone()?, partition.index, (&batch, id), is_first).await
            };
            let submitted = submitted.await;
            let mut answer = PartitionProduceResponse::default().with_index(partition.index);
            if let (Ok(route), Err(error), 1..) = (&route, &submitted, errors_left)
                && error.code(call.role) == Code::InvalidRecord
            {
                answer.record_errors =
                    record_errors(call, route, partition.index, batch, errors_left);
                errors_left -= answer.record_errors.len();
            }
            partitions.push((answer, numbered, submitted));
        }
        let response =
            TopicProduceResponse::default().with_name(topic.name).with_topic_id(topic.topic_id);
        topics.push((response, partitions));
    }
    let timeout = Duration::from_millis(request.timeout_ms.try_into().unwrap_or(0));
    Submitted { topics, deadline: Instant::now() + timeout.clamp(WRITE_TIME_MIN, REQUEST_TIME_MAX) }
}

/// Names the invalid records of a refused batch, so that the client can tell them from the others.
fn record_errors(
    call: &Call,
    route: &Route,
    index: i32,
    batch: Bytes,
    count_max: usize,
) -> Vec<BatchIndexAndErrorMessage> {
    let refused =
        refused_kafka_records(call.node(), route, index.cast_unsigned(), batch, count_max);
    let named = |(number, failure)| {
        BatchIndexAndErrorMessage::default()
            .with_batch_index(int32(number))
            .with_batch_index_error_message(Error::from(failure).message().map(Into::into))
    };
    refused.into_iter().map(named).collect()
}

async fn submit_batch(
    call: &Call,
    route: &Arc<Route>,
    index: i32,
    (batch, transactional_id): (&Bytes, &str),
    is_first: bool,
) -> Result<UnderWay> {
    let node = call.node();
    let place = call.led(route, index, -1)?;
    let (size, limit) = (batch.len(), settings::batch_bytes_max(node, route));
    if size > limit {
        node.metrics().limit(names::SIZE);
        let message = format!("batch is {} (max.message.bytes)", size_and_limit(size, limit));
        return Err(Failure::new(ErrorCode::MessageTooLarge, message).into());
    }
    let (mut request, mut append_time_ms) =
        (kafka_write_of(node, route, place, batch.clone())?, None);
    if let WriteRequest::Batch { partition, collection, mut batch } = request {
        if is_first {
            batch = batch.with_any_first_sequence();
        }
        if settings::has_append_time(route) {
            let now_ms = *append_time_ms.insert(node.clock().wall_ms());
            batch = batch.with_append_time(now_ms).map_err(Failure::from)?;
        }
        request = if batch.header().is_transactional() {
            let pending =
                Box::pin(pending_batch(&call.context, transactional_id, route, place, batch));
            pending.await.map_err(|refusal| refused(call, refusal, false))?
        } else {
            WriteRequest::Batch { partition, collection, batch }
        };
    }
    let permit = Arc::clone(&call.session.batches).acquire_owned().await;
    let (answer, answered) = oneshot::channel();
    let write = Submission {
        request,
        routes: vec![Arc::clone(route)],
        from: call.context.flow(),
        bytes: size as u64,
        term: None,
        deadline: None,
        may_arrive_again: false,
        refusal: None,
        reply: Box::new(move |result| drop((answer.send(result), permit))),
    };
    node.submit(place.shard, write);
    Ok(UnderWay { place, answered, append_time_ms })
}

impl Submitted {
    /// Waits until each batch is synced on a majority, or has failed.
    pub(super) async fn finish(self, call: &Call) -> ProduceResponse {
        let mut response = ProduceResponse::default();
        for (mut topic, partitions) in self.topics {
            for (response, numbered, submitted) in partitions {
                let (mut log_start, mut append_time) = (-1, None);
                let written = async {
                    let UnderWay { place, answered, append_time_ms } = submitted?;
                    let answer =
                        timeout_at(self.deadline, answered).await.ok().and_then(Result::ok);
                    let bounds =
                        call.node().shard(place.shard)?.shard.stream_bounds(place.partition);
                    log_start = bounds.log_start.cast_signed();
                    let written = answer
                        .ok_or_else(|| Failure::unknown("the batch may or may not be stored"))??;
                    let is_repeat = written.kind == WrittenKind::Duplicate;
                    append_time = append_time_ms
                        .map(|own| if is_repeat { written.append_time_ms } else { own });
                    Ok(written)
                };
                let mut written: Result<Written> = written.await;
                if let Some(numbered) = &numbered {
                    written = call.session.sequences.close(numbered, written);
                }
                topic.partition_responses.push(
                    response
                        .with_error_code(call.code(&written))
                        .with_error_message(message(&written))
                        .with_log_start_offset(log_start)
                        .with_log_append_time_ms(append_time.unwrap_or(-1))
                        .with_base_offset(
                            written.map_or(-1, |written| written.base_offset.cast_signed()),
                        ),
                );
            }
            response.responses.push(topic);
        }
        response.with_throttle_time_ms(throttle_time_ms(call, Direction::Write))
    }
}

/// With `acks=0`, a closed connection is the only way to tell the client of an error.
pub(super) fn check_unanswered(response: &ProduceResponse) -> Result<(), Closed> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    let Some(failed) = partitions.find(|partition| partition.error_code != 0) else {
        return Ok(());
    };
    let reason = failed.error_message.as_deref().unwrap_or_default();
    Err(Closed::new(format!(
        "a batch with acks=0 failed with error {}: {reason}",
        failed.error_code
    )))
}
