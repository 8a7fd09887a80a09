//! The leader of each shard makes its replicas match the membership of shard 0, and the shard's placement if it has one.
//!
//! `next_change` decides each step. The reconciler does not take `member_changes`, because commands hold that lock while
//! they wait for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use prkdb_storage::bug::bug;

use super::{
    join::admission::node_of,
    lead::leaders::{hand_over, next_leader},
    next_change::{Action, Kind, Recorded, Seen, Situation},
    reports::serving,
};
use crate::{
    Node,
    health::VOTER_SILENCE_MAX,
    raft::{Change, ChangeError, Member, Replica},
    shards::ShardHandle,
    tasks::{Next, Step},
};

/// Takes the next step with the replicas of a shard, if this node leads it.
pub(super) async fn reconcile(node: &Node, shard: u32) -> Next {
    let result = match node.shards().get(shard).filter(|handle| handle.leads_group()) {
        Some(handle) => Box::pin(step(node, &handle)).await,
        None => Ok(Next::Change),
    };
    node.failing_tasks.note("reconcile the replicas", Some(shard), &result);
    result.unwrap_or(Next::Pause)
}

async fn step(node: &Node, handle: &ShardHandle) -> Step {
    handle.group.finish_abandoned_change().await?;
    let mut qualified = BTreeSet::new();
    let first_look = observe(node, handle, &handle.group.replicas(), &qualified);
    let Some(first_look) = first_look.filter(|_| handle.is_leading()) else {
        return Ok(Next::Pause);
    };
    if first_look.next_action().is_none() {
        if handle.number != 0 || node.cluster().awaiting_votes().is_empty() {
            // Nothing wakes this task when a learner has caught up, or when a membership is applied.
            let is_changing = handle.group.is_changing() || node.shard(0)?.group.is_changing();
            return Ok(Next::pause_if(is_changing || first_look.is_waiting()));
        }
        qualified = node.cluster().qualified_for_votes().await?;
        if qualified.is_empty() {
            return Ok(Next::Pause);
        }
    }
    let guard = handle.group.begin_change().await?;
    // After the guard, so that this leader never acts on an older record than its predecessor did.
    node.catch_up_catalog().await?;
    let Some(mut situation) = observe(node, handle, &guard.replicas, &qualified) else {
        return Ok(Next::Pause);
    };
    let mut result = Ok(Next::Pause);
    while let Some(action) = situation.next_action() {
        let applied = match action {
            Action::Change(Change::Move { .. }) if bug!(LearnersGetNoVote) => break,
            Action::Change(Change::AddVoters(_))
                if bug!(VoteInOneShard) && handle.number != 0 && node.check_leads(0).is_ok() =>
            {
                break;
            }
            Action::Change(change) => guard.apply(change).await,
            Action::TransferLeadership => {
                transfer_leadership(node, handle).await;
                break;
            }
        };
        result = applied.map(|()| Next::After(Duration::ZERO));
        // A learner that never catches up must not block the other steps.
        let Err(ChangeError::Behind(slow)) = result else { break };
        situation.replicas.iter_mut().for_each(|it| it.is_near &= it.member.node_id != slow);
    }
    Ok(result?)
}

/// Returns the situation of a shard; `None` while the record is a joint configuration. `qualified` has the nodes that may get
/// a vote in shard 0.
fn observe(
    node: &Node,
    handle: &ShardHandle,
    replicas: &[Replica],
    qualified: &BTreeSet<u64>,
) -> Option<Situation> {
    let cluster = node.cluster();
    let mut members = match handle.number {
        0 => replicas.to_vec(),
        _ => node.shards().get(0)?.group.applied_replicas()?,
    };
    let kind = if handle.number == 0 {
        for own in members.iter_mut().filter(|it| it.id == handle.group.replica()) {
            own.member = Member { is_standby: own.member.is_standby, ..cluster.own_member() };
        }
        let nodes = qualified & &cluster.awaiting_votes();
        Kind::Metadata(cluster.with_free_votes(node.voters_of_shard(0), &nodes))
    } else if node.shards().has_row(handle.number) {
        Kind::Placed(node.shards().layout()?.rows.get(&handle.number)?.nodes.clone())
    } else {
        members.retain(|it| !cluster.candidates.is_turned_away(it.member.node_id));
        Kind::Everywhere(reported_replicas(node, &members, handle.number))
    };
    let recorded =
        |it: Replica| (node_of(node, &it), Recorded { member: it.member, is_voter: it.is_voter });
    let seen = |replica: &Replica| {
        let id = node_of(node, replica);
        let has_responded =
            replica.silence.is_some_and(|it| it <= node.timeouts().of(VOTER_SILENCE_MAX));
        Seen {
            id: replica.id,
            node: id,
            member: replica.member.clone(),
            rack: cluster.rack_of(id).unwrap_or_default(),
            is_voter: replica.is_voter,
            responds: replica.id == handle.group.replica()
                || (has_responded && !node.peers().is_down(id)),
            is_near: replica.is_voter || handle.is_near(replica),
        }
    };
    Some(Situation {
        kind,
        record: Replica::one_per_node(&members).into_iter().map(recorded).collect(),
        replicas: replicas.iter().map(seen).collect(),
        own: handle.group.replica(),
        is_recovering: node.is_recovering(),
    })
}

/// Returns, by node, the replica of a shard that is in the same data directory as the member's replica of shard 0.
fn reported_replicas(node: &Node, members: &[Replica], shard: u32) -> BTreeMap<u64, u64> {
    let reported = members.iter().filter_map(|member| {
        let report = node.peers().report(member.member.node_id)?;
        let id_in = |shard| serving(&report.replicas, shard);
        (id_in(0)? == member.id).then_some((report.node_id, id_in(shard)?))
    });
    reported.collect()
}

async fn transfer_leadership(node: &Node, handle: &ShardHandle) {
    let cluster = node.cluster();
    let is_ready = |id: &u64| {
        *id != node.node_id()
            && node.voters_of_shard(handle.number).contains(id)
            && cluster.introduction_of(*id).is_some_and(|report| report.ready_ms > 0)
            && cluster.is_up(*id)
    };
    let preferred = node.catalog().leaders.get(&handle.number).copied();
    if let Some(next) = preferred.filter(is_ready).or_else(|| next_leader(node, handle)) {
        hand_over(node, handle, next).await;
    }
}
