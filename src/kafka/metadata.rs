//! `Metadata`, `DescribeCluster` and `FindCoordinator`: which node serves what.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::{
    messages::{
        BrokerId, DescribeClusterRequest, DescribeClusterResponse, FindCoordinatorRequest,
        FindCoordinatorResponse, MetadataRequest, MetadataResponse,
        describe_cluster_response::DescribeClusterBroker,
        find_coordinator_response::Coordinator,
        metadata_request::MetadataRequestTopic,
        metadata_response::{
            MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
        },
    },
    protocol::StrBytes,
};
use prkdb_node::{
    Node,
    router::Route,
    security::{Action, Resource},
};

use super::{
    access::operations,
    call::{Call, distinct, int32, message, text, topic_name},
    errors::{Code, Error, Result},
    topics,
};

/// Topics that one request creates automatically (`kafka-auto-creations`); the client asks again for the others.
const CREATIONS_MAX: usize = 100;

/// Host and port of the nodes that are up, by id, as the clients of one listener reach them.
pub(super) struct Brokers(pub(super) BTreeMap<BrokerId, (StrBytes, i32)>);

impl Brokers {
    pub(super) fn of(call: &Call) -> Self {
        let parse = |(id, address): (u64, String)| {
            let (host, port) = address.rsplit_once(':')?;
            Some((BrokerId(int32(id)), (text(host.trim_matches(['[', ']'])), port.parse().ok()?)))
        };
        Self(
            call.node()
                .cluster()
                .brokers(call.session.listener)
                .into_iter()
                .filter_map(parse)
                .collect(),
        )
    }

    /// Returns the id of a node if clients can reach it.
    fn find(&self, node: Option<u64>) -> Option<BrokerId> {
        node.map(|id| BrokerId(int32(id))).filter(|id| self.0.contains_key(id))
    }

    /// Returns the leader of the metadata shard, or this node, which forwards to it, while its address is not known.
    /// librdkafka does not ask again soon after an answer without a controller.
    fn controller(&self, node: &Node) -> BrokerId {
        let leader = node.leader_of_shard(0);
        let this_node = || self.find(leader.map(|_| node.node_id()));
        self.find(leader).or_else(this_node).unwrap_or(BrokerId(-1))
    }

    /// Returns what all partitions of a shard have in common.
    fn partition(&self, node: &Node, shard: u32) -> MetadataResponsePartition {
        let replicas: Vec<BrokerId> =
            node.voters_of_shard(shard).into_iter().map(|id| int32(id).into()).collect();
        let (up, down) = replicas.iter().copied().partition(|id| self.0.contains_key(id));
        let partition = MetadataResponsePartition::default()
            .with_replica_nodes(replicas)
            .with_isr_nodes(up)
            .with_offline_replicas(down);
        // Read the term first: clients ignore metadata with a lower epoch than one that they have seen.
        let term = node.term_of_shard(shard);
        match self.find(node.leader_of_shard(shard)) {
            Some(leader) => partition.with_leader_id(leader).with_leader_epoch(int32(term)),
            None => partition
                .with_leader_id(BrokerId(-1))
                .with_error_code(Code::LeaderNotAvailable.code()),
        }
    }
}

fn rack(node: &Node, id: BrokerId) -> Option<StrBytes> {
    node.cluster().rack_of(id.0.try_into().ok()?).map(StrBytes::from)
}

fn cluster_id(node: &Node) -> StrBytes {
    format!("{:032x}", u128::from_be_bytes(node.cluster_id())).into()
}

pub(super) async fn metadata(call: &Call, request: MetadataRequest) -> MetadataResponse {
    let node = call.node();
    if !call.refresh_catalog().await && node.cluster().is_cut_off() {
        // Clients keep asking a node that answers. Without its connection they try another one.
        call.session.closing.cancel();
    }
    let (routes, failed) =
        asked_topics(call, request.topics, request.allow_auto_topic_creation).await;
    let (brokers, mut shards) = (Brokers::of(call), BTreeMap::new());
    let found = distinct(routes, |route| route.collection.id).into_iter().map(|route| {
        let partitions = route.collection.partitions.iter().map(|place| {
            let common =
                shards.entry(place.shard).or_insert_with(|| brokers.partition(node, place.shard));
            let mut partition = common.clone().with_partition_index(int32(place.number));
            if partition.leader_epoch >= 0 {
                // The terms of a partition's new shard may be lower than those of its old one.
                partition.leader_epoch = partition
                    .leader_epoch
                    .saturating_add(int32(route.collection.epoch_base(place.number)));
            }
            partition
        });
        MetadataResponseTopic::default()
            .with_name(Some(topic_name(&route)))
            .with_topic_id(call.topic_id(&route))
            .with_is_internal(route.collection.name.is_hidden())
            .with_topic_authorized_operations(operations(
                call,
                request.include_topic_authorized_operations,
                Resource::Collection(route.collection.name.as_str()),
            ))
            .with_partitions(partitions.collect())
    });
    let broker = |(id, (host, port))| {
        let broker = MetadataResponseBroker::default().with_node_id(id).with_rack(rack(node, id));
        broker.with_host(host).with_port(port)
    };
    MetadataResponse::default()
        .with_topics(found.chain(failed).collect())
        .with_cluster_id(Some(cluster_id(node)))
        .with_cluster_authorized_operations(operations(
            call,
            request.include_cluster_authorized_operations,
            Resource::Cluster,
        ))
        .with_controller_id(brokers.controller(node))
        .with_brokers(brokers.0.into_iter().map(broker).collect())
}

/// Returns the topics that a request names, or all, and the answers for those that cannot be shown.
async fn asked_topics(
    call: &Call,
    named: Option<Vec<MetadataRequestTopic>>,
    may_create: bool,
) -> (Vec<Arc<Route>>, Vec<MetadataResponseTopic>) {
    let (mut routes, mut failed) = (Vec::new(), Vec::new());
    // Version 0 asks for all topics with an empty list.
    let Some(named) = named.filter(|topics| call.version > 0 || !topics.is_empty()) else {
        return (call.visible_topics(), failed);
    };
    let creates = may_create && call.node().config().kafka.auto_create;
    let mut creations = 0;
    for asked in named {
        let name = asked.name.as_ref().map_or("", |name| name.as_str());
        let mut route = call.topic_of(Action::Observe, name, asked.topic_id).await;
        let is_wanted = creates
            && route
                .as_ref()
                .is_err_and(|error| error.code(call.role) == Code::UnknownTopicOrPartition);
        let (context, topic) = (&call.context, Resource::Collection(name));
        if is_wanted && !context.may(Action::Manage, topic) {
            // Consumers that wait for a topic request it too, so only the refusal of a producer is recorded.
            let _recorded =
                context.may(Action::Write, topic).then(|| context.permits(Action::Manage, topic));
        } else if is_wanted {
            route = if creations < CREATIONS_MAX {
                create(call, name).await
            } else {
                Err(Code::LeaderNotAvailable.into())
            };
            creations += usize::from(route.is_ok());
        }
        match route {
            Ok(route) => routes.push(route),
            Err(_) => failed.push(
                MetadataResponseTopic::default()
                    .with_error_code(call.code(&route))
                    .with_name(asked.name.or_else(|| (call.version < 12).then(Default::default)))
                    .with_topic_id(asked.topic_id),
            ),
        }
    }
    (routes, failed)
}

async fn create(call: &Call, name: &str) -> Result<Arc<Route>> {
    match topics::create_default(call, name).await {
        Err(error) if error.code(call.role).is_retriable() => Err(Code::LeaderNotAvailable.into()),
        Err(error) if error.code(call.role) != Code::TopicAlreadyExists => Err(error),
        _ => call.topic(Action::Observe, name).await.map_err(|_| Code::LeaderNotAvailable.into()),
    }
}

pub(super) async fn cluster(
    call: &Call,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    const BROKERS: i8 = 1;
    if request.endpoint_type != BROKERS {
        return DescribeClusterResponse::default()
            .with_error_code(Code::MismatchedEndpointType.code());
    }
    call.refresh_catalog().await;
    let brokers = Brokers::of(call);
    let broker = |(id, (host, port))| {
        let broker = DescribeClusterBroker::default().with_broker_id(id).with_host(host);
        broker.with_port(port).with_rack(rack(call.node(), id))
    };
    DescribeClusterResponse::default()
        .with_cluster_id(cluster_id(call.node()))
        .with_cluster_authorized_operations(operations(
            call,
            request.include_cluster_authorized_operations,
            Resource::Cluster,
        ))
        .with_controller_id(brokers.controller(call.node()))
        .with_brokers(brokers.0.into_iter().map(broker).collect())
}

pub(super) async fn coordinator(
    call: &Call,
    request: FindCoordinatorRequest,
) -> FindCoordinatorResponse {
    call.refresh_catalog().await;
    let brokers = Brokers::of(call);
    let find = |key: &str| match request.key_type {
        0 => {
            call.context.authorise(Action::Observe, Resource::Group(key))?;
            Ok(brokers
                .find(call.node().coordinator_of(key))
                .ok_or(Code::CoordinatorNotAvailable)?)
        }
        1 => {
            Ok(brokers.find(call.node().leader_of_shard(0)).ok_or(Code::CoordinatorNotAvailable)?)
        }
        _ => Err(Error::Kafka(
            Code::InvalidRequest,
            "PrkDB does not support share groups".to_owned(),
        )),
    };
    let answer = |key: StrBytes| {
        let found = find(&key);
        let id = *found.as_ref().unwrap_or(&BrokerId(-1));
        let (host, port) = brokers.0.get(&id).cloned().unwrap_or((StrBytes::new(), -1));
        let answer =
            Coordinator::default().with_key(key).with_node_id(id).with_host(host).with_port(port);
        answer.with_error_code(call.code(&found)).with_error_message(message(&found))
    };
    let response = FindCoordinatorResponse::default();
    if call.version >= 4 {
        return response
            .with_coordinators(request.coordinator_keys.into_iter().map(answer).collect());
    }
    let Coordinator { node_id, host, port, error_code, error_message, .. } = answer(request.key);
    let response = response.with_node_id(node_id).with_host(host).with_port(port);
    response.with_error_code(error_code).with_error_message(error_message)
}
