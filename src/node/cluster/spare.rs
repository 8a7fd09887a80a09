//! Whether the cluster can spare a node: every shard in which it votes is asked. Readiness, `status`, `drain` and the
//! `member` commands all ask here.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use prkdb_proto::v1;
use prkdb_storage::bug::bug;
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Survey,
    changes::refused,
    lead::eligibility::{is_full, is_stalled},
    survey::{Goal, has_log},
};
use crate::{outcome::Failure, timeouts::PeerTimeout};

/// A voter that lacks more committed entries than this would hold up the writes of its shard.
const BEHIND_ENTRIES_MAX: u64 = 1000;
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

/// Why a voter does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Silent,
    Empty,
    Full,
    Behind,
    DiskStalled,
    /// It responds, but does not store entries.
    Stalled,
    /// It responds only to small messages, or only on existing connections.
    Unlinked,
    /// The node is about to be stopped.
    Drained,
}

impl Fault {
    fn words(self) -> &'static str {
        match self {
            Self::Silent => "does not respond",
            Self::Empty => "has not rebuilt its replica",
            Self::Full => "has a full disk",
            Self::Behind => "is far behind",
            Self::Stalled => "does not accept entries",
            Self::DiskStalled => "has a stalled disk",
            Self::Unlinked => "does not receive large messages on a new connection",
            Self::Drained => "is drained",
        }
    }
}

/// The nodes that vote in one shard.
#[derive(Debug)]
struct Votes {
    shard: u32,
    /// The shard is on some nodes only, so a removal from the cluster does not change its voters at once.
    is_placed: bool,
    committed: u64,
    voters: BTreeMap<u64, Option<Fault>>,
}

impl Votes {
    /// Returns why the shard cannot do without a node.
    fn objection(&self, node: u64, absence: Absence) -> Option<String> {
        let all = self.voters.len();
        // One or two voters never survive a stop: that is no news to the operator.
        if !self.voters.contains_key(&node) || (absence == Absence::Stop && all < 3) {
            return None;
        }
        // A node that leaves takes part in the move of its replica.
        let moves = self.is_placed && absence == Absence::Removal;
        let matters = |fault| match fault {
            Fault::Silent
            | Fault::Empty
            | Fault::DiskStalled
            | Fault::Stalled
            | Fault::Unlinked => true,
            // Full voters still confirm a change of members, and the shard has no fewer voters with space afterwards.
            Fault::Full => absence != Absence::Removal || !self.has(node, Fault::Full),
            Fault::Behind | Fault::Drained => absence == Absence::Stop,
        };
        let of = if self.is_placed || absence == Absence::Stop { all } else { all - 1 };
        let tally = self.to_message(matters).tally(of, |voter| moves || voter != node);
        let (shard, shortfall) = (self.shard, tally.shortfall("are")?);
        Some(if moves {
            format!("shard {shard} cannot move from node {node}: {shortfall}")
        } else {
            format!("shard {shard} needs node {node}: without it, {shortfall}")
        })
    }

    /// Lists the voters with those of their faults that matter.
    fn to_message(&self, matters: impl Fn(Fault) -> bool) -> v1::ShardVoters {
        let voters = self.voters.iter().map(|(node, fault)| v1::ShardVoter {
            node: *node,
            fault: fault.filter(|it| matters(*it)).map_or("", Fault::words).to_owned(),
        });
        v1::ShardVoters { shard: self.shard, voters: voters.collect(), is_changing: false }
    }

    /// Returns what to do so that the shard can do without a node.
    fn hint(&self, node: u64) -> String {
        let other = |fault| self.voters.keys().find(|it| **it != node && self.has(**it, fault));
        let stalled = [Fault::DiskStalled, Fault::Stalled, Fault::Unlinked, Fault::Behind]
            .into_iter()
            .find_map(other);
        if let Some(stalled) = stalled.filter(|_| other(Fault::Full).is_none()) {
            return format!(
                "check the disk, the links and the log of node {stalled}: prkdb status"
            );
        }
        match (other(Fault::Full), other(Fault::Drained)) {
            (Some(full), _) => format!("free disk space on node {full}: prkdb status"),
            (None, Some(drained)) if other(Fault::Silent).is_none() => {
                format!(
                    "finish the maintenance of node {drained} first: prkdb drain {drained} --undo"
                )
            }
            _ => "start the nodes that are down, check the links of those that run, and wait for repairs: prkdb status".to_owned(),
        }
    }

    /// Returns whether a node may have a vote, but no replica, in a shard without a leader. The voters are then those
    /// that the layout wants: while one of them has no replica, any other node may still have its vote.
    fn may_count_on_empty(&self, node: u64) -> bool {
        let is_empty = |fault: &Option<Fault>| *fault == Some(Fault::Empty);
        self.voters.get(&node).map_or_else(|| self.voters.values().any(is_empty), is_empty)
    }

    /// Returns whether too few nodes may have a replica to ever elect a leader. One that is about to move away counts.
    fn is_lost<'a>(&self, answers: impl Iterator<Item = &'a v1::Introduction>) -> bool {
        let may_vote = |node: &v1::Introduction| {
            let mut replicas = node.replicas.iter().filter(|it| it.shard == self.shard);
            // A new replica gets its vote before its repair ends.
            node.is_opening || replicas.any(|it| it.last_index > 0 || has_log(node, it))
        };
        let silent = self.voters.keys().filter(|voter| self.has(**voter, Fault::Silent));
        silent.count() + answers.filter(|node| may_vote(node)).count() <= self.voters.len() / 2
    }

    fn has(&self, node: u64, fault: Fault) -> bool {
        self.voters.get(&node) == Some(&Some(fault))
    }
}

/// Returns what is wrong with a voter, by the answer of its node. An id of 0 stands for any replica.
fn fault_of(answer: Option<&v1::Introduction>, view: &v1::ClusterShard, id: u64) -> Option<Fault> {
    let Some(node) = answer else { return Some(Fault::Silent) };
    let mut own = node.replicas.iter().filter(|replica| replica.shard == view.shard);
    match own.find(|own| own.replica == id || (id == 0 && has_log(node, own))) {
        None => Some(Fault::Empty),
        Some(_) if is_stalled(node) => Some(Fault::DiskStalled),
        Some(_) if is_full(node) => Some(Fault::Full),
        Some(_) if node.health.is_some_and(|it| it.is_aside) => Some(Fault::Stalled),
        Some(_) if node.is_drained => Some(Fault::Drained),
        Some(own) => (own.last_index + BEHIND_ENTRIES_MAX < view.committed).then_some(Fault::Behind),
    }
}

impl<'a> Cluster<'a> {
    /// Asks all nodes, and tests their links. For a stop, the voters must also receive the committed entries in time.
    async fn survey_for(self, absence: Absence) -> Survey<'a> {
        let survey = self.survey().await.with_links().await;
        let shards = self.node.shards().numbers().filter(|_| absence == Absence::Stop);
        let goals = shards.filter_map(|shard| self.votes(&survey, shard)).flat_map(|votes| {
            let Votes { shard, committed: index, voters, .. } = votes;
            let working = voters.into_iter().filter(|(_, fault)| fault.is_none());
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
        let voters = voters.map(|it| {
            let stalled = survey.is_stalled(shard, it.node).then_some(Fault::Stalled);
            let stuck = stalled.or(survey.loses_large(it.node).then_some(Fault::Unlinked));
            let slow = survey.has_missed_goal(shard, it.node).then_some(Fault::Behind);
            let fault = match fault_of(survey.of(it.node), &view, it.replica).or(slow) {
                mild @ (None | Some(Fault::Behind | Fault::Drained)) => stuck.or(mild),
                severe => severe,
            };
            (it.node, fault)
        });
        Some(Votes {
            shard,
            is_placed: row.is_some(),
            committed: view.committed,
            voters: voters.collect(),
        })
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
            Some(v1::ShardVoters { is_changing, ..votes.to_message(|_| true) })
        });
        shards.collect()
    }

    /// Refuses a command that would wait for a hanging disk: that of this leader, or of a voter that shard 0 needs.
    pub(super) fn check_disks(self) -> Result<(), Failure> {
        let voters = self.node.voters_of_shard(0);
        let working = voters.iter().filter(|id| self.is_up(**id) && !self.has_hanging_disk(**id));
        let lacks_quorum = working.count() <= voters.len() / 2;
        let is_needed = |id: &&u64| lacks_quorum || **id == self.node.node_id();
        match voters.iter().filter(is_needed).find(|id| self.has_hanging_disk(**id)) {
            None => Ok(()),
            Some(id) => Err(refused(format!("shard 0 needs node {id}, whose disk is stalled"))
                .with_hint(format!("check the disk of node {id}: prkdb status"))),
        }
    }

    /// Refuses if some shard would have no majority without a node.
    pub(super) async fn check_spare(self, node: u64, absence: Absence) -> Result<(), Failure> {
        let until = Instant::now() + self.node.timeouts().of(ANSWER_TIME_MAX);
        loop {
            let survey = self.survey_for(absence).await;
            let asked =
                self.node.shards().numbers().filter(|it| *it == 0 || !bug!(OnlyShardZeroAsked));
            let mut shards = asked.filter_map(|it| self.votes(&survey, it));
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

    /// Returns whether a shard does without node 1, for a stop, a removal and a loss.
    fn spares(is_placed: bool, faults: &[Option<Fault>]) -> [bool; 3] {
        let votes = Votes {
            shard: 1,
            is_placed,
            committed: 0,
            voters: (1..).zip(faults.iter().copied()).collect(),
        };
        assert_eq!(votes.objection(9, Loss), None, "node 9 has no vote");
        [Stop, Removal, Loss].map(|absence| votes.objection(1, absence).is_none())
    }

    #[test]
    fn a_node_is_spared_only_if_a_majority_works_without_it() {
        for is_placed in [false, true] {
            assert_eq!(spares(is_placed, &[Some(Silent), None, None]), [true; 3]);
            assert_eq!(spares(is_placed, &[None, Some(Behind), None]), [false, true, true]);
            assert_eq!(spares(is_placed, &[None, Some(Drained), None]), [false, true, true]);
            for stuck in [DiskStalled, Stalled, Unlinked] {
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
            let voters = [(1, None), (2, Some(Empty)), (3, Some(fault))].into();
            let votes = Votes { shard: 1, is_placed: true, committed: 0, voters };
            votes.is_lost([&complete, &empty].into_iter().chain(third.as_ref()))
        };
        assert!(is_lost(Some(empty.clone())));
        assert!(is_lost(Some(node(1, 0, true))));
        assert!(!is_lost(Some(node(1, 50, true))), "the new replica may have the vote");
        assert!(!is_lost(Some(v1::Introduction { is_opening: true, ..empty.clone() })));
        assert!(!is_lost(None));
    }

    #[test]
    fn a_voter_counts_only_with_the_replica_that_has_the_vote() {
        let view = v1::ClusterShard { shard: 1, committed: 5000, ..Default::default() };
        let fault = |(replica, last_index, is_filling), id| {
            let report = v1::ReplicaReport {
                shard: 1,
                replica,
                last_index,
                is_filling,
                ..Default::default()
            };
            let node = v1::Introduction { level: 3, replicas: vec![report], ..Default::default() };
            fault_of(Some(&node), &view, id)
        };
        assert_eq!(fault((7, 4990, false), 7), None);
        assert_eq!(fault((7, 10, false), 7), Some(Behind));
        assert_eq!(fault((8, 5000, true), 7), Some(Empty));
        assert_eq!(fault((8, 5000, true), 8), None, "the new replica has got the vote");
        assert_eq!(fault((8, 5000, true), 0), Some(Empty));
        assert_eq!(fault_of(None, &view, 7), Some(Silent));
        let report =
            |shard, is_full| v1::ReplicaReport { shard, replica: 7, is_full, ..Default::default() };
        let replicas = vec![report(1, false), report(2, true)];
        let node = v1::Introduction { replicas, ..Default::default() };
        assert_eq!(fault_of(Some(&node), &view, 7), Some(Full), "the shards share a disk");
        for (is_stalled, is_aside, expected) in
            [(false, false, None), (false, true, Some(Stalled)), (true, true, Some(DiskStalled))]
        {
            let health = v1::NodeHealth { is_stalled, is_aside, avoids_leading: true, sync_ms: 0 };
            let replicas = vec![report(1, false)];
            let node = v1::Introduction { replicas, health: Some(health), ..Default::default() };
            assert_eq!(fault_of(Some(&node), &view, 7), expected, "{health:?}");
        }
    }

    #[test]
    fn hint_points_to_the_running_voter_that_needs_attention() {
        let hint = |second, third| {
            let voters = [(1, Some(Stalled)), (2, Some(second)), (3, third)].into();
            Votes { shard: 1, is_placed: true, committed: 0, voters }.hint(1)
        };
        for fault in [Full, Behind, DiskStalled, Stalled, Unlinked, Drained] {
            assert!(hint(fault, None).contains("node 2"), "{fault:?}");
        }
        assert!(hint(Behind, Some(Full)).contains("node 3"), "a full disk comes first");
    }
}
