//! `ConsumerGroupHeartbeat` and `ConsumerGroupDescribe`: groups with `group.protocol=consumer`.

use std::{collections::BTreeSet, sync::Arc};

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, consumer_group_describe_response as described,
    consumer_group_heartbeat_response as answered,
};
use prkdb_node::{
    groups::{
        self, CommitKey, Group, Member, Owners,
        classic::{self, Refusal},
        polled::{self, Heartbeat, JOINS, Polled},
    },
    limits::names,
    router::Route,
    security::{Action, Resource},
};
use prkdb_types::ErrorCode;
use regex_lite::{Regex, RegexBuilder};

use super::{
    access::operations,
    call::{Call, collection_of, distinct, int32, message, random, text, topic_name},
    errors::{Code, Error, Result},
    members::{MEMBER_BYTES_MAX, NAME_MAX, client_name},
};

/// The name of Kafka's assignor that spreads partitions as PrkDB does.
const ASSIGNOR: &str = "uniform";
/// The interval of heartbeats in milliseconds, and that while partitions move.
const INTERVAL_MS: i32 = 2000;
const MOVING_INTERVAL_MS: i32 = 250;
/// Size of a subscription's regular expression, as text and compiled (`kafka-pattern-bytes`).
const PATTERN_BYTES_MAX: usize = 64 << 10;

fn invalid(message: impl Into<String>) -> Error {
    Error::Kafka(Code::InvalidRequest, message.into())
}

/// Compiles a subscription's pattern, which must match a whole name.
fn compile(pattern: &str) -> Result<Regex> {
    let wrong = |why: String| Error::Kafka(Code::InvalidRegularExpression, why);
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(wrong(format!(
            "a pattern has at most {PATTERN_BYTES_MAX} bytes (kafka-pattern-bytes)"
        )));
    }
    let build =
        |pattern: &str| RegexBuilder::new(pattern).size_limit(16 * PATTERN_BYTES_MAX).build();
    // Alone first: a stray parenthesis could pair up with those around it.
    build(pattern)
        .and_then(|_| build(&format!("^(?:{pattern})$")))
        .map_err(|error| wrong(error.to_string()))
}

/// Returns the collections that a subscription covers, and that the caller may read.
fn subscribed(call: &Call, member: &Polled) -> BTreeSet<u32> {
    let named = member.topics.iter().filter_map(|name| {
        call.node().route(name).ok().filter(|route| route.collection.name.as_str() == name)
    });
    let pattern = Some(member.pattern.as_str()).filter(|pattern| !pattern.is_empty());
    let matched =
        pattern.and_then(|pattern| compile(pattern).ok()).into_iter().flat_map(|pattern| {
            let topics = call
                .visible_topics()
                .into_iter()
                .filter(|route| !route.collection.name.is_hidden());
            topics.filter(move |route| pattern.is_match(route.collection.name.as_str()))
        });
    let may_read = |route: &Arc<Route>| {
        call.context.may(Action::Read, Resource::Collection(route.collection.name.as_str()))
    };
    named.chain(matched).filter(may_read).map(|route| route.collection.id).collect()
}

/// Checks a request.
fn heartbeat_of(call: &Call, request: &ConsumerGroupHeartbeatRequest) -> Result<Heartbeat> {
    call.context.authorise(Action::Commit, Resource::Group(&request.group_id))?;
    let (joins, mut member) = (request.member_epoch == JOINS, request.member_id.to_string());
    if member.is_empty() && joins && call.version == 0 {
        member = uuid::Uuid::from_u64_pair(random()?, random()?).to_string();
    }
    let instance = request.instance_id.as_deref().unwrap_or_default().to_owned();
    let is_name = |name: &str| name.len() <= NAME_MAX && !name.contains(char::is_control);
    if member.is_empty() || !is_name(&member) || !is_name(&instance) {
        return Err(invalid(format!(
            "a member id and an instance id are text of 1 to {NAME_MAX} bytes"
        )));
    }
    if let Some(assignor) = request.server_assignor.as_deref().filter(|name| *name != ASSIGNOR) {
        let message = format!(
            "PrkDB has only the assignor {ASSIGNOR}; for {assignor}, set group.protocol=classic"
        );
        return Err(Error::Kafka(Code::UnsupportedAssignor, message));
    }
    let names = request.subscribed_topic_names.as_ref();
    let topics: Option<Vec<String>> =
        names.map(|names| names.iter().map(|name| name.to_string()).collect());
    if topics.iter().flatten().map(String::len).sum::<usize>() > MEMBER_BYTES_MAX {
        call.node().metrics().limit(names::KAFKA_MEMBER_BYTES);
        return Err(invalid(format!(
            "a subscription has at most {MEMBER_BYTES_MAX} bytes (kafka-member-bytes)"
        )));
    }
    topics.iter().flatten().try_for_each(|name| call.authorise(Action::Read, name))?;
    let pattern = request.subscribed_topic_regex.as_deref();
    pattern.map(compile).transpose()?;
    let rebalance_ms = request.rebalance_timeout_ms.try_into().ok();
    if joins && (rebalance_ms.is_none() || (topics.is_none() && pattern.is_none())) {
        return Err(invalid("the first heartbeat needs a rebalance timeout and a subscription"));
    }
    let reported = request.topic_partitions.as_ref().map(|topics| {
        let keys = topics.iter().flat_map(|topic| {
            let collection = collection_of(topic.topic_id);
            topic
                .partitions
                .iter()
                .map(move |index| CommitKey { collection, partition: index.cast_unsigned() })
        });
        keys.collect()
    });
    let (client, host) = (client_name(call), format!("/{}", call.session.host));
    let (epoch, pattern) = (request.member_epoch, pattern.map(str::to_owned));
    Ok(Heartbeat { member, epoch, instance, client, host, rebalance_ms, topics, pattern, reported })
}

/// Groups partitions, which are in order, by their topic. Those of dropped collections are left out.
fn by_topic(call: &Call, keys: &[CommitKey]) -> Vec<(Arc<Route>, Vec<i32>)> {
    let catalog = call.node().catalog();
    let topics = keys.chunk_by(|one, next| one.collection == next.collection).filter_map(|keys| {
        let row = catalog.collections.get(&keys.first()?.collection)?;
        let route = call
            .node()
            .route(row.name.as_str())
            .ok()
            .filter(|route| route.collection.id == row.id)?;
        Some((route, keys.iter().map(|key| int32(key.partition)).collect()))
    });
    topics.collect()
}

fn error_of(call: &Call, refusal: Refusal) -> Error {
    let said = |code, error: Error| Error::Kafka(code, error.message().unwrap_or_default());
    match &refusal {
        // Kafka's answer where a classic group cannot be converted.
        Refusal::Failed(failure) if failure.code == ErrorCode::GroupActive => {
            said(Code::GroupIdNotFound, refusal.into())
        }
        Refusal::Failed(failure) if failure.code == ErrorCode::MessageTooLarge => {
            said(Code::GroupMaxSizeReached, refusal.into())
        }
        Refusal::Full => {
            call.node().metrics().limit(names::KAFKA_GROUP_MEMBERS);
            refusal.into()
        }
        _ => refusal.into(),
    }
}

pub(super) async fn heartbeat(
    call: &Call,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let answered = async {
        let heartbeat = heartbeat_of(call, &request)?;
        let subscribed = |member: &Polled| subscribed(call, member);
        let answer =
            Box::pin(polled::heartbeat(&call.context, &request.group_id, &heartbeat, &subscribed))
                .await;
        Ok((heartbeat.member, answer.map_err(|refusal| error_of(call, refusal))?))
    };
    let answered = answered.await;
    let response = ConsumerGroupHeartbeatResponse::default()
        .with_error_code(call.code(&answered))
        .with_error_message(message(&answered));
    let Ok((member, answer)) = answered else { return response };
    // Every answer has the assignment, so that a client also learns of a topic whose id has changed.
    let topics = by_topic(call, &answer.assigned).into_iter().map(|(route, partitions)| {
        answered::TopicPartitions::default()
            .with_topic_id(call.topic_id(&route))
            .with_partitions(partitions)
    });
    let assignment = answered::Assignment::default().with_topic_partitions(topics.collect());
    response
        .with_member_id(Some(member.into()))
        .with_member_epoch(answer.epoch)
        .with_heartbeat_interval_ms(if answer.is_settled {
            INTERVAL_MS
        } else {
            MOVING_INTERVAL_MS
        })
        .with_assignment((answer.epoch > 0).then_some(assignment))
}

/// Returns the state of a group; `None` unless it has members with this protocol.
pub(super) fn state(call: &Call, group: &Group) -> Option<&'static str> {
    let mut roster = group.roster.clone();
    roster.members.values().find(|member| member.polled.is_some())?;
    let next = roster.balance(&groups::collections_of(&call.node().catalog(), &roster));
    let has_settled = |(id, member): (&String, &Member)| {
        member
            .polled
            .as_ref()
            .is_none_or(|polled| polled.is_settled(owned(&roster.owners, id).len()))
    };
    Some(if next.is_settled() && roster.members.iter().all(has_settled) {
        "Stable"
    } else {
        "Reconciling"
    })
}

fn owned(owners: &Owners, id: &str) -> Vec<CommitKey> {
    owners.iter().filter(|(_, owner)| *owner == id).map(|(key, _)| *key).collect()
}

pub(super) async fn describe(
    call: &Call,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let mut response = ConsumerGroupDescribeResponse::default();
    for name in distinct(request.group_ids, Clone::clone) {
        let read = classic::read(&call.context, Action::Observe, &name).await.map_err(Error::from);
        // After this error, clients ask with `DescribeGroups`.
        let other = || {
            Error::Kafka(
                Code::GroupIdNotFound,
                "the group has no members with this protocol".to_owned(),
            )
        };
        let found = read.and_then(|group| Ok((state(call, &group).ok_or_else(other)?, group)));
        let mut answer = described::DescribedGroup::default()
            .with_error_code(call.code(&found))
            .with_error_message(message(&found))
            .with_authorized_operations(operations(
                call,
                request.include_authorized_operations,
                Resource::Group(&name),
            ));
        if let Ok((state, group)) = found {
            let roster = groups::visible_part(&call.context, group).roster;
            answer.members.extend(
                roster.members.iter().map(|(id, one)| member(call, &roster.owners, id, one)),
            );
            let epoch = answer.members.iter().map(|member| member.member_epoch).max().unwrap_or(0);
            answer = answer.with_group_state(state.into()).with_assignor_name(ASSIGNOR.into());
            answer = answer.with_group_epoch(epoch).with_assignment_epoch(epoch);
        }
        response.groups.push(answer.with_group_id(name));
    }
    response
}

fn member(call: &Call, owners: &Owners, id: &str, member: &Member) -> described::Member {
    const HAS_THIS_PROTOCOL: i8 = 1;
    let topics = by_topic(call, &owned(owners, id)).into_iter().map(|(route, partitions)| {
        let topic = described::TopicPartitions::default().with_topic_id(call.topic_id(&route));
        topic.with_topic_name(topic_name(&route)).with_partitions(partitions)
    });
    let assignment = described::Assignment::default().with_topic_partitions(topics.collect());
    let polled = member.polled.clone().unwrap_or_default();
    let names = polled.topics.iter().filter(|name| call.context.lists(Resource::Collection(name)));
    described::Member::default()
        .with_member_id(text(id))
        .with_instance_id((!member.instance.is_empty()).then(|| text(&member.instance)))
        .with_member_epoch(polled.epoch)
        .with_client_id(text(&member.client))
        .with_client_host(text(&polled.host))
        .with_subscribed_topic_names(names.map(|name| text(name).into()).collect())
        .with_subscribed_topic_regex((!polled.pattern.is_empty()).then(|| text(&polled.pattern)))
        .with_target_assignment(assignment.clone())
        .with_assignment(assignment)
        .with_member_type(HAS_THIS_PROTOCOL)
}
