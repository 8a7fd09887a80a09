//! Whether the cluster can spare a node: every shard in which it votes is asked. Readiness, `status`, `drain` and the
//! `member` commands all ask here.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use prkdb_proto::{
    tally::is_quorum,
    v1::{self, members_client::MembersClient},
};
use prkdb_storage::bug::bug;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Cluster, Survey,
    changes::refused,
    survey::{Goal, has_log},
    voters::{self, Evidence, Fault, Faults, awaited_disks, matters},
};
use crate::{
    catalog::levels::has_current_level, forward, health::Standing, outcome::Failure,
    timeouts::PeerTimeout,
};

/// How long the leader of shard 0 may take to survey the voters for another node.
const SURVEY_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(8);
/// How long a voter that is not known to be down may take to answer, and the pause between two questions.
const ANSWER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(4);
const PAUSE: Duration = Duration::from_millis(100);

/// How a node is going to be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// It stops for a while, and stays a member.
    Stop,
    /// It leaves, after other nodes have got its data shards.
    Removal,
    /// Its replicas are given up at once.
    Loss,
}

/// The nodes that vote in one shard.
#[derive(Debug, Default)]
pub(super) struct Votes {
    pub(super) shard: u32,
    /// The shard is on some nodes only, so a removal from the cluster does not change its voters at once.
    pub(super) is_placed: bool,
    pub(super) committed: u64,
    pub(super) voters: BTreeMap<u64, Faults>,
    /// By voter, the nodes to which its link is broken.
    pub(super) unlinked: BTreeMap<u64, Vec<u64>>,
}

impl Votes {
    /// Reads the voters that another node has listed. They are enough to decide a stop.
    fn of_message(shard: v1::ShardVoters) -> Self {
        let voters =
            shard.voters.iter().map(|it| (it.node, Faults::of_names(&it.faults))).collect();
        let unlinked = shard.voters.into_iter().map(|it| (it.node, it.unlinked)).collect();
        Self { shard: shard.shard, voters, unlinked, ..Self::default() }
    }

    /// Returns why the shard cannot do without a node.
    pub(super) fn objection(&self, node: u64, absence: Absence) -> Option<String> {
        let all = self.voters.len();
        // One or two voters never survive a stop: that is no news to the operator.
        if !self.voters.contains_key(&node) || (absence == Absence::Stop && all < 3) {
            return None;
        }
        // A node that leaves takes part in the move of its replica.
        let moves = self.is_placed && absence == Absence::Removal;
        let mut matters =
            if absence == Absence::Stop { matters::FOR_A_STOP } else { matters::FOR_A_REMOVAL }
                .to_vec();
        if absence == Absence::Removal && self.has(node, Fault::Full) {
            // Full voters still confirm a change of members, and the shard has no fewer voters with space afterwards.
            matters.retain(|fault| *fault != Fault::Full);
        }
        let of = if self.is_placed || absence == Absence::Stop { all } else { all - 1 };
        let tally = self.to_message(&matters).tally(of, |voter| moves || voter != node);
        let (shard, shortfall) = (self.shard, tally.shortfall("are")?);
        Some(if moves {
            format!("shard {shard} cannot move from node {node}: {shortfall}")
        } else {
            format!("shard {shard} needs node {node}: without it, {shortfall}")
        })
    }

    /// Lists the voters for a caller to which some faults matter.
    pub(super) fn to_message(&self, matters: &[Fault]) -> v1::ShardVoters {
        let voters = self.voters.iter().map(|(node, faults)| {
            let unlinked = self.unlinked.get(node).cloned().unwrap_or_default();
            voters::counted(*node, *faults, matters, unlinked)
        });
        v1::ShardVoters { shard: self.shard, voters: voters.collect(), ..Default::default() }
    }

    /// Returns what to do so that the shard can do without a node.
    fn hint(&self, node: u64) -> String {
        use Fault::{
            Aside, BadLink, Behind, DiskStalled, Drained, Full, Lagging, NoEntries, Silent,
        };
        let other = |fault| {
            let mut others = self.voters.iter().filter(|(id, _)| **id != node);
            others.find(|(_, it)| it.first(matters::FOR_A_STOP) == Some(fault)).map(|(id, _)| id)
        };
        let stalled =
            [DiskStalled, Aside, NoEntries, BadLink, Lagging, Behind].into_iter().find_map(other);
        match (other(Full), stalled, other(Drained)) {
            (Some(full), ..) => format!("free disk space on node {full}: prkdb status"),
            (_, Some(stalled), _) => {
                format!("check the disk, the links and the log of node {stalled}: prkdb status")
            }
            (.., Some(drained)) if other(Silent).is_none() => {
                format!("finish the maintenance of node {drained} first: prkdb drain {drained} --undo")
            }
            _ => "start the nodes that are down, check the links of those that run, and wait for repairs: prkdb status".to_owned(),
        }
    }

    /// Returns whether a node may have a vote, but no replica, in a shard without a leader. The voters are then those
    /// that the layout wants: while one of them has no replica, any other node may still have its vote.
    fn may_count_on_empty(&self, node: u64) -> bool {
        let is_empty = |faults: &Faults| faults.has(Fault::Empty);
        self.voters.get(&node).map_or_else(|| self.voters.values().any(is_empty), is_empty)
    }

    /// Returns whether too few nodes may have a replica to ever elect a leader. One that is about to move away counts.
    fn is_lost<'a>(&self, answers: impl Iterator<Item = &'a v1::Introduction>) -> bool {
        let may_vote = |node: &v1::Introduction| {
            let mut replicas = node.replicas.iter().filter(|it| it.shard == self.shard);
            // A new replica gets its vote before its repair ends.
            node.is_opening || replicas.any(|it| it.last_index > 0 || has_log(it))
        };
        let silent = self.voters.keys().filter(|voter| self.has(**voter, Fault::Silent));
        !is_quorum(
            silent.count() + answers.filter(|node| may_vote(node)).count(),
            self.voters.len(),
        )
    }

    fn has(&self, node: u64, fault: Fault) -> bool {
        self.voters.get(&node).is_some_and(|faults| faults.has(fault))
    }
}

impl<'a> Cluster<'a> {
    /// Asks all nodes, and tests their links. For a stop, the voters must also receive the committed entries in time.
    async fn survey_for(self, absence: Absence) -> Survey<'a> {
        let survey = self.survey().await.with_links().await;
        let shards = self.node.shards().numbers().filter(|_| absence == Absence::Stop);
        let goals = shards.filter_map(|shard| self.votes(&survey, shard)).flat_map(|votes| {
            let Votes { shard, committed: index, voters, .. } = votes;
            let working =
                voters.into_iter().filter(|(_, it)| it.first(matters::FOR_A_STOP).is_none());
            working.map(move |(node, _)| Goal { node, shard, index })
        });
        let goals = goals.collect();
        survey.with_goals(goals).await
    }

    /// Returns the voters of a shard; `None` for a new shard, which has no partitions yet.
    fn votes(self, survey: &Survey<'_>, shard: u32) -> Option<Votes> {
        let layout = self.node.shards().layout();
        let row = layout.as_ref().and_then(|layout| layout.rows.get(&shard));
        if row.is_some_and(|row| row.founder.is_some()) {
            return None;
        }
        // A replica that is being filled knows the members of long ago.
        let own = self.node.shards().get(shard).filter(|it| !self.repairs.is_filling(it));
        let view = survey.led(shard).cloned().or_else(|| Some(self.view_of(own.as_ref()?)));
        let view = view.or_else(|| {
            let voter =
                |node: &u64| v1::ShardReplica { node: *node, is_voter: true, ..Default::default() };
            let replicas = row?.nodes.iter().map(voter).collect();
            Some(v1::ClusterShard { shard, replicas, ..Default::default() })
        })?;
        let voters = view.replicas.iter().filter(|replica| replica.is_voter);
        let unlinked = voters.clone().map(|it| (it.node, survey.unlinked(it.node))).collect();
        let voters = voters.map(|it| {
            let report = survey.of(it.node);
            let observed = Faults::default()
                .with(Fault::Silent, report.is_none())
                .with(Fault::NoEntries, survey.is_stalled(shard, it.node))
                .with(Fault::BadLink, self.may_have_bad_links(survey, it.node))
                .with(Fault::Lagging, survey.has_missed_goal(shard, it.node));
            let (replica, committed) = (Some(it.replica), view.committed);
            let evidence = Evidence { shard, report, replica, committed, observed };
            (it.node, evidence.faults(self.node.timeouts()))
        });
        Some(Votes {
            shard,
            is_placed: row.is_some(),
            committed: view.committed,
            voters: voters.collect(),
            unlinked,
        })
    }

    /// Returns whether this node's large message has not reached a node, whose other links may be broken too. If that node
    /// reports the link as well, the routine tests see the fault, and so only the reported links are broken. If this node has
    /// stepped aside, the fault is its own. During an upgrade, clients of version 0.1.9 count only the faults of voters.
    fn may_have_bad_links(self, survey: &Survey<'_>, node: u64) -> bool {
        let is_located = survey.unlinked(node).contains(&self.node.node_id())
            || self.node.health.standing() != Standing::Normal;
        survey.loses_large(node) && !(is_located && has_current_level(self.node))
    }

    /// Lists the voters of all shards, and why each is unavailable.
    ///
    /// # Errors
    /// [`prkdb_types::ErrorCode::NotLeader`] unless this node leads the metadata shard.
    pub async fn list_voters(self) -> Result<v1::ListVotersReply, Failure> {
        self.node.check_leads(0)?;
        Ok(v1::ListVotersReply { shards: self.shard_voters(&self.survey_for(Absence::Stop).await) })
    }

    pub(super) fn shard_voters(self, survey: &Survey<'_>) -> Vec<v1::ShardVoters> {
        let layout = self.node.shards().layout().unwrap_or_default();
        let shards = self.node.shards().numbers().filter_map(|shard| {
            let votes = self.votes(survey, shard)?;
            let voters = &votes.voters;
            let is_pending = voters.keys().any(|node| self.is_standby(*node))
                || layout.rows.get(&shard).is_some_and(|row| row.nodes.iter().ne(voters.keys()));
            // After the voters: those of a change that is not applied yet must not look final.
            let is_changing = is_pending
                || self.node.shards().get(shard).is_some_and(|it| it.group.is_changing());
            let has_links = has_current_level(self.node);
            Some(v1::ShardVoters {
                is_changing,
                has_links,
                ..votes.to_message(matters::FOR_A_STOP)
            })
        });
        shards.collect()
    }

    /// Refuses a command that would wait for a hanging disk: that of this leader, or of a voter that shard 0 needs.
    pub(super) fn check_disks(self) -> Result<(), Failure> {
        match awaited_disks(self.node, 0).first() {
            None => Ok(()),
            Some(id) => Err(refused(format!("shard 0 needs node {id}, whose disk is stalled"))
                .with_hint(format!("check the disk of node {id}: prkdb status"))),
        }
    }

    /// Returns the voters of all shards as the leader of shard 0 finds them, so that `drain` agrees with `--safe-to-stop`. This node
    /// alone could not tell whether the voters that it does not reach are a quorum.
    async fn votes_of_leader(self) -> Option<Vec<Votes>> {
        let leader = self.node.leader_elsewhere(0).filter(|_| has_current_level(self.node))?;
        if self.node.peers().is_down(leader.node_id) || self.has_bad_link_to(leader.node_id) {
            return None;
        }
        let mut members = MembersClient::new(forward::connect(self.node, &leader).ok()?);
        let request = tonic::Request::new(v1::ListVotersRequest {});
        let listing = members.list_voters(forward::in_cluster(self.node.cluster_id(), request));
        let listed = timeout(self.node.timeouts().of(SURVEY_TIME_MAX), Box::pin(listing)).await;
        Some(listed.ok()?.ok()?.into_inner().shards.into_iter().map(Votes::of_message).collect())
    }

    async fn all_votes(self, absence: Absence) -> Vec<Votes> {
        if absence == Absence::Stop
            && let Some(votes) = self.votes_of_leader().await
        {
            return votes;
        }
        let survey = self.survey_for(absence).await;
        self.node.shards().numbers().filter_map(|shard| self.votes(&survey, shard)).collect()
    }

    /// Refuses if some shard would have no majority without a node.
    pub(super) async fn check_spare(self, node: u64, absence: Absence) -> Result<(), Failure> {
        let until = Instant::now() + self.node.timeouts().of(ANSWER_TIME_MAX);
        loop {
            let shards = Box::pin(self.all_votes(absence)).await.into_iter();
            let mut shards = shards.filter(|it| it.shard == 0 || !bug!(OnlyShardZeroAsked));
            let Some((objection, votes)) =
                shards.find_map(|votes| Some((votes.objection(node, absence)?, votes)))
            else {
                return Ok(());
            };
            // A busy node may miss one question.
            let may_answer = |voter: &u64| votes.has(*voter, Fault::Silent) && self.is_up(*voter);
            if Instant::now() >= until || !votes.voters.keys().any(may_answer) {
                return Err(refused(objection).with_hint(votes.hint(node)));
            }
            sleep(PAUSE).await;
        }
    }

    /// Keeps those of some shards that count on this node, and in which it could not stand in for another voter yet.
    pub(crate) async fn keep_lacking(self, shards: &mut BTreeSet<u32>) {
        let (survey, own) = (self.survey().await, self.node.node_id());
        for shard in shards.clone() {
            let lacks = match self.votes(&survey, shard) {
                Some(votes) if survey.led(shard).is_some() => {
                    votes.voters.contains_key(&own)
                        && (votes.has(own, Fault::Empty) || !self.has_applied_all(shard).await)
                }
                // Voters that are silent may return. If the shard is lost, waiting only takes one more node out of service.
                Some(votes) => votes.may_count_on_empty(own) && !votes.is_lost(survey.nodes()),
                None => false,
            };
            if !lacks {
                shards.remove(&shard);
            }
        }
    }

    /// Returns whether this node votes in a shard with a finished replica, and has applied what is committed there.
    async fn has_applied_all(self, shard: u32) -> bool {
        let Some(handle) = self.node.shards().get(shard) else { return false };
        let is_filling = self.repairs.is_filling(&handle) && !bug!(ReadyWhileFilling);
        !is_filling && handle.group.has_vote() && handle.group.read_barrier().await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::{Absence::*, Fault::*, *};

    /// Returns a shard whose voters are the nodes from 1 on.
    fn votes(is_placed: bool, faults: &[Option<Fault>]) -> Votes {
        let faults = faults
            .iter()
            .map(|it| it.map_or_else(Faults::default, |it| Faults::default().with(it, true)));
        Votes { shard: 1, is_placed, voters: (1..).zip(faults).collect(), ..Votes::default() }
    }

    /// Returns whether a shard does without node 1, for a stop, a removal and a loss.
    fn spares(is_placed: bool, faults: &[Option<Fault>]) -> [bool; 3] {
        let votes = votes(is_placed, faults);
        assert_eq!(votes.objection(9, Loss), None, "node 9 has no vote");
        [Stop, Removal, Loss].map(|absence| votes.objection(1, absence).is_none())
    }

    #[test]
    fn node_is_needed_if_the_other_voters_do_not_reach_each_other() {
        let votes = Votes { unlinked: [(3, vec![2])].into(), ..votes(false, &[None; 3]) };
        let listed = Votes::of_message(votes.to_message(matters::FOR_A_STOP));
        for absence in [Stop, Removal, Loss] {
            let objection = votes.objection(1, absence).unwrap();
            assert!(
                objection.ends_with("; the link between nodes 2 and 3 is broken"),
                "{objection}"
            );
            assert_eq!([2, 3].map(|node| votes.objection(node, absence)), [None, None]);
        }
        assert_eq!(listed.objection(1, Stop), votes.objection(1, Stop));
    }

    #[test]
    fn a_node_is_spared_only_if_a_majority_works_without_it() {
        for is_placed in [false, true] {
            assert_eq!(spares(is_placed, &[Some(Silent), None, None]), [true; 3]);
            assert_eq!(spares(is_placed, &[None, Some(Behind), None]), [false, true, true]);
            assert_eq!(spares(is_placed, &[None, Some(Drained), None]), [false, true, true]);
            for stuck in [DiskStalled, NoEntries, BadLink] {
                assert_eq!(
                    spares(is_placed, &[None, Some(stuck), None]),
                    [false, is_placed, false]
                );
                assert_eq!(spares(is_placed, &[Some(stuck), None, None]), [true; 3]);
            }
            assert_eq!(spares(is_placed, &[None, Some(Full), None]), [false, is_placed, false]);
            assert_eq!(spares(is_placed, &[Some(Silent), Some(Silent), None]), [false; 3]);
            let outgrown = [Some(Full), Some(Full), Some(Full), None, None];
            assert_eq!(spares(is_placed, &outgrown), [false, true, false]);
            assert_eq!(spares(is_placed, &[None, Some(Empty), None, None, None]), [true; 3]);
        }
        assert_eq!(spares(false, &[None, Some(Empty), None]), [false; 3]);
        assert_eq!(
            spares(true, &[None, Some(Empty), None]),
            [false, true, false],
            "it moves first"
        );
        assert_eq!(spares(false, &[None, Some(Silent), None, None]), [false, true, true]);
        assert_eq!(spares(true, &[None]), [true, true, false], "its only replica");
        assert_eq!(spares(true, &[Some(Silent), None]), [true, false, false]);
    }

    #[test]
    fn a_shard_is_lost_only_if_the_nodes_confirm_that_they_have_no_replica() {
        let node = |shard, last_index, is_filling| {
            let report = v1::ReplicaReport { shard, last_index, is_filling, ..Default::default() };
            v1::Introduction { level: 9, replicas: vec![report], ..Default::default() }
        };
        let (complete, empty) = (node(1, 50, false), node(0, 50, false));
        let is_lost = |third: Option<v1::Introduction>| {
            let fault = if third.is_some() { Empty } else { Silent };
            let votes = votes(true, &[None, Some(Empty), Some(fault)]);
            votes.is_lost([&complete, &empty].into_iter().chain(third.as_ref()))
        };
        assert!(is_lost(Some(empty.clone())));
        assert!(is_lost(Some(node(1, 0, true))));
        assert!(!is_lost(Some(node(1, 50, true))), "the new replica may have the vote");
        assert!(!is_lost(Some(v1::Introduction { is_opening: true, ..empty.clone() })));
        assert!(!is_lost(None));
    }

    #[test]
    fn hint_points_to_the_running_voter_that_needs_attention() {
        let hint = |second, third| votes(true, &[Some(NoEntries), Some(second), third]).hint(1);
        for fault in [Full, Behind, Lagging, DiskStalled, Aside, NoEntries, BadLink, Drained] {
            assert!(hint(fault, None).contains("node 2"), "{fault:?}");
        }
        assert!(hint(Behind, Some(Full)).contains("node 3"), "a full disk comes first");
    }
}
