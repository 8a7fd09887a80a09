//! Scenarios in which nodes join, are drained, lose their disks or run out of disk space.

use std::time::Duration;

use prkdb_client::{Client, Get, Put};
use tokio::time::sleep;

use super::start_with_shards;
use crate::{hosts, log, network, run::Run};

/// Connects to one node. The client does not retry, so that it cannot hide a timeout between nodes.
async fn client_without_retries(host: u8) -> Client {
    hosts::Hosts::hasty_client_of(host, Duration::from_secs(50)).await.unwrap()
}

/// Every link between nodes has a delay of 600 ms, and the operator has raised only the election timeout.
pub(super) async fn slow_links(run: &Run) {
    let election_timeout = (Duration::from_secs(8), Duration::from_secs(10));
    run.hosts.configure(|_, config| config.election_timeout = election_timeout);
    let client = start_with_shards(run, 1).await;
    let links = (1..=4).flat_map(|from| (1..=4).map(move |to| (from, to)));
    network::slow_down(links.map(|link| (link, Duration::from_millis(600))));
    client.put(Put::new("default", "key", "value")).await.unwrap();
    // The acknowledgement of the write no longer confirms the leader.
    sleep(Duration::from_secs(20)).await;
    for host in run.hosts.all() {
        let read = client_without_retries(host).await.get(Get::new("default", "key")).await;
        assert_eq!(read.unwrap().value.unwrap().value, "value", "at node {host}");
    }

    let mut tail = log::Tail::new();
    let joined = run.hosts.add_member();
    tail.next(&[&format!("ready node={joined}")]).await;
    let members = client.list_members().await.unwrap();
    assert_eq!(members.iter().filter(|member| member.is_voter).count(), 4, "{members:?}");

    let leader = members.iter().find(|member| member.is_leader).unwrap().node;
    client_without_retries(leader.try_into().unwrap()).await.drain(false).await.unwrap();
    client.put(Put::new("default", "key", "next")).await.unwrap();
    let shards = client.latest().list_shards().await.unwrap().shards;
    assert!(shards.iter().all(|shard| shard.leader != leader), "{shards:?}");
}
