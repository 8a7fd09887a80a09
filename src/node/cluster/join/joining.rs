//! The other side of admission: a node finds its cluster, asks to be a member, and learns of its removal.

use std::{sync::Arc, time::Duration};

use prkdb_proto::v1;
use prkdb_storage::dir::ClusterId;
use prkdb_types::ErrorCode;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tracing::warn;

use crate::{
    Node, NodeError,
    cluster::{
        Cluster,
        ends::{Short, short_logs},
        introduction::data_shards_everywhere,
        join::{
            bootstrap::{Own, Role, refuse, refuse_twin},
            duplicates,
        },
    },
    fatal::Fatal,
    outcome::Failure,
    tasks::{Next, Step, Task, Tasks},
    timeouts::PeerTimeout,
};

/// Pause between requests for membership; below, between a member's checks.
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_OF_MEMBERS: Duration = Duration::from_secs(2);
/// How long the leader may take to answer.
const ANSWER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);
/// Time limit for reaching the node of `--join`.
const SEARCH_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(10);

/// A cluster's invitation to a waiting node.
#[derive(Clone, Debug)]
struct Adopted {
    /// A member.
    address: String,
    node_id: u64,
    is_standby: bool,
}

/// Passes a cluster's invitation to the waiting node.
#[derive(Debug, Default)]
pub(crate) struct Adoption {
    is_awaited: watch::Sender<bool>,
    adopted: watch::Sender<Option<Adopted>>,
}

impl Adoption {
    /// Returns once the node waits for an invitation.
    ///
    /// Cancel safety: nothing is lost.
    pub(crate) async fn begins(&self) {
        let mut is_awaited = self.is_awaited.subscribe();
        // The sender lives as long as this.
        let _awaited = is_awaited.wait_for(|is_awaited| *is_awaited).await;
    }

    /// Returns whether the node waits for an invitation.
    pub(crate) fn is_awaited(&self) -> bool {
        *self.is_awaited.borrow()
    }

    async fn wait(&self) -> Adopted {
        self.is_awaited.send_replace(true);
        let mut adopted = self.adopted.subscribe();
        let found = adopted.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        self.is_awaited.send_replace(false);
        found.expect("the sender lives as long as this")
    }
}

/// The cluster's answer.
#[derive(Debug)]
pub(in crate::cluster) enum Answer {
    /// The node is a member, or will become one, with this id.
    Member(u64),
    Refused(NodeError),
    /// These logs of the starting node lack entries that it has acknowledged.
    Short(Vec<Short>),
    /// No leader was reached; contains the last error.
    Nobody(String),
}

impl Cluster<'_> {
    /// Accepts a cluster's invitation, if this node waits for one.
    ///
    /// # Errors
    /// [`ErrorCode::MemberRefused`].
    pub(crate) fn adopt_into(self, asks: v1::AdoptRequest) -> Result<(), Failure> {
        if !self.adoption.is_awaited() {
            let message = "the node is not waiting to be added to a cluster";
            return Err(Failure::new(ErrorCode::MemberRefused, message));
        }
        let v1::AdoptRequest { address, node_id, is_standby } = asks;
        self.adoption.adopted.send_replace(Some(Adopted { address, node_id, is_standby }));
        Ok(())
    }

    /// Continues a join whose invitation a restart has lost. The node at `address` already lists this one as a member, so
    /// the role is recorded.
    pub(in crate::cluster) fn resume_join(self, address: &str) {
        let request = v1::AdoptRequest {
            address: address.to_owned(),
            node_id: self.node.node_id(),
            is_standby: true,
        };
        let _not_waiting = self.adopt_into(request);
    }

    /// Returns whether this replica has its final role in every shard.
    fn is_settled(self) -> bool {
        let expects_vote = self.expects_vote();
        self.node.shards().are_all(|handle| {
            handle
                .replicas()
                .iter()
                .any(|it| it.id == handle.group.replica() && (it.is_voter || !expects_vote))
        })
    }

    /// Returns the other nodes' addresses: from the command line, the logs, the fence and the invitation.
    pub(in crate::cluster) fn others(self) -> Vec<String> {
        self.others_with(Vec::new())
    }

    /// As [`Cluster::others`], with the addresses in logs that do not run yet.
    pub(crate) fn others_with(self, mut addresses: Vec<String>) -> Vec<String> {
        let adopted =
            self.adoption.adopted.borrow().as_ref().map(|adopted| adopted.address.clone());
        let members = self.node.shards().local().flat_map(|handle| handle.replicas());
        let members = members.filter(|it| self.node.is_other(&it.member));
        let members = members.flat_map(|replica| {
            [self.node.connections().address(&replica.member), replica.member.address]
        });
        let named = self.node.config().other_peers().map(|(_, address)| address.clone());
        let fence = self.node.fencing().get();
        // The fence may have an earlier address of this node.
        let survivors = fence.survivors.iter().filter(|it| it.node != self.node.node_id());
        addresses.extend(survivors.map(|it| it.address.clone()));
        addresses
            .extend(named.chain(self.node.config().join.clone()).chain(adopted).chain(members));
        addresses.sort_unstable();
        addresses.dedup();
        addresses.retain(|address| !address.is_empty() && address != self.node.advertised());
        if addresses.is_empty() {
            // A standby has neither `--peers` nor `--join`, so it forgets the members when it sets an old copy of its log aside.
            addresses.extend(self.reporting_nodes().into_iter().map(|it| it.address));
        }
        addresses
    }

    /// Asks nodes, and the leaders that they name, whether this node is a member.
    pub(in crate::cluster) async fn ask_for_admission(
        self,
        nodes: Vec<String>,
        request: v1::AdmitRequest,
    ) -> Answer {
        // A node that has started has at least one log.
        let was_member = request.was_member || !request.logs.is_empty();
        // A leader lists the old replica of these shards until the new one has taken its place.
        let unfinished = self.repairs.open_shards();
        let asked = nodes.iter().map(|address| self.ask_one(address, request.clone()));
        let mut replies = futures_util::future::join_all(asked).await;
        let leader = replies.iter().flatten().map(|reply| &reply.leader);
        let is_asked = |leader: &str| {
            leader == self.node.advertised() || nodes.iter().any(|node| node == leader)
        };
        let mut leader = leader.filter(|leader| !leader.is_empty() && !is_asked(leader));
        if let Some(leader) = leader.next_back().cloned() {
            replies.push(self.ask_one(&leader, request.clone()).await);
        }
        let is_own =
            |reply: &&v1::AdmitReply| reply.cluster_id == self.node.cluster_id().as_slice();
        let own = replies.iter().flatten().filter(is_own);
        let ends: Vec<v1::ReplicaEnd> = own.clone().flat_map(|reply| reply.ends.clone()).collect();
        let short = short_logs(&request, &ends);
        if !short.is_empty() {
            return Answer::Short(short);
        }
        for shard in own.flat_map(|reply| &reply.replaced_in).filter(|it| !unfinished.contains(it))
        {
            if let Err(error) = self.note_replaced(*shard, &request) {
                return Answer::Refused(error);
            }
        }
        let mut reason = "nobody leads".to_owned();
        for reply in replies.iter().flatten() {
            self.candidates.remember(&reply.ends);
            if self.candidates.is_new_damage(&reply.damage) && !self.is_settled() {
                warn!(
                    reason = reply.damage,
                    "the leader cannot send all entries: its log is damaged"
                );
            }
        }
        for reply in replies {
            match reply {
                // Another process now has the address of a former node.
                Ok(reply)
                    if was_member && reply.cluster_id != self.node.cluster_id().as_slice() => {}
                Ok(reply) if !reply.refused.is_empty() => {
                    let code = ErrorCode::IdentityMismatch;
                    return Answer::Refused(refuse(code, reply.refused, reply.hint));
                }
                Ok(reply) if reply.node_id != 0 => {
                    self.report_obstacle(reply.obstacle);
                    return Answer::Member(reply.node_id);
                }
                Ok(_) => {}
                Err(why) => reason = why,
            }
        }
        Answer::Nobody(reason)
    }

    /// Logs why the leader does not record this node, and shows it while the node is not ready.
    fn report_obstacle(self, obstacle: String) {
        if !self.candidates.is_new_obstacle(&obstacle) {
            return;
        }
        let obstacle = Some(obstacle).filter(|it| !it.is_empty());
        if let Some(reason) = &obstacle {
            warn!(reason, "the cluster cannot use this node");
        }
        self.node.awaited_because.store(obstacle.map(Arc::new));
    }

    async fn ask_one(
        self,
        address: &str,
        asks: v1::AdmitRequest,
    ) -> Result<v1::AdmitReply, String> {
        let asked =
            self.call(address, self.node.timeouts().of(ANSWER_TIME_MAX), async |mut peer| {
                peer.admit(asks).await
            });
        asked.await.map_err(|reason| format!("{address}: {reason}"))
    }

    pub(in crate::cluster) fn asks(self) -> v1::AdmitRequest {
        let (replica, repairs) = (self.own_replica(), self.node.config().repairs);
        let was_member = self.node.shards().local().any(|handle| handle.group.was_member());
        // A restart loses the invitation, and must not turn a standby into a voter.
        let invited_as = self.adoption.adopted.borrow().as_ref().map(|adopted| adopted.is_standby);
        let is_standby = invited_as.unwrap_or(self.node.config().is_standby);
        let from = Some(self.introduction());
        v1::AdmitRequest { from, replica, was_member, is_standby, repairs, ..Default::default() }
    }
}

/// Requests membership until it is granted, and then checks it regularly. Ends the node if the
/// cluster refuses.
pub(crate) fn stay_member(tasks: &mut Tasks, fatal: Fatal) {
    let task = Task::new("check the membership", PAUSE);
    tasks.repeat(task, fatal, |node, fatal| Box::pin(check_membership(node, fatal)));
}

async fn check_membership(node: &Node, fatal: &Fatal) -> Step {
    if let Err(error) = crate::cluster::check_lone(node).await {
        fatal.raise(error);
        return Ok(Next::Never);
    }
    let others = node.cluster().others();
    // Only a shard's leader knows the log ends of its replicas, and every node needs them.
    let leads = !node.shards().is_placed()
        && node.shards().are_all(crate::shards::ShardHandle::leads_group);
    if !others.is_empty()
        && !leads
        && let Answer::Refused(error) =
            node.cluster().ask_for_admission(others, node.cluster().asks()).await
    {
        warn!("this node is no longer a member: answering open requests, then exiting");
        fatal.raise_removal(error);
        return Ok(Next::Never);
    }
    Ok(if node.cluster().is_settled() { Next::After(PAUSE_OF_MEMBERS) } else { Next::Pause })
}

/// Waits until a cluster invites this node.
///
/// # Errors
/// As [`find_cluster`].
///
/// Cancel safety: the cluster asks again.
pub(in crate::cluster) async fn wait_for_adoption(node: &Node) -> Result<Role, NodeError> {
    loop {
        let own = node.advertised();
        node.waits(format!("waiting for a cluster: prkdb replication add {own} for a standby, or prkdb member add {own} for a voter"));
        let Adopted { address, node_id, .. } = node.cluster().adoption.wait().await;
        match find_cluster(node, &address, node_id).await {
            Err(error) if error.code() == ErrorCode::Unreachable => {
                // The address in the invitation is not one of this machine.
                warn!(%error, "cannot join; waiting for a cluster again");
                node.cluster().adoption.adopted.send_replace(None);
            }
            found => return found,
        }
    }
}

/// Finds the cluster of a node at an address, and the id that this node has there.
///
/// # Errors
/// [`NodeError::Cluster`] if no node answers in time, or the cluster refuses.
pub(in crate::cluster) async fn find_cluster(
    node: &Node,
    address: &str,
    node_id: u64,
) -> Result<Role, NodeError> {
    let began = Instant::now();
    loop {
        let reason = match node.cluster().introduce(address).await {
            Ok(reply) => match found(node, address, &reply)? {
                Some((cluster_id, data_shards)) => {
                    // Without an ID, a node takes the place of the member that had its address.
                    let former = duplicates::holder(&reply.members, node.advertised(), 0);
                    let node_id = former.filter(|_| node_id == 0).map_or(node_id, |it| it.node_id);
                    refuse_twin(node, std::iter::once(&reply)).await?;
                    let needs_entries = Own::of(node).with_id(node_id).needs_entries(&reply);
                    let mut request = node.cluster().asks();
                    if let Some(from) = &mut request.from {
                        from.node_id = node_id;
                    }
                    match node.cluster().ask_for_admission(vec![address.to_owned()], request).await
                    {
                        Answer::Member(node_id) => {
                            // The admission may have waited for a recovery, and only an introduction has its fence.
                            let _introduced = node.cluster().introduce(address).await;
                            return Ok(Role::Join {
                                cluster_id,
                                data_shards,
                                node_id,
                                needs_entries,
                            });
                        }
                        Answer::Refused(error) => return Err(error),
                        Answer::Nobody(reason) => reason,
                        Answer::Short(_) => unreachable!("a joining node names no log"),
                    }
                }
                None => format!("{address} has no cluster yet"),
            },
            Err(reason) if began.elapsed() > node.timeouts().of(SEARCH_TIME_MAX) => {
                let reason = format!("cannot reach {address} to join its cluster: {reason}");
                let hint = "--join must be the address of a running node".to_owned();
                return Err(refuse(ErrorCode::Unreachable, reason, hint));
            }
            Err(reason) => format!("{address}: {reason}"),
        };
        node.waits(format!("waiting to join: {reason}"));
        sleep(PAUSE).await;
    }
}

/// Returns the cluster of a node that introduced itself, and its data shards.
fn found(
    node: &Node,
    address: &str,
    reply: &v1::IntroduceReply,
) -> Result<Option<(ClusterId, u32)>, NodeError> {
    let Some(from) = &reply.from else { return Ok(None) };
    if from.address == node.advertised() {
        let reason = format!("{address} is this node itself");
        let hint = "--join must be the address of another node".to_owned();
        return Err(refuse(ErrorCode::IdentityMismatch, reason, hint));
    }
    crate::cluster::join::bootstrap::check_protocol(from)?;
    let cluster_id = from.cluster_id.first_chunk().copied().map(ClusterId);
    let is_member = from.replica != 0 && from.data_shards > 0;
    if is_member {
        crate::cluster::upgrade::check_peer(from)?;
    }
    Ok(cluster_id
        .filter(|_| is_member)
        .map(|cluster_id| (cluster_id, data_shards_everywhere(from))))
}

#[cfg(test)]
mod tests {
    use prkdb_proto::v1::{Fence, fence::Survivor};

    use crate::{Config, core::Phase, testing::without_shards};

    #[tokio::test]
    async fn node_without_a_log_knows_the_other_survivors_from_its_fence() {
        let dir = tempfile::tempdir().unwrap();
        let node = without_shards(Config::new(dir.path().to_owned(), 1 << 30), Phase::Replaying);
        let survivors = [(node.node_id(), "earlier:9090"), (7, "survivor:9090")]
            .map(|(node, address)| Survivor { node, address: address.to_owned(), incarnation: 1 });
        let fence = Fence { number: 1, survivors: survivors.into(), ..Fence::default() };
        node.set_fence(fence).await.unwrap();
        assert_eq!(node.cluster().others(), ["survivor:9090"]);
    }
}
