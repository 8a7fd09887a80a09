//! `batch-put --sync` while the leader is killed, and when the command is interrupted and repeated.

use std::{
    collections::BTreeMap,
    fs::{self, File},
};

use prkdb_client::{Transport, Watch};
use prkdb_testkit::{Process, wait_until_async};
use serde::Deserialize;

use crate::{clients::client_of, nodes::Cluster};

const KEYS: usize = 3000;
/// A write that follows the load. It shows that the watcher has received all earlier changes of the one partition.
const LAST_KEY: &str = "last";

#[derive(Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Change {
    key: String,
    value: Option<String>,
}

fn text(pairs: &BTreeMap<String, String>) -> String {
    pairs.iter().flat_map(|(key, value)| [key, ",", value, "\n"]).collect()
}

/// Waits until the changes that the watcher has printed meet a condition.
async fn watched(cluster: &Cluster, holds: impl Fn(&[Change]) -> bool) -> Vec<Change> {
    let mut changes = Vec::new();
    wait_until_async("the watcher has printed the changes", async || {
        let text = fs::read_to_string(cluster.home().join("events")).unwrap();
        let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        changes = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
        holds(&changes)
    })
    .await;
    changes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watcher_sees_each_change_of_a_sync_once_despite_a_failover_and_an_interruption() {
    let pair = |number: usize, value: &str| (format!("k{number:04}"), value.to_owned());
    let old: BTreeMap<_, _> = (0..KEYS).map(|it| pair(it, "old")).collect();
    let new: BTreeMap<_, _> = (KEYS / 10..KEYS + KEYS / 3)
        .map(|it| pair(it, if it % 3 == 0 { "old" } else { "new" }))
        .collect();
    let puts = new.iter().filter(|(key, value)| old.get(*key) != Some(value));
    let mut expected: Vec<_> =
        puts.map(|(key, value)| Change { key: key.clone(), value: Some(value.clone()) }).collect();
    expected.extend(
        old.keys()
            .filter(|key| !new.contains_key(*key))
            .map(|key| Change { key: key.clone(), value: None }),
    );

    let mut cluster = Cluster::start_for_failovers(3);
    cluster.must(0, "collection create c --partitions 1");
    cluster.put_all(0, "c", &text(&old));
    fs::write(cluster.home().join("new"), text(&new)).unwrap();
    let client = client_of(&cluster.addresses, Transport::default(), u32::MAX).await;
    let token = client.watch(Watch::new("c", "")).await.unwrap().token().to_owned();
    let servers = cluster.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let events = File::create(cluster.home().join("events")).unwrap();
    let _watcher = Process::spawn(
        cluster
            .line(0, &format!("watch -s {servers} -c c -o ndjson --from {token}"))
            .stdout(events),
    );

    // At this rate, the load would take longer than any wait of the test.
    let sync = format!("batch-put -s {servers} -c c new --sync --max-delete 10% --max-update 100%");
    let mut load = Process::spawn(&mut cluster.line(0, &format!("{sync} --rate 10/s")));
    watched(&cluster, |changes| changes.len() >= 5).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    cluster.kill(&[leader]);
    let survivor = (leader + 1) % 3;
    let mut before = 0;
    wait_until_async("a new leader serves the log", async || {
        let log = cluster.line(survivor, "consume c --exit-at-end -f x").output().unwrap();
        before = log.stdout.len().saturating_sub(KEYS);
        log.status.success()
    })
    .await;
    // The load continues under the new leader.
    watched(&cluster, |changes| changes.len() > before + 5).await;
    load.signal("TERM");
    let (code, stderr) = load.wait_with_stderr();
    assert_eq!(code, Some(143), "{stderr}");
    cluster.start_again(&[leader]);

    // A write of the interrupted load may still arrive, or another election may outlast the retries.
    wait_until_async("a repetition succeeds", async || {
        let output = cluster.line(0, &sync).output().unwrap();
        assert!(matches!(output.status.code(), Some(0 | 4 | 5 | 7 | 8)), "{output:?}");
        output.status.success()
    })
    .await;
    assert_eq!(cluster.keys(survivor, "c"), text(&new).trim_end().replace('\n', " "));
    cluster.must(survivor, &format!("put -c c {LAST_KEY} 1"));
    let mut seen =
        watched(&cluster, |changes| changes.last().is_some_and(|it| it.key == LAST_KEY)).await;
    seen.pop();
    assert!(seen.is_sorted_by_key(|change| change.value.is_none()), "a deletion precedes a put");
    seen.sort();
    expected.sort();
    assert_eq!(seen, expected);
}
