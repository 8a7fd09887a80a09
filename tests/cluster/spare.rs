//! No accepted command, and no lost rack, costs a shard its majority.

use std::{collections::BTreeSet, fs};

use prkdb_testkit::wait_until;

use crate::nodes::Cluster;

/// Starts a node for each letter, in that rack. Each joins when the one before it is ready.
fn in_racks(racks: &str, options: impl Fn(char) -> [&'static str; 2]) -> Cluster {
    let mut cluster = Cluster::new(racks.len());
    let first = cluster.addresses.first().unwrap().to_string();
    for (node, rack) in racks.chars().enumerate() {
        let (name, [option, value]) = (rack.to_string(), options(rack));
        let args = [option, value, "--rack", &name, "--join", &first];
        cluster.start_alone(node, if node == 0 { args.split_at(4).0 } else { &args });
    }
    cluster
}

/// Returns the racks of the nodes that vote in shard 0, sorted.
fn voting_racks(cluster: &Cluster, node: usize, racks: &str) -> String {
    let voters = cluster.shards(node).remove(0).nodes;
    voters.iter().filter_map(|voter| racks.chars().nth(*voter)).collect()
}

#[test]
fn a_node_that_a_shard_needs_is_not_given_up_and_a_node_without_its_shard_is_not_ready() {
    let mut cluster = Cluster::new(5).with(&["--segment-bytes", "1MiB", "--replace-after", "0"]);
    cluster.spawn(0, &[]);
    cluster.insist(0, "health --live");
    cluster.start_again(&[1, 2, 3, 4]);
    cluster.await_ready(0);
    cluster.must(0, "put k kept");
    cluster.insist(0, "rebalance --replicas 3 --shards 1");
    let voters = cluster.await_placed(&[0, 1, 2, 3, 4]).remove(1).nodes;
    let [lost, needed, _] = voters.iter().copied().collect::<Vec<_>>()[..] else {
        panic!("{voters:?}")
    };
    let (asked, id) = ((0..5).find(|node| !voters.contains(node)).unwrap(), needed + 1);
    let is_refused = |cluster: &Cluster, line: &str, words: &str| {
        // It may first meet an election, and fail in another way.
        wait_until(&format!("{line} is refused: {words}"), || {
            let output = cluster.line(asked, line).output().unwrap();
            assert!(!output.status.success(), "{line}: {output:?}");
            let said = String::from_utf8_lossy(&output.stderr);
            output.status.code() == Some(7) && said.contains("shard 1 ") && said.contains(words)
        });
    };
    let silent = format!("node {} does not respond", lost + 1);

    cluster.kill(&[lost]);
    is_refused(&cluster, &format!("drain {id}"), &silent);
    cluster.kill(&[needed]);
    wait_until("the shard is unavailable", || cluster.shards(asked)[1].state == "unavailable");
    is_refused(&cluster, &format!("member replace {id} --yes"), &silent);
    is_refused(&cluster, &format!("member remove {id} --yes"), &silent);
    cluster.start_again(&[needed]);
    cluster.insist(asked, "put k again");

    // Without repairs the node stays as it is in the middle of one.
    fs::remove_dir_all(cluster.data(lost).join("shard-0000000001")).unwrap();
    cluster.spawn(lost, &["--no-repair"]);
    cluster.await_ready(lost);
    assert_eq!(cluster.must(lost, "get k"), "again");
    let said = cluster.says(lost, 10, "health --ready");
    assert!(said.contains("catching up"), "{said}");
    is_refused(&cluster, &format!("drain {id}"), "has not rebuilt its replica");

    cluster.kill(&[lost]);
    fs::remove_dir_all(cluster.data(lost)).unwrap();
    cluster.spawn(lost, &[]);
    cluster.must(lost, "health --ready --wait 100s");
    cluster.kill(&[needed]);
    assert_eq!(cluster.must(asked, "get k"), "again");
}

#[test]
fn after_a_rebalance_the_catalogue_survives_the_rack_of_the_first_nodes() {
    const RACKS: &str = "aaabbcc";
    let mut cluster =
        in_racks(RACKS, |rack| ["--replace-after", if rack == 'a' { "0" } else { "5s" }]);
    cluster.await_reason(0, "rack_majority", "rack 'a' would stop shards 0, 1");
    cluster.insist(0, "rebalance --replicas 3 --shards 1 --dry-run");
    assert_eq!(voting_racks(&cluster, 0, RACKS), "aaabb");
    wait_until("the votes are spread", || {
        cluster.insist(0, "rebalance --replicas 3 --shards 1 --wait");
        let data = cluster.shards(0).remove(1).nodes;
        let racks: BTreeSet<char> = data.iter().filter_map(|it| RACKS.chars().nth(*it)).collect();
        racks.len() == 3 && voting_racks(&cluster, 0, RACKS) == "aabbc"
    });
    cluster.await_healthy(0);
    let listed = cluster.must(0, "member list --columns rack --no-headers");
    assert_eq!(
        listed.split_whitespace().collect::<String>(),
        RACKS,
        "the old voter stays a member"
    );

    cluster.kill(&[0, 1, 2]);
    cluster.insist(3, "collection create events --if-not-exists");
    wait_until("a dead node has passed its vote on", || {
        voting_racks(&cluster, 3, RACKS) == "abbcc"
    });
    assert_eq!(cluster.rows(3, "member list").len(), 7);
}

#[test]
fn the_removal_of_a_rack_warns_and_can_be_cancelled() {
    let cluster = in_racks("abca", |_| ["--move-rate", "1KiB"]);
    let lines: Vec<String> = (0..2000_u64)
        .map(|n| format!("{n},{:x}\n", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
        .collect();
    cluster.put_all(0, "default", &lines.concat());
    cluster.insist(0, "rebalance --replicas 3 --shards 1");
    let before = cluster.await_placed(&[0, 1, 2, 3]).remove(1).nodes;
    assert!(before.contains(&2), "{before:?}");
    wait_until("the dry run warns", || {
        let output = cluster.line(0, "member remove 3 --dry-run").output().unwrap();
        String::from_utf8_lossy(&output.stderr).contains("rack 'a' would stop shards 0, 1")
    });
    cluster.insist(0, "member remove 3 --yes");
    let state = || cluster.rows(0, "member list").remove(2)["state"].clone();
    assert_eq!(state(), "leaving");
    let said = cluster.must(0, &format!("member add {}", cluster.addresses[2]));
    assert!(said.contains("its removal is cancelled"), "{said}");
    assert_eq!(state(), "active");
    assert_eq!(cluster.await_placed(&[0, 1, 2, 3]).remove(1).nodes, before);
}

#[test]
fn status_reports_how_many_nodes_may_fail_and_which_are_safe_to_stop() {
    let mut cluster = Cluster::start(3);
    let await_tolerance = |cluster: &Cluster, nodes: u64| {
        wait_until(&format!("the cluster tolerates {nodes} failures"), || {
            let status = cluster.line(0, "status -o json --node 2").output().unwrap();
            let status: serde_json::Value =
                serde_json::from_slice(&status.stdout).unwrap_or_default();
            status["cluster"]["failure_tolerance"] == nodes
        });
    };
    await_tolerance(&cluster, 1);
    cluster.insist(0, "status --safe-to-stop 2");
    assert!(cluster.says(0, 7, "status --safe-to-stop 2,3").contains("needs nodes 2, 3"));
    assert!(cluster.says(0, 3, "status --safe-to-stop 9").contains("node 9"));
    cluster.says(0, 2, "status --safe-to-stop 2 --node 2");
    cluster.says(0, 2, "status --safe-to-stop 2,3 -o prometheus");

    cluster.kill(&[2]);
    await_tolerance(&cluster, 0);
    cluster.insist(0, "status --safe-to-stop 3");
    assert!(cluster.says(0, 7, "status --safe-to-stop 2").contains("node 3 does not respond"));
}
