//! What commands and `status` tell an operator while a shard is unavailable.

use prkdb_testkit::wait_until;

use crate::nodes::Cluster;

const ALL: [usize; 3] = [0, 1, 2];

#[test]
fn a_drop_without_one_shard_says_that_the_collection_is_dropped() {
    let mut cluster = Cluster::new(3).with(&["--segment-bytes", "1MiB", "--shards", "3"]);
    cluster.start_again(&ALL);
    cluster.insist(0, "rebalance --replicas 1 --shards 3");
    cluster.await_placed(&ALL);
    let lost = *cluster.stored(2).first().unwrap();
    cluster.insist(0, "collection create events --no-index --partitions 3 --if-not-exists");
    cluster.kill(&[2]);
    cluster.await_reason(0, "leaderless_shard", &format!("shard {lost} has no leader"));

    // An election in shard 0 may end an attempt in another way.
    wait_until("the drop is reported", || {
        let drop = cluster.line(0, "collection drop events --confirm events").output().unwrap();
        assert_eq!(drop.status.code(), Some(5), "{drop:?}");
        let said = String::from_utf8_lossy(&drop.stderr);
        said.contains(&format!("collection 'events' is dropped; shard {lost} follows later"))
    });
    cluster.says(0, 3, "collection describe events");
    cluster.start_again(&[2]);
    cluster.insist(0, "collection create events --if-not-exists");
}
