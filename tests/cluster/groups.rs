//! Consumer groups: a coordinator that is killed, and resets of offsets.

use std::time::Duration;

use prkdb_client::{Put, Transport};
use prkdb_testkit::speed_goal;

use crate::{clients::client_of, moves, nodes::Cluster, readers};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_to_a_future_time_is_accepted_if_a_record_of_one_partition_has_reached_it() {
    const YEAR_2100_MS: i64 = 4_102_444_800_000;
    let cluster = Cluster::start(1);
    cluster.must(0, "collection create past --partitions 1");
    cluster.must(0, "collection create future --partitions 1");
    cluster.must(0, "put -c past k v");
    cluster.must(0, "put -c future k v");
    let reset = "reset-offset g --topic future --topic past --to-datetime 2099-01-01T00:00:00Z --allow-new --yes";
    cluster.says(0, 7, reset);

    let client = client_of(&cluster.addresses, Transport::Unary, u32::MAX).await;
    for value in ["first", "second"] {
        client.put(Put::new("future", "k", value).timestamp_ms(YEAR_2100_MS)).await.unwrap();
    }
    cluster.must(0, reset);
    let unread = |name| {
        cluster.must(0, &format!("consume {name} --group g --no-commit --exit-at-end -f %v,"))
    };
    assert_eq!(["future", "past"].map(unread), ["first,second,", ""]);
}
