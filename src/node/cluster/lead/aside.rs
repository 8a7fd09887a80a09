//! Makes a node with a stalled disk or bad links step aside, if the other voters are a better majority.
//!
//! The node first gives up its shards, and then sends its clients away. Without a better majority it keeps serving, because a
//! single node, or nodes on shared storage that stalls, would otherwise lose the reads that they can still serve.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use prkdb_driver::signal::lock;
use prkdb_proto::tally::is_quorum;
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::{task::JoinSet, time::Instant};
use tracing::{info, warn};

use super::{
    eligibility::{self, Speed, better_majority, has_responded},
    leaders::hand_over,
};
use crate::{
    Node,
    health::{Ailment, RECOVERY_TIME, STALL_LIMIT, Standing},
    outcome::Failure,
    raft::Replica,
    shards::ShardHandle,
    tasks::{Next, Task, Tasks},
};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The node leads again if a shard has had no leader for so many election timeouts.
const ELECTIONS_MAX: u32 = 5;
/// A shard is given up at most once in this time, so that it makes progress even if the other voters cannot lead after all.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Starts the task. `election_timeout` is the one in effect, which may be longer than the configured one.
pub(crate) fn step_aside(tasks: &mut Tasks, election_timeout: (Duration, Duration)) {
    let watch = Watch { election_timeout, ..Watch::default() };
    tasks.repeat(Task::new("step aside", CHECK_INTERVAL).cancellable(), watch, |node, watch| {
        Box::pin(async move {
            node.connections().note_responsive();
            watch.step(node).await;
            Ok(Next::Pause)
        })
    });
}

#[derive(Debug, Default)]
struct Watch {
    election_timeout: (Duration, Duration),
    /// When the node last had to step aside.
    yielded_at: Option<Instant>,
    shards: BTreeMap<u32, ShardWatch>,
    silences: JoinSet<()>,
}

#[derive(Debug, Default)]
struct ShardWatch {
    /// The last applied entry, and since when the leader has had a later one.
    behind: Option<(u64, Instant)>,
    leaderless_since: Option<Instant>,
    given_up_at: Option<Instant>,
}

/// What decides the next standing of a node.
#[derive(Clone, Copy, Debug, Default)]
struct Facts {
    ailment: Option<Ailment>,
    /// The ailment holds up writes now, and a better majority could win an election.
    may_begin: bool,
    /// The other voters of shard 0 can continue without this node.
    has_majority: bool,
    leads_any: bool,
    leads_metadata: bool,
    has_yielded_recently: bool,
}

impl Facts {
    fn standing_after(self, before: Standing) -> Standing {
        match self.ailment.filter(|_| self.may_begin || before.ailment().is_some()) {
            _ if !self.has_majority => Standing::Normal,
            Some(ailment) if self.leads_any => Standing::Yielding(ailment),
            Some(ailment) => Standing::Aside(ailment),
            // The leader of shard 0 must be able to gather the other shards.
            None if self.has_yielded_recently && !self.leads_metadata => Standing::Reluctant,
            None => Standing::Normal,
        }
    }
}

impl Watch {
    async fn step(&mut self, node: &Node) {
        while self.silences.try_join_next().is_some() {}
        let Some(metadata) = node.shards().get(0) else { return };
        let (before, disk) = (node.health.standing(), node.health.disk());
        let is_leader_overtaken =
            node.shards().local().any(|it| lock(&it.stalls).is_leader_overtaken());
        let ailment = self
            .link_ailment(node)
            .or((disk.is_stalled || is_leader_overtaken).then_some(Ailment::Disk));
        if ailment.is_none() && before == Standing::Normal {
            return;
        }
        // When shared storage recovers, the nodes stop being stalled at slightly different times.
        let is_acute = ailment != Some(Ailment::Disk) || disk.is_hanging || is_leader_overtaken;
        let election = Speed::Election { timeout: self.election_timeout.0 };
        let facts = Facts {
            ailment,
            may_begin: is_acute && !better_majority(node, &metadata, election).is_empty(),
            has_majority: !better_majority(node, &metadata, Speed::Any).is_empty(),
            leads_any: node.shards().local().any(|it| it.leads_group() || it.is_leading()),
            leads_metadata: metadata.leads_group(),
            has_yielded_recently: self.yielded_at.is_some_and(|at| at.elapsed() < RECOVERY_TIME),
        };
        let standing = facts.standing_after(before);
        if standing.ailment().is_some() {
            self.yielded_at = Some(Instant::now());
        }
        announce(node, before, standing);
        for handle in node.shards().local() {
            self.apply(node, &handle, standing);
            // A shard that is on some nodes only may have a better majority although shard 0 does not.
            if let Some(ailment) = ailment.filter(|_| is_acute || standing.ailment().is_some()) {
                self.give_up(node, &handle, ailment, election).await;
            }
        }
    }

    /// Returns what is wrong with the links of this node.
    fn link_ailment(&mut self, node: &Node) -> Option<Ailment> {
        let (cluster, mut found) = (node.cluster(), None);
        for handle in node.shards().local().filter(|_| !bug!(BadLinksIgnored)) {
            let (applied, watch) =
                (handle.shard.revision(), self.shards.entry(handle.number).or_default());
            let leader =
                node.peers().writer_of(handle.number).filter(|(_, it)| it.applied_index > applied);
            let unchanged = watch.behind.filter(|(index, _)| *index == applied);
            watch.behind =
                leader.as_ref().map(|_| unchanged.unwrap_or_else(|| (applied, Instant::now())));
            // Over a link that is only slow, a large entry or a snapshot may still be arriving.
            if leader.is_some_and(|(leader, _)| cluster.has_bad_link_to(leader.node_id))
                && watch
                    .behind
                    .is_some_and(|(_, since)| since.elapsed() >= node.timeouts().of(STALL_LIMIT))
            {
                found = found.or(Some(Ailment::MissingEntries));
            }
            if has_bad_links(node, &handle) {
                found = Some(Ailment::Links);
            }
        }
        found
    }

    /// Makes a replica follow the standing of its node.
    fn apply(&mut self, node: &Node, handle: &ShardHandle, standing: Standing) {
        let (shard, watch) = (handle.number, self.shards.entry(handle.number).or_default());
        let leader = node.cluster().reported_writer(shard);
        let is_leaderless =
            standing != Standing::Normal && leader.is_none() && !handle.leads_group();
        watch.leaderless_since =
            is_leaderless.then(|| watch.leaderless_since.unwrap_or_else(Instant::now));
        let is_last_resort = watch
            .leaderless_since
            .is_some_and(|since| since.elapsed() > self.election_timeout.1 * ELECTIONS_MAX);
        handle.group.set_avoids_leading(standing != Standing::Normal && !is_last_resort);
        // Nearly every request reads the catalogue, also one that is meant for this very node, such as a drain.
        let refusal =
            standing.ailment().filter(|_| standing.is_aside() && shard != 0).map(|ailment| {
                let message =
                    format!("node {} has stepped aside, because {ailment}", node.node_id());
                leader.map_or_else(
                    || Failure::new(ErrorCode::NoLeader, message),
                    |it| it.redirect(shard),
                )
            });
        handle.set_aside(refusal);
    }

    /// Gives up the leadership of a shard, if it has a better majority.
    async fn give_up(
        &mut self,
        node: &Node,
        handle: &Arc<ShardHandle>,
        ailment: Ailment,
        speed: Speed,
    ) {
        let watch = self.shards.entry(handle.number).or_default();
        let silence = self.election_timeout.1 * ELECTIONS_MAX;
        if !handle.leads_group()
            || watch.given_up_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE.max(2 * silence))
        {
            return;
        }
        let successors = better_majority(node, handle, speed);
        let is_ready = |it: &&Replica| eligibility::check(node, handle, it).is_ok();
        if ailment == Ailment::Links && !successors.is_empty() {
            watch.given_up_at = Some(Instant::now());
            info!(
                shard = handle.number,
                "this leader stops its heartbeats, so that another node is elected"
            );
            let handle = Arc::clone(handle);
            self.silences.spawn(async move { handle.group.fall_silent(silence).await });
        } else if let Some(next) = successors.iter().filter(is_ready).max_by_key(|it| it.matched) {
            watch.given_up_at = Some(Instant::now());
            hand_over(node, handle, next.member.node_id).await;
        }
    }
}

/// Returns whether bad links keep a replica from a quorum of its shard.
fn has_bad_links(node: &Node, handle: &ShardHandle) -> bool {
    let mut voters = handle.replicas();
    voters.retain(|it| it.is_voter);
    let is_bad = |it: &&Replica| {
        node.is_other(&it.member) && node.cluster().has_bad_link_to(it.member.node_id)
    };
    let is_up = |it: &&Replica| !node.peers().is_down(it.member.node_id) || has_responded(node, it);
    voters.iter().any(|it| is_bad(&it))
        && !is_quorum(voters.iter().filter(|it| is_up(it) && !is_bad(it)).count(), voters.len())
}

/// Publishes and logs a new standing.
fn announce(node: &Node, before: Standing, standing: Standing) {
    if standing == before {
        return;
    }
    match (before.ailment(), standing.ailment()) {
        (None, Some(reason)) => warn!(%reason, "this node steps aside"),
        (Some(_), None) => info!("this node serves clients again"),
        _ => {}
    }
    if standing.ailment() != before.ailment() {
        (node.on_aside)(standing.ailment().map(|it| it.to_string()).as_deref());
    }
    node.health.standing.send_replace(standing);
    node.wake.all();
}

#[cfg(test)]
mod tests {
    use super::{Ailment::Disk, Standing::*, *};

    #[test]
    fn node_steps_aside_only_while_it_holds_up_a_better_majority_and_stays_aside_until_it_has_recovered()
     {
        let stalled = Facts { ailment: Some(Disk), has_majority: true, ..Facts::default() };
        let hanging = Facts { may_begin: true, ..stalled };
        let recovered = Facts { ailment: None, has_yielded_recently: true, ..stalled };
        for (facts, before, after) in [
            (stalled, Normal, Normal),
            (Facts { leads_any: true, ..hanging }, Normal, Yielding(Disk)),
            (hanging, Normal, Aside(Disk)),
            (stalled, Yielding(Disk), Aside(Disk)),
            (Facts { has_majority: false, ..hanging }, Aside(Disk), Normal),
            (recovered, Aside(Disk), Reluctant),
            (Facts { leads_metadata: true, ..recovered }, Reluctant, Normal),
            (Facts { has_majority: false, ..recovered }, Reluctant, Normal),
            (Facts { has_yielded_recently: false, ..recovered }, Reluctant, Normal),
        ] {
            assert_eq!(facts.standing_after(before), after, "{facts:?} after {before:?}");
        }
    }
}
