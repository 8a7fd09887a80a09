//! The leader adds joining nodes to every shard: first as learners, then as voters.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use prkdb_storage::bug::bug;
use tracing::info;

use super::{
    addresses::find_replica,
    admission::{Candidate, VOTERS_MAX, node_of},
    next_change::{Joins, for_joins, of_node},
};
use crate::{
    Node,
    raft::{Change, ChangeError, Replica},
    shards::ShardHandle,
    tasks::{Next, Step, Task, Tasks},
};

/// Interval of the steps while a node joins.
const PAUSE: Duration = Duration::from_millis(100);

/// Adds the nodes that ask for membership to every shard that this node leads.
pub(crate) fn admit_candidates(tasks: &mut Tasks) {
    let task = Task::new("admit nodes", PAUSE);
    tasks.repeat(task, Goals::new(), |node, goals| Box::pin(admit(node, goals)));
}

async fn admit(node: &Node, goals: &mut Goals) -> Step {
    // Skip this while an operator changes the members.
    let Ok(_turn) = node.cluster().member_changes.try_lock() else { return Ok(Next::Pause) };
    // A shard that fails must not hold up the others.
    let mut result = Ok(());
    let in_shard = |shard: u32| move |error: ChangeError| format!("shard {shard}: {error}");
    for handle in node.shards().local().filter(|handle| handle.leads_group()) {
        let finished = handle.group.finish_abandoned_change().await;
        result = result.and(finished.map_err(in_shard(handle.number)));
    }
    let candidates = missing(node);
    if !candidates.is_empty() {
        node.cluster().lead_all().await?;
    }
    let has_work = !candidates.is_empty() || has_moved(node);
    if has_work {
        let reached = reached(node, candidates).await;
        let caught_up = caught_up(node, &reached, goals);
        for handle in led_everywhere(node) {
            let taken = take_in(node, &handle, &reached, &caught_up).await;
            result = result.and(taken.map_err(in_shard(handle.number)));
        }
    }
    result?;
    // The holder of a shard's lock may give up in the middle of a change.
    let is_half_changed = |it: Arc<ShardHandle>| it.leads_group() && it.group.is_half_changed();
    Ok(Next::pause_if(has_work || node.shards().local().any(is_half_changed)))
}

/// Returns the shards that this node leads, and that every node has.
fn led_everywhere(node: &Node) -> impl Iterator<Item = Arc<ShardHandle>> {
    node.shards().local().filter(|it| it.leads_group() && !node.shards().has_row(it.number))
}

/// Returns whether the membership has an outdated address of this leader.
fn has_moved(node: &Node) -> bool {
    led_everywhere(node).filter(|handle| !handle.group.is_alone()).any(|handle| {
        let replicas = handle.replicas();
        let known = replicas.iter().find(|replica| replica.id == handle.group.replica());
        known.is_some_and(|known| known.member.address != node.advertised())
    })
}

/// Returns whether nodes are joining.
pub(super) fn has_missing(node: &Node) -> bool {
    !missing(node).is_empty()
}

/// Returns whether the metadata shard has a node, by a change that is committed.
fn is_member(node: &Node, node_id: u64) -> bool {
    node.shard(0).is_ok_and(|metadata| {
        of_node(&metadata.replicas(), node_id).is_some() && metadata.group.is_membership_applied()
    })
}

/// Returns whether the committed membership of the metadata shard lists a candidate, and not as a standby.
fn is_full_member(node: &Node, candidate: &Candidate) -> bool {
    // A replica never becomes a standby again, so an outdated membership cannot promote one.
    let is_listed = |it: &Replica| it.id == candidate.replica && !it.member.is_standby;
    node.shard(0).is_ok_and(|metadata| {
        metadata.replicas().iter().any(is_listed) && metadata.group.is_membership_applied()
    })
}

/// Returns the candidates that lack their final role in some shard.
fn missing(node: &Node) -> Vec<Candidate> {
    let term = node.shard(0).map_or(0, |metadata| metadata.current_term());
    let mut candidates = node.cluster().candidates.current(term);
    candidates.retain(|candidate| {
        let is_done = |handle: &ShardHandle| {
            let replicas = handle.replicas();
            let voters = replicas.iter().filter(|replica| replica.is_voter).count();
            of_node(&replicas, candidate.member.node_id).is_some_and(|replica| {
                let stays_standby = replica.member.is_standby && !is_full_member(node, candidate);
                // A replica with another id is being replaced, and passes its role on.
                replica.id != candidate.id_in(handle.number)
                    || (replica.member.address == candidate.member.address
                        && (replica.is_voter || stays_standby || voters >= VOTERS_MAX))
            })
        };
        !node.shards().are_all(is_done)
    });
    candidates
}

/// Returns those candidates that answer at their announced address.
async fn reached(node: &Node, candidates: Vec<Candidate>) -> Vec<Candidate> {
    let asked = candidates.into_iter().map(async |candidate| {
        // Another machine may now have this address.
        let places =
            [node.connections().address(&candidate.member), candidate.member.address.clone()];
        let found = find_replica(node, candidate.replica, &places).await?;
        node.peers().set_address(candidate.member.node_id, found);
        Some(candidate)
    });
    futures_util::future::join_all(asked).await.into_iter().flatten().collect()
}

/// By shard and replica, the entry that a replica must have before it gets a vote: the leader's last entry when the
/// replica had first nearly caught up. A replica that cannot be sent some entry never reaches it, and as a voter it
/// would delay every write.
type Goals = BTreeMap<(u32, u64), u64>;

/// Returns the nodes that have caught up in every shard, and have disk space. A vote in one shard alone would make the
/// cluster depend on a node that is not ready, and that its operator may abandon.
fn caught_up(node: &Node, reached: &[Candidate], goals: &mut Goals) -> BTreeSet<u64> {
    goals.retain(|(shard, id), _| reached.iter().any(|candidate| candidate.id_in(*shard) == *id));
    let mut has_caught_up = |handle: &ShardHandle, replica: &Replica| {
        handle.is_near(replica) && {
            let goal = goals.entry((handle.number, replica.id));
            replica.matched >= Some(*goal.or_insert(handle.group.last_index()))
        }
    };
    let mut nodes: BTreeSet<u64> = reached.iter().map(|it| it.member.node_id).collect();
    nodes.retain(|id| !node.cluster().has_full_disk(*id));
    let Ok(shards) = node.shards().everywhere() else { return BTreeSet::new() };
    for handle in shards {
        let mut replicas = handle.replicas();
        replicas.retain(|replica| replica.is_voter || has_caught_up(&handle, replica));
        nodes.retain(|id| of_node(&replicas, *id).is_some());
    }
    nodes
}

/// Takes the next step with a shard's replicas.
async fn take_in(
    node: &Node,
    handle: &ShardHandle,
    reached: &[Candidate],
    caught_up: &BTreeSet<u64>,
) -> Result<(), ChangeError> {
    let shard = handle.number;
    let nodes = reached.iter().map(|it| it.member.node_id);
    let full_members = reached.iter().filter(|it| is_full_member(node, it));
    let joins = Joins {
        running: reached.iter().map(|it| (it.id_in(shard), it.member.clone())).collect(),
        own: (handle.group.replica(), node.cluster().own_member()),
        is_metadata: shard == 0,
        // A node that a data shard names, and the metadata shard does not, would take that for its removal.
        admitted: nodes.filter(|id| shard == 0 || is_member(node, *id)).collect(),
        full_members: full_members.map(|it| it.member.node_id).collect(),
        caught_up: caught_up.clone(),
    };
    let decide = |replicas: &[Replica]| {
        let voters = replicas.iter().filter(|it| it.is_voter).map(|it| node_of(node, it));
        let choose = |nodes| {
            // While every node has every shard, all shards must choose alike.
            if !node.shards().is_placed() {
                return nodes;
            }
            node.cluster().racks().next_voter(&voters.collect(), &nodes).into_iter().collect()
        };
        for_joins(replicas, &joins, choose)
    };
    if decide(&handle.group.replicas()).is_none() {
        return Ok(());
    }
    let guard = handle.group.begin_change().await?;
    let Some(change) = decide(&guard.replicas) else { return Ok(()) };
    match &change {
        Change::AddLearners(new) => {
            let nodes: Vec<u64> = new.values().map(|member| member.node_id).collect();
            info!(shard, ?nodes, "replicas are added");
        }
        Change::Rename(moved) => {
            info!(shard, replicas = ?moved, "replicas have another address or role");
        }
        _ if bug!(VoteInOneShard) && shard != 0 => return Ok(()),
        _ => {}
    }
    guard.apply(change).await
}
