//! One shard stops and starts while the others serve, and one is deleted.

use std::{collections::BTreeSet, path::Path};

use bytes::Bytes;
use prkdb_storage::{
    clock::SeededRng,
    dir::{Note, ReplicaDir},
    disk::{
        Disk as _,
        sim::{Loss, SimDisk},
    },
    sequencer::{Condition, WriteRequest},
};
use prkdb_types::{CollectionName, CollectionSettings, ErrorCode, Placement};

use super::files;
use crate::{
    Config, Node, catalog,
    condition::not_ready,
    outcome::Failure,
    read::{Position, Reader},
    testing::Running,
};

/// Appends to a partition of the collection `c`; returns the offset.
async fn put(node: &Node, number: u32) -> Result<u64, Failure> {
    let route = node.route("c")?;
    let place = route.place(number)?;
    let request = WriteRequest::Put {
        partition: place.partition,
        collection: route.collection.id,
        key: Bytes::from(format!("key of {number}")),
        value: Bytes::from_static(b"value"),
        timestamp_ms: 0,
        producer: None,
        condition: Condition::None,
        ttl: None,
        headers: Vec::new(),
    };
    node.write(place.shard, request, None).await.map(|written| written.base_offset)
}

#[test]
fn a_replica_that_makes_room_is_whole_or_gone_after_any_power_cut() {
    let (disk, root) = (SimDisk::new(), Path::new("/"));
    let old = ReplicaDir::first(root, 1);
    for dir in [old.path(), &old.incoming()] {
        disk.create_dir(dir).unwrap();
        for name in ["a", "b", "c"] {
            disk.create(&dir.join(name)).unwrap().sync_all().unwrap();
        }
        disk.sync_dir(dir).unwrap();
    }
    let new = ReplicaDir::create(&disk, root, 1, "", &mut SeededRng::new(1)).unwrap();
    disk.record();
    files::remove_other_replicas(&disk, root, 1, Some(&new)).unwrap();
    let mut outcomes = BTreeSet::new();
    for image in disk.take_recording().into_iter().chain([disk.image()]) {
        for loss in Loss::every(image.unsynced_count(), 0..8) {
            let crashed = image.crash(loss);
            assert!(
                new.has(&crashed, Note::Filling).unwrap(),
                "the new replica is not trusted yet"
            );
            outcomes.insert(crashed.list(old.path()).ok().map(|names| names.len()));
        }
    }
    assert_eq!(outcomes, [None, Some(3)].into());
    assert_eq!(disk.list(root).unwrap().len(), 1, "only the new replica is left");
}

#[test]
fn one_shard_stops_and_starts_again_while_the_others_serve() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        shards: 2,
        segment_bytes: 1 << 20,
        ..Config::new(dir.path().join("data"), 1 << 30)
    };
    let running = Running::boot(config).unwrap();
    let (node, shards) = (&running.node, running.node.shards());
    running.runtime.block_on(async {
        let settings = CollectionSettings {
            placement: Placement::Spread,
            ..CollectionSettings::with_partitions(2)
        };
        catalog::create(node, CollectionName::parse("c").unwrap(), settings).await.unwrap();
        let route = node.route("c").unwrap();
        assert_eq!(route.place(1).unwrap().shard, 2);
        for round in 0..3 {
            assert_eq!(put(node, 1).await.unwrap(), round, "the shard has kept its records");
            let mut reader = Reader::open(node, &route, &[(1, Position::Latest)]).await.unwrap();
            reader.next(1).await.unwrap().fetched.unwrap();

            shards.stop(2).await.unwrap();
            assert_eq!(put(node, 0).await.unwrap(), round);
            assert_eq!(put(node, 1).await.unwrap_err().code, ErrorCode::NoLeader);
            reader.grown().await;
            assert_eq!(
                reader.next(1).await.unwrap().fetched.unwrap_err().code,
                ErrorCode::NoLeader
            );
            assert_eq!(shards.local().map(|handle| handle.number).collect::<Vec<_>>(), [0, 1]);
            shards.everywhere().unwrap_err();
            assert_eq!(not_ready(node).unwrap(), "shard 2 is not on this node");

            shards.start(node, 2).await.unwrap();
            shards.get(2).unwrap().leading().wait_for(|term| *term != 0).await.unwrap();
            assert_eq!(not_ready(node), None);
        }
        shards.stop(0).await.unwrap_err();
        shards.start(node, 3).await.unwrap_err();
    });
    assert!(running.take_error().is_none());
}
