//! Gives each shard a leader among its nodes, so that all nodes lead about as many shards.

use std::collections::{BTreeMap, VecDeque, btree_map::Entry};

use super::Picture;

impl Picture {
    /// Returns the number of shards that each node leads which can lead.
    fn leaderships(&self) -> BTreeMap<u64, usize> {
        let able = self.hosts.iter().filter(|(_, host)| host.can_lead);
        let mut counts: BTreeMap<u64, usize> = able.map(|(node, _)| (*node, 0)).collect();
        for placed in self.shards.values().filter(|placed| placed.nodes.contains(&placed.leader)) {
            counts.entry(placed.leader).and_modify(|count| *count += 1);
        }
        counts
    }

    /// Gives another leader to each shard whose leader cannot lead it.
    pub(super) fn replace_leaders(&mut self) {
        let mut counts = self.leaderships();
        for placed in self.shards.values_mut() {
            if placed.nodes.contains(&placed.leader) && counts.contains_key(&placed.leader) {
                continue;
            }
            let able = placed.nodes.iter().filter_map(|node| Some((*counts.get(node)?, *node)));
            placed.leader = able.min().map_or(0, |(_, node)| node);
            counts.entry(placed.leader).and_modify(|count| *count += 1);
        }
    }

    pub(super) fn spread_leaders(&mut self) {
        self.replace_leaders();
        loop {
            let counts = self.leaderships();
            let Some(chain) = counts.keys().find_map(|node| self.relief(*node, &counts)) else {
                return;
            };
            for (shard, node) in chain {
                self.shards.entry(shard).and_modify(|placed| placed.leader = node);
            }
        }
    }

    /// Returns the shortest chain of new leaders that takes a shard from a node, and gives one to a node that leads at
    /// least two fewer.
    fn relief(&self, busy: u64, counts: &BTreeMap<u64, usize>) -> Option<Vec<(u32, u64)>> {
        let count_max = counts.get(&busy)?.checked_sub(2)?;
        let mut chains = BTreeMap::from([(busy, Vec::new())]);
        let mut queue = VecDeque::from([busy]);
        while let Some(giver) = queue.pop_front() {
            let before = chains.get(&giver)?.clone();
            for (shard, placed) in self.shards.iter().filter(|(_, placed)| placed.leader == giver) {
                for taker in &placed.nodes {
                    let (Some(count), Entry::Vacant(new)) =
                        (counts.get(taker), chains.entry(*taker))
                    else {
                        continue;
                    };
                    let chain = new.insert([before.as_slice(), &[(*shard, *taker)]].concat());
                    if *count <= count_max {
                        return Some(chain.clone());
                    }
                    queue.push_back(*taker);
                }
            }
        }
        None
    }
}
