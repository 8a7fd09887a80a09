//! Assigns leaders to shards, so that all nodes share the work.
//!
//! The metadata shard's log names a preferred leader for each shard. [`crate::cluster::lead::leaders`] moves the leaderships there.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_proto::v1;
use prkdb_types::command::PreferredLeader;
use tokio::time::{Instant, sleep};

use crate::{
    catalog::Turn,
    cluster::{Cluster, changes::refused, introduction::Unanswered, lead::leaders::hand_over},
    core::Phase,
    forward::replica_address,
    health::Standing,
    outcome::Failure,
    shards::ShardHandle,
    timeouts::PeerTimeout,
};

/// How long other leaders may take to hand their shards over, and the polling interval.
const GATHER_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(5);
const GATHER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(20);

/// Returns the node that is to lead each shard. `homes` has those that do now, or that are preferred. The data shards are
/// spread evenly over `nodes`, with as few moves as that takes. The metadata shard has little to do, and stays.
fn plan(homes: &BTreeMap<u32, u64>, nodes: &BTreeSet<u64>) -> BTreeMap<u32, u64> {
    let mut plan: BTreeMap<u32, u64> = BTreeMap::new();
    let mut shards_of: BTreeMap<u64, Vec<u32>> =
        nodes.iter().map(|node| (*node, Vec::new())).collect();
    let fewest = |shards_of: &BTreeMap<u64, Vec<u32>>| {
        shards_of.iter().min_by_key(|(_, shards)| shards.len()).map(|(node, _)| *node)
    };
    // The shards of nodes that cannot lead are assigned last.
    let (kept, lost): (Vec<_>, Vec<_>) = homes.iter().partition(|(_, node)| nodes.contains(node));
    for (shard, node) in kept.into_iter().chain(lost) {
        let Some(next) = fewest(&shards_of) else { return plan };
        let node = if nodes.contains(node) { *node } else { next };
        plan.insert(*shard, node);
        if *shard != 0
            && let Some(shards) = shards_of.get_mut(&node)
        {
            shards.push(*shard);
        }
    }
    loop {
        let most = shards_of.iter().max_by_key(|(node, shards)| (shards.len(), u64::MAX - **node));
        let Some((most, many)) = most.map(|(node, shards)| (*node, shards.len())) else { break };
        let Some(next) = fewest(&shards_of) else { break };
        let few = shards_of.get(&next).map_or(0, Vec::len);
        if many <= few + 1 {
            break;
        }
        // Assign consecutive shards to different nodes: a collection with few partitions is in consecutive shards.
        let ideal = |shard: &u32| {
            let place = usize::try_from(shard.saturating_sub(1)).unwrap_or(0) % nodes.len().max(1);
            nodes.iter().nth(place) == Some(&next)
        };
        let Some(shards) = shards_of.get_mut(&most).filter(|shards| !shards.is_empty()) else {
            break;
        };
        let shard = shards.remove(shards.iter().position(ideal).unwrap_or(shards.len() - 1));
        plan.insert(shard, next);
        shards_of.entry(next).or_default().push(shard);
    }
    plan
}

impl Cluster<'_> {
    /// Spreads the leaderships evenly over the nodes that can lead, and notes them as preferred. In a cluster that has
    /// or is to get a layout, it places replicas and partitions, too. Returns the plan.
    ///
    /// # Errors
    /// [`prkdb_types::ErrorCode::NotLeader`]; [`prkdb_types::ErrorCode::MemberRefused`] if a node
    /// does not answer.
    pub async fn rebalance(
        self,
        asks: v1::RebalanceRequest,
    ) -> Result<v1::RebalanceReply, Failure> {
        let turn =
            if asks.dry_run { Turn::take(self.node).await? } else { self.layout_turn().await? };
        let nodes = self.fit_to_lead().await?;
        let catalog = self.node.catalog();
        let leader = |shard| self.node.leader_of_shard(shard).unwrap_or_default();
        let leaders = self.node.shards().numbers().map(|shard| (shard, leader(shard)));
        let leaders: BTreeMap<u32, u64> = leaders.collect();
        let home = |(shard, leader): (&u32, &u64)| {
            (*shard, catalog.leaders.get(shard).copied().unwrap_or(*leader))
        };
        let mut reply = v1::RebalanceReply::default();
        let plan = if asks.replicas > 0 || asks.shards > 0 || self.node.shards().is_placed() {
            self.place_shards(&turn, asks, &mut reply).await?
        } else {
            let plan = plan(&leaders.iter().map(home).collect(), &nodes);
            if !asks.dry_run {
                turn.prefer(self.other_leaders(&plan)).await?;
            }
            plan
        };
        if !asks.dry_run {
            // Without a request, a shard returns to its preferred leader only after a delay.
            let returns = plan.iter().filter(|(shard, to)| {
                catalog.leaders.get(shard) == Some(to) && leader(**shard) != **to
            });
            let returns: Vec<_> =
                returns.map(|(shard, to)| self.ask_to_hand_over(*shard, *to)).collect();
            futures_util::future::join_all(returns).await;
        }
        let count =
            |node: u64| leaders.iter().filter(|(shard, of)| **shard != 0 && **of == node).count();
        let moves = plan.iter().filter_map(|(shard, to)| {
            let from = leaders.get(shard).copied().unwrap_or_default();
            let reason = if from == 0 {
                "it has no leader".to_owned()
            } else {
                format!("node {from} leads {} shards, node {to} leads {}", count(from), count(*to))
            };
            (from != *to).then_some(v1::LeaderMove { shard: *shard, from, to: *to, reason })
        });
        Ok(v1::RebalanceReply { moves: moves.collect(), ..reply })
    }

    /// Returns those leaders of a plan that are not the preferred ones yet.
    pub(in crate::cluster) fn other_leaders(
        self,
        plan: &BTreeMap<u32, u64>,
    ) -> Vec<PreferredLeader> {
        let catalog = self.node.catalog();
        let changed = plan.iter().filter(|(shard, node)| catalog.leaders.get(shard) != Some(node));
        changed.map(|(shard, node)| PreferredLeader { shard: *shard, node: *node }).collect()
    }

    /// Returns the nodes that can lead: they vote, run, and are not drained. Every node that may get a replica has then
    /// reported.
    async fn fit_to_lead(self) -> Result<BTreeSet<u64>, Failure> {
        let is_placed = self.node.shards().is_placed();
        let others = self
            .node
            .other_replicas()
            .into_iter()
            .filter(|replica| replica.is_voter || (is_placed && !replica.member.is_standby));
        let asked = others.map(async |replica| {
            let node = replica.member.node_id;
            let address = self.node.connections().address(&replica.member);
            let from = match self.introduce_to_member(&replica.member).await {
                Ok(from) => from,
                Err(reason) => {
                    let reason = match &reason {
                        Unanswered::Silent => "does not respond",
                        Unanswered::Failed(reason) => reason,
                    };
                    let message = format!("node {node} ({address}): {reason}");
                    return Err(refused(message)
                        .with_hint("start the node, or remove it with: prkdb member remove"));
                }
            };
            // A node that has just started would otherwise get no replica.
            self.node.peers().set_down(node, false);
            Ok((from.ready_ms > 0).then_some(node))
        });
        let mut nodes = BTreeSet::new();
        for fit in futures_util::future::join_all(asked).await {
            nodes.extend(fit?);
        }
        if self.ready_ms() > 0 {
            nodes.insert(self.node.node_id());
        }
        Ok(nodes)
    }

    /// Returns for how long this node has been able to lead; 0 if it cannot or must not.
    pub(in crate::cluster) fn ready_ms(self) -> u64 {
        let is_fit = |handle: &ShardHandle| !handle.is_drained() && !handle.shard.disk_is_full();
        if self.node.phase() != Phase::Serving
            || self.node.health.standing() != Standing::Normal
            || !self.node.shards().are_all_here(is_fit)
        {
            return 0;
        }
        u64::try_from(self.node.uptime().as_millis()).unwrap_or(u64::MAX)
    }

    /// Makes this node, which leads the metadata shard, lead all shards without a placement for a while, and returns
    /// them. A standby does not get leaderships, so it returns only the metadata shard.
    ///
    /// # Errors
    /// [`prkdb_types::ErrorCode::NotLeader`] if another node leads the metadata shard;
    /// [`prkdb_types::ErrorCode::MemberRefused`] if one does not hand over.
    pub(in crate::cluster) async fn lead_all(self) -> Result<Vec<Arc<ShardHandle>>, Failure> {
        self.node.check_leads(0)?;
        if self.is_standby(self.node.node_id()) {
            return Ok(vec![self.node.shard(0)?]);
        }
        let shards = self.node.shards().everywhere()?;
        let until = Instant::now() + self.node.timeouts().of(GATHER_TIME_MAX);
        for handle in &shards {
            while !handle.is_leading() {
                self.node.check_leads(0)?;
                if Instant::now() >= until {
                    let message = format!(
                        "the leader of shard {} did not transfer its leadership",
                        handle.number
                    );
                    return Err(refused(message).with_hint("prkdb shard list"));
                }
                self.ask_to_hand_over(handle.number, self.node.node_id()).await;
                sleep(GATHER_POLL_INTERVAL).await;
            }
        }
        Ok(shards)
    }

    /// Asks the leader of a shard to hand it over to a node.
    pub(in crate::cluster) async fn ask_to_hand_over(self, shard: u32, to: u64) {
        let led = self.node.shards().get(shard).filter(|handle| handle.leads_group());
        if let Some(handle) = led.filter(|_| to != self.node.node_id()) {
            return hand_over(self.node, &handle, to).await;
        }
        let Some(leader) = self.node.leader_elsewhere(shard) else { return };
        let asks =
            v1::HandOverRequest { to: Some(replica_address(self.node, shard, &leader)), node: to };
        let _asked = self
            .call(&leader.address, self.node.timeouts().of(GATHER_TIME_MAX), async |mut peer| {
                peer.hand_over(asks).await
            })
            .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(homes: &[u64], nodes: &[u64]) -> Vec<u64> {
        let homes = (0..).zip(homes.iter().copied()).collect();
        plan(&homes, &nodes.iter().copied().collect()).into_values().collect()
    }

    #[test]
    fn data_shards_are_spread_with_as_few_moves_as_that_takes() {
        assert_eq!(planned(&[1, 1], &[1, 2, 3]), [1, 1], "one data shard cannot be spread");
        assert_eq!(planned(&[1; 7], &[1, 2, 3]), [1, 1, 2, 3, 1, 2, 3]);
        assert_eq!(planned(&[1, 2, 2, 3], &[1, 2, 3]), [1, 1, 2, 3]);
        assert_eq!(planned(&[1, 9, 1], &[1, 2]), [1, 2, 1], "node 9 cannot lead");
        assert_eq!(planned(&[0, 0], &[]), [0; 0]);
    }

    #[test]
    fn after_a_plan_the_next_one_changes_nothing() {
        let mut seed = 1_u64;
        let mut draw = |below: u64| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) % below
        };
        for _ in 0..1000 {
            let nodes: BTreeSet<u64> = (0..=draw(5)).map(|_| 1 + draw(6)).collect();
            let homes: BTreeMap<u32, u64> =
                (0..=u32::try_from(draw(20)).unwrap()).map(|shard| (shard, draw(7))).collect();
            let first = plan(&homes, &nodes);
            assert_eq!(first.len(), homes.len());
            assert_eq!(plan(&first, &nodes), first, "{homes:?} {nodes:?}");
            let count =
                |node: &u64| first.iter().filter(|(shard, of)| **shard != 0 && *of == node).count();
            let counts: Vec<usize> = nodes.iter().map(count).collect();
            assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1, "{first:?}");
        }
    }
}
