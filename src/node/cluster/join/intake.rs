//! The leader of shard 0 records joining nodes as learners, and the new addresses of members. The reconciler does the rest.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use prkdb_types::ErrorCode;

use crate::{
    Node,
    cluster::{
        addresses::find_replica,
        join::{admission::Candidate, twins::Claim},
        next_change::of_node,
    },
    outcome::Failure,
    raft::{Change, Member, Replica},
    tasks::{Next, Step, Task, Tasks},
};

/// Interval of the steps while a node joins.
const PAUSE: Duration = Duration::from_millis(100);

/// Records the nodes that request membership, while this node leads shard 0.
pub(crate) fn admit_candidates(tasks: &mut Tasks) {
    tasks.repeat(Task::new("admit nodes", PAUSE), (), |node, ()| Box::pin(admit(node)));
}

async fn admit(node: &Node) -> Step {
    // Skip this while an operator changes the members.
    let Ok(_turn) = node.cluster().member_changes.try_lock() else { return Ok(Next::Pause) };
    let candidates = unrecorded(node);
    // A founder stores its feature level first, because a silent member would prevent that.
    if candidates.is_empty() || !crate::catalog::level_gate::has_previous_level(node) {
        return Ok(Next::Change);
    }
    let probes = candidates.into_iter().map(|candidate| checked(node, candidate));
    let mut reached: Vec<Candidate> = join_all(probes).await.into_iter().flatten().collect();
    let metadata = node.shard(0)?;
    let guard = metadata.group.begin_change().await?;
    // Another leader may have removed a node in the meantime.
    reached.retain(|candidate| candidate.term == metadata.current_term());
    if let Some(change) = change_for(&guard.replicas, &reached) {
        guard.apply(change).await?;
    }
    Ok(Next::Pause)
}

/// Returns whether this node leads shard 0 while nodes are joining.
pub(in crate::cluster) fn has_joining_nodes(node: &Node) -> bool {
    node.check_leads(0).is_ok()
        && !(unrecorded(node).is_empty() && node.cluster().awaiting_votes().is_empty())
}

/// Returns the candidates that shard 0 does not record, or records with another address.
fn unrecorded(node: &Node) -> Vec<Candidate> {
    let Ok(metadata) = node.shard(0) else { return Vec::new() };
    let replicas = metadata.group.replicas();
    let mut candidates = node.cluster().candidates.current(metadata.current_term());
    candidates.retain(|it| change_for(&replicas, std::slice::from_ref(it)).is_some());
    candidates
}

/// Returns a candidate that may be recorded at its address. Otherwise, the node learns the reason with its next request.
async fn checked(node: &Node, candidate: Candidate) -> Option<Candidate> {
    let result = locate(node, &candidate).await;
    node.cluster().candidates.note_check(&candidate.member, result.as_ref().err().cloned());
    node.peers().set_address(candidate.member.node_id, result.ok()?);
    node.peers().set_down(candidate.member.node_id, false);
    Some(candidate)
}

/// Returns the address at which a candidate responds.
async fn locate(node: &Node, candidate: &Candidate) -> Result<String, Failure> {
    let Candidate { replica, member, incarnation, .. } = candidate;
    let recorded = node.member_replicas().into_iter().find(|it| it.id == *replica);
    let known = node.connections().address(recorded.as_ref().map_or(member, |it| &it.member));
    if recorded.is_some() {
        let (cluster_id, address) = (&node.cluster_id(), &member.address);
        let claim = Claim {
            cluster_id,
            node_id: member.node_id,
            address,
            incarnation: *incarnation,
            process: 0,
        };
        claim.check(node, &known).await?;
    }
    // Another machine may now have the last known address.
    let found = find_replica(node, *replica, &[known, member.address.clone()]).await;
    found.ok_or_else(|| unreachable_advertised(node, &member.address))
}

/// Returns the failure for a node whose advertised address the leader cannot reach.
pub(in crate::cluster) fn unreachable_advertised(node: &Node, advertised: &str) -> Failure {
    let leader = node.node_id();
    let message =
        format!("the leader, node {leader}, cannot reach the advertised address {advertised}");
    Failure::new(ErrorCode::NodeUnreachable, message)
        .with_hint("start the node with an --advertise address that the other nodes can reach, or open that port")
}

/// Returns the next change of shard 0 for some candidates. A request never changes the role of a member.
fn change_for(replicas: &[Replica], candidates: &[Candidate]) -> Option<Change> {
    let mut new = BTreeMap::<u64, Member>::new();
    let mut moved = BTreeMap::new();
    for Candidate { replica, member, .. } in candidates {
        if let Some(known) = replicas.iter().find(|it| it.id == *replica) {
            let member = Member { address: member.address.clone(), ..known.member.clone() };
            moved.extend((member != known.member).then_some((*replica, member)));
            continue;
        }
        // Two nodes at one address may both have sent a request before either was a member.
        let mut others = replicas.iter().map(|it| &it.member).chain(new.values());
        if others.all(|it| it.address != member.address)
            && of_node(replicas, member.node_id).is_none()
        {
            new.insert(*replica, member.clone());
        }
    }
    if new.is_empty() {
        (!moved.is_empty()).then_some(Change::Rename(moved))
    } else {
        Some(Change::AddLearners(new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_adds_a_node_or_changes_its_address_but_never_its_role() {
        let member = |node_id, address: &str, is_standby| Member {
            address: address.to_owned(),
            node_id,
            is_standby,
        };
        let standby = [Replica { id: 20, member: member(2, "b", true), ..Replica::default() }];
        let change = |replica, member| {
            let asked = tokio::time::Instant::now();
            change_for(
                &standby,
                &[Candidate { replica, member, incarnation: replica, asked, term: 1 }],
            )
        };
        assert_eq!(change(20, member(2, "b", false)), None);
        assert_eq!(
            change(20, member(2, "c", false)),
            Some(Change::Rename([(20, member(2, "c", true))].into()))
        );
        assert_eq!(change(21, member(2, "c", false)), None, "a second replica belongs to a repair");
        assert_eq!(change(30, member(3, "b", false)), None, "the address belongs to a member");
        assert_eq!(
            change(30, member(3, "c", false)),
            Some(Change::AddLearners([(30, member(3, "c", false))].into()))
        );
    }
}
