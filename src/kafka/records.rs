//! `DeleteRecords` and `DescribeLogDirs`: the space that partitions take.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, DescribeLogDirsRequest, DescribeLogDirsResponse,
    delete_records_request::DeleteRecordsPartition,
    delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult},
    describe_log_dirs_response::{
        DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
    },
};
use prkdb_node::{
    security::{Action, Resource},
    trim,
};

use super::{
    call::{Call, int32, topic_name},
    errors::{Code, Error, Result},
    settings,
};

pub(super) async fn delete(call: &Call, request: DeleteRecordsRequest) -> DeleteRecordsResponse {
    let mut response = DeleteRecordsResponse::default();
    for topic in request.topics {
        let mut result = DeleteRecordsTopicResult::default().with_name(topic.name.clone());
        for asked in topic.partitions {
            let log_start = truncate(call, &topic.name, &asked).await;
            result.partitions.push(
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(asked.partition_index)
                    .with_error_code(call.audited_code(&log_start))
                    .with_low_watermark(log_start.map_or(-1, u64::cast_signed)),
            );
        }
        response.topics.push(result);
    }
    response
}

/// Removes the records before an offset, or all for -1. Returns the first offset that is left.
async fn truncate(call: &Call, topic: &str, asked: &DeleteRecordsPartition) -> Result<u64> {
    let route = call.topic(Action::Manage, topic).await?;
    let place = call.led(&route, asked.partition_index, -1)?;
    route.check_not_mirror()?;
    if !settings::allows_deletion(&route) {
        return Err(Code::PolicyViolation.into());
    }
    let handle = call.node().shard(place.shard)?;
    handle.read_barrier().await?;
    let (shard, partition) = (&handle.shard, place.partition);
    let end = shard.stream_bounds(partition).high_watermark;
    let before = if asked.offset == -1 { end } else { asked.offset.cast_unsigned() };
    call.context.changes_offset(topic, place.number, Some(before));
    if before > shard.log_end(partition) {
        return Err(Code::OffsetOutOfRange.into());
    }
    let begun = shard.log_start(partition);
    call.context.note_changed(before > shard.stream_bounds(partition).log_start);
    if let Some(point) = shard.trim_point(partition, before) {
        trim(call.node(), &handle, (partition, route.collection.id), (begun, point)).await?;
    }
    Ok(shard.stream_bounds(partition).log_start)
}

pub(super) async fn log_dirs(
    call: &Call,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let allowed = call.context.authorise(Action::Monitor, Resource::Cluster).map_err(Error::from);
    if allowed.is_err() {
        return DescribeLogDirsResponse::default().with_error_code(call.code(&allowed));
    }
    call.refresh_catalog().await;
    let asked: Option<BTreeSet<(&str, i32)>> = request.topics.as_ref().map(|topics| {
        topics
            .iter()
            .flat_map(|one| one.partitions.iter().map(|index| (one.topic.as_str(), *index)))
            .collect()
    });
    let topics = call.visible_topics().into_iter().map(|route| {
        let partitions = route.collection.partitions.iter().filter_map(|place| {
            let index = int32(place.number);
            let is_asked = asked
                .as_ref()
                .is_none_or(|asked| asked.contains(&(route.collection.name.as_str(), index)));
            let handle = call.node().shard(place.shard).ok().filter(|_| is_asked)?;
            let size = handle.shard.partition_state(place.partition)?.size_bytes.cast_signed();
            Some(
                DescribeLogDirsPartition::default()
                    .with_partition_index(index)
                    .with_partition_size(size),
            )
        });
        DescribeLogDirsTopic::default()
            .with_name(topic_name(&route))
            .with_partitions(partitions.collect())
    });
    let directory = DescribeLogDirsResult::default()
        .with_log_dir(call.node().config().data_dir.display().to_string().into())
        .with_topics(topics.filter(|topic| !topic.partitions.is_empty()).collect());
    DescribeLogDirsResponse::default().with_results(vec![directory])
}
