//! A consumer group whose coordinator is killed: the leader of the shard that has its rows.

use std::time::Duration;

use prkdb_testkit::speed_goal;

use crate::{moves, nodes::Cluster, readers};

/// Kills the node that leads; returns it, and the one that leads next.
async fn fail_over(cluster: &mut Cluster) -> (usize, usize) {
    let killed = cluster.leader_among(&[0, 1, 2]).await;
    cluster.kill(&[killed]);
    let next = cluster.leader_among(&[(killed + 1) % 3, (killed + 2) % 3]).await;
    (killed, next)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_leaves_nothing_out_when_leaders_are_killed() {
    let mut cluster = Cluster::start_for_failovers(3);
    let (addresses, home) = (cluster.addresses.clone(), cluster.home());
    let disturb = async || {
        let (killed, _) = fail_over(&mut cluster).await;
        cluster.start_again(&[killed]);
    };
    readers::churn(&addresses, home, disturb).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_move_at_another_leader_as_they_did_before() {
    let mut cluster = Cluster::start_for_failovers(3);
    let (addresses, home) = (cluster.addresses.clone(), cluster.home());
    let disturb = async || {
        let (killed, leader) = fail_over(&mut cluster).await;
        // The members are connected to this one, which lives on.
        let moved = cluster.prkdb(leader, &["leader", "transfer"]);
        assert!(moved.status.success(), "{moved:?}");
        cluster.leader_among(&[3 - killed - leader]).await;
    };
    moves::measure(&addresses, &home, disturb).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_leader_is_a_pause_for_those_who_follow_it() {
    let cluster = Cluster::start_for_failovers(3);
    let pause = moves::interruption(&cluster.addresses, async || {
        let leader = cluster.leader_among(&[0, 1, 2]).await;
        cluster.signal(leader, "STOP");
    })
    .await;
    readers::say(&format!("nothing was read for {pause:?}"));
    speed_goal("the pause after a freeze", pause, Duration::from_secs(15));
}
