//! What commands and `status` tell an operator while a shard is unavailable, or a move does not get on.

use std::fs;

use prkdb_testkit::wait_until;
use serde_json::Value;

use crate::nodes::Cluster;

const ALL: [usize; 3] = [0, 1, 2];

/// Waits until the summary of `status`, which the console shows, has a line with these words in its message and its hint.
/// Returns the exit code and the document.
#[track_caller]
fn await_line(cluster: &Cluster, node: usize, message: &str, hint: &str) -> (Option<i32>, Value) {
    let mut found = (None, Value::Null);
    wait_until(&format!("the status says '{message}' and '{hint}'"), || {
        let output = cluster.line(node, "status -o json").output().unwrap();
        found = (output.status.code(), serde_json::from_slice(&output.stdout).unwrap_or_default());
        let has = |text: &Value, words| text.as_str().is_some_and(|text| text.contains(words));
        let mut lines = found.1.get("summary").and_then(Value::as_array).into_iter().flatten();
        lines.any(|line| has(&line["message"], message) && has(&line["hint"], hint))
    });
    found
}

#[test]
fn with_two_of_three_disks_lost_the_status_names_the_node_with_the_data() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "put k kept");
    cluster.insist(2, "get k --consistency follower");
    cluster.kill(&[0, 1]);
    wait_until("the partitions are unavailable", || {
        let described = cluster.line(2, "collection describe default -o csv").output().unwrap();
        crate::shell::text(&described).contains("unavailable")
    });
    for node in [0, 1] {
        fs::remove_dir_all(cluster.data(node)).unwrap();
        cluster.spawn(node, &[]);
    }
    let hint = "lost on nodes 1, 2 and left on only node 3";
    await_line(&cluster, 0, "it holds partitions of default", hint);
    let (code, status) = await_line(&cluster, 0, "is lost on this node", "the shard has no leader");
    assert_eq!((code, status["nodes"].as_array().unwrap().len()), (Some(10), 3), "{status}");

    cluster.insist(0, "backup create last --consistency stale");
    cluster.kill(&ALL);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.must(0, &format!("backup restore last --data-dir {}", cluster.data(0).display()));
    cluster.start_alone(0, &[]);
    assert_eq!(cluster.must(0, "get k"), "kept");
}

#[test]
fn a_shard_without_a_leader_is_named_with_its_collections_and_a_drop_says_that_it_happened() {
    let mut cluster = Cluster::new(3).with(&["--segment-bytes", "1MiB", "--shards", "3"]);
    cluster.start_again(&ALL);
    cluster.insist(0, "rebalance --replicas 1 --shards 3");
    cluster.await_placed(&ALL);
    let lost = *cluster.stored(2).first().unwrap();
    cluster.insist(0, "collection create events --no-index --partitions 3 --if-not-exists");
    cluster.kill(&[2]);
    let message = format!("shard {lost} has no leader; it holds partitions of default, events");
    await_line(&cluster, 0, &message, "start node 3 with the old data directory");

    // An election in shard 0 may end an attempt in another way.
    wait_until("the drop is reported", || {
        let drop = cluster.line(0, "collection drop events --confirm events").output().unwrap();
        assert_eq!(drop.status.code(), Some(5), "{drop:?}");
        let said = String::from_utf8_lossy(&drop.stderr);
        said.contains(&format!("collection 'events' is dropped; shard {lost} will apply it later"))
    });
    cluster.says(0, 3, "collection describe events");
    cluster.start_again(&[2]);
    cluster.insist(0, "collection create events --if-not-exists");
}

#[test]
fn a_move_that_falls_behind_is_reported_until_it_is_cancelled() {
    let mut cluster =
        Cluster::new(1).with(&["--segment-bytes", "1MiB", "--shards", "2", "--move-rate", "1KiB"]);
    cluster.start_alone(0, &[]);
    cluster.must(0, "collection create events --no-index --partitions 1");
    fs::write(cluster.home().join("lines"), format!("{}\n", "x".repeat(200)).repeat(200)).unwrap();
    let produce = || cluster.must(0, "produce events lines --batch-size 5");
    produce();
    let source = cluster.rows(0, "collection describe events").remove(0)["shard"].as_u64().unwrap();
    cluster.must(0, &format!("partition move events:0 --to-shard {}", 3 - source));
    let status = || crate::shell::text(&cluster.line(0, "status -o json").output().unwrap());
    let cancel = format!("partition move events:0 --to-shard {source}");
    wait_until("the move is reported", || {
        produce();
        let status = status();
        status.contains("the move of partition events:0 falls behind") && status.contains(&cancel)
    });
    cluster.must(0, &cancel);
    wait_until("the reason has ended", || !status().contains("partition_stuck"));
}

#[test]
fn a_follower_does_not_believe_in_a_leader_that_is_back_without_its_replica() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "rebalance --replicas 2 --shards 1 --wait 100s");
    let shard = cluster.await_placed(&ALL).remove(1);
    let leader = shard.leader.unwrap();
    let follower = shard.nodes.into_iter().find(|node| *node != leader).unwrap();
    cluster.insist(follower, &format!("leader transfer --to {}", follower + 1));
    cluster.kill(&[leader]);
    fs::remove_dir_all(cluster.data(leader)).unwrap();
    cluster.start_again(&[leader]);
    await_line(&cluster, follower, "shard 1", "prkdb recover --dry-run");
    wait_until("the shard is unavailable", || cluster.shards(follower)[1].state == "unavailable");
}
