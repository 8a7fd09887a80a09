//! Plans where replicas, leaders and partitions belong: a pure function of nodes, shards and sizes.
//!
//! The rules, by priority: the racks of a shard differ; disks stay below 85 %; replicas and leaders are even; each movable
//! collection is even over the shards; few bytes move. Each change makes things strictly better by these rules, and a plan
//! ends when no change does. So the plan after a plan is empty.

mod leaders;
mod partitions;
mod racks;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

pub(in crate::cluster) use self::{
    partitions::{Movable, Part, PartitionMove},
    racks::Racks,
};

use crate::cluster::voters::Fault;

/// A disk should not be fuller than this.
const DISK_PERCENT_MAX: u64 = 85;

/// A node that can store replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Host {
    /// Empty: it shares a rack with no other node.
    pub(in crate::cluster) rack: String,
    pub(in crate::cluster) can_lead: bool,
    /// Why it keeps its replicas, but gets no further one.
    pub(in crate::cluster) fault: Option<Fault>,
    /// Bytes of its disk.
    pub(in crate::cluster) free: u64,
    pub(in crate::cluster) total: u64,
}

/// A data shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Placed {
    /// Empty for a shard that is to be created.
    pub(in crate::cluster) nodes: BTreeSet<u64>,
    /// 0: none.
    pub(in crate::cluster) leader: u64,
    pub(in crate::cluster) bytes: u64,
}

/// What a plan rests on, and what it results in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Picture {
    /// By node id. Replicas on other nodes have to move.
    pub(in crate::cluster) hosts: BTreeMap<u64, Host>,
    pub(in crate::cluster) shards: BTreeMap<u32, Placed>,
    pub(in crate::cluster) replicas: usize,
}

/// A replica that moves, is added, or is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct ReplicaMove {
    pub(in crate::cluster) shard: u32,
    pub(in crate::cluster) from: Option<u64>,
    pub(in crate::cluster) to: Option<u64>,
}

/// What a replica on a node adds to the faults of a picture, the gravest kind first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cost {
    shares_rack: bool,
    /// Its bytes above [`DISK_PERCENT_MAX`].
    excess_bytes: u64,
    /// The other replicas on the node.
    neighbours: usize,
}

/// A picture, and the number of replicas on each of its nodes.
struct Planner {
    picture: Picture,
    counts: BTreeMap<u64, usize>,
}

impl Placed {
    /// An empty shard will grow, so it does not belong on a full disk either.
    fn weight(&self) -> u64 {
        self.bytes.max(1)
    }
}

impl Picture {
    /// Returns the picture with every replica and leader in its best place.
    pub(in crate::cluster) fn balanced(&self) -> Self {
        let mut planner = Planner::new(self.clone());
        planner.complete();
        while planner.improve() {}
        let mut picture = planner.picture;
        picture.spread_leaders();
        picture
    }

    /// Returns the picture without replicas on nodes that are no hosts, as far as others can take them. Nothing else moves.
    pub(in crate::cluster) fn evacuated(&self) -> Self {
        let mut planner = Planner::new(self.clone());
        planner.complete();
        let mut picture = planner.picture;
        picture.replace_leaders();
        picture
    }

    /// Returns whether two nodes are in one rack.
    fn is_same_rack(&self, one: u64, other: u64) -> bool {
        let rack = |node| self.hosts.get(&node).map(|host| &host.rack).filter(|it| !it.is_empty());
        rack(one).is_some_and(|own| rack(other) == Some(own))
    }

    /// Returns the steps from this picture to another one. After each, a shard has at least as many replicas and racks as
    /// it has at the beginning or at the end.
    pub(in crate::cluster) fn moves_to(&self, after: &Self) -> Vec<ReplicaMove> {
        let mut moves = Vec::new();
        for (shard, placed) in &after.shards {
            let mut nodes = self.shards.get(shard).map_or_default(|it| it.nodes.clone());
            let is_new_rack = |nodes: &BTreeSet<u64>, node: u64| {
                nodes.iter().all(|other| *other == node || !self.is_same_rack(node, *other))
            };
            while nodes != placed.nodes {
                let staying = nodes.intersection(&placed.nodes).copied().collect();
                let to = placed.nodes.difference(&nodes).copied();
                let to = to.max_by_key(|to| (is_new_rack(&nodes, *to), is_new_rack(&staying, *to)));
                nodes.extend(to);
                let from = nodes.difference(&placed.nodes).copied();
                let from = from
                    .min_by_key(|from| (self.hosts.contains_key(from), is_new_rack(&nodes, *from)));
                nodes.retain(|node| Some(*node) != from);
                moves.push(ReplicaMove { shard: *shard, from, to });
            }
        }
        moves
    }
}

impl Planner {
    fn new(picture: Picture) -> Self {
        let mut counts = BTreeMap::new();
        for node in picture.shards.values().flat_map(|placed| &placed.nodes) {
            *counts.entry(*node).or_default() += 1;
        }
        Self { picture, counts }
    }

    /// Returns the cost of a replica on a node that lacks it; `None` if it does not fit there.
    fn cost(&self, placed: &Placed, node: u64) -> Option<Cost> {
        let host = self.picture.hosts.get(&node)?;
        let free = host.free.checked_sub(placed.weight())?;
        let reserve = host.total / 100 * (100 - DISK_PERCENT_MAX);
        Some(Cost {
            shares_rack: placed.nodes.iter().any(|other| self.picture.is_same_rack(node, *other)),
            excess_bytes: reserve.saturating_sub(free).min(placed.weight()),
            neighbours: self.counts.get(&node).copied().unwrap_or(0),
        })
    }

    /// Returns the best node for a further replica.
    fn cheapest(&self, placed: &Placed) -> Option<(Cost, u64)> {
        let receiving = self.picture.hosts.iter().filter(|(_, host)| host.fault.is_none());
        let others = receiving.map(|(node, _)| node).filter(|node| !placed.nodes.contains(node));
        others.filter_map(|node| Some((self.cost(placed, *node)?, *node))).min()
    }

    fn put(&mut self, placed: &mut Placed, node: u64) {
        placed.nodes.insert(node);
        *self.counts.entry(node).or_default() += 1;
        if let Some(host) = self.picture.hosts.get_mut(&node) {
            host.free -= placed.weight();
        }
    }

    fn take(&mut self, placed: &mut Placed, node: u64) {
        placed.nodes.remove(&node);
        *self.counts.entry(node).or_default() -= 1;
        if let Some(host) = self.picture.hosts.get_mut(&node) {
            host.free = host.free.saturating_add(placed.weight());
        }
    }

    /// Returns the cost of a replica that a node has; `None` if it must leave the node.
    fn present_cost(&mut self, placed: &mut Placed, node: u64) -> Option<Cost> {
        self.take(placed, node);
        let cost = self.cost(placed, node);
        self.put(placed, node);
        cost
    }

    /// Calls `change` with each shard, in the order of a key.
    fn each<K: Ord>(
        &mut self,
        key: fn(&Placed) -> K,
        mut change: impl FnMut(&mut Self, &mut Placed),
    ) {
        let mut shards = std::mem::take(&mut self.picture.shards);
        let mut sorted: Vec<&mut Placed> = shards.values_mut().collect();
        sorted.sort_by_key(|placed| key(placed));
        sorted.into_iter().for_each(|placed| change(self, placed));
        self.picture.shards = shards;
    }

    /// Gives each shard its number of replicas on hosts. A replica on another node stays while no host can take it.
    fn complete(&mut self) {
        let wanted = self.picture.replicas;
        // Those that give room come first, and new shards fill the gaps that are left.
        self.each(
            |placed| std::cmp::Reverse(placed.nodes.len()),
            |planner, placed| {
                let hosted = |planner: &Self, placed: &Placed| {
                    placed.nodes.iter().filter(|it| planner.picture.hosts.contains_key(it)).count()
                };
                while hosted(planner, placed) < wanted
                    && let Some((_, node)) = planner.cheapest(placed)
                {
                    planner.put(placed, node);
                }
                while placed.nodes.len() > wanted {
                    let ranked = placed.nodes.clone().into_iter().map(|node| {
                        let cost = planner.present_cost(placed, node);
                        (cost.is_none(), cost, node != placed.leader, node)
                    });
                    let Some((.., worst)) = ranked.max() else { break };
                    planner.take(placed, worst);
                }
            },
        );
    }

    /// Moves each replica that is better on another node, the smallest first. Returns whether any has moved.
    fn improve(&mut self) -> bool {
        let (wanted, mut has_moved) = (self.picture.replicas, false);
        self.each(Placed::weight, |planner, placed| {
            for node in placed.nodes.clone() {
                planner.take(placed, node);
                let cost = planner.cost(placed, node);
                let better =
                    planner.cheapest(placed).filter(|(it, _)| cost.is_none_or(|own| *it < own));
                has_moved |= better.is_some();
                planner.put(placed, better.map_or(node, |(_, node)| node));
            }
            // Other moves may have made room.
            while placed.nodes.len() < wanted
                && let Some((_, node)) = planner.cheapest(placed)
            {
                planner.put(placed, node);
                has_moved = true;
            }
        });
        has_moved
    }
}
