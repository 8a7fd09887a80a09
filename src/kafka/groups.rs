//! `ListGroups`, `DescribeGroups` and `DeleteGroups`, for groups of Kafka clients and of PrkDB's own.

use bytes::{BufMut as _, Bytes};
use kafka_protocol::{
    messages::{
        DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
        ListGroupsRequest, ListGroupsResponse,
        delete_groups_response::DeletableGroupResult,
        describe_groups_response::{DescribedGroup, DescribedGroupMember},
        list_groups_response::ListedGroup,
    },
    protocol::StrBytes,
};
use prkdb_node::{
    groups::{
        self, CommitKey, Group, Member, Roster,
        classic::{self, Phase},
    },
    outcome::Failure,
    security::{Action, Resource},
};

use super::{
    access::operations,
    call::{Call, distinct, int32, text},
    errors::{Code, Error},
    polled,
};

fn state(group: &Group) -> &'static str {
    match group.roster.classic.as_ref().map(|classic| classic.phase()) {
        None if group.version.is_none() => "Dead",
        None if group.roster.members.is_empty() => "Empty",
        None | Some(Phase::Stable) => "Stable",
        Some(Phase::Joining) => "PreparingRebalance",
        Some(Phase::Syncing) => "CompletingRebalance",
    }
}

fn protocol_type(group: &Group) -> StrBytes {
    let other = if group.version.is_some() { "consumer" } else { "" };
    text(group.roster.classic.as_ref().map_or(other, |classic| &classic.protocol_type))
}

/// Lists the groups that this node coordinates: clients ask every node.
pub(super) async fn list(call: &Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let node = call.node();
    let passes = |filter: &[StrBytes], value| {
        filter.is_empty() || filter.iter().any(|one| one.eq_ignore_ascii_case(value))
    };
    let listed = async {
        let mut listed = Vec::new();
        for name in groups::names(node).await? {
            let is_visible = call.context.lists(Resource::Group(&name));
            if !is_visible || node.coordinator_of(&name).is_some_and(|id| id != node.node_id()) {
                continue;
            }
            let group = groups::read_commits(node, &name, &[]).await?;
            let (kind, state) = polled::state(call, &group)
                .map_or(("classic", state(&group)), |state| ("consumer", state));
            if passes(&request.states_filter, state) && passes(&request.types_filter, kind) {
                listed.push(
                    ListedGroup::default()
                        .with_group_id(text(&name).into())
                        .with_protocol_type(protocol_type(&group))
                        .with_group_state(state.into())
                        .with_group_type(kind.into()),
                );
            }
        }
        Ok::<_, Failure>(listed)
    };
    match listed.await {
        Ok(groups) => ListGroupsResponse::default().with_groups(groups),
        Err(_) => {
            ListGroupsResponse::default().with_error_code(Code::CoordinatorNotAvailable.code())
        }
    }
}

pub(super) async fn describe(
    call: &Call,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut response = DescribeGroupsResponse::default();
    for name in distinct(request.groups, Clone::clone) {
        let group = match classic::read(&call.context, Action::Observe, &name).await {
            Ok(group) if group.version.is_none() && call.version >= 6 => {
                Err(Code::GroupIdNotFound.into())
            }
            read => read.map_err(Error::from),
        };
        let allowed =
            operations(call, request.include_authorized_operations, Resource::Group(&name));
        let answer = DescribedGroup::default()
            .with_authorized_operations(allowed)
            .with_group_id(name)
            .with_error_code(call.code(&group));
        let group = group.unwrap_or_default();
        let visible = groups::visible_part(&call.context, group.clone()).roster;
        let (roster, is_whole) = (&visible, visible == group.roster);
        response.groups.push(
            answer
                .with_group_state(state(&group).into())
                .with_protocol_type(protocol_type(&group))
                .with_protocol_data(text(
                    roster.classic.as_ref().map_or("", |classic| &classic.protocol),
                ))
                .with_members(
                    roster
                        .members
                        .iter()
                        .map(|(id, one)| member(call, roster, id, one, is_whole))
                        .collect(),
                ),
        );
    }
    response
}

/// Describes a member. The bytes of Kafka clients name topics, so they are passed on only if the roster `is_whole`.
fn member(
    call: &Call,
    roster: &Roster,
    id: &str,
    member: &Member,
    is_whole: bool,
) -> DescribedGroupMember {
    let described = DescribedGroupMember::default()
        .with_member_id(text(id))
        .with_group_instance_id((!member.instance.is_empty()).then(|| text(&member.instance)))
        .with_client_id(text(&member.client));
    match roster.classic.as_ref().and_then(|group| Some((group, group.members.get(id)?))) {
        Some((_, member)) if !is_whole => described
            .with_client_host(text(&member.host))
            .with_member_assignment(assignment(call, roster, id)),
        Some((group, member)) => described
            .with_client_host(text(&member.host))
            .with_member_metadata(member.metadata(&group.protocol).cloned().unwrap_or_default())
            .with_member_assignment(member.assignment.clone()),
        None => described.with_member_assignment(assignment(call, roster, id)),
    }
}

/// Encodes the partitions of a member as a `ConsumerProtocolAssignment`.
fn assignment(call: &Call, roster: &Roster, id: &str) -> Bytes {
    let catalog = call.node().catalog();
    let owned: Vec<&CommitKey> =
        roster.owners.iter().filter(|(_, owner)| *owner == id).map(|(key, _)| key).collect();
    let topics = owned.chunk_by(|one, next| one.collection == next.collection);
    let topics: Vec<_> = topics
        .filter_map(|keys| Some((catalog.collections.get(&keys.first()?.collection)?, keys)))
        .collect();
    let mut bytes = Vec::new();
    bytes.put_i16(0); // Version.
    bytes.put_i32(int32(topics.len()));
    for (row, keys) in topics {
        bytes.put_uint(row.name.as_str().len() as u64, 2);
        bytes.put_slice(row.name.as_str().as_bytes());
        bytes.put_i32(int32(keys.len()));
        keys.iter().for_each(|key| bytes.put_u32(key.partition));
    }
    bytes.put_i32(-1); // No user data.
    bytes.into()
}

pub(super) async fn delete(call: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut response = DeleteGroupsResponse::default();
    for name in distinct(request.groups_names, Clone::clone) {
        let deleted = groups::commits::delete(&call.context, &name).await.map_err(Error::from);
        response.results.push(
            DeletableGroupResult::default()
                .with_group_id(name)
                .with_error_code(call.audited_code(&deleted)),
        );
    }
    response
}
