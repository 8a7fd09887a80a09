//! The leader adds joining nodes to every shard: first as learners, then as voters.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use prkdb_proto::v1;
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info};

use super::{Cluster, addresses::find_replica, introduction::PROTOCOL, levels::check_member};
use crate::{
    Node,
    outcome::Failure,
    raft::{Member, Replica},
    shards::ShardHandle,
};

/// Interval of checks for candidates that are not replicas yet.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of replicas that vote; others only follow.
pub(crate) const VOTERS_MAX: usize = 5;
/// A candidate is forgotten if it does not ask again within this time.
const CANDIDATE_TIME: Duration = Duration::from_secs(10);
/// How long finishing a change of the voters of one shard may take: a majority must answer.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(10);
/// Maximum number of logs of replicas whose end is remembered.
const ENDS_MAX: usize = 4096;
/// Maximum number of ids that are remembered for nodes that have none.
const GIVEN_IDS_MAX: usize = 1024;

/// A node that asks to be a member.
#[derive(Clone, Debug)]
struct Candidate {
    replica: u64,
    member: Member,
    asked: Instant,
    /// The term of the metadata shard in which this node accepted the request.
    term: u64,
}

/// The nodes that recently asked the leader for membership.
#[derive(Debug, Default)]
pub(crate) struct Candidates(Mutex<Known>);

#[derive(Debug, Default)]
pub(super) struct Known {
    /// By node.
    asking: BTreeMap<u64, Candidate>,
    /// Ids that were given to nodes without a directory, by address.
    given: BTreeMap<String, u64>,
    /// Nodes that are being removed.
    leaving: BTreeSet<u64>,
    /// The last entry of each replica, by shard and replica, as a leader reported it.
    pub(super) ends: BTreeMap<(u32, u64), u64>,
    /// The last damage that a leader reported in its log.
    damage: String,
}

/// Keeps a node from rejoining until this is dropped.
#[derive(Debug)]
pub(super) struct Leaving<'a>(&'a Candidates, u64);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.known().leaving.remove(&self.1);
    }
}

impl Candidates {
    pub(super) fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Refuses to admit a node while the returned guard lives.
    pub(super) fn turn_away(&self, node_id: u64) -> Leaving<'_> {
        let mut known = self.known();
        known.asking.remove(&node_id);
        known.leaving.insert(node_id);
        Leaving(self, node_id)
    }

    /// Returns an id that no member has, the same one for the same address. `own` is the id of this node.
    pub(super) fn free_id(&self, address: &str, own: u64, members: &[Replica]) -> u64 {
        let taken = |id: u64| members.iter().any(|replica| id_of(own, replica) == id);
        let mut known = self.known();
        if let Some(id) = known.given.get(address).copied().filter(|id| !taken(*id)) {
            return id;
        }
        let highest = members.iter().map(|replica| id_of(own, replica));
        let highest = highest.chain(known.given.values().copied()).max().unwrap_or(0);
        if known.given.len() >= GIVEN_IDS_MAX {
            known.given.clear();
        }
        known.given.insert(address.to_owned(), highest + 1);
        highest + 1
    }

    /// Stores the log ends that a leader reported.
    pub(super) fn remember(&self, ends: &[v1::ReplicaEnd]) {
        if !ends.is_empty() {
            debug!(?ends, "a leader has said how far the replicas are");
        }
        let shards: BTreeSet<u32> = ends.iter().map(|end| end.shard).collect();
        let mut known = self.known();
        known.ends.retain(|(shard, _), _| !shards.contains(shard));
        let ends = ends.iter().map(|end| ((end.shard, end.replica), end.entry));
        known.ends.extend(ends.take(ENDS_MAX));
    }

    /// Stores a leader's report of damage. Returns whether it is new.
    pub(super) fn is_new_damage(&self, damage: &str) -> bool {
        let mut known = self.known();
        let is_new = known.damage != damage;
        if is_new {
            damage.clone_into(&mut known.damage);
        }
        is_new && !damage.is_empty()
    }

    /// Returns the recent candidates of a term. One of an earlier term may have been removed by another leader since.
    fn current(&self, term: u64) -> Vec<Candidate> {
        let mut known = self.known();
        known.asking.retain(|_, it| it.term == term && it.asked.elapsed() < CANDIDATE_TIME);
        known.asking.values().cloned().collect()
    }
}

pub(super) fn mismatch(message: String) -> Failure {
    Failure::new(ErrorCode::IdentityMismatch, message)
}

impl Cluster<'_> {
    /// Decides whether a node is a member, or becomes one; returns its id. Only the leader knows.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`] and [`ErrorCode::NoLeader`]; [`ErrorCode::IdentityMismatch`] for a
    /// node that cannot be a member.
    pub(crate) async fn admit(self, asks: v1::AdmitRequest) -> Result<u64, Failure> {
        self.node.check_leads(0)?;
        let metadata = self.node.shard(0)?;
        let term = metadata.current_term();
        // A deposed leader has an outdated list of members.
        metadata.read_barrier().await?;
        self.node.check_leads(0)?;
        let from = asks.from.clone().unwrap_or_default();
        let id = from.node_id;
        if from.protocol != PROTOCOL {
            let message = format!("node {id} speaks another version of the messages between nodes");
            return Err(mismatch(message).with_hint("run one release everywhere"));
        }
        check_member(&self.node.catalog(), &from)?;
        if !from.cluster_id.is_empty() && from.cluster_id != self.node.cluster_id().as_slice() {
            return Err(mismatch(format!(
                "the data directory of node {id} belongs to another cluster"
            )));
        }
        if self.candidates.known().leaving.contains(&id) {
            // The membership is not decided yet.
            return Ok(id);
        }
        let members = metadata.replicas();
        if id == 0 {
            return Ok(self.candidates.free_id(&from.address, self.node.node_id(), &members));
        }
        let own_ids = members.iter().filter(|replica| node_of(self.node, replica) == id);
        let own_ids: Vec<u64> = own_ids.map(|replica| replica.id).collect();
        let is_member = own_ids.contains(&asks.replica);
        if !own_ids.is_empty() && !is_member {
            let message = format!("the cluster knows node {id} with another data directory");
            return Err(mismatch(message).with_hint(format!("prkdb member replace {id}")));
        }
        if !is_member && asks.was_member {
            let message = format!("node {id} was taken out of the cluster");
            let hint = "to join again, start it with an empty data directory";
            return Err(mismatch(message).with_hint(hint));
        }
        self.check_is_whole(id, asks.replica, &asks.last)?;
        // Other nodes may lead other shards.
        self.check_remembered(&asks)?;
        if asks.replica == 0 || !asks.last.is_empty() {
            // The cluster has not started yet.
            return Ok(id);
        }
        let member = Member { address: from.address, node_id: id, is_standby: asks.is_standby };
        let candidate = Candidate { replica: asks.replica, member, asked: Instant::now(), term };
        let mut known = self.candidates.known();
        if !known.leaving.contains(&id) {
            known.asking.insert(id, candidate);
        }
        Ok(id)
    }

    /// Returns which entry this leader cannot send, and why; empty if it can send all.
    pub(crate) fn unreadable(self) -> String {
        let met = self.node.shards().local().find_map(|handle| {
            let reason = handle.group.unreadable()?;
            Some((handle.number, format!("shard {}: {reason}", handle.number)))
        });
        let Some((shard, reason)) = met else { return String::new() };
        if self.node.damage().of(shard).places == 0 {
            // Scrub the whole logs, so that the operator sees all damage.
            self.node.damage().note_failure(&Failure::new(ErrorCode::Corrupt, reason.clone()));
        }
        reason
    }
}

/// Returns the node of a replica. A replica that was registered alone is on this node.
pub(super) fn node_of(node: &Node, replica: &Replica) -> u64 {
    id_of(node.node_id(), replica)
}

/// As [`node_of`], on the node with the id `own`.
fn id_of(own: u64, replica: &Replica) -> u64 {
    if replica.member.node_id == 0 { own } else { replica.member.node_id }
}

/// Adds the nodes that ask for membership to every shard that this node leads, until it stops.
pub(crate) async fn admit_candidates(node: Arc<Node>, stop: CancellationToken) {
    let mut goals = Goals::new();
    while !stop.is_cancelled() {
        // Skip this while an operator changes the members.
        if let Ok(_turn) = node.cluster().member_changes.try_lock() {
            finish_changes(&node).await;
            let candidates = missing(&node);
            if candidates.is_empty() && !has_moved(&node) {
                pause(&stop).await;
                continue;
            }
            if !candidates.is_empty()
                && let Err(failure) = node.cluster().lead_all().await
            {
                debug!(%failure, "cannot add joining nodes; will retry");
                pause(&stop).await;
                continue;
            }
            let mut reached = reached(&node, candidates).await;
            if let Some((own, member)) = node.cluster().own_member() {
                // A replica that was registered alone has no node id yet.
                reached.insert(own, member);
            }
            let caught_up = caught_up(&node, &reached, &mut goals);
            for handle in node.shards().local().filter(|handle| handle.leads_group()) {
                if let Err(reason) = take_in(&handle, &reached, &caught_up).await {
                    // Another change is in progress, or the leader changed: the next round retries.
                    debug!(shard = handle.number, reason, "cannot change the replicas; will retry");
                }
            }
        }
        pause(&stop).await;
    }
}

async fn pause(stop: &CancellationToken) {
    tokio::select! {
        () = tokio::time::sleep(PAUSE) => {}
        () = stop.cancelled() => {}
    }
}

/// Finishes changes of the voters that were begun by a leader that died, or that an operator has not waited for.
async fn finish_changes(node: &Node) {
    for handle in node.shards().local().filter(|handle| handle.leads_group()) {
        if handle.group.is_half_changed() {
            info!(shard = handle.number, "finished an interrupted change of voters");
            let finished = timeout(CHANGE_TIME_MAX, handle.group.finish_change()).await;
            if let Err(reason) = finished.unwrap_or_else(|_| Err("no majority answered".into())) {
                debug!(
                    shard = handle.number,
                    reason, "cannot finish the change of voters; will retry"
                );
            }
        }
    }
}

/// Returns whether the membership has an outdated address of this leader.
fn has_moved(node: &Node) -> bool {
    let Some((own, member)) = node.cluster().own_member() else { return false };
    let led = node.shards().local().filter(|handle| handle.leads_group());
    led.filter(|handle| !handle.group.is_alone()).any(|handle| {
        let replicas = handle.replicas();
        let known = replicas.iter().find(|replica| replica.id == own);
        known.is_some_and(|known| known.member.address != member.address)
    })
}

/// Returns whether nodes are joining.
pub(super) fn has_missing(node: &Node) -> bool {
    !missing(node).is_empty()
}

/// Returns the candidates that lack their final role in some shard.
fn missing(node: &Node) -> Vec<Candidate> {
    let term = node.shard(0).map_or(0, |metadata| metadata.current_term());
    let mut candidates = node.cluster().candidates.current(term);
    if candidates.is_empty() {
        return candidates;
    }
    candidates.retain(|candidate| {
        let is_done = |handle: &ShardHandle| {
            let replicas = handle.replicas();
            let voters = replicas.iter().filter(|replica| replica.is_voter).count();
            let own = replicas.iter().find(|replica| replica.id == candidate.replica);
            own.is_some_and(|replica| {
                replica.member.address == candidate.member.address
                    && (replica.is_voter || replica.member.is_standby || voters >= VOTERS_MAX)
            })
        };
        !node.shards().are_all(is_done)
    });
    candidates
}

/// Returns the replicas of those candidates that answer at their announced address.
async fn reached(node: &Node, candidates: Vec<Candidate>) -> BTreeMap<u64, Member> {
    let asked = candidates.into_iter().map(async |Candidate { replica, member, .. }| {
        // Another machine may now have this address.
        let places = [node.connections().address(&member), member.address.clone()];
        let found = find_replica(node, replica, &places).await?;
        node.connections().set_address(member.node_id, found);
        Some((replica, member))
    });
    futures_util::future::join_all(asked).await.into_iter().flatten().collect()
}

/// By shard and replica, the entry that a replica must have before it gets a vote: the leader's last entry when the
/// replica had first nearly caught up. A replica that cannot be sent some entry never reaches it, and as a voter it
/// would delay every write.
type Goals = BTreeMap<(u32, u64), u64>;

/// Returns the replicas that have caught up in every shard. A vote in one shard alone would make the cluster depend on
/// a node that is not ready, and that its operator may abandon.
fn caught_up(node: &Node, reached: &BTreeMap<u64, Member>, goals: &mut Goals) -> BTreeSet<u64> {
    goals.retain(|(_, replica), _| reached.contains_key(replica));
    let mut has_caught_up = |handle: &ShardHandle, replica: &Replica| {
        handle.is_near(replica) && {
            let goal = goals.entry((handle.number, replica.id));
            replica.matched >= Some(*goal.or_insert(handle.group.last_index()))
        }
    };
    let mut ids: BTreeSet<u64> = reached.keys().copied().collect();
    let Ok(shards) = node.shards().all() else { return BTreeSet::new() };
    for handle in shards {
        let mut replicas = handle.replicas();
        replicas.retain(|replica| replica.is_voter || has_caught_up(&handle, replica));
        ids.retain(|id| replicas.iter().any(|replica| replica.id == *id));
    }
    ids
}

/// Takes the next step with a shard's replicas.
async fn take_in(
    handle: &ShardHandle,
    reached: &BTreeMap<u64, Member>,
    caught_up: &BTreeSet<u64>,
) -> Result<(), String> {
    let replicas = handle.replicas();
    let is_new = |id: &u64| replicas.iter().all(|replica| replica.id != *id);
    let new = reached.iter().filter(|(id, _)| is_new(id));
    let new: BTreeMap<u64, Member> = new.map(|(id, member)| (*id, member.clone())).collect();
    if !new.is_empty() {
        let nodes: Vec<u64> = new.values().map(|member| member.node_id).collect();
        info!(shard = handle.number, ?nodes, "replicas are added");
        return handle.group.add_learners(new).await;
    }
    let moved = replicas.iter().filter_map(|replica| {
        let Member { address, node_id, .. } = reached.get(&replica.id)?.clone();
        let member = Member { address, node_id, is_standby: replica.member.is_standby };
        (member != replica.member).then_some((replica.id, member))
    });
    let moved: BTreeMap<u64, Member> = moved.collect();
    if !moved.is_empty() {
        info!(shard = handle.number, replicas = ?moved, "replicas have another address");
        return handle.group.rename(moved).await;
    }
    let voters = replicas.iter().filter(|replica| replica.is_voter).count();
    let ready: BTreeSet<u64> = replicas
        .iter()
        .filter(|replica| !replica.is_voter && !replica.member.is_standby)
        .filter(|replica| caught_up.contains(&replica.id))
        .take(VOTERS_MAX.saturating_sub(voters))
        .map(|replica| replica.id)
        .collect();
    if ready.is_empty() || (bug!(VoteInOneShard) && handle.number != 0) {
        return Ok(());
    }
    info!(shard = handle.number, replicas = ready.len(), "replicas get a vote");
    handle.group.add_voters(ready).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node_id: u64) -> Replica {
        let member = Member { node_id, ..Member::default() };
        Replica { id: node_id + 100, member, ..Replica::default() }
    }

    #[test]
    fn a_node_gets_an_id_that_nobody_has_and_keeps_it() {
        let candidates = Candidates::default();
        let members = [member(1), member(7)];
        assert_eq!(candidates.free_id("a:1", 1, &members), 8);
        assert_eq!(candidates.free_id("b:1", 1, &members), 9);
        assert_eq!(candidates.free_id("a:1", 1, &members), 8);
        // The node is already a member, and another one is starting at its old address.
        assert_eq!(candidates.free_id("a:1", 1, &[member(1), member(7), member(8)]), 10);
    }

    #[test]
    fn a_node_that_leads_again_has_no_candidates_of_its_earlier_term() {
        let candidates = Candidates::default();
        let (member, asked) = (Member::default(), Instant::now());
        candidates.known().asking.insert(2, Candidate { replica: 102, member, asked, term: 1 });
        assert!(candidates.current(3).is_empty());
    }

    #[test]
    fn the_id_of_a_node_that_was_alone_is_not_given_away() {
        // The first release named no node in its log.
        assert_eq!(Candidates::default().free_id("a:1", 3, &[member(0)]), 4);
    }
}
