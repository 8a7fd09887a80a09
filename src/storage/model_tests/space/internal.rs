//! The tombstone retention of a node's internal collections.

use std::sync::Arc;

use prkdb_types::{CollectionName, CollectionSettings};

use super::{
    TOMBSTONE_GRACE_MS,
    rig::{Rig, compacted, kept},
};
use crate::kv::{
    catalog::{Catalog, CollectionEntry},
    layout::Layout,
};

// Every Kafka transaction and every deleted group left tombstones for up to two days, so the log grew under a steady load.
#[test]
fn tombstones_are_removed_early_only_from_collections_without_log_readers() {
    for (name, remaining) in
        [("__transactions", 0), ("__consumer_offsets", 0), ("__access", 1000), ("__mine", 1000)]
    {
        let mut rig = Rig::new(&[compacted(), compacted(), kept()]);
        let mut metadata = Catalog::clone(&rig.engine.shard.catalog());
        for (id, name) in [(1, name), (2, "orders")] {
            let row = CollectionEntry {
                id,
                version: u64::MAX,
                name: CollectionName::parse(name).unwrap(),
                settings: CollectionSettings::with_partitions(1),
                created_ms: 0,
                partitions: Vec::new(),
                is_dropped: false,
                layout: Layout::default(),
            };
            metadata.collections.insert(id, row);
        }
        rig.engine.shard.follow_metadata(Arc::new(metadata));
        for batch in 0..10 {
            let keys = 100 * batch..100 * batch + 100;
            rig.write(1, keys.clone(), Some(10));
            rig.write(1, keys, None);
            rig.write(2, batch..batch + 1, None);
        }
        rig.roll(3);
        (0..6).for_each(|_| rig.wait(3, TOMBSTONE_GRACE_MS / 100));
        assert_eq!((rig.tombstones(1), rig.tombstones(2)), (remaining, 10), "{name}");
        rig.check_records();
    }
}
