//! Shards that several nodes lead.

use std::{collections::BTreeMap, io::Write as _, sync::Arc, time::Instant};

use prkdb_client::{Isolation, Transport};
use prkdb_testkit::{TIME_LIMIT, speed_goal, wait_until};
use prkdb_types::{PartitionTable, Partitioner};
use tokio::time::timeout;

use crate::{
    clients::client_of,
    ledger::{Ledger, find},
    nodes::{Cluster, refused_start},
    readers,
    writers::Writers,
};

const ALL: [usize; 3] = [0, 1, 2];
/// So often a leadership is handed over while a client writes.
const HANDOVERS: usize = 50;

/// Returns the node that leads each shard, counted from 0; `None` while one has no leader.
pub(crate) fn leaders(cluster: &Cluster, node: usize) -> Option<BTreeMap<u32, usize>> {
    let list = ["shard", "list", "--columns", "shard,leader", "--no-headers"];
    let listed = cluster.prkdb(node, &list);
    let listed = String::from_utf8(listed.stdout).unwrap();
    let row = |line: &str| {
        let (shard, leader) = line.split_once('\t')?;
        Some((shard.parse().ok()?, leader.parse::<usize>().ok()?.checked_sub(1)?))
    };
    listed.lines().map(row).collect::<Option<BTreeMap<_, _>>>().filter(|shards| !shards.is_empty())
}

/// Runs a command that the cluster refuses (7) while a node is silent for a second or two, until it is accepted. Any
/// other failure fails the test. Returns its output.
#[track_caller]
fn once_accepted(cluster: &Cluster, node: usize, args: &[&str]) -> Vec<u8> {
    let mut printed = Vec::new();
    wait_until(&format!("{args:?} is not refused"), || {
        let output = cluster.prkdb(node, args);
        assert!(matches!(output.status.code(), Some(0 | 7)), "{args:?}: {output:?}");
        printed = output.stdout;
        output.status.success()
    });
    printed
}

/// Starts three nodes, of which each leads one of three data shards.
pub(crate) fn spread() -> Cluster {
    start_spread(Cluster::new(3))
}

/// As [`spread`], with short timeouts.
pub(crate) fn spread_for_failovers() -> Cluster {
    start_spread(Cluster::new(3).with_short_timeouts())
}

fn start_spread(cluster: Cluster) -> Cluster {
    let cluster = cluster.with(&["--segment-bytes", "1MiB", "--shards", "3"]).started();
    wait_until("each node leads a data shard", || {
        once_accepted(&cluster, 1, &["rebalance", "--wait"]);
        cluster.await_settled(&ALL);
        let shards = leaders(&cluster, 2).unwrap_or_default();
        let data: std::collections::BTreeSet<_> = (1..4).filter_map(|it| shards.get(&it)).collect();
        let again = once_accepted(&cluster, 0, &["rebalance", "--dry-run", "--no-headers"]);
        let is_spread = data.len() == 3 && again.is_empty();
        // With short timeouts, an election may have moved a leader again.
        assert!(is_spread || cluster.has_short_timeouts, "{shards:?}: {}", again.escape_ascii());
        is_spread
    });
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_kills_lose_nothing_where_every_node_leads() {
    let mut cluster = spread_for_failovers();
    let ledger = Arc::new(Ledger::new());
    let writers = Writers::start(&cluster.addresses, &ledger, false).await;
    let (addresses, home) = (cluster.addresses.clone(), cluster.home());
    let mut kills = 0;
    let disturb = async || {
        for _ in 0..5 {
            let killed = kills % 3;
            cluster.kill(&[killed]);
            timeout(TIME_LIMIT, ledger.wait_for(100)).await.expect("the others go on");
            tokio::task::block_in_place(|| cluster.start_again(&[killed]));
            kills += 1;
        }
    };
    readers::churn(&addresses, home, disturb).await;
    timeout(TIME_LIMIT, writers.finish()).await.expect("writers end");
    for address in &addresses {
        let one = client_of(&[*address], Transport::Unary, u32::MAX).await;
        ledger.judge(&find(&one).await).unwrap();
    }
    let figures =
        format!("{kills} kills, {} records acknowledged and kept\n", ledger.acked().len());
    std::io::stdout().write_all(figures.as_bytes()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_work_through_any_node() {
    let cluster = spread();
    for address in &cluster.addresses {
        let client = client_of(&[*address], Transport::Stream, u32::MAX).await;
        // One key for each shard.
        for key in ["a", "b", "c", "d", "e", "f"] {
            let added = client.run_transaction(Isolation::Serializable, async |mut tx| {
                let mut value = tx.get("default", key).await?.unwrap_or_default().to_vec();
                value.push(b'x');
                tx.put("default", key, value)
            });
            timeout(TIME_LIMIT, added).await.expect("it is committed").unwrap();
        }
    }
    for key in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(cluster.prkdb(0, &["get", key]).stdout, b"xxx\n", "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_writes_wait_for_an_election_and_rebalance_returns_the_shard() {
    let mut cluster = spread_for_failovers();
    let before = leaders(&cluster, 0).unwrap();
    let (witness, killed) = (before[&0], (before[&0] + 1) % 3);
    let (keys, file) = (["a", "b", "c", "d", "e", "f"], cluster.home().join("keys"));
    std::fs::write(&file, keys.map(|key| format!("{key},v\n")).concat()).unwrap();
    let load = ["batch-put", file.to_str().unwrap(), "--format", "delimited", "--retries", "1"];
    let client = &client_of(&[cluster.addresses[witness]], Transport::Stream, 1).await;
    // Twice: the second time, the shard would return by itself only after ten minutes.
    for _ in 0..2 {
        cluster.kill(&[killed]);
        let mut loading =
            cluster.client(witness, &load).args(["--timeout", "60s"]).spawn().unwrap();
        let transactions = keys.map(|key| {
            client.run_transaction(Isolation::Serializable, move |mut tx| async move {
                tx.get("default", key).await
            })
        });
        let read = timeout(TIME_LIMIT, futures_util::future::try_join_all(transactions)).await;
        assert!(loading.wait().unwrap().success());
        read.unwrap().unwrap();

        cluster.start_again(&[killed]);
        once_accepted(&cluster, witness, &["rebalance", "--wait", "2m"]);
        assert_eq!(leaders(&cluster, witness).unwrap(), before);
    }
}

#[test]
fn the_list_of_groups_names_the_coordinator_of_each() {
    let cluster = spread();
    for number in 0..12 {
        let group = format!("readers-{number}");
        let commit = ["reset-offset", &group, "--topic", "default", "--to-earliest"];
        let committed = cluster.prkdb(0, &[&commit[..], &["--allow-new", "--yes"]].concat());
        assert!(committed.status.success(), "{committed:?}");
    }
    let list = ["consumer", "list", "--columns", "coordinator", "--no-headers"];
    let listed = cluster.prkdb(1, &[&list[..], &["--timeout", "60s"]].concat());
    assert!(listed.status.success(), "{listed:?}");
    let listed = String::from_utf8(listed.stdout).unwrap();
    let coordinators: std::collections::BTreeSet<&str> = listed.lines().collect();
    let shards = cluster.must(0, "shard list --columns leader --no-headers");
    assert_eq!(listed.lines().count(), 12, "{listed}");
    assert_eq!(coordinators, shards.lines().skip(1).take(1).collect(), "the leader of shard 1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_returns_to_its_node_and_one_node_leads_all_again_if_asked() {
    let mut cluster = spread();
    let before = leaders(&cluster, 0).unwrap();
    let stopped = before[&3];
    let witness = (stopped + 1) % 3;
    cluster.signal(stopped, "TERM");
    assert_eq!(cluster.ended(stopped), Some(0));
    let has_leaders = || leaders(&cluster, witness).is_some_and(|now| now[&3] != stopped);
    wait_until("another node leads the shard", has_leaders);
    cluster.start_again(&[stopped]);
    // It is left in peace for half a minute first.
    wait_until("the shard returns", || {
        leaders(&cluster, witness).is_some_and(|now| now[&3] == stopped)
    });

    let moved = cluster.prkdb(witness, &["leader", "transfer", "--to", "2"]);
    assert!(moved.status.success(), "{moved:?}");
    assert_eq!(cluster.leader_among(&ALL).await, 1);
}

#[test]
fn stopping_node_transfers_its_data_shard_although_it_does_not_lead_the_metadata_shard() {
    let mut cluster = spread();
    let before = leaders(&cluster, 0).unwrap();
    let (witness, stopped) = (before[&0], (before[&0] + 1) % 3);
    let transfers = |cluster: &Cluster| cluster.count_logged(stopped, "leadership is handed over");
    let earlier = transfers(&cluster);
    cluster.signal(stopped, "TERM");
    assert_eq!(cluster.ended(stopped), Some(0));
    assert!(transfers(&cluster) > earlier, "the shard is left to an election");
    wait_until("the other nodes lead every shard", || {
        leaders(&cluster, witness).is_some_and(|now| now.values().all(|node| *node != stopped))
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_change_where_every_node_leads() {
    let mut cluster = Cluster::new(4).with(&["--segment-bytes", "1MiB", "--shards", "3"]);
    let first = cluster.addresses[0].to_string();
    cluster.start_alone(0, &[]);
    for node in [1, 2] {
        cluster.start_alone(node, &["--join", &first]);
    }
    let done = |cluster: &Cluster, args: &[&str]| {
        let output = cluster.prkdb(1, args);
        assert!(output.status.success(), "{args:?}: {output:?}");
    };
    once_accepted(&cluster, 1, &["rebalance", "--wait"]);
    cluster.start_alone(3, &["--join", &first]);
    done(&cluster, &["member", "remove", "4", "--yes"]);
    assert_eq!(cluster.ended(3), Some(7));
    done(&cluster, &["put", "k", "v"]);
}

/// The leader of the metadata shard does not know how far the replicas of other shards are.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_is_refused_by_whoever_leads_the_shard() {
    let mut cluster = spread();
    let shards = leaders(&cluster, 0).unwrap();
    let table = PartitionTable::shared(Partitioner::Ring, 3);
    // Partition N lies in shard N + 1; one that neither this node nor the metadata shard's leader leads.
    let metadata = shards[&0];
    let shard = (1..4).find(|shard| shards[shard] != metadata).unwrap();
    let node = ALL.into_iter().find(|node| ![metadata, shards[&shard]].contains(node)).unwrap();
    let mut keys = (0u32..).map(|number| number.to_string());
    let key = keys.find(|key| table.partition(key.as_bytes()) == shard - 1).unwrap();

    let has_no_lag = |cluster: &Cluster, shard: u32| {
        let shard = shard.to_string();
        let lags = ["shard", "describe", &shard, "--columns", "lag", "--no-headers"];
        cluster.prkdb(metadata, &lags).stdout == b"0\n0\n0\n"
    };
    // An election appends an entry, which would make the copy old in the node's own shard too.
    once_accepted(&cluster, metadata, &["drain", &(node + 1).to_string()]);
    wait_until("every replica has every entry", || (0..4).all(|shard| has_no_lag(&cluster, shard)));
    let before = leaders(&cluster, metadata);
    cluster.kill(&[node]);
    let copy = cluster.home().join("copy");
    crate::repair::harm::copy(&cluster.data(node), &copy);
    cluster.start_again(&[node]);
    assert!(cluster.prkdb(node, &["put", &key, "acknowledged by two of three"]).status.success());
    // Its leader has heard that every replica has the write, and has told the others.
    wait_until("every replica has the write", || has_no_lag(&cluster, shard));
    cluster.kill(&[node]);
    std::fs::remove_dir_all(cluster.data(node)).unwrap();
    std::fs::rename(&copy, cluster.data(node)).unwrap();
    let (code, said) = refused_start(cluster.command(node).arg("--no-repair"));
    assert_eq!(code, Some(7), "{said}");
    assert!(said.contains("is an old copy"), "{said}");
    // A busy machine may have caused an election in another shard.
    let names_the_shard = said.contains(&format!("shard {shard} ends"));
    assert!(names_the_shard || leaders(&cluster, metadata) != before, "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_that_is_handed_over_is_a_short_pause() {
    let cluster = Cluster::start(3);
    let client = client_of(&cluster.addresses, Transport::Stream, u32::MAX).await;
    let mut pauses = Vec::new();
    for round in 1..=HANDOVERS {
        let to = (1 + round % 3).to_string();
        let mut transfer = cluster.client(round % 3, &["leader", "transfer", "--to", &to]);
        let moving = tokio::task::spawn_blocking(move || transfer.output().unwrap());
        // The last write begins after the handover, so that no write spans two of them.
        let (mut longest, mut has_moved) = (std::time::Duration::ZERO, false);
        while !has_moved {
            has_moved = moving.is_finished();
            let began = Instant::now();
            client.put(prkdb_client::Put::new("default", "k", "v")).await.unwrap();
            longest = longest.max(began.elapsed());
        }
        let moved = moving.await.unwrap();
        assert!(moved.status.success(), "{moved:?}");
        pauses.push(longest);
    }
    pauses.sort_unstable();
    let (half, most) = (pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
    let figures =
        format!("{HANDOVERS} handovers, longest write {half:?} (p50), {most:?} (largest)\n");
    std::io::stdout().write_all(figures.as_bytes()).unwrap();
    speed_goal("the longest write in a handover", most, std::time::Duration::from_secs(5));
}
