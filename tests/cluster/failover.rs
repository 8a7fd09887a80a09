//! What a program sees when nodes die or freeze: a pause.

use std::{
    io::Write as _,
    time::{Duration, Instant},
};

use prkdb_client::{ClientConfig, PrkDbClient};
use prkdb_testkit::{TIME_LIMIT, speed_goal};

use crate::nodes::Cluster;

/// An election, and a server that has to be found silent first.
const PAUSE_MAX: Duration = Duration::from_secs(8);

async fn client(cluster: &Cluster, node: usize, timeout: Duration) -> PrkDbClient {
    let address = cluster.addresses.get(node).unwrap().to_string();
    let config = ClientConfig { timeout, ..ClientConfig::default() };
    PrkDbClient::with_config(vec![address], config).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_was_told_one_address_goes_on_without_that_node() {
    let mut cluster = Cluster::start_for_failovers(3);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let client = client(&cluster, leader, TIME_LIMIT).await;
    client.put(b"k", b"1").await.unwrap();
    cluster.signal(leader, "STOP");
    let began = Instant::now();
    // Its connection stands, and nothing comes over it.
    client.put(b"k", b"2").await.unwrap();
    let frozen = began.elapsed();
    cluster.signal(leader, "CONT");
    cluster.kill(&[leader]);
    assert_eq!(client.get(b"k").await.unwrap().as_deref(), Some(&b"2"[..]));
    let next = cluster.leader_among(&[(leader + 1) % 3, (leader + 2) % 3]).await;
    cluster.start_again(&[leader]);
    cluster.kill(&[next]);
    let began = Instant::now();
    client.put(b"k", b"3").await.unwrap();
    let killed = began.elapsed();
    let figures = format!("paused for {frozen:?} by a frozen leader, {killed:?} by a killed one\n");
    std::io::stdout().write_all(figures.as_bytes()).unwrap();
    speed_goal("the pause after a freeze", frozen, PAUSE_MAX);
    speed_goal("the pause after a kill", killed, Duration::from_secs(5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_a_node_answers_what_it_has_and_nothing_else() {
    let mut cluster = Cluster::start(3);
    let hasty = client(&cluster, 0, Duration::from_secs(3)).await;
    let client = client(&cluster, 0, TIME_LIMIT).await;
    client.put(b"k", b"v").await.unwrap();
    let follower = client.get_follower_read(b"k").await.unwrap();
    assert_eq!(follower.as_deref(), Some(&b"v"[..]));
    cluster.kill(&[1, 2]);
    assert_eq!(client.get_local(b"k").await.unwrap().as_deref(), Some(&b"v"[..]));
    assert!(hasty.get(b"k").await.is_err(), "another value may be there by now");
    assert!(hasty.get_follower_read(b"k").await.is_err());
}
