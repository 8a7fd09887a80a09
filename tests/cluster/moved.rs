//! Nodes that are at another address than before, and connections that are forgotten.

use std::time::{Duration, Instant};

use crate::nodes::{Cluster, PATIENCE};

/// Users are promised that a cluster takes writes again so soon after its network is whole.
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
    let began = Instant::now();
    let stale = ["get", "k", "--consistency", "stale"];
    while !cluster.prkdb(moved, &stale).status.success() {
        assert!(began.elapsed() < PATIENCE, "the node that moved gets nothing");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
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
    assert!(put("before"));
    cluster.wires().forget();
    let began = Instant::now();
    while !put("after") {
        assert!(began.elapsed() < RECOVERY_TIME_MAX, "no write is taken");
    }
}
