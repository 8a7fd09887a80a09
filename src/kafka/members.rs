//! `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`.

use std::ops::RangeInclusive;

use bytes::Bytes;
use kafka_protocol::{
    messages::{
        HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse,
        LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
        join_group_response::JoinGroupResponseMember, leave_group_response::MemberResponse,
    },
    protocol::StrBytes,
};
use prkdb_node::{
    groups::classic::{self, Answer, Caller, ClassicMember, Join, Protocol, Refusal, Request},
    limits::names,
    outcome::Failure,
};
use prkdb_types::ErrorCode;

use super::{
    call::{Call, random},
    errors::{Code, Error, Result},
};

/// Session timeouts, in milliseconds.
const SESSION_MS: RangeInclusive<u32> = 1000..=30 * 60 * 1000;
/// A member's metadata for one protocol, or its assignment (`kafka-member-bytes`).
pub(super) const MEMBER_BYTES_MAX: usize = 4 << 20;
/// Protocols of a member.
const PROTOCOLS_MAX: usize = 16;
/// Length of an instance id or the name of a protocol.
pub(super) const NAME_MAX: usize = 255;
/// Characters of the client id that a member keeps.
const CLIENT_ID_MAX: usize = 100;

pub(super) fn caller(member: &str, instance: Option<&StrBytes>, generation: i32) -> Caller {
    Caller {
        member: member.to_owned(),
        instance: instance.map_or_default(ToString::to_string),
        generation,
    }
}

/// Returns the part of the client id that a member keeps.
pub(super) fn client_name(call: &Call) -> String {
    call.client_id.chars().filter(|c| !c.is_control()).take(CLIENT_ID_MAX).collect()
}

/// Asks the group something that may wait for other members, but not for longer than the connection lasts.
async fn wait_for(
    call: &Call,
    group: &str,
    caller: Caller,
    request: Request,
) -> Result<Answer, Refusal> {
    let asking = classic::ask(&call.context, group, caller, request);
    let answer = call.session.closing.run_until_cancelled(asking).await;
    answer.unwrap_or_else(|| {
        Err(Failure::new(ErrorCode::Stopping, "the connection is closing").into())
    })
}

pub(super) async fn join(call: &Call, request: JoinGroupRequest) -> JoinGroupResponse {
    let caller = caller(&request.member_id, request.group_instance_id.as_ref(), -1);
    let mut response = JoinGroupResponse::default().with_member_id(request.member_id.clone());
    let joined = async {
        let join = Request::Join(Box::new(join_of(call, &request, &caller)?));
        let answer = wait_for(call, &request.group_id, caller, join).await;
        match &answer {
            Err(Refusal::MemberIdRequired(id)) => response.member_id = id.clone().into(),
            Err(Refusal::Full) => call.node().metrics().limit(names::KAFKA_GROUP_MEMBERS),
            _ => {}
        }
        Ok(answer?)
    };
    let joined = joined.await;
    let Ok(answer) = joined else { return response.with_error_code(call.code(&joined)) };
    let member = |(id, instance, metadata): (String, String, Bytes)| {
        JoinGroupResponseMember::default()
            .with_member_id(id.into())
            .with_group_instance_id((!instance.is_empty()).then(|| instance.into()))
            .with_metadata(metadata)
    };
    response
        .with_generation_id(answer.generation)
        .with_protocol_type(Some(answer.protocol_type.into()))
        .with_protocol_name(Some(answer.protocol.into()))
        .with_leader(answer.leader.into())
        .with_skip_assignment(answer.skips_assignment)
        .with_member_id(answer.member.into())
        .with_members(answer.members.into_iter().map(member).collect())
}

fn join_of(call: &Call, request: &JoinGroupRequest, caller: &Caller) -> Result<Join> {
    if request.group_id.is_empty() {
        return Err(Code::InvalidGroupId.into());
    }
    let session_ms = request.session_timeout_ms.cast_unsigned();
    if !SESSION_MS.contains(&session_ms) {
        return Err(Code::InvalidSessionTimeout.into());
    }
    let names = request.protocols.iter().map(|protocol| protocol.name.len());
    let longest = names.chain([caller.instance.len(), request.protocol_type.len()]).max();
    if request.protocols.len() > PROTOCOLS_MAX || longest > Some(NAME_MAX) {
        return Err(Code::InvalidRequest.into());
    }
    let protocols = request.protocols.iter().map(|protocol| {
        Ok(Protocol {
            name: protocol.name.to_string(),
            metadata: limited(call, &protocol.metadata)?,
        })
    });
    let client = client_name(call);
    // Some clients recognise their former self by the instance id at the start of a member id.
    let prefix = if caller.instance.is_empty() { &client } else { &caller.instance };
    Ok(Join {
        needs_assignment: false,
        new_id: format!("{prefix}-{}", uuid::Uuid::from_u64_pair(random()?, random()?)),
        member: ClassicMember {
            instance: caller.instance.clone(),
            client,
            host: format!("/{}", call.session.host),
            session_ms,
            rebalance_ms: request
                .rebalance_timeout_ms
                .try_into()
                .unwrap_or(session_ms)
                .max(*SESSION_MS.start()),
            protocols: protocols.collect::<Result<_>>()?,
            assignment: Bytes::new(),
        },
        protocol_type: request.protocol_type.to_string(),
        confirms_id: call.version >= 4,
        can_skip_assignment: call.version >= 9,
    })
}

/// Copies bytes that the group keeps: a slice would keep the whole request in memory.
fn limited(call: &Call, bytes: &[u8]) -> Result<Bytes> {
    if bytes.len() > MEMBER_BYTES_MAX {
        call.node().metrics().limit(names::KAFKA_MEMBER_BYTES);
        // These answers have no field for a message.
        tracing::warn!(
            bytes = bytes.len(),
            limit = MEMBER_BYTES_MAX,
            "refused a group member (kafka-member-bytes)"
        );
        return Err(Code::InvalidRequest.into());
    }
    Ok(Bytes::copy_from_slice(bytes))
}

pub(super) async fn sync(call: &Call, request: SyncGroupRequest) -> SyncGroupResponse {
    let caller =
        caller(&request.member_id, request.group_instance_id.as_ref(), request.generation_id);
    let assignments = request
        .assignments
        .iter()
        .map(|one| Ok((one.member_id.to_string(), limited(call, &one.assignment)?)));
    let assignments: Result<_> = assignments.collect();
    let synced =
        async { Ok(wait_for(call, &request.group_id, caller, Request::Sync(assignments?)).await?) }
            .await;
    let response = SyncGroupResponse::default().with_error_code(call.code(&synced));
    let Ok(answer) = synced else { return response };
    response
        .with_protocol_type(Some(answer.protocol_type.into()))
        .with_protocol_name(Some(answer.protocol.into()))
        .with_assignment(answer.assignment)
}

pub(super) async fn heartbeat(call: &Call, request: HeartbeatRequest) -> HeartbeatResponse {
    let caller =
        caller(&request.member_id, request.group_instance_id.as_ref(), request.generation_id);
    let answer = classic::ask(&call.context, &request.group_id, caller, Request::Heartbeat).await;
    HeartbeatResponse::default().with_error_code(call.code(&answer.map_err(Error::from)))
}

pub(super) async fn leave(call: &Call, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let leave = |caller| classic::ask(&call.context, &request.group_id, caller, Request::Leave);
    let mut response = LeaveGroupResponse::default();
    if call.version < 3 {
        let left = leave(caller(&request.member_id, None, -1)).await.map_err(Error::from);
        return response.with_error_code(call.code(&left));
    }
    for member in request.members {
        let left = leave(caller(&member.member_id, member.group_instance_id.as_ref(), -1))
            .await
            .map_err(Error::from);
        if matches!(left, Err(Error::Node(_))) {
            return response.with_error_code(call.code(&left));
        }
        response.members.push(
            MemberResponse::default()
                .with_member_id(member.member_id)
                .with_group_instance_id(member.group_instance_id)
                .with_error_code(call.code(&left)),
        );
    }
    response
}
