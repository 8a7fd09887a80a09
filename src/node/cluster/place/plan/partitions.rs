//! Spreads the partitions of each movable collection evenly over the shards.

use std::collections::BTreeMap;

use super::Picture;

/// A movable collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Movable {
    pub(crate) name: String,
    pub(crate) parts: Vec<Part>,
}

/// One of its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) number: u32,
    pub(crate) shard: u32,
    pub(crate) bytes: u64,
}

/// A partition that moves to another shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionMove {
    pub(crate) collection: String,
    pub(crate) part: Part,
    pub(crate) to: u32,
}

impl Picture {
    /// Returns the moves after which no shard has two partitions more of a collection than another shard.
    pub(crate) fn spread(&self, collections: &[Movable]) -> Vec<PartitionMove> {
        let mut totals = BTreeMap::<u32, usize>::new();
        for part in collections.iter().flat_map(|collection| &collection.parts) {
            *totals.entry(part.shard).or_default() += 1;
        }
        let mut moves = Vec::new();
        for collection in collections {
            let mut by_shard: BTreeMap<u32, Vec<Part>> =
                self.shards.keys().map(|shard| (*shard, Vec::new())).collect();
            for part in &collection.parts {
                by_shard.entry(part.shard).and_modify(|parts| parts.push(*part));
            }
            // The smallest are taken from the end.
            by_shard.values_mut().for_each(|parts| parts.sort_by_key(|it| u64::MAX - it.bytes));
            while let Some((from, to)) = self.next_move(&by_shard, &totals)
                && let Some(part) = by_shard.entry(from).or_default().pop()
            {
                by_shard.entry(to).or_default().push(part);
                *totals.entry(from).or_default() -= 1;
                *totals.entry(to).or_default() += 1;
                moves.push(PartitionMove { collection: collection.name.clone(), part, to });
            }
        }
        moves
    }

    /// Returns the shard with most partitions of a collection, and the best of those with fewest: its nodes have least of
    /// the collection.
    fn next_move(
        &self,
        by_shard: &BTreeMap<u32, Vec<Part>>,
        totals: &BTreeMap<u32, usize>,
    ) -> Option<(u32, u32)> {
        let (from, most) = by_shard.iter().max_by_key(|(_, parts)| parts.len())?;
        let fewest = by_shard.values().map(Vec::len).min().filter(|few| few + 1 < most.len())?;
        let mut by_node = BTreeMap::<u64, usize>::new();
        for ((shard, parts), placed) in by_shard.iter().zip(self.shards.values()) {
            // Only an even share of the fullest shard stays there.
            let staying = if shard == from { fewest + 1 } else { parts.len() };
            placed.nodes.iter().for_each(|node| *by_node.entry(*node).or_default() += staying);
        }
        let targets = by_shard.iter().zip(self.shards.values());
        let ranked =
            targets.filter(|((_, parts), _)| parts.len() == fewest).map(|((shard, _), placed)| {
                let stored = placed.nodes.iter().filter_map(|node| by_node.get(node).copied());
                (stored.clone().max(), stored.sum::<usize>(), totals.get(shard), *shard)
            });
        ranked.min().map(|(.., to)| (*from, to))
    }
}
