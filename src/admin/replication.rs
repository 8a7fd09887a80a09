//! Adds and removes standbys: nodes that follow every shard without a vote.

use prkdb_node::{Node, Removal, outcome::Failure};
use prkdb_proto::v1;
use prkdb_types::ErrorCode;

/// Adds a standby.
pub(super) async fn start(
    node: &Node,
    asks: v1::StartReplicationRequest,
) -> Result<v1::StartReplicationReply, Failure> {
    let v1::StartReplicationRequest { target, dry_run } = asks;
    let asks = v1::AddMemberRequest { address: target, node: 0, is_standby: true, dry_run };
    let (node, _, added) = Box::pin(node.cluster().add_member(asks)).await?;
    Ok(v1::StartReplicationReply { node, is_changed: added == prkdb_node::Added::New })
}

/// Removes the standby with this address or id.
pub(super) async fn stop(node: &Node, target: &str) -> Result<v1::StopReplicationReply, Failure> {
    node.check_leads(0)?;
    let members = node.cluster().members();
    let is_target = |member: &&v1::Member| {
        member.is_standby && (member.address == target || member.node_id.to_string() == target)
    };
    // Of two standbys at one address, the one that responds there is not meant.
    let displaced = node.cluster().displaced().into_iter().map(|(member, _)| member);
    let members: Vec<v1::Member> = displaced.chain(members).collect();
    let mut standby = members.iter().find(is_target);
    if standby.is_none() && target.parse::<u64>().is_err() {
        let responding = Box::pin(node.cluster().member_at(target)).await;
        standby = members.iter().find(|it| it.is_standby && Some(it.node_id) == responding);
    }
    let Some(standby) = standby else {
        let failure = Failure::new(ErrorCode::NodeNotFound, format!("{target} is not a standby"));
        return Err(failure.with_hint("prkdb replication list"));
    };
    node.cluster().remove_member(standby.node_id, Removal::OfStandby, false).await?;
    Ok(v1::StopReplicationReply { node: standby.node_id })
}
