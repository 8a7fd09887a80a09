//! The partition of a record that specifies one. The loader and the HTTP API apply the same rule.

use prkdb_client::{Partitions, wire};

use crate::envelope::Record;

/// How strictly a collection ties a key to its partition.
#[derive(Clone, Copy, Debug)]
pub struct KeyRule {
    has_ranges: bool,
    /// The node stores a key only in the partition that its partitioner selects.
    pub requires_own_partition: bool,
}

impl KeyRule {
    /// Returns the rule of a collection.
    pub fn of(partitions: &Partitions) -> Self {
        let settings = partitions.collection().settings.unwrap_or_default();
        let is_keyed = settings.key_index() != wire::KeyIndex::Off;
        Self {
            has_ranges: partitions.has_ranges(),
            requires_own_partition: is_keyed && !partitions.has_client_partitioner(),
        }
    }
}

impl Record {
    /// Returns whether the key decides the partition, although the record specifies one. A copied record has the
    /// partition of its source collection, which may be partitioned differently.
    pub fn is_placed_by_key(&self, rule: KeyRule) -> bool {
        self.partition.is_some()
            && self.key.as_ref().is_some_and(|key| !key.is_empty())
            && (rule.has_ranges || self.is_printed && rule.requires_own_partition)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_overrides_the_partition_in_ranges_and_for_copies_into_an_index() {
        let rules = [(false, false), (false, true), (true, false)].map(
            |(has_ranges, requires_own_partition)| KeyRule { has_ranges, requires_own_partition },
        );
        for (key, partition, is_printed, expected) in [
            (Some("k"), Some(1), true, [false, true, true]),
            (Some("k"), Some(1), false, [false, false, true]),
            (Some("k"), None, true, [false; 3]),
            (Some(""), Some(1), true, [false; 3]),
            (None, Some(1), true, [false; 3]),
        ] {
            let record =
                Record { key: key.map(Vec::from), partition, is_printed, ..Record::default() };
            assert_eq!(rules.map(|rule| record.is_placed_by_key(rule)), expected, "{record:?}");
        }
    }
}
