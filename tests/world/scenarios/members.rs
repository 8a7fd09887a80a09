//! Scenarios in which nodes join, are drained, lose their disks or run out of disk space.

use std::time::Duration;

use prkdb::storage::disk::Disk as _;
use prkdb_client::{Client, ClientOptions, ErrorCode, Get, Put, wire};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{Spread, leader_of, rebalance, shard_of, start_with_shards};
use crate::{
    faults, hosts, log, network, operator,
    run::{Run, assert_soon},
    scheduler, second_failure,
};

/// Connects to one node. The client does not retry, so that it cannot hide a timeout between nodes.
async fn client_without_retries(host: u8) -> Client {
    hosts::Hosts::hasty_client_of(host, Duration::from_secs(50)).await.unwrap()
}

/// Connects to one node, from which the client learns of the others.
async fn client_of(host: u8) -> Client {
    Client::connect(ClientOptions::at(&hosts::address(host)).unwrap()).await.unwrap()
}

/// The node of an idle client dies. The client's next change is never sent there, so its outcome is not in doubt.
pub(super) async fn change_after_a_closed_connection(run: &Run) {
    start_with_shards(run, 1).await.transfer_leader(Some(1)).await.unwrap();
    let client = client_of(4).await;
    run.hosts.kill(4, None);
    sleep(Duration::from_secs(1)).await;
    client.remove_member(4, false).await.unwrap();
    run.hosts.retire(4);
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// Each removal is sent to the node that was removed just before, and that has not exited yet.
pub(super) async fn removals_in_a_row(run: &Run) {
    let mut client = start_with_shards(run, 1).await;
    client.transfer_leader(Some(1)).await.unwrap();
    for host in (2..=5).rev() {
        let next = client_of(host).await;
        client.remove_member(host.into(), false).await.unwrap();
        client = next;
    }
    let have_exited = async || (2..=5).all(|host| run.hosts.end_of(host).is_some());
    assert_soon("a removed node keeps running", have_exited).await;
    run.hosts.set_apart(&[2, 3, 4, 5]);
    second_failure::check(run).await;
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
    let shards = client.list_shards().await.unwrap();
    assert!(shards.iter().all(|shard| shard.leader != leader), "{shards:?}");
}

async fn member_ids(client: &Client) -> Vec<u64> {
    client.list_members().await.unwrap().iter().map(|member| member.node).collect()
}

/// A node that was started with `--join` alone gets an empty disk. It must not become a fourth member at the same address.
pub(super) async fn new_disk_without_an_id(run: &Run) {
    let client = start_with_shards(run, 1).await;
    client.put(Put::new("default", "key", "value")).await.unwrap();
    let start_with_id = |node_id| {
        run.hosts.configure(|host, config| {
            if host == 3 {
                (config.node_id, config.peers) = (node_id, Vec::new());
                config.join = Some(hosts::address(1));
            }
        });
        run.hosts.wipe(3);
    };
    start_with_id(4);
    sleep(Duration::from_secs(3)).await;
    let refusal = run.hosts.end_of(3).expect("a node with another ID is refused");
    assert!(refusal.contains("node 3 is a member with that address"), "{refusal}");

    start_with_id(0);
    operator::await_healthy(run).await;
    assert_eq!(member_ids(&client).await, [1, 2, 3]);
    run.hosts.kill(1, None);
    let client = run.hosts.client(None).await;
    client.put(Put::new("default", "other", "value")).await.unwrap();
    assert!(client.get(Get::new("default", "key")).await.unwrap().value.is_some());
    run.hosts.start(1, false);
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// A standby without `--node-id` gets an empty disk, and is added again as its hint says.
pub(super) async fn standby_with_a_new_disk(run: &Run) {
    let client = start_with_shards(run, 1).await;
    let standby = run.hosts.add_standby();
    run.hosts.configure(|host, config| config.node_id = u64::from(host != standby));
    let address = hosts::address(standby);
    for _ in 0..2 {
        run.hosts.wipe(standby);
        sleep(Duration::from_secs(1)).await;
        let added = client.start_replication(&address, false).await.unwrap();
        assert_eq!((added.node, added.is_changed), (2, true));
        operator::await_healthy(run).await;
    }
    let members = client.list_members().await.unwrap();
    let roles: Vec<_> = members.iter().map(|it| (it.node, it.is_voter, it.is_standby)).collect();
    assert_eq!(roles, [(1, true, false), (2, false, true)]);
    second_failure::check(run).await;
}

/// The client of `member promote` disconnects while the standby gets its vote in the metadata shard.
pub(super) async fn interrupted_promotion(run: &Run) {
    let client = start_with_shards(run, 4).await;
    let standby = run.hosts.add_standby();
    sleep(Duration::from_secs(1)).await;
    client.start_replication(&hosts::address(standby), false).await.unwrap();
    operator::await_healthy(run).await;

    let mut tail = log::Tail::new();
    tokio::select! {
        result = client.promote_member(standby.into(), false) => panic!("not interrupted: {result:?}"),
        _ = tail.next(&["replicas get a vote shard=0"]) => {}
    }
    tail.next(&["replicas get a vote shard=4"]).await;
    run.hosts.note_promotion(standby);
    operator::await_healthy(run).await;
    for shard in client.list_shards().await.unwrap() {
        assert_eq!(shard.replicas.iter().filter(|it| it.is_voter).count(), 4, "{shard:?}");
    }
    second_failure::check(run).await;
}

/// A node notices the missing replicas of its new disk one by one. Together they count once towards `--repairs-per-day`.
pub(super) async fn new_disk_with_many_shards(run: &Run) {
    run.hosts.configure(|_, config| config.repairs_per_day = 1);
    let client = start_with_shards(run, 2).await;
    let request = wire::RebalanceRequest { dry_run: false, replicas: 3, shards: 2 };
    client.rebalance_with(request).await.unwrap();
    operator::await_healthy(run).await;
    let shards = client.list_shards().await.unwrap();
    run.hosts.renew(shards[1].replicas[0].node.try_into().unwrap());
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// The operator replaces all three disks of a shard, each as soon as every node is ready. All disks are slow, so a
/// new replica votes for some time before its repair ends.
pub(super) async fn disks_in_turn(run: &Run) {
    let client = start_with_shards(run, 1).await;
    let shard = rebalance(run, &client, 3).await.swap_remove(1);
    client.put(Put::new("default", "key", "kept")).await.unwrap();
    for replica in shard.replicas {
        let host = u8::try_from(replica.node).unwrap();
        let (first_line, mut tail) = (log::len(), log::Tail::new());
        run.hosts.renew(host);
        tail.next(&["a new replica takes the place of the old one shard=1"]).await;
        let disks = || run.hosts.all().into_iter().map(|host| run.hosts.disk(host));
        let slow_sync = || scheduler::pause(Duration::from_millis(800));
        disks().for_each(|disk| disk.before_each_sync(slow_sync));
        while !operator::are_ready(run).await {
            sleep(Duration::from_millis(10)).await;
        }
        assert!(
            log::lines(first_line).iter().any(|it| it.contains("a replica is repaired shard=1")),
            "node {host} is ready before its repair has ended"
        );
        disks().for_each(|disk| disk.before_each_sync(hosts::wait_for_sync));
    }
    operator::await_healthy(run).await;
    let read = run.hosts.client(None).await.get(Get::new("default", "key")).await.unwrap();
    assert!(read.value.is_some(), "the key is lost");
    second_failure::check(run).await;
}

/// The only replica of a shard is lost, and an unrelated node is down. A third node restarts, and must become ready.
pub(super) async fn restart_beside_a_lost_shard(run: &Run) {
    let client = start_with_shards(run, 1).await;
    let lost = u8::try_from(rebalance(run, &client, 1).await[1].replicas[0].node).unwrap();
    let (down, restarted) = (lost % 5 + 1, (lost + 1) % 5 + 1);
    let mut tail = log::Tail::new();
    run.hosts.renew(lost);
    tail.next(&[&format!("ready node={lost}")]).await;
    run.hosts.kill(down, None);
    run.hosts.kill(restarted, None);
    run.hosts.start(restarted, false);
    tail.next(&[&format!("ready node={restarted}")]).await;
    let asked = client_without_retries(restarted).await;
    while asked.is_catching_up().await.unwrap() {
        sleep(Duration::from_millis(200)).await;
    }
}

async fn await_reason(host: u8, code: &str) {
    while !operator::reasons_of(host).await.unwrap_or_default().iter().any(|it| it.code == code) {
        sleep(Duration::from_millis(500)).await;
    }
}

/// Starts a cluster that node 1 leads, and that keeps its log for replicas that are behind.
async fn start_for_large_values(run: &Run) -> Client {
    run.hosts.configure(|_, config| {
        (config.catch_up_bytes, config.segment_bytes) = (None, 1 << 20);
        config.checkpoint_bytes = 8 << 20;
    });
    let client = start_with_shards(run, 1).await;
    client.transfer_leader(Some(1)).await.unwrap();
    client.ensure_collection("large", 1).await.unwrap();
    client
}

async fn write_100_megabytes(client: &Client) {
    let value = vec![7; 1_000_000];
    for key in 0..100 {
        client.put(Put::new("large", key.to_string(), value.clone())).await.unwrap();
    }
}

/// A follower misses a load and its drop, and loses its replica. Its disk can hold only a copy of the cleaned log.
pub(super) async fn small_disk_after_a_drop(run: &Run) {
    let client = start_for_large_values(run).await;
    run.hosts.kill(3, None);
    write_100_megabytes(&client).await;
    client.drop_collection("large").await.unwrap();
    run.hosts.renew(3);
    run.hosts.disk(3).set_capacity(Some(100 << 20));
    operator::await_healthy(run).await;
}

/// The disk of a follower fills before the others. It cannot write the entries that precede the drop which frees the space.
pub(super) async fn full_follower(run: &Run) {
    let client = start_for_large_values(run).await;
    let disk = run.hosts.disk(3);
    let space = disk.space(&hosts::data_dir()).unwrap();
    disk.set_capacity(Some(space.total - space.free + (24 << 20)));
    // The node also uses up its reserve of 64 MiB.
    write_100_megabytes(&client).await;
    await_reason(3, "disk_full").await;

    let refused = client.transfer_leader(Some(3)).await.unwrap_err();
    assert!(refused.to_string().contains("node 3 cannot lead: its disk is full"), "{refused}");
    let refused = client_without_retries(2).await.drain(false).await.unwrap_err();
    assert!(refused.to_string().contains("node 3 has a full disk"), "{refused}");
    run.hosts.kill(2, None);
    await_reason(1, "no_quorum").await;
    run.hosts.start(2, false);
    client.put(Put::new("default", "key", "first")).await.unwrap();

    client.drop_collection("large").await.unwrap();
    operator::await_healthy(run).await;
    run.hosts.kill(2, None);
    run.hosts.client(None).await.put(Put::new("default", "key", "value")).await.unwrap();
}

/// A full follower may not delete its files for the copy that it needs in one of its shards. The list of members reports that.
pub(super) async fn follower_without_room(run: &Run) {
    run.hosts.configure(|_, config| config.repairs = false);
    let client = start_for_large_values(run).await;
    let without_room = async || -> Vec<u64> {
        let members = client.list_members().await.unwrap();
        members.iter().filter(|it| it.lacks_room).map(|it| it.node).collect()
    };
    assert!(without_room().await.is_empty());
    let disk = run.hosts.disk(3);
    let space = disk.space(&hosts::data_dir()).unwrap();
    disk.set_capacity(Some(space.total - space.free + (24 << 20)));
    write_100_megabytes(&client).await;
    client.drop_collection("large").await.unwrap();
    await_reason(3, "no_room").await;
    assert_soon("a node without room is not listed", async || without_room().await == [3]).await;
    disk.set_capacity(None);
    assert_soon("a node with room is listed", async || without_room().await.is_empty()).await;
}

/// A follower responds to probes while its sync hangs. No other node may stop meanwhile.
pub(super) async fn hanging_disk(run: &Run) {
    let client = start_for_large_values(run).await;
    let unavailable = async || -> Vec<u64> {
        let shards = client.list_voters().await.unwrap();
        let voters = shards.iter().flat_map(|shard| &shard.voters);
        voters.filter(|it| !it.fault.is_empty()).map(|it| it.node).collect()
    };
    let disk = run.hosts.disk(3);
    disk.before_each_sync(|| scheduler::pause(Duration::from_secs(50)));
    client.put(Put::new("large", "key", "value")).await.unwrap();
    assert_soon("a voter with a hanging disk counts", async || unavailable().await.contains(&3))
        .await;
    disk.before_each_sync(|| ());
    let refusal = client_without_retries(2).await.drain(false).await.unwrap_err();
    assert_eq!(refusal.code(), ErrorCode::MemberRefused);
    await_reason(3, "disk_stalled").await;
    let removal = client.remove_member(2, true).await.unwrap_err();
    assert!(removal.to_string().contains("node 3 has a stalled disk"), "{removal}");
    let transfer = client.transfer_leader(Some(3)).await.unwrap_err();
    assert!(transfer.to_string().contains("its disk is stalled"), "{transfer}");
    sleep(Duration::from_secs(50)).await;
    assert_soon("a voter does not count again", async || unavailable().await.is_empty()).await;
}

/// Makes the next syncs of node 1, which leads, hang for a minute, and starts a put that needs one.
async fn put_at_hanging_leader(run: &Run) -> (Client, JoinHandle<bool>) {
    let client = start_for_large_values(run).await;
    run.hosts.disk(1).before_each_sync(|| scheduler::pause(Duration::from_mins(1)));
    let writer = client.clone();
    let put = async move { writer.put(Put::new("large", "key", "value")).await.is_ok() };
    (client, tokio::spawn(put))
}

/// The leader still sends heartbeats while its sync hangs, so no election replaces it.
pub(super) async fn hanging_disk_of_leader(run: &Run) {
    let (client, _put) = put_at_hanging_leader(run).await;
    let puts = async || {
        let put = client.put(Put::new("large", "later", "value"));
        timeout(Duration::from_secs(5), put).await.is_ok_and(|it| it.is_ok())
    };
    assert_soon("a leader with a hanging disk keeps its shard", puts).await;
    let is_stalled = async || {
        let shards = client.list_voters().await.unwrap_or_default();
        shards.iter().flat_map(|it| &it.voters).any(|it| it.node == 1 && !it.fault.is_empty())
    };
    assert_soon("a former leader with a hanging disk counts", is_stalled).await;
    run.hosts.disk(1).before_each_sync(|| ());
    sleep(Duration::from_mins(1)).await;
    assert_soon("a voter does not count again", async || !is_stalled().await).await;
}

/// Two voters need the leader's disk, so a transfer would not help.
pub(super) async fn hanging_disk_of_needed_leader(run: &Run) {
    let (client, _put) = put_at_hanging_leader(run).await;
    let is_reported = async || {
        let reasons = operator::reasons_of(1).await.unwrap_or_default();
        reasons
            .iter()
            .any(|it| it.code == "disk_stalled" && it.severity() == wire::Severity::Critical)
    };
    assert_soon("a leader with a hanging disk is healthy", is_reported).await;
    let removal = client.remove_member(2, true).await.unwrap_err();
    assert!(removal.to_string().contains("needs node 1, whose disk is stalled"), "{removal}");
    run.hosts.disk(1).before_each_sync(|| ());
    sleep(Duration::from_mins(1)).await;
    assert_soon("a working disk is reported", async || !is_reported().await).await;
    client.put(Put::new("large", "later", "value")).await.unwrap();
}

/// Only one of three nodes can be drained, and a refused drain does not cost an election.
pub(super) async fn second_drain(run: &Run) {
    let client = start_with_shards(run, 1).await;
    client.transfer_leader(Some(1)).await.unwrap();
    let terms = async || {
        let shards = client.list_shards().await.unwrap();
        shards.iter().map(|shard| (shard.leader, shard.term)).collect::<Vec<_>>()
    };
    let drain = async |host, undo| client_without_retries(host).await.drain(undo).await;
    let before = terms().await;
    let (second, third) = tokio::join!(drain(2, false), drain(3, false));
    assert!(second.is_err() || third.is_err(), "two drains at the same time have succeeded");
    drain(3, true).await.unwrap();
    drain(2, false).await.unwrap();
    for host in [3, 1] {
        assert_eq!(drain(host, false).await.unwrap_err().code(), ErrorCode::MemberRefused);
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(terms().await, before);

    // The leader learns of an undone drain at once, and never chooses the drained node.
    drain(2, true).await.unwrap();
    drain(3, false).await.unwrap();
    assert_eq!(client.transfer_leader(None).await.unwrap(), 2);
}

/// The disks of all followers fill before that of the leader.
pub(super) async fn full_quorum(run: &Run) {
    run.hosts.configure(|_, config| {
        (config.catch_up_bytes, config.segment_bytes) = (None, 1 << 20);
        config.checkpoint_bytes = 8 << 20;
    });
    let client = start_with_shards(run, 1).await;
    client.transfer_leader(Some(1)).await.unwrap();
    client.ensure_collection("large", 1).await.unwrap();
    for host in run.hosts.all().into_iter().skip(1) {
        let disk = run.hosts.disk(host);
        let space = disk.space(&hosts::data_dir()).unwrap();
        disk.set_capacity(Some(space.total - space.free + ((u64::from(host) * 4) << 20)));
    }
    let writer = client_without_retries(1).await;
    let mut key = 0;
    let refused = loop {
        match writer.put(Put::new("large", key.to_string(), vec![7; 200_000])).await {
            Ok(_) => key += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused.code(), ErrorCode::DiskFull, "{refused}");
    assert!(refused.to_string().contains("the disk of node"), "{refused}");
    sleep(Duration::from_secs(10)).await;
    for host in run.hosts.all() {
        let reasons = operator::reasons_of(host).await.unwrap();
        let is_critical =
            |it: &wire::Reason| it.code == "disk_full" && it.severity() == wire::Severity::Critical;
        assert_eq!(reasons.iter().any(is_critical), host == 1, "{reasons:?}");
    }
    assert!(writer.get(Get::new("large", "0")).await.unwrap().value.is_some());
    writer.drop_collection("large").await.unwrap();
    while writer.put(Put::new("default", "key", "value")).await.is_err() {
        sleep(Duration::from_millis(500)).await;
    }
}

/// A node that has bootstrapped a cluster of its own is restarted with the options of a member.
pub(super) async fn lone_node(run: &Run) {
    start_with_shards(run, 1).await;
    let lone = run.hosts.add_apart(prkdb::storage::disk::sim::SimDisk::new(), &[]);
    let restart = async |join: Option<String>, is_standby| {
        sleep(Duration::from_secs(3)).await;
        run.hosts.kill(lone, None);
        run.hosts.configure(|host, config| {
            if host == lone {
                (config.join, config.is_standby) = (join.clone(), is_standby);
            }
        });
        run.hosts.start(lone, false);
        sleep(Duration::from_secs(5)).await;
        run.hosts.end_of(lone)
    };
    assert!(restart(None, true).await.unwrap().contains("cannot become a standby"));
    assert!(
        restart(Some(hosts::address(1)), false).await.unwrap().contains("cannot join the cluster")
    );
    run.hosts.kill(1, None);
    let refusal = restart(Some(hosts::address(1)), false).await.expect("a silent address");
    assert!(refusal.contains("cannot join the cluster"), "{refusal}");
    run.hosts.start(1, false);
    assert_eq!(restart(None, false).await, None);

    // After a change of its membership, the options may be the node's usual ones.
    let (client, standby) =
        (client_without_retries(lone).await, hosts::address(run.hosts.add_standby()));
    sleep(Duration::from_secs(1)).await;
    client.start_replication(&standby, false).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    client.stop_replication(&standby).await.unwrap();
    let mut tail = log::Tail::new();
    assert_eq!(restart(None, true).await, None);
    assert_eq!(tail.next(&["--standby has no effect"]).await.0, lone);
    assert!(restart(Some(hosts::address(1)), false).await.unwrap().contains("cannot join"));
    run.hosts.kill(1, None);
    assert_eq!(restart(Some(hosts::address(1)), false).await, None, "silence is not an error");
}

/// Node 1 starts alone, and the others join it.
async fn start_with_joins(run: &Run) -> Client {
    run.hosts.configure(|host, config| {
        config.peers.clear();
        config.join = (host > 1).then(|| hosts::address(1));
    });
    start_with_shards(run, 1).await
}

/// The first node gets an empty disk, and bootstraps a cluster before the other members reach it.
pub(super) async fn late_members(run: &Run) {
    start_with_joins(run).await;
    network::cut([(2, 1), (3, 1)]);
    run.hosts.wipe(1);
    sleep(Duration::from_secs(5)).await;
    let client = client_without_retries(1).await;
    let put = async || client.put(Put::new("default", "key", "value")).await;
    put().await.unwrap();
    network::cut([]);
    sleep(Duration::from_secs(5)).await;
    let refused = put().await.unwrap_err();
    assert!(refused.to_string().contains("expects a member of its cluster"), "{refused}");
    client.get(Get::new("default", "key")).await.unwrap_err();

    run.hosts.kill(1, None);
    run.hosts.start(1, false);
    sleep(Duration::from_secs(5)).await;
    let client = client_without_retries(1).await;
    let put = async || client.put(Put::new("default", "key", "value")).await;
    let refused = put().await.unwrap_err();
    assert!(refused.to_string().contains("expects a member of its cluster"), "{refused}");

    // Without a leader, the old cluster cannot stop one that is in use.
    run.hosts.kill(2, None);
    sleep(Duration::from_secs(20)).await;
    put().await.unwrap();
}

/// A member without a leader reaches a second cluster at its first node's address. It can stop that cluster only before its first write.
pub(super) async fn forgotten_member(run: &Run, is_in_use: bool) {
    start_with_joins(run).await;
    run.hosts.kill(2, None);
    network::cut([(3, 1)]);
    run.hosts.wipe(1);
    sleep(Duration::from_secs(10)).await;
    let client = client_without_retries(1).await;
    let put = async || client.put(Put::new("default", "key", "value")).await;
    if is_in_use {
        put().await.unwrap();
    }
    network::cut([]);
    sleep(Duration::from_secs(5)).await;
    assert_eq!(put().await.is_ok(), is_in_use, "while the member calls");
    run.hosts.kill(3, None);
    sleep(Duration::from_secs(20)).await;
    assert_eq!(put().await.is_ok(), is_in_use, "after the member has stopped");
}

/// The first node, whose options do not name another node, returns with an empty disk after `member replace`.
pub(super) async fn replaced_first_node(run: &Run) {
    start_with_joins(run).await;
    run.hosts.kill(1, None);
    sleep(Duration::from_secs(5)).await;
    let client = run.hosts.client(None).await;
    client.replace_member(1, false).await.unwrap();
    // A standby does not take the place of a voter.
    let standby = run.hosts.add_standby();
    sleep(Duration::from_secs(1)).await;
    client.start_replication(&hosts::address(standby), false).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    let accepts_put = async || {
        let Some(apart) = hosts::Hosts::hasty_client_of(1, Duration::from_secs(5)).await else {
            return false;
        };
        apart.put(Put::new("default", "key", "value")).await.is_ok()
    };
    client.remove_member(1, true).await.unwrap();
    run.hosts.wipe(1);
    sleep(Duration::from_secs(20)).await;
    assert!(!accepts_put().await, "a second cluster has acknowledged a write");

    client.remove_member(1, false).await.unwrap();
    sleep(Duration::from_secs(20)).await;
    assert!(!accepts_put().await, "clients of the old cluster may still have the address");
    run.hosts.wipe(1);
    sleep(Duration::from_secs(5)).await;
    assert!(accepts_put().await, "after a restart, the address is free for a separate cluster");
}

pub(super) async fn former_ids(run: &Run) {
    let client = start_with_joins(run).await;
    run.hosts.kill(3, None);
    // The client may be connected to that node, and must notice its end first.
    sleep(Duration::from_millis(100)).await;
    client.replace_member(3, false).await.unwrap();
    let mut tail = log::Tail::new();
    for host in [run.hosts.add_member(), 3] {
        run.hosts.omit_id(host);
        run.hosts.wipe(host);
        let (_, line) = tail.next(&["ready node="]).await;
        assert!(line.contains(&format!("ready node={host}")), "{line}");
    }
    assert_eq!(member_ids(&client).await, [1, 2, 3, 4]);
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

pub(super) async fn promotion_beside_a_dead_voter(run: &Run) {
    let client = start_with_shards(run, 1).await;
    client
        .rebalance_with(wire::RebalanceRequest { dry_run: false, replicas: 3, shards: 1 })
        .await
        .unwrap();
    let standby = run.hosts.add_standby();
    sleep(Duration::from_secs(1)).await;
    client.start_replication(&hosts::address(standby), false).await.unwrap();
    operator::await_healthy(run).await;
    run.hosts.kill(3, None);
    sleep(Duration::from_secs(5)).await;
    client.promote_member(standby.into(), false).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(client.list_shards().await.unwrap()[1].replicas.len(), 4);
    run.hosts.start(3, false);
    operator::await_healthy(run).await;
    assert_eq!(client.list_shards().await.unwrap()[1].replicas.len(), 3);
    second_failure::check(run).await;
}

pub(super) async fn removal_among_six(run: &Run) {
    let client = start_with_shards(run, 1).await;
    let plan = client.remove_member(1, true).await.unwrap();
    assert_eq!(plan.after, [2, 3, 4, 5, 6]);
    assert_eq!(client.remove_member(1, false).await.unwrap().after, plan.after);
    assert_soon("the learner does not take the free vote", async || {
        let shards = client.list_shards().await.unwrap();
        shards.iter().all(|shard| shard.replicas.iter().filter(|it| it.is_voter).count() == 5)
    })
    .await;
    run.hosts.retire(1);
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// The leader of a data shard learns a new address from the membership, before one of its probes has failed.
pub(super) async fn new_addresses(run: &Run) {
    run.hosts.configure(|host, config| {
        (config.peers, config.join) = (Vec::new(), (host > 1).then(|| hosts::address(1)));
    });
    let client = start_with_shards(run, 2).await;
    client.rebalance(false).await.unwrap();
    for round in 0..2 {
        let standby = run.hosts.add_standby();
        sleep(Duration::from_millis(200)).await;
        client.start_replication(&hosts::address(standby), false).await.unwrap();
        operator::await_healthy(run).await;
        run.hosts.change_address(standby);
        client.ensure_collection(&format!("spread-{round}"), 2).await.unwrap();
        assert_soon("a leader does not replicate to the new address", async || {
            let shards = client.list_shards().await.unwrap();
            shards.iter().flat_map(|it| &it.replicas).all(|it| it.lag == Some(0))
        })
        .await;
    }
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// A drained node that won an election would have to transfer the shard, which interrupts its clients again.
pub(super) async fn election_beside_a_drained_node(run: &Run) {
    start_with_shards(run, 8).await.transfer_leader(Some(1)).await.unwrap();
    client_without_retries(3).await.drain(false).await.unwrap();
    let (successor, first_line) = (client_without_retries(2).await, log::len());
    run.hosts.kill(1, Some(faults::draw_loss()));
    assert_soon("the remaining node does not lead every shard", async || {
        let status = successor.status().await;
        status.is_ok_and(|it| it.view.unwrap().led_shards.len() == 9)
    })
    .await;
    assert_eq!(log::lines(first_line).iter().find(|it| it.contains("handed over")), None);
}

/// The node follows in another shard, because the leaders are spread.
pub(super) async fn full_leader_of_one_shard(run: &Run) {
    run.hosts.configure(|_, config| {
        (config.catch_up_bytes, config.segment_bytes) = (None, 1 << 20);
        config.checkpoint_bytes = 8 << 20;
    });
    let client = start_with_shards(run, 2).await;
    Spread::find(run, &client).await;
    client.ensure_collection("large", 1).await.unwrap();
    let shard = shard_of(&client, "large", 0).await;
    let full = leader_of(&client, shard).await;
    let disk = run.hosts.disk(full);
    let space = disk.space(&hosts::data_dir()).unwrap();
    disk.set_capacity(Some(space.total - space.free + (24 << 20)));
    let (writer, value) =
        (run.hosts.client(Some(Duration::from_secs(5))).await, vec![7; 1_000_000]);
    for key in 0..100 {
        if writer.put(Put::new("large", key.to_string(), value.clone())).await.is_err() {
            break;
        }
    }
    assert_soon("a full node keeps leading", async || leader_of(&client, shard).await != full)
        .await;
}

/// A voter that is to remain fails after the first check of a switch. The demotion would leave no quorum.
pub(super) async fn failure_during_a_switch(run: &Run) {
    let client = start_with_shards(run, 1).await;
    client.transfer_leader(Some(1)).await.unwrap();
    let standby = run.hosts.add_standby();
    sleep(Duration::from_secs(1)).await;
    client.start_replication(&hosts::address(standby), false).await.unwrap();
    operator::await_healthy(run).await;

    let (client, mut tail) = (client_without_retries(1).await, log::Tail::new());
    let request =
        wire::SwitchRolesRequest { node: standby.into(), demoted: vec![1, 2], dry_run: false };
    let failure = async {
        tail.next(&["a node is promoted"]).await;
        run.hosts.kill(3, None);
    };
    let (switched, ()) = tokio::join!(client.switch_roles(request), failure);
    assert_eq!(switched.unwrap_err().code(), ErrorCode::MemberRefused);
    let members = client.list_members().await.unwrap();
    assert!(members.iter().all(|it| it.is_voter && !it.is_standby), "{members:?}");
}

/// The copy of a member's directory starts while it cannot reach the cluster, so it does not notice its original.
pub(super) async fn addition_of_a_running_copy(run: &Run) {
    start_with_shards(run, 1).await.transfer_leader(Some(1)).await.unwrap();
    let (client, copy) = (client_without_retries(1).await, run.hosts.next_number());
    network::cut((1..=3).flat_map(|host| [(host, copy), (copy, host)]));
    run.hosts.add_copy(3, run.hosts.synced(3));
    sleep(Duration::from_secs(20)).await;
    network::cut((2..=3).flat_map(|host| [(host, copy), (copy, host)]));
    let request = wire::AddMemberRequest {
        address: hosts::address(copy),
        dry_run: true,
        ..Default::default()
    };
    client.add_member(request).await.unwrap_err();
}
