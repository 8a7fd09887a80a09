//! Scenarios with disks and links that half work, and with standbys and Kafka clients that meet a changed cluster.

use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::{ResponseError, messages::OffsetFetchRequest};
use prkdb_client::{Client, Consistency, ErrorCode, Get, Put, wire};
use tokio::time::{sleep, timeout};

use super::{leader_of, start_with_shards};
use crate::{
    half::faults::Fault,
    hosts::{self, Hosts},
    kafka, log,
    network::{self, Partial},
    operator,
    run::{Run, assert_soon},
    scheduler,
};

const LARGE: &[u8] = &[b'x'; 3000];

/// Starts nodes with Kafka listeners, and makes node 1 lead.
pub(super) async fn start(run: &Run) -> Client {
    run.hosts.configure(|host, config| config.kafka.listen = vec![hosts::kafka_address(host)]);
    let client = start_with_shards(run, 1).await;
    client.transfer_leader(Some(1)).await.unwrap();
    client
}

pub(super) async fn client_of(host: u8) -> Client {
    Hosts::hasty_client_of(host, Duration::from_secs(10)).await.unwrap()
}

/// Runs checks while one host has a fault.
pub(super) async fn during(
    run: &Run,
    (host, fault): (u8, Fault),
    checks: impl Future<Output = ()>,
) {
    let hosts = [host];
    tokio::select! {
        biased;
        () = fault.last(run, &hosts, Duration::from_hours(1)) => {}
        () = checks => {}
    }
    fault.last(run, &hosts, Duration::ZERO).await;
}

/// Returns whether a node responds to `status` with a problem of this code.
pub(super) async fn has_reason(host: u8, code: &str) -> bool {
    operator::reasons_of(host).await.is_some_and(|all| all.iter().any(|it| it.code == code))
}

/// Returns whether a node reports that it is not ready, and refuses Kafka clients.
async fn is_aside(host: u8) -> bool {
    client_of(host).await.is_catching_up().await.unwrap() && kafka::connect(host).await.is_none()
}

/// A transfer would leave the shard without a leader for as long as the other disks are slow.
pub(super) async fn slow_followers(run: &Run) {
    let client = start(run).await;
    for host in [2, 3] {
        run.hosts.disk(host).before_each_sync(|| scheduler::pause(Duration::from_millis(300)));
    }
    let first_line = log::len();
    during(run, (1, Fault::HangingSyncs), async {
        timeout(Duration::from_secs(10), client.put(Put::new("default", "key", "first")))
            .await
            .unwrap_err();
        assert!(!is_aside(1).await);
        let reasons = operator::reasons_of(1).await.unwrap();
        let stall = reasons.iter().find(|it| it.code == "disk_stalled").unwrap();
        assert_eq!(stall.severity(), wire::Severity::Critical, "writes wait for this leader");
    })
    .await;
    client.put(Put::new("default", "key", "second")).await.unwrap();
    // The followers are better now, but the leader no longer holds them up.
    [2, 3].into_iter().for_each(|host| run.hosts.disk(host).before_each_sync(hosts::wait_for_sync));
    sleep(Duration::from_secs(20)).await;
    let transfer = log::lines(first_line).into_iter().find(|it| it.contains("handed over"));
    assert_eq!(transfer, None);
}

/// A drained node does not lead, but it votes and stores entries.
pub(super) async fn drained_follower(run: &Run) {
    let client = start(run).await;
    client_of(3).await.drain(false).await.unwrap();
    during(run, (1, Fault::HangingSyncs), async {
        let writer = client_of(2).await;
        assert_soon("a stalled leader stays", async || {
            writer.put(Put::new("default", "key", "value")).await.is_ok()
        })
        .await;
    })
    .await;
    assert_eq!(leader_of(&client, 1).await, 2);
}

pub(super) async fn stalled_follower(run: &Run) {
    let client = start(run).await;
    during(run, (3, Fault::HangingSyncs), async {
        assert_soon("an idle follower with a hanging disk is ready", async || is_aside(3).await)
            .await;
        client.put(Put::new("default", "key", "value")).await.unwrap();
        let reader = client_of(3).await;
        let read = async |consistency| {
            reader.get(Get::new("default", "key").consistency(consistency)).await.unwrap().value
        };
        assert!(read(Consistency::Stale).await.is_none());
        assert!(read(Consistency::Follower).await.is_some(), "the leader serves the read");
        let severities = async || -> Vec<_> {
            let reasons = operator::reasons_of(3).await.unwrap();
            reasons
                .iter()
                .filter(|it| it.code == "disk_stalled")
                .map(wire::Reason::severity)
                .collect()
        };
        assert_eq!(severities().await, [wire::Severity::Degraded]);
        reader.drain(false).await.unwrap();
        let is_drained = async |host| {
            operator::reasons_of(host).await.unwrap().iter().any(|it| it.code == "drained")
        };
        assert!(is_drained(3).await && !is_drained(1).await, "a drain is redirected to the leader");
        run.hosts.kill(2, None);
        assert_soon("a node stays aside although it is needed", async || !is_aside(3).await).await;
        assert_eq!(severities().await, [wire::Severity::Critical]);
    })
    .await;
    client.put(Put::new("default", "key", "later")).await.unwrap();
}

/// Only the follower's port is blocked, so it still reaches the other nodes.
pub(super) async fn follower_without_entries(run: &Run) {
    let client = start(run).await;
    during(run, (3, Fault::Link(Partial::Port)), async {
        assert_soon("a follower without entries is ready", async || is_aside(3).await).await;
        assert_soon("a blocked port is not reported", async || has_reason(3, "link_down").await)
            .await;
    })
    .await;
    assert_soon("a follower stays aside", async || !is_aside(3).await).await;
    let refusal = client.transfer_leader(Some(3)).await.unwrap_err();
    assert!(refusal.to_string().contains("has stepped aside in the last 30 seconds"), "{refusal}");
    assert_soon("a follower never leads again", async || {
        client.transfer_leader(Some(3)).await.is_ok()
    })
    .await;

    // Only the link to the leader is bad, so the follower has a quorum, but not the entries.
    network::impair_links(3, &[2]);
    client.put(Put::new("default", "key", LARGE)).await.unwrap();
    assert_soon("a follower without entries is ready", async || is_aside(2).await).await;
    assert_eq!(leader_of(&client, 1).await, 3);
}

/// The link between the followers breaks just when their leader steps aside.
pub(super) async fn failed_election(run: &Run) {
    let (client, mut tail) = (start(run).await, log::Tail::new());
    network::impair(Some((1, Partial::LargePackets)));
    tokio::spawn(async move { client.put(Put::new("default", "key", LARGE)).await.is_ok() });
    tail.next(&["stops its heartbeats"]).await;
    network::cut([(2, 3), (3, 2)]);
    sleep(Duration::from_secs(2)).await;
    let leads = async || {
        let status = client_of(1).await.status().await.unwrap();
        status.view.unwrap().led_shards.contains(&1)
    };
    assert!(!leads().await);
    assert_soon("a silent leader does not resume", leads).await;
}

/// Raft has a thread of its own, whose heartbeats would prevent an election.
pub(super) async fn hanging_reads(run: &Run) {
    run.hosts.configure(|_, config| hosts::set_smallest_limits(config));
    let client = start(run).await;
    client.put(Put::new("default", "old", LARGE)).await.unwrap();
    for _ in 0..20 {
        client.put(Put::new("default", "filler", vec![b'x'; 500_000])).await.unwrap();
    }
    let readers = join_all([1; 4].map(client_of)).await;
    during(run, (1, Fault::HangingReads), async {
        let reads = join_all(readers.iter().map(|it| it.get(Get::new("default", "old")))).await;
        assert!(reads.iter().all(Result::is_err), "the reads do not use the disk");
        let writer = run.hosts.client(Some(Duration::from_secs(16))).await;
        writer.put(Put::new("default", "new", "value")).await.unwrap();
    })
    .await;
}

pub(super) async fn add_standby(run: &Run, client: &Client) -> u8 {
    let standby = run.hosts.add_standby();
    let address = hosts::address(standby);
    assert_soon("no standby is added", async || {
        client.start_replication(&address, false).await.is_ok()
    })
    .await;
    operator::await_healthy(run).await;
    standby
}

pub(super) async fn standby(run: &Run) {
    let client = start(run).await;
    run.hosts.configure(|_, config| (config.max_value, config.kafka.auto_create) = (2000, false));
    let standby = add_standby(run, &client).await;
    let request =
        wire::SwitchRolesRequest { node: standby.into(), demoted: vec![1], dry_run: true };
    let switch = || client.switch_roles(request.clone());
    let warnings = switch().await.unwrap().warnings;
    let findings: Vec<_> = warnings.iter().filter_map(|it| it.split(':').next()).collect();
    let expected = [
        "--max-value is 2000 on node 2, but 1048576 on node 1",
        "--kafka-auto-create is off on node 2, but on on node 1",
    ];
    assert_eq!(findings, expected);

    during(run, (standby, Fault::HangingSyncs), async {
        let stalled = async || -> Vec<bool> {
            let members = client.list_members().await.unwrap();
            members.iter().map(|it| it.disk_is_stalled).collect()
        };
        assert_soon("a stalled standby is not listed", async || stalled().await == [false, true])
            .await;
        assert_eq!(switch().await.unwrap_err().code(), ErrorCode::MemberRefused);
        let promotion = client.promote_member(standby.into(), true).await.unwrap_err();
        assert!(promotion.to_string().contains("its disk is stalled"), "{promotion}");
    })
    .await;

    [1, standby].into_iter().for_each(|host| run.hosts.kill(host, None));
    run.hosts.start(standby, false);
    assert_soon("a standby without its voter has no status", async || {
        operator::reasons_of(standby)
            .await
            .is_some_and(|all| all.iter().any(|it| it.code == "leaderless_shard"))
    })
    .await;
}

/// librdkafka never retried after `NOT_COORDINATOR`, so its consumer stopped reading.
pub(super) async fn offset_fetch(run: &Run) {
    let client = start(run).await;
    let _member = crate::groups::join(&client, "group", "default").await;
    let request =
        OffsetFetchRequest::default().with_group_id(kafka::text("group")).with_topics(None);
    let code_at = async |host| {
        let mut socket = kafka::connect(host).await.unwrap();
        Some(kafka::exchange(&mut socket, 7, &request).await?.error_code)
    };
    assert_eq!([code_at(1).await, code_at(2).await], [Some(0), None]);
    [2, 3].into_iter().for_each(|host| run.hosts.freeze(host, Duration::from_secs(20)));
    assert_eq!(code_at(1).await, Some(ResponseError::CoordinatorLoadInProgress.code()));
    assert_soon("a partitioned node keeps its clients", async || code_at(1).await.is_none()).await;
}

/// Three voters lose their disks, and bootstrap a cluster before their standby reaches them.
pub(super) async fn emptied_voters(run: &Run, is_in_use: bool) {
    let peers: Vec<_> = (1..=3).map(|host| (host.into(), hosts::address(host))).collect();
    run.hosts.configure(|_, config| (config.peers, config.join) = (peers.clone(), None));
    let standby = add_standby(run, &start(run).await).await;
    network::cut([1, 2, 3].map(|host| (standby, host)));
    [1, 2, 3].into_iter().for_each(|host| run.hosts.kill(host, None));
    [1, 2, 3].into_iter().for_each(|host| run.hosts.wipe(host));
    run.hosts.retire(standby);
    operator::await_healthy(run).await;
    if is_in_use {
        let client = client_of(2).await;
        client.transfer_leader(Some(2)).await.unwrap();
        client.put(Put::new("default", "key", "value")).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        // Only the node that accepted the write has seen it.
        run.hosts.kill(2, None);
        run.hosts.start(2, false);
        operator::await_healthy(run).await;
    }
    network::cut([]);
    sleep(Duration::from_secs(5)).await;
    for host in 1..=3 {
        let client = client_of(host).await;
        let read = timeout(Duration::from_secs(15), client.get(Get::new("default", "key"))).await;
        assert_eq!(read.is_ok_and(|it| it.is_ok()), is_in_use, "node {host}");
    }
}

/// The copy knew no member after it had set its outdated log aside, and suggested a recovery beside a healthy voter.
pub(super) async fn old_copy_of_a_standby(run: &Run) {
    let client = start(run).await;
    let standby = add_standby(run, &client).await;
    let old = run.hosts.synced(standby);
    client.ensure_collection("later", 1).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    run.hosts.kill(standby, None);
    run.hosts.set_disk(standby, old);
    let mut tail = log::Tail::new();
    run.hosts.change_address(standby);
    tail.next(&["a replica needs a repair"]).await;
    operator::await_healthy(run).await;
}

/// The leader and one follower are a quorum. A standby that is down must not count against them.
pub(super) async fn bad_link_beside_a_dead_standby(run: &Run) {
    let client = start(run).await;
    let standby = add_standby(run, &client).await;
    run.hosts.kill(standby, None);
    sleep(Duration::from_secs(5)).await;
    let (first_line, mut tail) = (log::len(), log::Tail::new());
    network::impair_links(1, &[2]);
    tail.next(&["does not receive large messages"]).await;
    sleep(Duration::from_secs(10)).await;
    assert_eq!(log::lines(first_line).iter().find(|it| it.contains("steps aside")), None);
}

/// The leader has good links to only one running follower, but the three running followers are a quorum without it.
pub(super) async fn bad_links_beside_a_dead_voter(run: &Run) {
    start(run).await;
    run.hosts.kill(5, None);
    sleep(Duration::from_secs(5)).await;
    network::impair_links(1, &[2, 3]);
    let writer = run.hosts.client(Some(Duration::from_secs(30))).await;
    writer.put(Put::new("default", "key", LARGE)).await.unwrap();
    assert_ne!(leader_of(&client_of(4).await, 1).await, 1);
}

/// With many shards, an introduction is larger than a packet, so only heartbeats show that the followers run.
pub(super) async fn large_introductions(run: &Run) {
    let client = start_with_shards(run, 48).await;
    client.transfer_leader(Some(1)).await.unwrap();
    during(run, (1, Fault::Link(Partial::LargePackets)), async {
        let writer = run.hosts.client(Some(Duration::from_secs(30))).await;
        writer.put(Put::new("default", "key", LARGE)).await.unwrap();
    })
    .await;
}

/// No large write reaches the leader, so no follower lags.
pub(super) async fn bad_interface(run: &Run) {
    expect_new_leader(run, Partial::Interface).await;
}

/// The leader's own large messages arrive, so only its followers can notice the fault.
pub(super) async fn bad_inbound_link(run: &Run) {
    expect_new_leader(run, Partial::Inbound).await;
}

async fn expect_new_leader(run: &Run, fault: Partial) {
    start(run).await;
    let writer = Hosts::hasty_client_of(2, Duration::from_secs(3)).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    during(run, (1, Fault::Link(fault)), async {
        let written =
            async { while writer.put(Put::new("default", "key", LARGE)).await.is_err() {} };
        timeout(Duration::from_secs(16), written).await.expect("another node becomes the leader");
    })
    .await;
}

/// The existing connections work, so the leader has no reason to step aside.
pub(super) async fn idle_leader_without_new_connections(run: &Run) {
    start(run).await;
    sleep(Duration::from_secs(5)).await;
    let first_line = log::len();
    during(run, (1, Fault::Link(Partial::NewConnections)), sleep(Duration::from_secs(30))).await;
    assert_eq!(log::lines(first_line).iter().find(|it| it.contains("steps aside")), None);
}

/// The follower has never led, so it has only the connections that it has opened in advance.
pub(super) async fn election_without_new_connections(run: &Run) {
    let client = start(run).await;
    run.hosts.kill(2, None);
    run.hosts.start(2, false);
    operator::await_healthy(run).await;
    sleep(Duration::from_secs(10)).await;
    during(run, (2, Fault::Link(Partial::NewConnections)), async {
        client.transfer_leader(Some(2)).await.unwrap();
        let writer = client_of(2).await;
        writer.put(Put::new("default", "key", "value")).await.unwrap();
        assert!(writer.get(Get::new("default", "key")).await.unwrap().value.is_some());
        assert_eq!(leader_of(&writer, 1).await, 2);
    })
    .await;
}

/// The follower's responses are always old, but it is not down.
pub(super) async fn transfer_over_a_slow_link(run: &Run) {
    let client = start(run).await;
    network::slow_down([((3, 1), Duration::from_millis(550))]);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(client.transfer_leader(Some(3)).await.unwrap(), 3);
}

/// The leader's heartbeats still arrive, and its reads request further ones. Of five nodes, node 2 still responds to it, and the
/// others need the vote of that node.
pub(super) async fn leader_without_responses(run: &Run) {
    start(run).await;
    let (old, new) = (client_of(1).await, client_of(3).await);
    let links = match run.hosts.all().len() {
        3 => vec![(2, 1), (3, 1)],
        _ => vec![(3, 1), (4, 1), (5, 1), (5, 2), (5, 3), (5, 4)],
    };
    network::cut(links);
    let began = scheduler::now();
    let read = async {
        loop {
            drop(timeout(Duration::from_millis(50), old.get(Get::new("default", "key"))).await);
            sleep(Duration::from_millis(10)).await;
        }
    };
    let elect = async {
        while !new.list_shards().await.is_ok_and(|all| all.iter().all(|it| it.leader > 1)) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = read => {}
        () = elect => {}
    }
    log::note(&format!("the election took {:?}", scheduler::now().saturating_sub(began)));
    new.put(Put::new("default", "key", "value")).await.unwrap();
    network::cut([]);
}
