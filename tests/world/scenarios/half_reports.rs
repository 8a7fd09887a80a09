//! What `status`, `/readyz` and the operator's commands report about a node that half works.

use std::time::Duration;

use prkdb::node::config::HttpListen;
use prkdb_client::{Client, ClientOptions, ErrorCode, Put, wire};
use prkdb_documents::status;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::sleep,
};

use super::{
    half::{client_of, during, has_reason, start},
    start_with_shards,
};
use crate::{
    half::faults::Fault,
    hosts,
    network::{self, Partial},
    operator,
    run::{Run, assert_soon},
    scheduler,
};

/// Returns the HTTP status code of `/readyz` with a query.
async fn readiness(host: u8, query: &str) -> u16 {
    let address = hosts::http_address(host);
    let request =
        format!("GET /readyz{query} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

/// Returns the nodes that do not count as a voter of some shard when another node is to be stopped.
async fn unavailable_voters(client: &Client) -> Vec<u64> {
    let shards = client.list_voters().await.unwrap();
    let voters = shards.iter().flat_map(|shard| &shard.voters);
    let mut nodes: Vec<_> = voters.filter(|it| !it.fault.is_empty()).map(|it| it.node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}

/// Every call of the disk hangs, so neither `status` nor `/readyz` may use it.
pub(super) async fn idle_hanging_disk(run: &Run) {
    run.hosts.configure(|host, config| config.http = HttpListen::At(hosts::http_address(host)));
    start(run).await;
    // Let the last entries reach the follower, so that only the node's own probe meets the fault.
    sleep(Duration::from_secs(3)).await;
    during(run, (3, Fault::HangingDisk), async {
        assert_soon("a hanging disk is not reported", async || has_reason(3, "disk_stalled").await)
            .await;
        assert_soon("a stalled node is ready", async || readiness(3, "").await == 503).await;
        assert_eq!(readiness(3, "?exclude=disk").await, 503);
        assert_eq!(readiness(2, "").await, 200);
    })
    .await;
}

/// A restart does not repair a disk, so the leader must not suggest one.
pub(super) async fn follower_without_syncs(run: &Run) {
    let client = start(run).await;
    during(run, (3, Fault::HangingSyncs), async {
        for _ in 0..40 {
            client.put(Put::new("default", "key", "value")).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        }
        assert!(has_reason(3, "disk_stalled").await);
        let reasons = operator::reasons_of(1).await.unwrap();
        assert_eq!(reasons.iter().find(|it| it.hint.contains("restart")), None);
    })
    .await;
}

/// Two voters need the follower's disk, so a command that writes to shard 0 would wait for it.
pub(super) async fn needed_follower(run: &Run) {
    let client = start(run).await;
    sleep(Duration::from_secs(3)).await;
    during(run, (2, Fault::HangingSyncs), async {
        assert_soon("a hanging disk is not reported", async || has_reason(2, "disk_stalled").await)
            .await;
        // The leader needs the follower's next report.
        sleep(Duration::from_secs(3)).await;
        let refusal = client.transfer_leader(Some(1)).await.unwrap_err();
        assert_eq!(refusal.code(), ErrorCode::MemberRefused, "{refusal}");
    })
    .await;
    assert_soon("a working disk is refused", async || {
        client.transfer_leader(Some(1)).await.is_ok()
    })
    .await;
}

/// A sync appears to be slow if the whole process is paused during it.
pub(super) async fn pause_during_a_sync(run: &Run) {
    let client = start(run).await;
    // The slow sync counts only until the next sync, which may follow at once.
    for _ in 0..6 {
        sleep(Duration::from_secs(3)).await;
        run.hosts.disk(1).before_each_sync(|| scheduler::pause(Duration::from_millis(500)));
        let pause = async {
            sleep(Duration::from_millis(200)).await;
            run.hosts.disk(1).before_each_sync(hosts::wait_for_sync);
            run.hosts.freeze(1, Duration::from_secs(7));
        };
        let (put, ()) = tokio::join!(client.put(Put::new("default", "key", "value")), pause);
        put.unwrap();
        for _ in 0..10 {
            assert!(!has_reason(1, "disk_stalled").await);
            client.transfer_leader(Some(1)).await.unwrap();
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Under load, a follower is nearly always missing the latest entries.
pub(super) async fn briefly_lagging_follower(run: &Run) {
    let client = start(run).await;
    network::slow_down([((3, 1), Duration::from_millis(30))]);
    let write = async {
        for _ in 0..100 {
            client.put(Put::new("default", "key", "value")).await.unwrap();
        }
    };
    let check = async {
        for _ in 0..3 {
            assert_eq!(unavailable_voters(&client).await, [0; 0]);
        }
    };
    tokio::join!(write, check);
}

/// Once a check has found a bad link, `status` must explain the refusal. The routine tests do not open new connections.
pub(super) async fn idle_link(run: &Run) {
    let client = start(run).await;
    sleep(Duration::from_secs(3)).await;
    let is_reported = async || has_reason(1, "link_down").await;
    for fault in [Partial::NewConnections, Partial::LargePackets] {
        during(run, (3, Fault::Link(fault)), async {
            assert_eq!(unavailable_voters(&client).await, [3]);
            assert_soon("a bad link is not reported", is_reported).await;
        })
        .await;
        assert_soon("a repaired link is still reported", async || !is_reported().await).await;
    }
}

/// Returns the problems that `prkdb status` reports if it begins at this node.
pub(super) async fn status_from(host: u8) -> Vec<wire::Reason> {
    let client = client_of(host).await;
    let options = ClientOptions::at(&client.server()).unwrap();
    let options = ClientOptions { timeout: Some(Duration::from_secs(3)), ..options };
    let first = client.status().await.unwrap();
    status::reasons(&status::ask_others(&options, &client, first).await)
}

/// The other nodes reach the leader, so it is not lost.
pub(super) async fn leader_without_clients(run: &Run) {
    start(run).await;
    during(run, (1, Fault::Clients), async {
        let reasons = status_from(2).await;
        let suggests = |command| reasons.iter().any(|it| it.hint.contains(command));
        assert!(suggests("prkdb drain 1") && !suggests("member replace"), "{reasons:?}");
    })
    .await;
}

/// Neither nodes nor clients reach the follower's port, but it contacts the leader, so it is not lost.
pub(super) async fn follower_behind_a_firewall(run: &Run) {
    start(run).await;
    during(run, (3, Fault::Link(Partial::Port)), async {
        network::cut([(3, 0), (0, 3)]);
        client_of(1).await.put(Put::new("default", "key", "value")).await.unwrap();
        sleep(Duration::from_secs(20)).await;
        let reasons = status_from(1).await;
        assert!(reasons.iter().any(|it| it.code == "link_down"), "{reasons:?}");
        assert!(reasons.iter().all(|it| !it.hint.contains("member replace")), "{reasons:?}");
    })
    .await;
}

/// A node that cannot lead must not become a preferred leader.
pub(super) async fn rebalance_beside_a_drained_node(run: &Run) {
    let client = start_with_shards(run, 3).await;
    client.transfer_leader(Some(1)).await.unwrap();
    let targets = async || -> Vec<u64> {
        client.rebalance(true).await.unwrap().iter().map(|it| it.to).collect()
    };
    assert!(targets().await.contains(&3));
    client_of(3).await.drain(false).await.unwrap();
    let targets = targets().await;
    assert!(targets.contains(&2) && !targets.contains(&3), "{targets:?}");
}

/// A node stays aside for some time after its disk has recovered, and must not become a preferred leader meanwhile.
pub(super) async fn rebalance_after_a_stall(run: &Run) {
    let client = start_with_shards(run, 3).await;
    client.transfer_leader(Some(1)).await.unwrap();
    let stalled = client_of(3).await;
    let is_aside = async || stalled.is_catching_up().await.unwrap();
    during(run, (3, Fault::HangingSyncs), async {
        assert_soon("a hanging disk is not reported", async || has_reason(3, "disk_stalled").await)
            .await;
        assert_soon("a stalled node is ready", is_aside).await;
    })
    .await;
    sleep(Duration::from_secs(3)).await;
    let targets: Vec<u64> = client.rebalance(true).await.unwrap().iter().map(|it| it.to).collect();
    assert!(targets.contains(&2) && !targets.contains(&3), "{targets:?}");
}
