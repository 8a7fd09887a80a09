//! An operator who replaces nodes by the runbooks, and makes the usual mistakes. Writers know every address that a node has
//! ever had, and only the original cluster may acknowledge their writes.

use std::{cell::RefCell, time::Duration};

use prkdb::storage::disk::Disk as _;
use prkdb_client::{Client, ErrorCode, Get, Put};
use prkdb_documents::status::check_safe_to_stop;
use tokio::time::{sleep, timeout};

use crate::{
    chance, hosts,
    hosts::Hosts,
    log, operator,
    run::{Run, assert_soon, refuse_internal},
    scheduler, second_failure,
};

pub(crate) const SITUATIONS: [&str; 6] = [
    "emptied_and_removed",
    "copies",
    "full_clusters",
    "full_with_two_leaders",
    "safe_stops",
    "unsafe_stops",
];

/// The simulated time that all steps together may take.
const TIME_MAX: Duration = Duration::from_secs(400);
/// Longer than a node remembers a member's call if it has a cluster in use.
const SILENCE: Duration = Duration::from_secs(15);
/// The last disk may never fill, because two full nodes of three stop the writes.
const FILLING_TIME_MAX: Duration = Duration::from_secs(30);

pub(crate) async fn live(run: &Run) {
    run.hosts.configure(|host, config| {
        // The first node has no options that name its cluster.
        (config.peers, config.join) = (Vec::new(), (host > 1).then(|| hosts::address(1)));
        (config.catch_up_bytes, config.segment_bytes) = (None, 1 << 20);
        (config.checkpoint_bytes, config.shards) = (8 << 20, 2);
    });
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    operator::await_healthy(run).await;
    let cluster_id = run.hosts.client(None).await.status().await.unwrap().cluster_id;
    let acknowledged = RefCell::new(Vec::new());
    tokio::select! {
        ended = timeout(TIME_MAX, Box::pin(operate(run))) => ended.expect("waited in vain until the runbooks end"),
        () = Box::pin(write_everywhere(run, &cluster_id, &acknowledged)) => {}
    }
    let client = run.hosts.client(None).await;
    for key in acknowledged.take() {
        let read = client.get(Get::new("default", key.clone())).await.unwrap();
        assert!(read.value.is_some(), "the acknowledged key {key} is lost");
        run.count("puts");
    }
    second_failure::check(run).await;
}

async fn operate(run: &Run) {
    Box::pin(stop_nodes_while_it_is_safe(run)).await;
    // Only the first node can bootstrap a cluster, and the replacement of full nodes removes it.
    for step in chance::one_of(&[&[0, 1][..], &[1, 0], &[0, 2], &[1, 2], &[2, 1]]) {
        if chance::one_in(2) {
            let host = run.hosts.any();
            log::note(&format!("node {host} restarts"));
            run.hosts.kill(host, None);
            run.hosts.start(host, false);
            operator::await_healthy(run).await;
        }
        match step {
            0 => Box::pin(remove_emptied_node(run)).await,
            1 => Box::pin(start_copy(run)).await,
            _ => Box::pin(replace_full_nodes(run)).await,
        }
        operator::await_healthy(run).await;
    }
}

/// Writes to each host in turn, as a client does that lists that address first. Never returns.
async fn write_everywhere(run: &Run, cluster_id: &[u8], acknowledged: &RefCell<Vec<String>>) {
    for round in 0.. {
        for host in 1..run.hosts.next_number() {
            sleep(chance::millis(100..600)).await;
            let Some(client) = Hosts::try_client_of(host).await else { continue };
            let Ok(status) = client.status().await else { continue };
            let key = format!("{round}-{host}");
            match client.put(Put::new("default", key.clone(), "value")).await {
                Ok(_) => {
                    assert_eq!(
                        *status.cluster_id, *cluster_id,
                        "a second cluster has acknowledged a write at node {host}"
                    );
                    acknowledged.borrow_mut().push(key);
                }
                Err(error) => refuse_internal(&error),
            }
        }
    }
}

/// Stops each node for which `status --safe-to-stop` succeeds. Every shard must stay writable.
async fn stop_nodes_while_it_is_safe(run: &Run) {
    let client = run.hosts.client(None).await;
    client.ensure_collection("spread", 2).await.unwrap();
    let mut stopped = Vec::new();
    for _ in 0..3 {
        let host = run.hosts.any();
        let shards = client.list_voters().await.unwrap();
        if stopped.contains(&host) || check_safe_to_stop(&shards, &[], &[host.into()]).is_err() {
            run.count_up("unsafe_stops", usize::from(!stopped.contains(&host)));
            continue;
        }
        log::note(&format!("node {host} is safe to stop, and stops"));
        run.hosts.kill(host, None);
        stopped.push(host);
        run.count("safe_stops");
        assert_soon("a shard is not writable after a safe stop", async || {
            let mut is_writable =
                client.ensure_collection(&format!("after-{host}"), 1).await.is_ok();
            for key in 0..10 {
                is_writable &=
                    client.put(Put::new("spread", key.to_string(), "value")).await.is_ok();
            }
            is_writable
        })
        .await;
    }
    stopped.into_iter().for_each(|host| run.hosts.start(host, false));
    operator::await_healthy(run).await;
}

/// Starts a new node, and waits until it votes in every shard.
async fn add_voter(run: &Run, beside: u8) {
    let host = run.hosts.add_node(Some(hosts::address(beside)));
    log::note(&format!("the operator starts node {host} with --join"));
    assert_soon("a new node does not become a voter", async || {
        let shards = run.hosts.client(None).await.list_shards().await.unwrap_or_default();
        let voters = shards.iter().flat_map(|shard| &shard.replicas).filter(|it| it.is_voter);
        !shards.is_empty() && voters.filter(|it| it.node == u64::from(host)).count() == shards.len()
    })
    .await;
}

/// Runs `member remove`, and repeats it while the leaderships change.
async fn remove(run: &Run, host: u8) {
    run.hosts.retire(host);
    assert_soon("a node cannot be removed", async || {
        log::note(&format!("the operator runs: member remove {host}"));
        let client = run.hosts.client(Some(Duration::from_secs(15))).await;
        let Err(error) = client.remove_member(host.into(), false).await else { return true };
        log::note(&format!("the operator is told: {error}"));
        error.code() == ErrorCode::NodeNotFound
    })
    .await;
}

/// The first node restarts with a new disk, and waits. The operator adds another node, and removes the first.
async fn remove_emptied_node(run: &Run) {
    log::note("node 1 restarts with an empty disk");
    run.hosts.kill(1, None);
    sleep(chance::millis(3000..8000)).await;
    run.hosts.wipe(1);
    run.hosts.retire(1);
    sleep(chance::millis(1000..5000)).await;
    if chance::one_in(2) {
        add_voter(run, 2).await;
        remove(run, 1).await;
    } else {
        remove(run, 1).await;
        add_voter(run, 2).await;
    }
    sleep(SILENCE).await;
    run.count("emptied_and_removed");
}

/// The operator starts a copy of a member's directory at another address, while that member runs.
async fn start_copy(run: &Run) {
    let client = run.hosts.client(None).await;
    let mut original = run.hosts.any();
    if chance::one_in(2) {
        original = run.hosts.add_standby();
        sleep(Duration::from_secs(1)).await;
        client.start_replication(&hosts::address(original), false).await.unwrap();
        operator::await_healthy(run).await;
    }
    run.hosts.kill(original, None);
    let disk = run.hosts.disk(original).clone_image();
    // The address in the copy's own log is then outdated, so only the leader can refuse the copy.
    if run.hosts.is_standby(original) && chance::one_in(2) {
        run.hosts.change_address(original);
    } else {
        run.hosts.start(original, false);
    }
    operator::await_healthy(run).await;
    let copy = run.hosts.add_copy(original, disk);
    log::note(&format!("node {copy} starts on a copy of the directory of node {original}"));
    assert_soon("a copy runs beside its original", async || run.hosts.end_of(copy).is_some()).await;
    assert_eq!(run.hosts.end_of(original), None, "the original has exited");
    let members = client.list_members().await.unwrap();
    assert!(members.iter().all(|it| it.address != hosts::address(copy)), "a copy runs as a member");
    run.count("copies");
}

async fn leaders(client: &Client) -> Vec<u64> {
    client.list_shards().await.unwrap().iter().map(|shard| shard.leader).collect()
}

/// Every disk becomes full. The operator adds larger nodes, and removes the full ones.
async fn replace_full_nodes(run: &Run) {
    let client = run.hosts.client(None).await;
    client.ensure_collection("large", 2).await.unwrap();
    client.rebalance(false).await.unwrap();
    assert_soon("the leaders are not spread", async || {
        let leaders = leaders(&client).await;
        leaders[1] != leaders[2]
    })
    .await;
    let mut old = run.hosts.all();
    old.retain(|host| !run.hosts.is_standby(*host));
    log::note(&format!("the disks of nodes {old:?} fill"));
    let spare_bytes = chance::one_of(&[2, 3, 5]) << 20;
    for host in &old {
        let disk = run.hosts.disk(*host);
        let space = disk.space(&hosts::data_dir()).unwrap();
        disk.set_capacity(Some(space.total - space.free + spare_bytes));
    }
    let writer = run.hosts.client(Some(Duration::from_secs(5))).await;
    let began = scheduler::now();
    for key in 0.. {
        let written = writer.put(Put::new("large", key.to_string(), vec![7; 200_000])).await;
        let members = client.list_members().await.unwrap();
        let are_full = members.iter().all(|it| it.disk_is_full || it.is_standby);
        if written.is_err() && (are_full || scheduler::now() > began + FILLING_TIME_MAX) {
            // The cluster needs a node with free space until the full ones have left.
            old.sort_by_key(|host| {
                !members.iter().any(|it| it.node == u64::from(*host) && it.disk_is_full)
            });
            break;
        }
    }
    sleep(chance::millis(0..12_000)).await;
    // The node that has become full last leads every shard. After a pause of that node, each shard has its own election.
    for _ in 0..4 {
        let leaders = leaders(&client).await;
        if leaders.iter().any(|it| *it != leaders[0]) {
            run.count("full_with_two_leaders");
            break;
        }
        log::note(&format!("node {} freezes", leaders[0]));
        run.hosts.freeze(leaders[0].try_into().unwrap(), Duration::from_secs(4));
        sleep(Duration::from_secs(6)).await;
    }
    for _ in 0..2 {
        add_voter(run, old[0]).await;
    }
    for host in old {
        remove(run, host).await;
    }
    add_voter(run, run.hosts.next_number() - 1).await;
    run.count("full_clusters");
}
