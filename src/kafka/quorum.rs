//! `DescribeQuorum`: the metadata shard stands for Kafka's quorum of controllers.

use kafka_protocol::messages::{
    BrokerId, DescribeQuorumRequest, DescribeQuorumResponse,
    describe_quorum_response::{Listener, Node, PartitionData, ReplicaState, TopicData},
};
use prkdb_node::{
    Quorum,
    security::{Action, Resource},
};

use super::{
    call::{Call, distinct, int32, message},
    errors::{Code, Error, Result},
    metadata::Brokers,
};

/// Kafka's name of the log of its controllers, which has one partition.
const TOPIC: &str = "__cluster_metadata";

async fn quorum(call: &Call) -> Result<Quorum> {
    call.context.authorise(Action::Observe, Resource::Cluster)?;
    if !call.refresh_catalog().await {
        let message = "the metadata shard has no leader".to_owned();
        return Err(Error::Kafka(Code::NotLeaderOrFollower, message));
    }
    Ok(call.node().cluster().quorum().await?)
}

/// Kafka counts up to the offset after an entry.
fn offset_after(index: u64) -> i64 {
    index.saturating_add(1).cast_signed()
}

fn described(quorum: &Quorum) -> PartitionData {
    // The members answer at different moments, and tools take the leader's end for the largest.
    let ends = quorum.members.values().filter_map(|member| Some(member.last?.0));
    let longest = ends.fold(quorum.committed, u64::max);
    let mut partition = PartitionData::default()
        .with_leader_id(int32(quorum.leader).into())
        .with_leader_epoch(int32(quorum.term))
        .with_high_watermark(offset_after(quorum.committed));
    for (id, member) in &quorum.members {
        let time_ms = member.last.map_or(-1, |(_, time_ms)| time_ms);
        let last = if *id == quorum.leader { Some(longest) } else { member.last.map(|it| it.0) };
        let state = ReplicaState::default()
            .with_replica_id(int32(*id).into())
            .with_log_end_offset(last.map_or(-1, offset_after))
            .with_last_fetch_timestamp(time_ms)
            .with_last_caught_up_timestamp(if last >= Some(quorum.committed) {
                time_ms
            } else {
                -1
            });
        if member.is_voter {
            partition.current_voters.push(state);
        } else {
            partition.observers.push(state);
        }
    }
    partition
}

/// Returns the addresses of the voters that are up.
fn voters(call: &Call, quorum: &Quorum) -> Vec<Node> {
    let brokers = Brokers::of(call);
    let voters = quorum.members.iter().filter(|(_, member)| member.is_voter);
    let node = |id: BrokerId| {
        let (host, port) = brokers.0.get(&id)?.clone();
        let listener = Listener::default().with_name("KAFKA".into()).with_host(host);
        let listener = listener.with_port(port.try_into().ok()?);
        Some(Node::default().with_node_id(id).with_listeners(vec![listener]))
    };
    voters.filter_map(|(id, _)| node(int32(*id).into())).collect()
}

pub(super) async fn describe(
    call: &Call,
    request: DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let (quorum, mut response) = (quorum(call).await, DescribeQuorumResponse::default());
    for topic in distinct(request.topics, |topic| topic.topic_name.clone()) {
        let asked = distinct(topic.partitions, |partition| partition.partition_index);
        let partitions = asked.into_iter().map(|asked| {
            let found = match (topic.topic_name.as_str(), asked.partition_index) {
                (TOPIC, 0) => quorum.as_ref().map(described).map_err(Clone::clone),
                _ => Err(Code::UnknownTopicOrPartition.into()),
            };
            let (code, message) = (call.code(&found), message(&found));
            let unknown = || PartitionData::default().with_leader_id(BrokerId(-1));
            let answer = found.unwrap_or_else(|_| unknown());
            answer
                .with_partition_index(asked.partition_index)
                .with_error_code(code)
                .with_error_message(message)
        });
        let answer = TopicData::default().with_partitions(partitions.collect());
        response.topics.push(answer.with_topic_name(topic.topic_name));
    }
    if call.version >= 2 {
        response.nodes = quorum.map_or_default(|quorum| voters(call, &quorum));
    }
    response.with_error_message(None)
}
