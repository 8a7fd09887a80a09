//! `prkdb recover`: shards without a majority go on from their best replicas, and the lost nodes are removed.
//!
//! The node that is asked runs it, and keeps no state. In each round it asks all members for their replicas, and takes the
//! first step that is missing (`plan`), at the node that it concerns (`steps`):
//!
//! 1. Every survivor stores a [fence](crate::fence).
//! 2. Each shard without a majority gets a membership in which its best replica votes alone. Shard 0 is the first.
//! 3. The leaders remove the lost nodes. If only standbys are left, this node is promoted.
//! 4. The leader of shard 0 makes catalogue, shards and groups agree (`settle`, `rows`), skips the offsets of lost records
//!    (`offsets`), and stores that the recovery has ended.
//!
//! Before the first step, and in a dry run, it computes the result of step 4 from the logs that will survive (`preview`).
//!
//! The reconciler, repairs and moves then restore the votes and the copies, as at any other time.

pub(crate) mod alone;
mod contents;
mod offsets;
mod plan;
mod preview;
mod rows;
mod settle;
mod steps;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{join_all, try_join_all};
use prkdb_proto::v1::{
    self, log_entry,
    recovery_step_request::{Look, Plain, Preview, Probe, Step},
};
use prkdb_types::ErrorCode;
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::warn;

pub(crate) use self::steps::answer;
use self::{
    plan::{Action, Plan, Survivor, Survivors},
    steps::ask,
};
use super::{changes::refused, introduction::member_of};
use crate::{Node, archive, catalog::levels::supported_level, outcome::Failure, raft::Member};

/// Pause before the next round, if a step has to wait.
const PAUSE: Duration = Duration::from_millis(100);
/// So long before its deadline, a recovery says what it waits for.
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// The number of terms that a recovery skips, because the lost nodes may have used them.
const TERMS_MARGIN: u64 = 64;

fn waiting(message: String) -> Failure {
    Failure::new(ErrorCode::NoLeader, message)
}

/// One call of `Members.Recover`.
struct Recovery<'a> {
    node: &'a Arc<Node>,
    asks: &'a v1::RecoverRequest,
    lost: BTreeSet<u64>,
    /// Set by the first plan.
    reply: Option<v1::RecoverReply>,
    /// The members without the standbys, as the first survey found them.
    voters: Vec<v1::Member>,
}

/// Recovers the cluster, or returns the plan of a dry run.
///
/// # Errors
/// [`ErrorCode::MemberRefused`] if a lost node answers, another member does not, or a shard has no replica left;
/// [`ErrorCode::NodeNotFound`]; [`ErrorCode::Deadline`] if a step has not ended by the deadline.
///
/// Cancel safety: the next call goes on.
pub async fn recover(
    node: &Arc<Node>,
    asks: &v1::RecoverRequest,
    deadline: Instant,
) -> Result<v1::RecoverReply, Failure> {
    if node.shard(0)?.shard.log_state().last.is_none() {
        let message =
            format!("node {} has lost shard 0, and does not know the members", node.node_id());
        return Err(Failure::new(ErrorCode::Replaying, message)
            .with_hint("connect to a node that has data: prkdb --server HOST:PORT"));
    }
    if !asks.dry_run && *asks.cluster_id != node.cluster_id() {
        let message = "the request does not have the id of this cluster";
        return Err(Failure::new(ErrorCode::IdentityMismatch, message)
            .with_hint("prkdb recover --dry-run shows it"));
    }
    let mut recovery = Recovery {
        node,
        asks,
        lost: asks.lost.iter().copied().collect(),
        reply: None,
        voters: Vec::new(),
    };
    let mut reason = "the members have not answered yet".into();
    let rounds = async {
        loop {
            match recovery.round().await {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => {}
                Err(failure) if failure.code == ErrorCode::NoLeader => {
                    reason = failure.message;
                    sleep(PAUSE).await;
                }
                Err(failure) => return Err(failure),
            }
        }
    };
    let margin = ANSWER_TIME.min(deadline.saturating_duration_since(Instant::now()) / 4);
    let ended = timeout_at(deadline - margin, Box::pin(rounds)).await;
    ended.unwrap_or_else(|_| {
        // A client would retry after `NoLeader`, and then report its own timeout instead of the reason.
        Err(Failure::new(ErrorCode::Deadline, format!("the recovery has not finished: {reason}"))
            .with_hint("run the command again"))
    })
}

impl Recovery<'_> {
    /// Takes the next step; returns the reply after the last one.
    async fn round(&mut self) -> Result<Option<v1::RecoverReply>, Failure> {
        let (survivors, silent) = self.survey().await?;
        if let Some(other) = survivors.all().find(|it| it.said.level != supported_level()) {
            let (id, own) = (other.member.node_id, self.node.node_id());
            return Err(refused(format!("nodes {id} and {own} run different versions")).with_hint(
                "restart all remaining nodes with the newer version, and run the command again",
            ));
        }
        if self.reply.is_none() {
            self.probe(&survivors).await?;
            let voters = survivors.members().into_values().filter(|it| !it.is_standby);
            self.voters = voters.map(to_wire).collect();
        }
        let rejoining = self.rejoining(&survivors).await;
        let wall_ms = self.node.clock().wall_ms();
        let plan =
            Plan::of(&survivors, (&silent, &rejoining), &self.lost, &self.asks.give_up, wall_ms)?;
        let (node, fence) = (self.node, survivors.fence().number);
        if self.reply.is_none() {
            let mut preview = self.preview(&survivors, &plan).await?;
            preview.changes.extend(self.check_archive(&survivors, &plan).await?);
            self.reply = Some(describe(node, &survivors, &plan, preview));
        }
        let reply = self.reply.get_or_insert_default();
        if self.asks.dry_run || plan.is_done {
            return Ok(Some(std::mem::take(reply)));
        }
        if let Some(new) = plan.fence {
            let step = Step::SetFence(new);
            let keepers = survivors.all().filter(|it| it.state.has_directory);
            try_join_all(keepers.map(|it| ask(node, &it.member, (0, 0), step.clone()))).await?;
        } else if let Some((shard, action)) = plan.actions.first_key_value() {
            match action {
                Action::Begin(member) => {
                    ask(node, member, (fence, *shard), Step::Begin(Plain {})).await?;
                }
                Action::Force { .. } => force(node, &survivors, &self.lost, *shard).await?,
            }
        } else if let Some((shard, tidy)) = survivors.untidy(&self.lost, node.node_id()) {
            ask(node, survivors.leader(shard)?, (fence, shard), Step::Tidy(tidy)).await?;
        } else {
            (1..survivors.shards()).try_for_each(|shard| survivors.leader(shard).map(drop))?;
            if self.voters.iter().any(|it| self.lost.contains(&it.node_id)) {
                let expect = Step::Expect(Probe { members: self.voters.clone() });
                ask(node, survivors.leader(0)?, (fence, 0), expect).await?;
            }
            let settled =
                ask(node, survivors.leader(0)?, (fence, 0), Step::Settle(Plain {})).await?;
            let planned = BTreeSet::from_iter(reply.changes.clone());
            reply.changes.extend(settled.changes.into_iter().filter(|it| !planned.contains(it)));
            return Ok(Some(std::mem::take(reply)));
        }
        Ok(None)
    }

    /// Asks all members but the lost ones, and those that their logs name. Returns also why some have not answered.
    async fn survey(&self) -> Result<(Survivors, BTreeMap<u64, String>), Failure> {
        let (node, mut answers, mut silent) = (self.node, Vec::new(), BTreeMap::new());
        if self.lost.contains(&node.node_id()) {
            let id = node.node_id();
            return Err(answers_still(id, has_hanging_disk(node, id)));
        }
        // This node's logs may be too old to name those that call it.
        let mut next = node.cluster().reporting_nodes();
        next.push(node.cluster().own_member());
        let mut asked = self.lost.clone();
        loop {
            next.retain(|member| asked.insert(member.node_id));
            let survivors = Survivors::new(answers.clone());
            if next.is_empty() {
                return Ok((survivors, silent));
            }
            let replies =
                join_all(next.iter().map(|it| ask(node, it, (0, 0), Step::Look(Look {})))).await;
            for (member, reply) in next.into_iter().zip(replies) {
                let id = member.node_id;
                match reply.and_then(|reply| Survivor::new(member, reply.state.unwrap_or_default()))
                {
                    Ok(survivor) => answers.push(survivor),
                    Err(failure) => drop(silent.insert(id, failure.message.into_owned())),
                }
            }
            next = Survivors::new(answers.clone()).members().into_values().collect();
        }
    }

    /// Returns the members that have no part in the survey, but respond with an empty disk.
    async fn rejoining(&self, survivors: &Survivors) -> Vec<u64> {
        let (cluster, mut rejoining) = (self.node.cluster(), Vec::new());
        let mut empty = cluster.reported_voters(0).empty;
        empty.retain(|id| survivors.is_missing(*id, &self.lost));
        for id in empty {
            let Some(report) = cluster.introduction_of(id) else { continue };
            rejoining.extend(cluster.ask_member(&member_of(&report)).await.map(|_| id));
        }
        rejoining
    }

    /// Returns what the recovery will lose and change. Refuses to serve an incomplete partition without `--give-up`.
    async fn preview(
        &self,
        survivors: &Survivors,
        plan: &Plan,
    ) -> Result<v1::RecoveryStepReply, Failure> {
        let forced: Vec<u32> = plan.actions.keys().copied().chain(survivors.forced()).collect();
        let Some((newest, _)) = survivors.best(0).filter(|_| !forced.is_empty()) else {
            return Ok(v1::RecoveryStepReply::default());
        };
        let source = |shard| Some((shard, to_wire(survivors.best(shard)?.0.member.clone())));
        let sources = (1..survivors.shards()).filter_map(source).collect();
        let step = Step::Preview(Preview { sources, forced });
        let preview = ask(self.node, &newest.member, (0, 0), step).await?;
        match preview.incomplete.iter().find(|it| !self.asks.give_up.contains(&it.shard)) {
            None => Ok(preview),
            Some(v1::recovery_step_reply::Placed { name, shard }) => {
                let message =
                    format!("only the unfinished copy of a move is left of partition {name}");
                Err(refused(message).with_hint(format!(
                    "start a node that has shard {shard}; or serve the copy, which may be missing records of any age: --give-up {shard}"
                )))
            }
        }
    }

    /// Refuses to begin a recovery that loses archived writes. One that has begun can always be finished.
    async fn check_archive(
        &self,
        survivors: &Survivors,
        plan: &Plan,
    ) -> Result<Option<String>, Failure> {
        let end = |shard| {
            survivors.best(shard).and_then(|(_, best)| best.state.last).map_or(0, |it| it.index)
        };
        let ends = plan.actions.keys().map(|shard| (*shard, end(*shard))).collect();
        let accepts_loss = self.asks.ignore_archive || plan.fence.is_none();
        Box::pin(archive::check_recovery(self.node, &ends, accepts_loss)).await
    }

    /// Refuses to declare a node lost that some survivor reaches, unless a fence has done so already.
    async fn probe(&self, survivors: &Survivors) -> Result<(), Failure> {
        let (fence, mut named) = (survivors.fence(), survivors.members());
        let is_fenced =
            |id: u64| survivors.is_unsettled() && fence.lost.iter().any(|it| it.node == id);
        named.retain(|id, _| self.lost.contains(id) && !is_fenced(*id));
        let step = Step::Probe(Probe { members: named.into_values().map(to_wire).collect() });
        let replies = try_join_all(
            survivors.all().map(|it| ask(self.node, &it.member, (0, 0), step.clone())),
        )
        .await?;
        replies
            .iter()
            .find_map(|reply| reply.nodes.first())
            .map_or(Ok(()), |id| Err(answers_still(*id, has_hanging_disk(self.node, *id))))
    }
}

fn to_wire(Member { address, node_id, .. }: Member) -> v1::Member {
    v1::Member { address, node_id, ..v1::Member::default() }
}

fn has_hanging_disk(node: &Node, id: u64) -> bool {
    super::voters::faults_of(node, id, 0).has(super::voters::Fault::DiskHanging)
}

fn answers_still(id: u64, has_hanging_disk: bool) -> Failure {
    refused(format!("node {id} responds, so it is not lost")).with_hint(if has_hanging_disk {
        "its disk hangs; to continue without its writes, stop that node, and run the command again at another node"
    } else {
        "leave it out of --lost, even if its disk is empty; if its disk hangs, stop it first"
    })
}

/// Lets all replicas of a shard vote for the best log, and then makes its replica the only voter.
async fn force(
    node: &Arc<Node>,
    survivors: &Survivors,
    lost: &BTreeSet<u64>,
    shard: u32,
) -> Result<(), Failure> {
    let (winner, best) = survivors.best(shard).expect("a shard is forced from a replica");
    let (at, replicas) = ((survivors.fence().number, shard), survivors.replicas(shard));
    let term = replicas.iter().map(|(_, it)| it.state.term).fold(0, u64::max) + TERMS_MARGIN;
    let candidate = getrandom::u64().map_err(|error| {
        Failure::new(ErrorCode::Internal, format!("cannot generate an ID: {error}"))
    })?;
    let ballot = v1::Ballot { term, replica: candidate, is_committed: false };
    let to = |replica| {
        Some(v1::ReplicaAddress { cluster_id: node.cluster_id().to_vec().into(), shard, replica })
    };
    let last = best.state.last;
    let votes = replicas.iter().map(|(survivor, replica)| {
        let vote = v1::VoteRequest {
            to: to(replica.state.id),
            ballot: Some(ballot),
            last,
            ..Default::default()
        };
        ask(node, &survivor.member, at, Step::Vote(vote))
    });
    try_join_all(votes).await?;
    let mut membership = survivors.forced_membership(shard, lost);
    membership.cluster_id = node.cluster_id().to_vec().into();
    let entry = v1::LogEntry {
        id: Some(v1::EntryId { term, index: last.map_or(0, |last| last.index + 1) }),
        payload: Some(log_entry::Payload::Membership(membership.encode_to_vec().into())),
    };
    let append = v1::AppendRequest {
        to: to(best.state.id),
        ballot: Some(v1::Ballot { is_committed: true, ..ballot }),
        previous: last,
        committed: None,
        entries: vec![entry],
    };
    ask(node, &winner.member, at, Step::Append(append)).await?;
    warn!(shard, node = winner.member.node_id, "recovery: a shard continues without its quorum");
    Ok(())
}

/// Returns a plan for the operator.
fn describe(
    node: &Node,
    survivors: &Survivors,
    plan: &Plan,
    preview: v1::RecoveryStepReply,
) -> v1::RecoverReply {
    let (placed, mut changes) = (preview.placed, preview.changes);
    for shard in plan.actions.keys() {
        changes.extend(survivors.damaged(*shard).map(|(node, damage)| {
            format!(
                "node {node} has a damaged replica of shard {shard}, which prkdb wal repair may save in part: {damage}"
            )
        }));
        let unreadable = survivors.best(*shard).filter(|(_, best)| best.state.is_damaged);
        changes.extend(unreadable.map(|(node, _)| {
            format!(
                "the best replica of shard {shard} has damaged records, and cannot be copied to new nodes: read the log of \
                 node {}, and run prkdb wal repair there",
                node.member.node_id
            )
        }));
    }
    for full in survivors.all().filter(|it| it.has_full_disk() && !plan.is_done) {
        let id = full.member.node_id;
        changes.push(format!(
            "node {id} has a full disk: free space first, because the recovery writes to its logs"
        ));
    }
    let shard = |(shard, action): (&u32, &Action)| {
        let best = survivors.best(*shard).filter(|(_, replica)| replica.state.last.is_some());
        let here = placed.iter().filter(|it| it.shard == *shard);
        v1::recover_reply::Shard {
            shard: *shard,
            is_given_up: !matches!(action, Action::Force { is_given_up: false }),
            from: best.map_or(0, |(survivor, _)| survivor.member.node_id),
            last_write_ms: best
                .map(|(_, replica)| replica.state.last_write_ms)
                .filter(|ms| *ms > 0),
            partitions: here.map(|it| it.name.clone()).collect(),
        }
    };
    v1::RecoverReply {
        cluster_id: node.cluster_id().to_vec().into(),
        shards: plan.actions.iter().map(shard).collect(),
        removed: plan.removed.clone(),
        survivors: survivors
            .members()
            .into_keys()
            .filter(|id| !plan.removed.contains(id))
            .collect(),
        is_unchanged: plan.is_done,
        changes,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // Without the hanging voter in `--lost`, a recovery at its standby cannot succeed.
    #[test]
    fn hint_for_a_responding_node_is_to_stop_it_if_its_disk_hangs() {
        assert!(answers_still(1, false).hint.starts_with("leave it out"));
        let hint = answers_still(1, true).hint;
        assert!(hint.contains("stop that node") && !hint.contains("leave it out"), "{hint}");
    }
}
