//! Which node leads a shard after a node has stepped aside or restarted.

use std::time::Duration;

use prkdb_client::{Put, wire};
use tokio::time::{sleep, timeout};

use super::{
    half::{client_of, during},
    leader_of, start_with_shards,
};
use crate::{
    half::faults::Fault,
    network::{self, Partial},
    operator,
    run::{Run, assert_soon},
};

/// Only a node that avoids leading has the last entry of a shard. Shard 0 keeps a quorum without it, so it keeps avoiding that.
pub(super) async fn last_resort(run: &Run) {
    let client = start_with_shards(run, 1).await;
    let request = wire::RebalanceRequest { dry_run: false, replicas: 3, shards: 1 };
    client.rebalance_with(request).await.unwrap();
    operator::await_healthy(run).await;
    let leader = leader_of(&client, 1).await;
    let replicas = client.list_shards().await.unwrap().remove(1).replicas;
    let mut followers: Vec<u8> = replicas.iter().map(|it| it.node.try_into().unwrap()).collect();
    followers.retain(|host| *host != leader);
    let (reluctant, behind) = (followers[0], followers[1]);
    let other = (1..=5).find(|host| *host != leader && !followers.contains(host)).unwrap();
    client.transfer_leader(Some(other.into())).await.unwrap();

    let is_aside = async || client_of(reluctant).await.is_catching_up().await.unwrap();
    during(
        run,
        (reluctant, Fault::Link(Partial::Port)),
        assert_soon("a node stays ready", is_aside),
    )
    .await;
    assert_soon("a node stays aside", async || !is_aside().await).await;
    network::cut([(leader, behind)]);
    client_of(leader).await.put(Put::new("default", "key", "first")).await.unwrap();
    run.hosts.kill(leader, Some(prkdb::storage::disk::sim::Loss::All));
    network::cut([]);
    let writer = run.hosts.client(None).await;
    let put = timeout(Duration::from_secs(16), writer.put(Put::new("default", "key", "second")));
    put.await.expect("a shard stays without a leader").unwrap();
    assert_eq!(leader_of(&writer, 1).await, reluctant);
}

/// A follower must note that a preferred leader has got its shard back, or it would repeat that after its own election.
pub(super) async fn second_return(run: &Run) {
    let client = start_with_shards(run, 3).await;
    client.transfer_leader(Some(1)).await.unwrap();
    let moves = client.rebalance(false).await.unwrap();
    let shard = moves.iter().find(|it| it.to == 3).unwrap().shard;
    let leads = async |host| leader_of(&client, shard).await == host;
    assert_soon("the preferred leader does not lead", async || leads(3).await).await;
    let restart = async || {
        run.hosts.kill(3, None);
        assert_soon("no leader is elected", async || !leads(3).await).await;
        run.hosts.start(3, false);
        operator::await_healthy(run).await;
        leader_of(&client, shard).await
    };
    let first = restart().await;
    assert_soon("the preferred leader does not return", async || leads(3).await).await;
    if restart().await == first {
        client_of(first).await.drain(false).await.unwrap();
    }
    sleep(Duration::from_secs(45)).await;
    assert!(leads(3 - first).await, "a preferred leader returns twice in ten minutes");
}
