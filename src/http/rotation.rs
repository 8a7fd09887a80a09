//! Varies the partition with which a page begins, so that a busy partition cannot fill every page.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

/// An offset for each partition.
type Offsets = BTreeMap<u32, u64>;

/// Returns the offsets up to which a page is filled first. They leave out the partitions before a chosen one. The choice
/// is a hash of the position, because the node keeps no state between two pages.
pub(super) fn preferred_ends(position: &Offsets, ends: &Offsets, has_ranges: bool) -> Offsets {
    let unread = || position.iter().filter(|(partition, next)| ends.get(partition) > Some(next));
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let seed = hasher.hash_one(position);
    let Some((first, _)) = unread().max_by_key(|(partition, _)| hasher.hash_one((seed, partition)))
    else {
        return ends.clone();
    };
    // A parent must be read up to its split. It has a lower number than its child, whose offsets begin at the split.
    let children = unread().filter(|(partition, _)| has_ranges && *partition >= first);
    let split_max = children.map(|(_, next)| *next).max().unwrap_or(0);
    let mut preferred = ends.clone();
    for (partition, next) in position.range(..first) {
        preferred.entry(*partition).and_modify(|end| *end = split_max.min(*end).max(*next));
    }
    preferred
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Returns the distinct ends while only partition 0 advances. Its end is given as 0 if it is left out.
    fn choices(has_ranges: bool) -> BTreeSet<Vec<u64>> {
        let ends = Offsets::from([(0, 9000), (1, 510), (2, 710)]);
        let choice = |next| {
            let position = Offsets::from([(0, next), (1, 500), (2, 700)]);
            let preferred = preferred_ends(&position, &ends, has_ranges).into_values();
            preferred.map(|end| if end == next { 0 } else { end }).collect()
        };
        (0..100).map(choice).collect()
    }

    #[test]
    fn every_partition_with_unread_records_begins_some_page() {
        let expected = [vec![9000, 510, 710], vec![0, 510, 710], vec![0, 500, 710]];
        assert_eq!(choices(false), expected.into());
    }

    #[test]
    fn a_parent_is_read_up_to_its_split_whenever_its_child_is() {
        assert_eq!(choices(true), [vec![9000, 510, 710], vec![700, 510, 710]].into());
    }
}
