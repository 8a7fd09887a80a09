//! Which nodes are to vote in the metadata shard, and which shards the loss of one rack would stop.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::tally::is_quorum;

/// The racks of the nodes that name one. Any other node shares a rack with none.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster) struct Racks(pub(in crate::cluster) BTreeMap<u64, String>);

impl Racks {
    /// Returns how many other voters are in the rack of a node.
    fn neighbours(&self, node: u64, voters: &BTreeSet<u64>) -> usize {
        let Some(rack) = self.0.get(&node) else { return 0 };
        voters.iter().filter(|voter| **voter != node && self.0.get(voter) == Some(rack)).count()
    }

    /// Returns the node without a vote whose rack has the fewest.
    pub(in crate::cluster) fn next_voter(
        &self,
        voters: &BTreeSet<u64>,
        nodes: &BTreeSet<u64>,
    ) -> Option<u64> {
        nodes.difference(voters).copied().min_by_key(|node| self.neighbours(*node, voters))
    }

    /// Passes votes to other `nodes` until racks are as even as they can be; returns from whom to whom. The leader
    /// keeps its vote.
    pub(in crate::cluster) fn spread(
        &self,
        voters: &mut BTreeSet<u64>,
        nodes: &BTreeSet<u64>,
        leader: u64,
    ) -> Vec<(u64, u64)> {
        let mut moves = Vec::new();
        loop {
            let others = voters.iter().copied().filter(|voter| *voter != leader);
            let from = others.max_by_key(|it| (!nodes.contains(it), self.neighbours(*it, voters)));
            let Some(from) = from else { return moves };
            let rest: BTreeSet<u64> = voters.iter().copied().filter(|it| *it != from).collect();
            let is_better = |to: &u64| {
                !nodes.contains(&from) || self.neighbours(*to, &rest) < self.neighbours(from, &rest)
            };
            let Some(to) = self.next_voter(&rest, nodes).filter(is_better) else { return moves };
            *voters = rest;
            voters.insert(to);
            moves.push((from, to));
        }
    }

    /// Returns a warning for each rack without which some shards have no majority. With one rack, or with fewer than
    /// three voters, nobody expects them to survive that.
    pub(in crate::cluster) fn risks(&self, shards: &BTreeMap<u32, BTreeSet<u64>>) -> Vec<String> {
        let racks: BTreeSet<&String> = self.0.values().collect();
        let risk = |rack: &&String| {
            let stopped = shards.iter().filter(|(_, voters)| {
                let rest = voters.iter().filter(|voter| self.0.get(voter) != Some(rack)).count();
                voters.len() >= 3 && !is_quorum(rest, voters.len())
            });
            let stopped: Vec<String> = stopped.map(|(shard, _)| shard.to_string()).collect();
            let noun = if stopped.len() == 1 { "shard" } else { "shards" };
            (!stopped.is_empty()).then(|| {
                format!(
                    "the loss of rack '{rack}' would stop {noun} {}: too many of the voters are in that rack",
                    stopped.join(", ")
                )
            })
        };
        racks.iter().filter(|_| racks.len() > 1).filter_map(risk).collect()
    }

    /// Returns what to do about the risks. `voters` vote in the metadata shard, and `nodes` can get such a vote.
    pub(in crate::cluster) fn remedy(
        &self,
        mut voters: BTreeSet<u64>,
        nodes: &BTreeSet<u64>,
        leader: u64,
    ) -> &'static str {
        self.spread(&mut voters, nodes, leader);
        let count = voters.len();
        if self.risks(&[(0, voters)].into()).is_empty() {
            "prkdb rebalance --replicas 3"
        } else if self.0.values().collect::<BTreeSet<_>>().len() < 3 {
            "add nodes in a third rack, and run: prkdb rebalance --replicas 3"
        } else if count == 4 {
            "add a fifth node in a rack that has only one node"
        } else {
            "add a node in a rack that has only one node, and run: prkdb rebalance --replicas 3"
        }
    }

    /// Returns a warning for each node that gets every data shard because it is alone in its rack.
    pub(in crate::cluster) fn bottlenecks(
        &self,
        shards: &BTreeMap<u32, BTreeSet<u64>>,
    ) -> Vec<String> {
        let nodes: BTreeSet<u64> = self.0.keys().copied().collect();
        let data = || shards.range(1..).map(|(_, voters)| voters);
        let racks = self.0.values().collect::<BTreeSet<_>>().len();
        let is_forced =
            |voters: &BTreeSet<u64>| racks <= voters.len() && voters.len() < nodes.len();
        let has_all = |node: &u64| {
            self.neighbours(*node, &nodes) == 0
                && data().count() > 1
                && data().all(|voters| voters.contains(node) && is_forced(voters))
        };
        let full = self.0.iter().filter(|(node, _)| has_all(node));
        full.map(|(node, rack)| {
            format!("node {node} is alone in rack '{rack}' and gets every shard, so its disk limits the capacity of the cluster")
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the rack of a node, from node 1 on; `-` is none.
    fn racks(letters: &str) -> Racks {
        let named = (1..).zip(letters.chars()).filter(|(_, rack)| *rack != '-');
        Racks(named.map(|(node, rack)| (node, rack.to_string())).collect())
    }

    #[test]
    fn no_other_five_voters_survive_a_rack_better_and_a_second_plan_is_empty() {
        let nodes: BTreeSet<u64> = (1..=7).collect();
        let fives: Vec<BTreeSet<u64>> = (0..128_u32)
            .filter(|bits| bits.count_ones() == 5)
            .map(|bits| nodes.iter().copied().filter(|node| bits >> (node - 1) & 1 == 1).collect())
            .collect();
        for number in (0..4_usize.pow(7)).step_by(7) {
            let letter = |place: usize| ['a', 'b', 'c', '-'][number >> (2 * place) & 3];
            let letters: String = (0..7).map(letter).collect();
            let racks = racks(&letters);
            let worst = |voters: &BTreeSet<u64>| {
                voters.iter().map(|it| racks.neighbours(*it, voters)).max()
            };
            let (mut voters, leader) = ((1..=5).collect(), 1 + number as u64 % 5);
            assert!(racks.spread(&mut voters, &nodes, leader).len() <= 2, "{letters}");
            assert!(voters.len() == 5 && voters.contains(&leader), "{letters}");
            assert_eq!(Some(worst(&voters)), fives.iter().map(worst).min(), "{letters}");
            assert_eq!(racks.spread(&mut voters, &nodes, leader), [], "{letters}");
        }
    }

    #[test]
    fn a_node_that_is_leaving_passes_its_vote_on_if_another_can_take_it() {
        let moves = |nodes: &[u64]| {
            racks("aabbcca").spread(&mut (1..=5).collect(), &nodes.iter().copied().collect(), 1)
        };
        assert_eq!(moves(&[1, 2, 3, 4, 6, 7]), [(5, 6)]);
        assert_eq!(moves(&[1, 2, 3, 4]), []);
    }

    #[test]
    fn remedy_is_a_rebalance_only_if_that_can_spread_the_voters() {
        for (letters, begins) in [
            ("aaabbcc", "prkdb rebalance"),
            ("aabc", "add a fifth node"),
            ("aab", "add nodes in a third rack"),
            ("aaabc", "add a node in a rack"),
        ] {
            let nodes: BTreeSet<u64> = (1..=letters.len() as u64).collect();
            let remedy = racks(letters).remedy(nodes.iter().copied().take(5).collect(), &nodes, 1);
            assert!(remedy.starts_with(begins), "{letters}: {remedy}");
        }
    }

    #[test]
    fn warnings_name_the_rack_and_its_shards() {
        let shards = |rows: &[&[u64]]| {
            (0..).zip(rows.iter().map(|it| it.iter().copied().collect())).collect()
        };
        let risks =
            racks("aaabbcc").risks(&shards(&[&[1, 2, 3, 4, 5], &[1, 4, 6], &[1, 2, 6], &[6, 7]]));
        assert_eq!(
            risks,
            [
                "the loss of rack 'a' would stop shards 0, 2: too many of the voters are in that rack"
            ]
        );
        assert_eq!(racks("aaa").risks(&shards(&[&[1, 2, 3]])), [""; 0]);
        assert_eq!(racks("aabc").risks(&shards(&[&[1, 2, 3, 4]])).len(), 1, "two of four");

        let five = shards(&[&[1, 2, 3, 4, 5], &[1, 2, 3], &[3, 4, 5]]);
        assert!(
            racks("abcab").bottlenecks(&five).concat().starts_with("node 3 is alone in rack 'c'")
        );
        assert_eq!(racks("abcde").bottlenecks(&five), [""; 0]);
    }
}
