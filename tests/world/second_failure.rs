//! A second failure after a repair, a recovery or a change of members.
//!
//! Leftover state on one disk stays hidden while the other nodes form a quorum, and often has an effect only at the next start.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use prkdb::storage::disk::{
    Disk as _,
    sim::{Loss, SimDisk},
};
use prkdb_client::{Client, ClientError, Get, Put};
use tokio::time::{sleep, timeout};

use crate::{
    chance, hosts, log, network,
    outage::{PROBES, create_probes},
    run::{HEALING_TIME_MAX, Run, refuse_internal},
    scheduler,
};

/// The files that limit a replica, or a data directory, until some step has ended. `RECOVERY` and `FENCE` are permanent.
const MARKERS: [&str; 5] = ["FILLING", "RETIRED", "CUT_TAIL", "TRUNCATED", "RESTORED"];
/// The name of an injected bug that needs no switch in the nodes.
pub(crate) const MARKER_STAYS: &str = "MarkerStays";
/// How long the cluster has to remove its markers, and to accept writes after the restart.
const TIME_MAX: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the markers on a disk, and the replicas whose deletion has not ended.
fn leftovers(disk: &SimDisk) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for name in disk.list(&hosts::data_dir()).unwrap() {
        let path = hosts::data_dir().join(&name);
        let name = name.to_str().unwrap();
        if name.starts_with("shard-") {
            let markers = MARKERS.iter().map(|marker| path.join(marker));
            found.extend(markers.filter(|marker| disk.exists(marker).unwrap()));
        } else if name.starts_with("removed-") || MARKERS.contains(&name) {
            found.push(path);
        }
    }
    found
}

/// Waits until no member of a healthy cluster has a temporary file.
pub(crate) async fn await_no_markers(run: &Run) {
    let deadline = scheduler::now() + TIME_MAX;
    for host in run.hosts.all() {
        loop {
            let found = run.hosts.read_disk(host, leftovers);
            if found.is_empty() {
                break;
            }
            assert!(scheduler::now() < deadline, "node {host} keeps temporary files: {found:?}");
            sleep(PAUSE).await;
        }
    }
}

/// Returns the voters of each shard, once they have stopped changing.
async fn stable_voters(client: &Client) -> Vec<Vec<u64>> {
    let mut last = Vec::new();
    loop {
        let shards = client.list_shards().await.unwrap();
        let voters: Vec<Vec<u64>> = shards
            .iter()
            .map(|shard| shard.replicas.iter().filter(|it| it.is_voter).map(|it| it.node).collect())
            .collect();
        if voters == last && shards.iter().all(|shard| shard.state == "ok") {
            return voters;
        }
        last = voters;
        sleep(PAUSE).await;
    }
}

/// Returns as many of the candidates as can be down while every shard keeps a quorum. It prefers the first candidates.
fn minority(candidates: &[u8], shards: &[Vec<u64>]) -> Vec<u8> {
    let mut down = Vec::new();
    for candidate in candidates {
        down.push(*candidate);
        let has_quorum = |voters: &Vec<u64>| {
            let lost = down.iter().filter(|host| voters.contains(&u64::from(**host))).count();
            lost * 2 < voters.len()
        };
        if !shards.iter().all(has_quorum) {
            down.pop();
        }
    }
    down
}

/// Reads the earlier writes, and writes to the catalogue and to the data shards. Returns whether every shard has a leader.
async fn probe(client: &Client, keys: &BTreeMap<u32, String>) -> Result<bool, ClientError> {
    for (shard, key) in keys {
        let found = client.get(Get::new(PROBES, key.clone())).await?.value;
        // An earlier attempt may have written the second value.
        let is_kept = found.is_some_and(|it| it.value == "before" || it.value == "after");
        assert!(is_kept, "shard {shard} has lost a write in the second failure");
        client.put(Put::new(PROBES, key.clone(), "after")).await?;
    }
    client.ensure_collection("after-second-failure", 1).await?;
    Ok(client.list_shards().await?.iter().all(|shard| shard.leader != 0))
}

async fn restart_without_minority(run: &Run) {
    let hosts = &run.hosts;
    let client = hosts.client(None).await;
    let keys = Box::pin(create_probes(&client)).await.unwrap();
    for key in keys.values() {
        client.put(Put::new(PROBES, key.clone(), "before")).await.unwrap();
    }
    // A node that has often restarted is the most likely to have been repaired, so the quorum should need it.
    let mut candidates = hosts.all();
    candidates.sort_by_cached_key(|host| (hosts.starts(*host), chance::below(100)));
    let down = minority(&candidates, &stable_voters(&client).await);
    log::note(&format!("a second failure: all nodes lose power, and restart except {down:?}"));
    for host in &candidates {
        hosts.kill(*host, Some(Loss::All));
        network::set_power(*host, true);
    }
    candidates.retain(|host| !down.contains(host));
    candidates.iter().for_each(|host| hosts.start(*host, false));

    let deadline = scheduler::now() + TIME_MAX;
    let client = hosts.client(Some(Duration::from_secs(5))).await;
    loop {
        let result = Box::pin(probe(&client, &keys)).await.inspect_err(refuse_internal);
        for host in &candidates {
            assert_eq!(hosts.end_of(*host), None, "node {host} exits after the second failure");
        }
        if matches!(result, Ok(true)) {
            break;
        }
        assert!(
            scheduler::now() < deadline,
            "the cluster does not work after a restart without nodes {down:?}: {result:?}"
        );
        sleep(PAUSE).await;
    }
    run.count("second_failures");
    run.count_up("nodes_down_in_second_failures", down.len());
}

/// Ends a run whose cluster is healthy: no temporary file is left, and after a power cut a bare quorum accepts writes.
/// The other nodes stay down.
pub(crate) async fn check(run: &Run) {
    if std::env::var("PRKDB_PLANTED_BUG").is_ok_and(|name| name == MARKER_STAYS) {
        let marker = hosts::data_dir().join("shard-0000000000/CUT_TAIL");
        run.hosts.disk(1).create(&marker).unwrap();
    }
    await_no_markers(run).await;
    let ended = timeout(HEALING_TIME_MAX, Box::pin(restart_without_minority(run))).await;
    assert!(ended.is_ok(), "waited in vain until the cluster works after the second failure");
}
