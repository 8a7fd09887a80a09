//! `prkdb watch` while leaders are killed, and while it is frozen, stopped and resumed.
//!
//! `PRKDB_WATCH_ROUNDS=100` makes 100,000 changes.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write as _,
};

use prkdb_client::{Delete, ErrorCode, Put, Scan, Transport};
use prkdb_testkit::{Process, TIME_LIMIT, wait_until_async};
use serde::Deserialize;
use tokio::{task::JoinSet, time::timeout};
use tokio_stream::StreamExt as _;

use crate::{clients::client_of, nodes::Cluster};

const KEYS: usize = 1000;

#[derive(Deserialize)]
struct Line {
    key: String,
    value: Option<String>,
    version: u64,
    token: String,
}

/// Starts a process that appends events to a file.
fn watch(cluster: &Cluster, from: &str) -> Process {
    let file = File::options().create(true).append(true).open(cluster.home().join("events"));
    let mut command = cluster.client(0, &["watch", "user:", "-o", "ndjson", "--from", from]);
    Process::spawn(command.stdout(file.unwrap()))
}

/// Waits until the file has so many lines, and returns all.
async fn lines(cluster: &Cluster, count: usize) -> Vec<Line> {
    let mut text = String::new();
    wait_until_async("the watch has printed the events", async || {
        text = fs::read_to_string(cluster.home().join("events")).unwrap();
        text.ends_with('\n') && text.lines().count() >= count
    })
    .await;
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_has_every_change_once_and_in_order() {
    let rounds = std::env::var("PRKDB_WATCH_ROUNDS").map_or(7, |rounds| rounds.parse().unwrap());
    let mut cluster = Cluster::start_for_failovers(3);
    let client = client_of(&cluster.addresses, Transport::default(), u32::MAX).await;
    let mut watcher = watch(&cluster, client.watch("user:").await.unwrap().token());
    let mut written: BTreeMap<String, Vec<(u64, Option<String>)>> = BTreeMap::new();
    for round in 0..rounds {
        let mut writes = JoinSet::new();
        for number in 0..KEYS {
            let (client, key) = (client.clone(), format!("user:{number}"));
            let value = (round == 0 || (number + round) % 9 != 0).then(|| round.to_string());
            writes.spawn(async move {
                let done = match value.clone() {
                    Some(value) => client.put(Put::new("default", key.clone(), value)).await,
                    None => client.delete(Delete::new("default", key.clone())).await,
                };
                (key, (done.unwrap().offset, value))
            });
        }
        // The faults strike while the writes of the round are under way.
        match (round % (rounds / 7) == 0).then_some(round / (rounds / 7)) {
            Some(0) => drop(lines(&cluster, 1).await),
            Some(1 | 3 | 5) => {
                let leader = cluster.leader_among(&[0, 1, 2]).await;
                cluster.kill(&[leader]);
                cluster.start_again(&[leader]);
            }
            Some(2) => watcher.signal("STOP"),
            Some(4) => watcher.signal("CONT"),
            Some(6) => {
                lines(&cluster, round * KEYS).await;
                watcher.signal("TERM");
                assert_eq!(watcher.wait(), Some(143));
                watcher = watch(&cluster, &lines(&cluster, 1).await.last().unwrap().token);
            }
            _ => {}
        }
        for (key, change) in timeout(TIME_LIMIT, writes.join_all()).await.unwrap() {
            written.entry(key).or_default().push(change);
        }
    }
    let mut seen: BTreeMap<String, Vec<(u64, Option<String>)>> = BTreeMap::new();
    for line in lines(&cluster, rounds * KEYS).await {
        seen.entry(line.key).or_default().push((line.version, line.value));
    }
    for (key, changes) in &written {
        assert_eq!(seen.get(key), Some(changes), "{key}");
    }
    let mut scan = client.scan(Scan::new("default")).await.unwrap();
    for (key, mut changes) in seen {
        if let Some((_, Some(value))) = changes.pop() {
            let row = scan.next_row().await.unwrap().unwrap();
            assert_eq!((row.key, row.value), (key.into(), value.into()));
        }
    }
    assert!(scan.next_row().await.unwrap().is_none());
    writeln!(std::io::stdout(), "{} events equal the writes and a scan", rounds * KEYS).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_leaves_a_frozen_node_and_ends_with_its_collection() {
    let cluster = Cluster::start_for_failovers(3);
    let frozen = cluster.leader_among(&[0, 1, 2]).await;
    let client = client_of(&cluster.addresses, Transport::default(), u32::MAX).await;
    let mut stream = client.watch(b"user:").await.unwrap();
    cluster.signal(frozen, "STOP");
    let watching = async {
        client.put(Put::new("default", "user:1", "Ada")).await.unwrap();
        let event = stream.next().await.unwrap().unwrap();
        assert_eq!((event.event_type, event.value), (0, "Ada".into()));
        client.drop_collection("default").await.unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap_err().code(), ErrorCode::CollectionNotFound);
        assert!(stream.next().await.is_none());
    };
    timeout(TIME_LIMIT, Box::pin(watching)).await.unwrap();
}
