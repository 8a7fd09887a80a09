//! Nodes that are at another address than before, and connections that are forgotten.

use std::{
    fs,
    time::{Duration, Instant},
};

use prkdb_testkit::{speed_goal, wait_until};

use crate::nodes::Cluster;

/// On a quiet machine, a cluster takes writes again so soon after its network is whole.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_moved_is_found_though_the_others_name_its_old_address() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (moved, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(&[moved]);
    cluster.move_node(moved);
    cluster.start_again(&[moved]);
    assert!(cluster.prkdb(leader, &["put", "k", "v"]).status.success());
    let stale = ["get", "k", "--consistency", "stale"];
    wait_until("the node that moved has the key", || cluster.prkdb(moved, &stale).status.success());
    // It is needed for a majority now.
    cluster.kill(&[other]);
    let put = cluster.prkdb(leader, &["put", "k", "w", "--timeout", "20s"]);
    assert!(put.status.success(), "{put:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_when_a_firewall_has_forgotten_all_connections() {
    let cluster = Cluster::with_wires(3).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let put = |value: &str| {
        tokio::task::block_in_place(|| {
            cluster.prkdb(leader, &["put", "k", value, "--timeout", "2s"]).status.success()
        })
    };
    wait_until("the first write succeeds", || put("before"));
    cluster.wires().forget();
    let began = Instant::now();
    wait_until("a write succeeds again", || put("after"));
    speed_goal("the recovery", began.elapsed(), RECOVERY_TIME_MAX);
}

#[test]
fn joined_nodes_find_each_other_after_all_addresses_have_changed() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--join", &cluster.addresses[0].to_string()]);
    cluster.must(0, "put k v");
    cluster.kill(&[0, 1]);
    (0..2).for_each(|node| cluster.move_node(node));
    cluster.spawn_alone(0, &[]);
    cluster.start_alone(1, &["--join", &cluster.addresses[0].to_string()]);
    assert_eq!(cluster.must(1, "get k"), "v");
}

#[test]
fn a_removed_node_does_not_evict_the_node_that_has_its_id() {
    let mut cluster = Cluster::start(3);
    cluster.kill(&[2]);
    cluster.must(0, "member remove 3 --yes");
    let (data, removed) = (cluster.data(2), cluster.home().join("removed"));
    fs::rename(&data, &removed).unwrap();
    cluster.start_alone(2, &["--join", &cluster.addresses[0].to_string()]);
    cluster.kill(&[2]);
    fs::rename(&data, cluster.home().join("successor")).unwrap();
    fs::rename(&removed, &data).unwrap();
    cluster.move_node(2);
    cluster.spawn_alone(2, &[]);
    assert_eq!(cluster.ended(2), Some(7));
    assert!(cluster.has_logged(2, "a node at another address has its ID"));
}
