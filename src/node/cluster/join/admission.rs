//! The leader decides whether a node is a member, and remembers those that want to become one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tracing::debug;

use crate::{
    Node,
    cluster::{
        Cluster,
        ends::short_logs,
        introduction::PROTOCOL,
        join::{duplicates, former::Former, intake::has_joining_nodes},
        levels::check_member,
    },
    outcome::Failure,
    raft::{Member, Replica},
};

/// Maximum number of replicas that vote; others only follow.
pub(crate) const VOTERS_MAX: usize = prkdb_types::limits::MAX_VOTERS;
/// A candidate is forgotten if it does not ask again within this time.
const CANDIDATE_TIME: Duration = Duration::from_secs(10);
/// The check of an address counts for this long. Members repeat their request more often.
const OBSTACLE_TIME: Duration = Duration::from_secs(3);
/// Maximum number of logs of replicas whose end is remembered.
const ENDS_MAX: usize = 4096;
/// Maximum number of ids that are remembered for nodes that have none.
const GIVEN_IDS_MAX: usize = 1024;

/// A node that asks to be a member.
#[derive(Clone, Debug)]
pub(in crate::cluster) struct Candidate {
    /// The ID of its replica of the metadata shard.
    pub(in crate::cluster) replica: u64,
    pub(in crate::cluster) member: Member,
    /// The ID of its data directory.
    pub(in crate::cluster) incarnation: u64,
    pub(in crate::cluster) asked: Instant,
    /// The term of the metadata shard in which this node accepted the request.
    pub(in crate::cluster) term: u64,
}

/// The nodes that recently asked the leader for membership.
#[derive(Debug, Default)]
pub(crate) struct Candidates(Mutex<Known>);

#[derive(Debug, Default)]
pub(in crate::cluster) struct Known {
    /// By node.
    asking: BTreeMap<u64, Candidate>,
    /// Why the last request of a node, by ID and address, was not recorded, and when that was found.
    obstacles: BTreeMap<(u64, String), (Failure, Instant)>,
    /// Ids that were given to nodes without a directory, by address.
    given: BTreeMap<String, u64>,
    /// Nodes that are being removed.
    leaving: BTreeSet<u64>,
    /// The last entry of each replica, by shard and replica, as a leader reported it.
    pub(in crate::cluster) ends: BTreeMap<(u32, u64), u64>,
    /// The last damage that a leader reported in its log.
    damage: String,
    /// The last obstacle that a leader reported to this node.
    own_obstacle: String,
}

/// Keeps a node from rejoining until this is dropped.
#[derive(Debug)]
pub(in crate::cluster) struct Leaving<'a>(&'a Candidates, u64);

impl Drop for Leaving<'_> {
    fn drop(&mut self) {
        self.0.known().leaving.remove(&self.1);
    }
}

impl Candidates {
    pub(in crate::cluster) fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.0)
    }

    pub(in crate::cluster) fn is_turned_away(&self, node_id: u64) -> bool {
        self.known().leaving.contains(&node_id)
    }

    /// While the returned guard lives, this node does not admit another node, and removes it from the data shards without a
    /// placement.
    pub(in crate::cluster) fn turn_away(&self, node_id: u64) -> Leaving<'_> {
        let mut known = self.known();
        known.asking.remove(&node_id);
        known.leaving.insert(node_id);
        Leaving(self, node_id)
    }

    /// Returns an ID that no member has, and that no other address has had. `own` is the ID of this node.
    pub(in crate::cluster) fn free_id(
        &self,
        address: &str,
        own: u64,
        members: &[Replica],
        former: &Former,
    ) -> u64 {
        let taken = |id: u64| members.iter().any(|replica| id_of(own, replica) == id);
        let mut known = self.known();
        // Another machine may have used a given ID since, and may have been removed.
        let given = known.given.get(address).copied().filter(|id| *id > former.highest_id());
        if let Some(id) = former.ids_at(address).chain(given).find(|id| !taken(*id)) {
            return id;
        }
        let highest = members.iter().map(|replica| id_of(own, replica));
        let highest =
            highest.chain(known.given.values().copied()).fold(former.highest_id(), u64::max);
        if known.given.len() >= GIVEN_IDS_MAX {
            known.given.clear();
        }
        known.given.insert(address.to_owned(), highest + 1);
        highest + 1
    }

    /// Stores the log ends that a leader reported.
    pub(in crate::cluster) fn remember(&self, ends: &[v1::ReplicaEnd]) {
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
    pub(in crate::cluster) fn is_new_damage(&self, damage: &str) -> bool {
        let mut known = self.known();
        let is_new = known.damage != damage;
        if is_new {
            damage.clone_into(&mut known.damage);
        }
        is_new && !damage.is_empty()
    }

    /// Stores a leader's report of why it does not record this node. Returns whether that has changed.
    pub(in crate::cluster) fn is_new_obstacle(&self, obstacle: &str) -> bool {
        std::mem::replace(&mut self.known().own_obstacle, obstacle.to_owned()) != obstacle
    }

    /// Keeps the result of checking a candidate's address, for the reply to its next request.
    pub(in crate::cluster) fn note_check(&self, member: &Member, obstacle: Option<Failure>) {
        let (mut known, key) = (self.known(), (member.node_id, member.address.clone()));
        known.obstacles.retain(|other, (_, at)| *other != key && at.elapsed() < CANDIDATE_TIME);
        known.obstacles.extend(obstacle.map(|failure| (key, (failure, Instant::now()))));
    }

    fn obstacle(&self, from: &v1::Introduction) -> Option<Failure> {
        let known = self.known();
        let (failure, at) = known.obstacles.get(&(from.node_id, from.address.clone()))?;
        (at.elapsed() < OBSTACLE_TIME).then(|| failure.clone())
    }

    /// Returns the recent candidates of a term. One of an earlier term may have been removed by another leader since.
    pub(in crate::cluster) fn current(&self, term: u64) -> Vec<Candidate> {
        let mut known = self.known();
        known.asking.retain(|_, it| it.term == term && it.asked.elapsed() < CANDIDATE_TIME);
        known.asking.values().cloned().collect()
    }
}

pub(in crate::cluster) fn mismatch(message: String) -> Failure {
    Failure::new(ErrorCode::IdentityMismatch, message)
}

impl Cluster<'_> {
    /// Answers a node that asks whether it is a member.
    pub(crate) async fn answer_admit(self, asks: v1::AdmitRequest) -> v1::AdmitReply {
        let acknowledged = self.acknowledged(&asks);
        // The leader that this node knows may be dead, so every node says what it knows.
        let short = short_logs(&asks, &acknowledged).into_iter().next();
        let admitted = match short.filter(|_| !asks.repairs) {
            Some(short) => Err(short.failure),
            None => self.admit(&asks).await,
        };
        let mut reply = v1::AdmitReply::default();
        match admitted {
            Ok((node_id, obstacle)) => {
                (reply.node_id, reply.damage) = (node_id, self.unreadable());
                reply.obstacle =
                    obstacle.map_or_default(|it| format!("{}; {}", it.message, it.hint));
            }
            Err(failure) if failure.code == ErrorCode::IdentityMismatch => {
                (reply.refused, reply.hint) = (failure.message.into(), failure.hint.into());
            }
            // Another node leads, or no node does at present.
            Err(failure) => reply.leader = failure.leader_address.into(),
        }
        // Another node may lead the metadata shard, and this one others.
        reply.ends = self.replica_ends();
        if !short_logs(&asks, &acknowledged).is_empty() {
            reply.ends.extend(acknowledged);
        }
        if !asks.from.as_ref().is_some_and(|from| has_successor(&self.members(), from)) {
            reply.replaced_in = self.replaced_in(&asks).await;
        }
        reply.cluster_id = self.node.cluster_id().to_vec().into();
        reply
    }

    /// Decides whether a node is a member, or becomes one; returns its id, and why it is not recorded yet. Only the leader knows.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`] and [`ErrorCode::NoLeader`]; [`ErrorCode::IdentityMismatch`] for a
    /// node that cannot be a member.
    async fn admit(self, asks: &v1::AdmitRequest) -> Result<(u64, Option<Failure>), Failure> {
        self.node.check_leads(0)?;
        let metadata = self.node.shard(0)?;
        let term = metadata.current_term();
        // A deposed leader has an outdated list of members.
        metadata.read_barrier().await?;
        self.node.check_leads(0)?;
        if self.node.is_recovering() && self.node.fencing().is_initial() {
            // A restored node writes its gaps alone.
            return Err(crate::fence::recovering());
        }
        let from = asks.from.clone().unwrap_or_default();
        let id = from.node_id;
        self.check_compatible(&from)?;
        if self.candidates.is_turned_away(id) {
            // The membership is not decided yet.
            return Ok((id, None));
        }
        let members = metadata.group.replicas();
        let own_ids = members.iter().filter(|replica| node_of(self.node, replica) == id);
        let own_ids: Vec<u64> = own_ids.map(|replica| replica.id).collect();
        match decide(asks, &from, &self.members(), &own_ids)? {
            Decision::AssignId => {
                let (own, former) = (self.node.node_id(), Former::read(self.node));
                return Ok((self.candidates.free_id(&from.address, own, &members, &former), None));
            }
            Decision::Confirm => return Ok((id, None)),
            Decision::Record => {}
        }
        // The check runs in the background, because a silent address takes longer than the node waits for this reply.
        let obstacle = match self.candidates.obstacle(&from) {
            Some(twin) if twin.code == ErrorCode::IdentityMismatch => return Err(twin),
            obstacle => obstacle,
        };
        let is_standby = asks.is_standby
            || (own_ids.is_empty() && Former::read(self.node).returns_as_standby(id));
        let member = Member { address: from.address, node_id: id, is_standby };
        let (replica, incarnation) = (asks.replica, from.incarnation);
        let candidate = Candidate { replica, member, incarnation, asked: Instant::now(), term };
        let mut known = self.candidates.known();
        if !known.leaving.contains(&id) {
            known.asking.insert(id, candidate);
        }
        drop(known);
        // Members ask too, and need no work.
        if has_joining_nodes(self.node) {
            self.node.wake.all();
        }
        Ok((id, obstacle))
    }

    /// Refuses a node of another cluster, or of a version that cannot be a member.
    fn check_compatible(self, from: &v1::Introduction) -> Result<(), Failure> {
        let id = from.node_id;
        if from.protocol != PROTOCOL {
            let message = format!("node {id} uses a different version of the peer protocol");
            return Err(mismatch(message).with_hint("run the same release on all nodes"));
        }
        check_member(&self.node.catalog(), from)?;
        if !from.cluster_id.is_empty() && from.cluster_id != self.node.cluster_id().as_slice() {
            return Err(mismatch(format!(
                "the data directory of node {id} belongs to another cluster"
            )));
        }
        Ok(())
    }

    /// Returns which entry this leader cannot send, and why; empty if it can send all.
    fn unreadable(self) -> String {
        let met = self.node.shards().local().find_map(|handle| {
            // A snapshot passes on damage that replication itself never reads.
            let known = || Some(handle.damage()).filter(|it| it.places > 0).map(|it| it.first);
            Some(format!("shard {}: {}", handle.number, handle.group.unreadable().or_else(known)?))
        });
        met.unwrap_or_default()
    }
}

/// What the leader does with a request that it does not refuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    AssignId,
    /// The node may continue, but there is nothing to record yet.
    Confirm,
    /// The node is to be a member at its address.
    Record,
}

/// Decides a request for membership. `own_ids` has the replicas that shard 0 records for the node's ID.
fn decide(
    asks: &v1::AdmitRequest,
    from: &v1::Introduction,
    members: &[v1::Member],
    own_ids: &[u64],
) -> Result<Decision, Failure> {
    let id = from.node_id;
    let has_started = asks.replica != 0 && asks.logs.is_empty();
    let accepted = if has_started { Decision::Record } else { Decision::Confirm };
    // The address of a member is not checked, because two members may be exchanging their addresses.
    if own_ids.contains(&asks.replica) {
        return Ok(accepted);
    }
    let (message, hint) = if id != 0 && has_successor(members, from) {
        (
            format!(
                "node {id} was removed from the cluster or replaced, and a node at another address has its ID"
            ),
            "to join again, start it with an empty data directory, --join and an unused --node-id"
                .to_owned(),
        )
    } else if !own_ids.is_empty() {
        if asks.repairs {
            // The node requests a replacement, and is checked there.
            return Ok(Decision::Confirm);
        }
        (
            format!("the cluster knows node {id} with another data directory"),
            duplicates::replacement_hint(members, id),
        )
    } else if asks.was_member {
        let how = if asks.is_standby {
            // A promoted standby may still have the option --standby.
            format!(
                "--join for a voter; for a standby, use --standby, and run: prkdb replication add {}",
                from.address
            )
        } else {
            "--join".to_owned()
        };
        (
            format!("node {id} was removed from the cluster"),
            format!("to join again, start it with an empty data directory and {how}"),
        )
    } else if let Some(member) = duplicates::holder(members, &from.address, id) {
        duplicates::taken_address(member)
    } else {
        return Ok(if id == 0 { Decision::AssignId } else { accepted });
    };
    Err(mismatch(message).with_hint(hint))
}

/// Returns whether a former member's ID now belongs to another machine. A repair of the former would evict the latter.
fn has_successor(members: &[v1::Member], from: &v1::Introduction) -> bool {
    let mut holders = members.iter().filter(|member| member.node_id == from.node_id).peekable();
    from.replica != 0
        && !from.replicas.iter().any(|replica| replica.shard == 0 && replica.is_filling)
        && holders.peek().is_some()
        && holders.all(|member| member.address != from.address && member.replica != from.replica)
}

/// Returns the node of a replica. A replica that was registered alone is on this node.
pub(in crate::cluster) fn node_of(node: &Node, replica: &Replica) -> u64 {
    id_of(node.node_id(), replica)
}

/// As [`node_of`], on the node with the id `own`.
fn id_of(own: u64, replica: &Replica) -> u64 {
    if replica.member.node_id == 0 { own } else { replica.member.node_id }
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
        assert_eq!(candidates.free_id("a:1", 1, &members, &Former::default()), 8);
        assert_eq!(candidates.free_id("b:1", 1, &members, &Former::default()), 9);
        assert_eq!(candidates.free_id("a:1", 1, &members, &Former::default()), 8);
        // The node is already a member, and another one is starting at its old address.
        assert_eq!(
            candidates.free_id("a:1", 1, &[member(1), member(7), member(8)], &Former::default()),
            10
        );
    }

    #[test]
    fn the_id_of_a_former_member_goes_only_to_its_address() {
        let mut former = Former::default();
        former.add(3, "c:1".to_owned(), false);
        let free_id =
            |address, members| Candidates::default().free_id(address, 1, members, &former);
        let members = [member(1), member(3)];
        assert_eq!([free_id("c:1", &members[..1]), free_id("d:1", &members[..1])], [3, 4]);
        assert_eq!(free_id("c:1", &members), 4, "the ID is a member again");
    }

    #[test]
    fn a_node_that_leads_again_has_no_candidates_of_its_earlier_term() {
        let candidates = Candidates::default();
        let (member, asked) = (Member::default(), Instant::now());
        candidates
            .known()
            .asking
            .insert(2, Candidate { replica: 102, member, incarnation: 102, asked, term: 1 });
        assert!(candidates.current(3).is_empty());
    }

    #[test]
    fn the_id_of_a_node_that_was_alone_is_not_given_away() {
        // The first release named no node in its log.
        assert_eq!(Candidates::default().free_id("a:1", 3, &[member(0)], &Former::default()), 4);
    }
}
