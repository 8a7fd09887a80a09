//! A scheduler gives all nodes one list of peers, and changes their number.

use prkdb_testkit::wait_until;

use crate::nodes::Cluster;

/// Starts some nodes with the list of the first `count` nodes, and waits until they are ready.
fn start_with_list(cluster: &mut Cluster, nodes: &[usize], count: usize) {
    let named = (1..).zip(cluster.addresses.iter().take(count));
    let peers: Vec<String> = named.map(|(id, address)| format!("{id}={address}")).collect();
    for node in nodes {
        cluster.spawn_alone(*node, &["--peers", &peers.join(","), "--rack", ""]);
    }
    for node in nodes {
        cluster.await_ready(*node);
    }
}

/// Runs a line until it succeeds, since it may meet an election; returns its output.
fn printed(cluster: &Cluster, line: &str) -> String {
    let mut stdout = Vec::new();
    wait_until(line, || {
        let output = cluster.line(0, line).output().unwrap();
        stdout = output.stdout;
        output.status.success()
    });
    String::from_utf8(stdout).unwrap()
}

fn members(cluster: &Cluster) -> String {
    printed(cluster, "member list --columns node,rack --no-headers").split_whitespace().collect()
}

#[test]
fn nodes_join_with_any_list_and_leave_down_to_an_id() {
    let mut cluster = Cluster::new(5);
    start_with_list(&mut cluster, &[0], 1);
    cluster.must(0, "put k kept");
    start_with_list(&mut cluster, &[1, 2], 3);
    start_with_list(&mut cluster, &[3], 3);
    // A member starts again with a list that is neither its old one nor that of the members.
    cluster.kill(&[1]);
    start_with_list(&mut cluster, &[1], 5);
    cluster.spawn_alone(4, &["--standby"]);
    let standby = *cluster.addresses.last().unwrap();
    cluster.insist(0, &format!("replication add {standby}"));
    cluster.await_ready(4);
    assert_eq!(members(&cluster), "1-2-3-4-5-");

    cluster.says(0, 2, "member remove 4 --above 3 --yes");
    cluster.says(0, 9, "member remove --above 2");
    assert!(
        printed(&cluster, "member remove --above 2 --dry-run").contains("would remove nodes 3, 4")
    );
    assert_eq!(members(&cluster), "1-2-3-4-5-");
    cluster.insist(0, "member remove --above 3 --yes --wait");
    cluster.kill_removed(3);

    // Without node 2, node 3 is needed for a majority until node 2 is removed.
    cluster.kill(&[1]);
    cluster.insist(0, "member remove --above 1 --yes --wait");
    assert_eq!(members(&cluster), "1-5-");
    cluster.must(0, "member remove --above 1");
    assert_eq!(cluster.must(0, "get k").trim(), "kept");
}

#[test]
fn no_node_is_removed_if_too_few_would_stay() {
    let mut cluster = Cluster::new(3);
    start_with_list(&mut cluster, &[2, 1, 0], 3);
    cluster.insist(0, "rebalance --replicas 2 --shards 1");
    wait_until("the removal is refused", || {
        let output = cluster.line(0, "member remove --above 1 --yes").output().unwrap();
        assert!(!output.status.success(), "{output:?}");
        let said = String::from_utf8_lossy(&output.stderr);
        output.status.code() == Some(7) && said.contains("rebalance --replicas 1")
    });
    let states = printed(&cluster, "member list --columns state --no-headers");
    assert_eq!(states.split_whitespace().collect::<Vec<_>>(), ["active"; 3]);
}
