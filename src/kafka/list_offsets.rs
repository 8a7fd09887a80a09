//! `ListOffsets` and `OffsetForLeaderEpoch`.

use std::sync::Arc;

use kafka_protocol::messages::{
    ListOffsetsRequest, ListOffsetsResponse, OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse},
    offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult},
};
use prkdb_node::{outcome::Failure, router::Route, security::Action};
use prkdb_storage::{Shard, StorageError};

use super::{
    call::{Call, Confirmed},
    errors::Result,
    fetch::READ_COMMITTED,
};

/// Timestamps with a meaning of their own.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;

pub(super) async fn list(call: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let (mut response, mut confirmed) = (ListOffsetsResponse::default(), Confirmed::default());
    for topic in request.topics {
        let route = call.topic(Action::Observe, &topic.name).await;
        let mut answer = ListOffsetsTopicResponse::default().with_name(topic.name);
        for asked in topic.partitions {
            let partition = (asked.partition_index, asked.current_leader_epoch);
            let found = find(
                call,
                route.clone(),
                partition,
                (asked.timestamp, request.isolation_level == READ_COMMITTED),
                &mut confirmed,
            )
            .await;
            let (offset, timestamp) = *found.as_ref().unwrap_or(&(-1, -1));
            answer.partitions.push(
                ListOffsetsPartitionResponse::default()
                    .with_partition_index(asked.partition_index)
                    .with_error_code(call.code(&found))
                    .with_offset(offset)
                    .with_timestamp(timestamp),
            );
        }
        response.topics.push(answer);
    }
    response
}

/// Clients ask where an epoch ended to detect a truncated log. They only ever read committed records, which stay, so
/// every epoch is said to reach the high watermark.
pub(super) async fn epoch_end(
    call: &Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let (mut response, mut confirmed) =
        (OffsetForLeaderEpochResponse::default(), Confirmed::default());
    for topic in request.topics {
        let route = call.topic(Action::Observe, &topic.topic).await;
        let mut answer = OffsetForLeaderTopicResult::default().with_topic(topic.topic);
        for asked in topic.partitions {
            let partition = (asked.partition, asked.current_leader_epoch);
            let found = find(call, route.clone(), partition, (LATEST, false), &mut confirmed).await;
            let end = EpochEndOffset::default()
                .with_partition(asked.partition)
                .with_error_code(call.code(&found));
            answer.partitions.push(match found {
                Ok((offset, _)) => {
                    end.with_leader_epoch(asked.leader_epoch).with_end_offset(offset)
                }
                Err(_) => end,
            });
        }
        response.topics.push(answer);
    }
    response
}

/// Returns offset and timestamp; -1 for none.
async fn find(
    call: &Call,
    route: Result<Arc<Route>>,
    (index, epoch): (i32, i32),
    (timestamp, is_committed): (i64, bool),
    confirmed: &mut Confirmed,
) -> Result<(i64, i64)> {
    tokio::task::coop::consume_budget().await;
    let route = route?;
    let place = call.led(&route, index, epoch)?;
    confirmed.confirm(call.node(), &route, place.shard).await?;
    let shard = &call.node().shard(place.shard)?.shard;
    let bounds = shard.stream_bounds(place.partition);
    let end = if is_committed { bounds.high_watermark } else { shard.log_end(place.partition) };
    let found = match timestamp {
        LATEST => Ok(Some((end, -1))),
        EARLIEST | EARLIEST_LOCAL => Ok(Some((bounds.log_start, -1))),
        MAX_TIMESTAMP => max_timestamp(shard, place.partition),
        ..0 => Ok(None),
        time_ms => shard.offset_at_time(place.partition, time_ms),
    };
    let found = found.map_err(|error| Failure::from(&error))?;
    let found = found.filter(|(offset, _)| {
        *offset < end || matches!(timestamp, LATEST | EARLIEST | EARLIEST_LOCAL)
    });
    Ok(found.map_or((-1, -1), |(offset, timestamp)| (offset.cast_signed(), timestamp)))
}

/// Finds the first record with the largest timestamp, by bisecting the time index.
fn max_timestamp(shard: &Shard, partition: u32) -> Result<Option<(u64, i64)>, StorageError> {
    let (mut best, mut reached, mut limit) = (None, -1, i64::MAX);
    while reached < limit {
        let middle = (reached + 1).midpoint(limit);
        match shard.offset_at_time(partition, middle)? {
            Some(found) => (best, reached) = (Some(found), found.1.max(middle)),
            None => limit = middle - 1,
        }
    }
    Ok(best)
}
