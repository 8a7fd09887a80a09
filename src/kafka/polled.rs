//! `ConsumerGroupHeartbeat` and `ConsumerGroupDescribe`: groups with `group.protocol=consumer`.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, consumer_group_describe_response as described,
    consumer_group_heartbeat_response as answered,
};
use prkdb_node::{
    groups::{
        self, Assignor, Balanced, CommitKey, Group, Member,
        classic::{self, Refusal},
        polled::{self, Heartbeat, JOINS, Polled},
    },
    limits::names,
    router::Route,
    security::{Action, Resource},
};
use prkdb_types::{CollectionName, ErrorCode};
use tokio::time::Instant;

use super::{
    access::operations,
    call::{Call, collection_of, distinct, int32, message, random, text, topic_name},
    errors::{Code, Error, Result},
    members::{MEMBER_BYTES_MAX, NAME_MAX, client_name},
};

/// The interval of heartbeats in milliseconds, and that while partitions move.
const INTERVAL_MS: i32 = 2000;
const MOVING_INTERVAL_MS: i32 = 250;
/// What a slow answer may add to the interval. The sum stays far below the session timeout.
const SLOW_SECONDS_MAX: u64 = 8;

/// Returns the interval for a member whose heartbeat `took` this long to answer. librdkafka gives up on a heartbeat after
/// one interval and connects again, so with slower answers it would never get its partitions, or commit.
fn interval_ms(is_settled: bool, took: Duration) -> i32 {
    let usual = if is_settled { INTERVAL_MS } else { MOVING_INTERVAL_MS };
    usual + 1000 * int32(took.saturating_mul(4).as_secs().min(SLOW_SECONDS_MAX))
}

fn invalid(message: impl Into<String>) -> Error {
    Error::Kafka(Code::InvalidRequest, message.into())
}

fn assignor_of(name: &str) -> Result<Assignor> {
    Assignor::ALL.into_iter().find(|assignor| assignor.name() == name).ok_or_else(|| {
        let known = Assignor::ALL.map(Assignor::name).join(" and ");
        let message =
            format!("PrkDB has the assignors {known}; for {name}, set group.protocol=classic");
        Error::Kafka(Code::UnsupportedAssignor, message)
    })
}

/// Returns the collections that a subscription covers, and that the caller may read.
fn subscribed(call: &Call, member: &Polled) -> BTreeSet<u32> {
    let pattern = Some(member.pattern.as_str()).filter(|pattern| !pattern.is_empty());
    let matched =
        pattern.and_then(|pattern| call.session.pattern.matches(call.node(), pattern).ok());
    let matched = matched.iter().flat_map(|names| names.iter()).map(CollectionName::as_str);
    let routes = member.topics.iter().map(String::as_str).chain(matched).filter_map(|name| {
        call.node().route(name).ok().filter(|route| route.collection.name.as_str() == name)
    });
    let may_read = |route: &Arc<Route>| {
        call.context.may(Action::Read, Resource::Collection(route.collection.name.as_str()))
    };
    routes.filter(may_read).map(|route| route.collection.id).collect()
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
    let assignor = request.server_assignor.as_deref().map(assignor_of).transpose()?;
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
    pattern.map(|pattern| call.session.pattern.matches(call.node(), pattern)).transpose()?;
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
    Ok(Heartbeat {
        member,
        epoch,
        instance,
        client,
        host,
        rebalance_ms,
        topics,
        pattern,
        assignor,
        reported,
    })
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

fn error_of(call: &Call, heartbeat: &Heartbeat, refusal: Refusal) -> Error {
    let said = |code, error: Error| Error::Kafka(code, error.message().unwrap_or_default());
    match &refusal {
        // Kafka's answer where a classic group cannot be converted.
        Refusal::Failed(failure) if failure.code == ErrorCode::GroupActive => {
            said(Code::GroupIdNotFound, refusal.into())
        }
        Refusal::Failed(failure) if failure.code == ErrorCode::MessageTooLarge => {
            said(Code::GroupMaxSizeReached, refusal.into())
        }
        // The level of the cluster is too low.
        Refusal::Failed(failure)
            if failure.code == ErrorCode::MemberRefused
                && heartbeat.assignor == Some(Assignor::Range) =>
        {
            said(Code::UnsupportedAssignor, refusal.into())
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
    let began = Instant::now();
    let answered = async {
        let heartbeat = heartbeat_of(call, &request)?;
        let subscribed = |member: &Polled| subscribed(call, member);
        let answer =
            Box::pin(polled::heartbeat(&call.context, &request.group_id, &heartbeat, &subscribed))
                .await;
        let answer = answer.map_err(|refusal| error_of(call, &heartbeat, refusal))?;
        Ok((heartbeat.member, answer))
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
        .with_heartbeat_interval_ms(interval_ms(answer.is_settled, began.elapsed()))
        .with_assignment((answer.epoch > 0).then_some(assignment))
}

/// Returns a group as its next heartbeat will find it, and the sizes of its collections; `None` unless it has members with
/// this protocol.
fn balanced(call: &Call, group: &Group) -> Option<(Balanced, BTreeMap<u32, u32>)> {
    group.roster.members.values().find(|member| member.polled.is_some())?;
    let collections = groups::collections_of(&call.node().catalog(), &group.roster);
    Some((Balanced::new((*group.roster).clone(), &collections), collections))
}

/// Returns the state of a group; `None` unless it has members with this protocol.
pub(super) fn state(call: &Call, group: &Group) -> Option<&'static str> {
    balanced(call, group).map(|(group, _)| state_of(&group))
}

fn state_of(group: &Balanced) -> &'static str {
    let has_settled = |(id, member): (&String, &Member)| {
        member.polled.as_ref().is_none_or(|polled| polled.is_settled(group.owned(id).len()))
    };
    let is_settled = group.next.is_settled() && group.roster.members.iter().all(has_settled);
    if is_settled { "Stable" } else { "Reconciling" }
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
        let found = read.and_then(|group| balanced(call, &group).ok_or_else(other));
        let mut answer = described::DescribedGroup::default()
            .with_error_code(call.code(&found))
            .with_error_message(message(&found))
            .with_authorized_operations(operations(
                call,
                request.include_authorized_operations,
                Resource::Group(&name),
            ));
        if let Ok((group, collections)) = found {
            let (roster, target) = (&group.roster, group.target(&collections));
            let targets = groups::by_member(&target);
            answer.members.extend(roster.members.iter().map(|(id, one)| {
                let target = targets.get(id.as_str()).map_or(&[][..], Vec::as_slice);
                member(call, id, one)
                    .with_assignment(assignment(call, group.owned(id)))
                    .with_target_assignment(assignment(call, target))
            }));
            answer = answer
                .with_group_state(state_of(&group).into())
                .with_assignor_name(roster.assignor().name().into())
                .with_group_epoch(roster.epoch)
                .with_assignment_epoch(roster.epoch);
        }
        response.groups.push(answer.with_group_id(name));
    }
    response
}

/// Describes the partitions of the topics that the caller may see.
fn assignment(call: &Call, keys: &[CommitKey]) -> described::Assignment {
    let mut topics = by_topic(call, keys);
    topics.retain(|(route, _)| groups::is_visible(&call.context, route.collection.id));
    let topics = topics.into_iter().map(|(route, partitions)| {
        let topic = described::TopicPartitions::default().with_topic_id(call.topic_id(&route));
        topic.with_topic_name(topic_name(&route)).with_partitions(partitions)
    });
    described::Assignment::default().with_topic_partitions(topics.collect())
}

fn member(call: &Call, id: &str, member: &Member) -> described::Member {
    const HAS_THIS_PROTOCOL: i8 = 1;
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
        .with_member_type(HAS_THIS_PROTOCOL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_leaves_time_for_an_answer_as_slow_as_the_last() {
        for (is_settled, usual) in [(false, MOVING_INTERVAL_MS), (true, INTERVAL_MS)] {
            let interval =
                |ms: i32| interval_ms(is_settled, Duration::from_millis(ms.cast_unsigned().into()));
            assert_eq!(interval(100), usual);
            assert!((0..8000).all(|ms| interval(ms) > ms));
            assert!((250..4000).all(|ms| interval(ms) > 2 * ms));
            assert!(interval(i32::MAX) <= 10_000);
        }
    }
}
