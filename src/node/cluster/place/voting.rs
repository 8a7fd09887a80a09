//! The leader of the metadata shard chooses its voters, and passes votes on so that no rack and no dead node has too many.
//!
//! Every node has that shard, so only the vote moves: the old voter stays a member, and follows.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use prkdb_proto::v1;
use prkdb_storage::bug::bug;

use crate::{
    cluster::{
        Cluster, VOTERS_MAX,
        changes::refused,
        join::admission::node_of,
        next_change::{for_passed_vote, of_node},
        place::plan::{Picture, Racks},
        voters::{faults_of, matters},
    },
    outcome::Failure,
    raft::ChangeError,
};

fn may_get_vote(cluster: Cluster<'_>, node: u64) -> bool {
    cluster.is_up(node) && faults_of(cluster.node, node, 0).first(matters::TO_RECEIVE).is_none()
}

impl Cluster<'_> {
    /// Returns whether shard 0 records a node as a standby. The flag in a data shard is only a copy.
    pub(crate) fn is_standby(self, node_id: u64) -> bool {
        of_node(&self.node.member_replicas(), node_id).is_some_and(|it| it.member.is_standby)
    }

    /// Returns whether this node is to vote in every shard without a placement.
    pub(crate) fn expects_vote(self) -> bool {
        let members = self.node.member_replicas();
        match members.iter().find(|it| it.id == self.own_replica()) {
            Some(own) if own.member.is_standby => false,
            Some(own) if own.is_voter => true,
            _ => members.iter().filter(|it| it.is_voter).count() < VOTERS_MAX,
        }
    }

    /// Returns the learners of shard 0 that can take a free vote once they have caught up.
    pub(in crate::cluster) fn possible_voters(self) -> BTreeSet<u64> {
        let learners = self
            .node
            .other_replicas()
            .into_iter()
            .filter(|it| !it.is_voter && !it.member.is_standby);
        let can_vote = |id: &u64| may_get_vote(self, *id) && !self.candidates.is_turned_away(*id);
        learners.map(|it| it.member.node_id).filter(can_vote).collect()
    }

    /// As [`Cluster::possible_voters`], but empty unless a vote is free.
    pub(in crate::cluster) fn awaiting_votes(self) -> BTreeSet<u64> {
        if self.node.voters_of_shard(0).len() < VOTERS_MAX {
            self.possible_voters()
        } else {
            BTreeSet::new()
        }
    }

    /// Returns the voters of shard 0 after its free votes have gone to some of `nodes`.
    pub(in crate::cluster) fn with_free_votes(
        self,
        mut voters: BTreeSet<u64>,
        nodes: &BTreeSet<u64>,
    ) -> BTreeSet<u64> {
        let racks = if self.node.shards().is_placed() { self.racks() } else { Racks::default() };
        while voters.len() < VOTERS_MAX
            && let Some(next) = racks.next_voter(&voters, nodes)
        {
            voters.insert(next);
        }
        voters
    }

    /// Returns the nodes that await a vote, respond, and have caught up in all shards without a placement. An earlier vote
    /// would make the cluster depend on a node that is not ready, and that its operator may abandon.
    pub(in crate::cluster) async fn qualified_for_votes(self) -> Result<BTreeSet<u64>, Failure> {
        // Only the leader of a shard knows the progress of its replicas.
        let shards = &self.lead_all().await?;
        let checks = self.awaiting_votes().into_iter().map(|id| async move {
            for handle in shards {
                let replica = of_node(&handle.replicas(), id)?.clone();
                if !replica.is_voter && !handle.group.catches_up(&replica).await {
                    return None;
                }
            }
            self.answers(of_node(&self.node.member_replicas(), id)?).await.then_some(id)
        });
        Ok(join_all(checks).await.into_iter().flatten().collect())
    }

    /// Returns the racks of the members that can vote.
    pub(in crate::cluster) fn racks(self) -> Racks {
        let members = self.node.member_replicas();
        let nodes =
            members.iter().filter(|it| !it.member.is_standby).map(|it| node_of(self.node, it));
        Racks(nodes.filter_map(|node| Some((node, self.rack_of(node)?))).collect())
    }

    /// Returns a warning for each rack whose loss would stop a shard now.
    pub(crate) fn rack_risks(self) -> Vec<String> {
        let voters = |shard| (shard, self.node.voters_of_shard(shard));
        let shards =
            self.node.shards().numbers().filter(|it| *it != 0 || !bug!(RacksOfVotesIgnored));
        self.racks().risks(&shards.map(voters).collect())
    }

    /// Returns what to do about [`Cluster::rack_risks`].
    pub(crate) fn rack_remedy(self) -> &'static str {
        let members = self.members().into_iter().filter(|it| !it.is_standby);
        let nodes = members.map(|it| it.node_id).collect();
        self.racks().remedy(self.node.voters_of_shard(0), &nodes, self.node.node_id())
    }

    /// Returns the warnings about a plan, in which `voters` vote in the metadata shard. Without a picture they vote in
    /// every shard.
    pub(in crate::cluster) fn rack_warnings(
        self,
        voters: &BTreeSet<u64>,
        after: Option<&Picture>,
    ) -> Vec<String> {
        let data = self.node.shards().numbers().map(|shard| (shard, voters.clone()));
        let mut shards: BTreeMap<u32, BTreeSet<u64>> = data.collect();
        let placed = after.into_iter().flat_map(|after| &after.shards);
        shards.extend(placed.map(|(shard, placed)| (*shard, placed.nodes.clone())));
        let mut racks = self.racks();
        racks.0.retain(|node, _| {
            shards.values().any(|voters| voters.contains(node))
                || after.is_some_and(|after| after.hosts.contains_key(node))
        });
        [racks.risks(&shards), racks.bottlenecks(&shards)].concat()
    }

    /// Plans the votes of the metadata shard for the hosts of a picture, and passes them on unless this is a dry run.
    pub(in crate::cluster) async fn spread_votes(
        self,
        after: &Picture,
        is_dry_run: bool,
        reply: &mut v1::RebalanceReply,
    ) -> Result<(), Failure> {
        let mut voters = self.node.voters_of_shard(0);
        // With fewer voters, every other node is about to get a vote.
        let hosts = after.hosts.keys().copied().filter(|_| voters.len() >= VOTERS_MAX).collect();
        let moves = self.racks().spread(&mut voters, &hosts, self.node.node_id());
        for (from, to) in moves.into_iter().filter(|_| !bug!(RacksOfVotesIgnored)) {
            if !is_dry_run {
                self.pass_vote(from, to).await?;
            }
            let reason = if hosts.contains(&from) {
                format!("rack '{}' has too many votes", self.rack_of(from).unwrap_or_default())
            } else {
                format!("node {from} is gone")
            };
            reply.steps.push(v1::PlanStep {
                what: "vote".to_owned(),
                from,
                to,
                reason,
                ..Default::default()
            });
        }
        reply.warnings.extend(self.rack_warnings(&voters, Some(after)));
        Ok(())
    }

    /// Passes the vote of one dead node to a host of a picture, if one has none.
    pub(in crate::cluster) async fn replace_dead_voter(
        self,
        dead: &BTreeSet<u64>,
        now: &Picture,
    ) -> Result<(), Failure> {
        let mut voters = self.node.voters_of_shard(0);
        let from = voters.intersection(dead).next().copied();
        let may_pass = voters.len() >= VOTERS_MAX;
        let Some(from) = from.filter(|_| may_pass) else { return Ok(()) };
        voters.remove(&from);
        match self.racks().next_voter(&voters, &now.hosts.keys().copied().collect()) {
            Some(to) => self.pass_vote(from, to).await,
            None => Ok(()),
        }
    }

    async fn pass_vote(self, from: u64, to: u64) -> Result<(), Failure> {
        let _turn = self.take_turn().await?;
        let group = &self.node.shard(0)?.group;
        let passing = async {
            let guard = group.begin_change().await?;
            let change = for_passed_vote(&guard.replicas, from, to)
                .map_err(|node| format!("the replicas of node {node} are changing"))?;
            if !may_get_vote(self, to) {
                return Err(ChangeError::Behind(to).into());
            }
            Ok(guard.apply(change).await?)
        };
        passing.await.map_err(|reason: String| {
            refused(format!(
                "node {to} may not have replaced node {from} as a voter of shard 0: {reason}"
            ))
            .with_hint("try again: prkdb rebalance")
        })
    }
}
