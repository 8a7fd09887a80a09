//! Elections and reassignments. PrkDB has none of Kafka's kind, so their lists are empty, and a change is
//! refused with the command that comes nearest.

use std::future::ready;

use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    elect_leaders_response::{PartitionResult, ReplicaElectionResult},
};

use super::{
    call::{Call, int32, message, topic_name},
    errors::use_command,
};

pub(super) async fn elect(call: &Call, request: ElectLeadersRequest) -> ElectLeadersResponse {
    call.refresh_catalog().await;
    // Only a partition's answer has room for a message.
    let refused = use_command("PrkDB elects a leader for each shard", "rebalance");
    let result = PartitionResult::default()
        .with_error_code(call.code(&refused))
        .with_error_message(message(&refused));
    let asked: Vec<(_, Vec<i32>)> = match request.topic_partitions {
        Some(topics) => topics.into_iter().map(|one| (one.topic, one.partitions)).collect(),
        None => {
            let all = call.visible_topics().into_iter();
            all.map(|route| (topic_name(&route), (0..int32(route.table.partitions())).collect()))
                .collect()
        }
    };
    let topics = asked.into_iter().map(|(name, indexes)| {
        let partitions = indexes.into_iter().map(|index| result.clone().with_partition_id(index));
        ReplicaElectionResult::default()
            .with_topic(name)
            .with_partition_result(partitions.collect())
    });
    ElectLeadersResponse::default().with_replica_election_results(topics.collect())
}

pub(super) fn reassign(
    call: &Call,
    _: AlterPartitionReassignmentsRequest,
) -> impl Future<Output = AlterPartitionReassignmentsResponse> {
    let refused = use_command(
        "PrkDB assigns replicas to whole shards, not to single partitions",
        "rebalance, prkdb member add, or prkdb member remove",
    );
    let response =
        AlterPartitionReassignmentsResponse::default().with_error_code(call.code(&refused));
    ready(response.with_error_message(message(&refused)))
}

pub(super) fn reassignments(
    _: &Call,
    _: ListPartitionReassignmentsRequest,
) -> impl Future<Output = ListPartitionReassignmentsResponse> {
    ready(ListPartitionReassignmentsResponse::default().with_error_message(None))
}
