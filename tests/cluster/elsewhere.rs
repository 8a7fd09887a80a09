//! Any node answers for any shard. With one replica of each shard, most of a collection is on other nodes.

use std::{collections::BTreeMap, fs};

use prkdb_proto::v1::{self, kv_client::KvClient};
use prkdb_testkit::{wait_until, wait_until_async};
use serde_json::Value;

use crate::{
    nodes::Cluster,
    shell::{Follower, WITH_USERS, text},
};

const ALL: [usize; 3] = [0, 1, 2];

/// Starts three nodes with users, of which each has one of three data shards.
fn apart() -> Cluster {
    let mut cluster = Cluster::new(3).with(&WITH_USERS);
    cluster.must(0, "auth init");
    cluster.start_again(&ALL);
    cluster.insist(0, "rebalance --replicas 1 --shards 3");
    cluster.await_placed(&ALL);
    assert_eq!(ALL.map(|node| cluster.stored(node).len()), [1; 3]);
    cluster
}

/// Stores keys in `default`; more than fit into one page of a scan.
fn load(cluster: &Cluster, value: &str) -> BTreeMap<String, String> {
    let pairs: BTreeMap<_, _> =
        (0..3500).map(|number| (format!("k{number:04}"), format!("{value}{number}"))).collect();
    let lines: Vec<String> = pairs.iter().map(|(key, value)| format!("{key},{value}\n")).collect();
    fs::write(cluster.home().join("pairs"), lines.concat()).unwrap();
    cluster.must(1, "batch-put pairs --format delimited --separator ,");
    pairs
}

fn column(rows: &[Value], name: &str) -> Vec<String> {
    rows.iter().map(|row| row[name].as_str().unwrap().to_owned()).collect()
}

#[test]
fn keys_are_read_and_watched_through_every_node() {
    let cluster = apart();
    let pairs = load(&cluster, "old");
    let keys: Vec<String> = pairs.keys().cloned().collect();
    for node in ALL {
        let scanned = cluster.rows(node, "scan");
        assert_eq!(column(&scanned, "key"), keys);
        assert!(column(&scanned, "value").iter().eq(pairs.values()));
        assert_eq!(
            column(&cluster.rows(node, "scan k00 --reverse --limit 3"), "key"),
            ["k0099", "k0098", "k0097"]
        );
        assert_eq!(cluster.must(node, "scan k1 --count"), "1000");
        let several = cluster.rows(node, "get k0007 k0003 k0005 k0001 k0002 --consistency stale");
        assert_eq!(column(&several, "value"), ["old7", "old3", "old5", "old1", "old2"]);
        assert_eq!(cluster.rows(node, "collection list")[0]["keys"], 3500);
    }

    // A watch goes on at another node from the middle of its initial keys.
    let initial = cluster.rows(0, "watch --initial --exit-at-end");
    assert_eq!(column(&initial, "key"), keys);
    let tokens = column(&initial, "token");
    cluster.must(2, "put k3000 new");
    cluster.must(2, "delete k0001");
    let rest =
        cluster.rows(1, &format!("watch --exit-at-end --prev-value --from {}", tokens[1999]));
    let (unchanged, changes) = rest.split_at(1499);
    assert!(column(unchanged, "key").iter().eq(keys[2000..].iter().filter(|key| *key != "k3000")));
    let mut replaced = column(changes, "prev_value");
    replaced.sort();
    assert_eq!(replaced, ["old1", "old3000"]);
    let last = column(&rest, "token").pop().unwrap();
    assert_eq!(cluster.must(2, &format!("watch --exit-at-end --from {last} -o ndjson")), "");

    // The nodes that have the shards check the caller's rights, and go on checking them.
    let token = cluster.must(0, "user create shop --role reader:default");
    let mut watch = Follower::start(
        cluster.line(0, &format!("watch --from {last}")).env("PRKDB_TOKEN", &token),
    );
    for key in ["a", "b", "c", "d", "e", "f"] {
        cluster.must(1, &format!("put {key} value-of-{key}"));
        watch.wait_for(&format!("value-of-{key}"));
    }
    cluster.must(0, "user drop shop --yes");
    assert_eq!(watch.end().0, Some(6));
}

#[test]
fn streams_groups_and_backups_cover_all_nodes() {
    let mut cluster = apart();
    let pairs = load(&cluster, "old");
    cluster.must(0, "collection create events --partitions 6 --no-index");
    let lines: Vec<String> = (0..60).map(|number| format!("e{number}\n")).collect();
    let follower = Follower::start(&mut cluster.line(2, "consume events"));
    for node in ALL {
        cluster.append(node, "events", &lines.concat());
        assert_eq!(cluster.rows(node, "consume events --exit-at-end").len(), 60 * (node + 1));
        assert_eq!(cluster.rows(node, "consume default --exit-at-end").len(), 3500);
        cluster.must(
            node,
            &format!("consume default --group g{node} --commit-on-write --exit-at-end"),
        );
        cluster.must(node, &format!("consumer wait g{node} --state empty"));
    }
    follower.wait_for("e59");

    load(&cluster, "new");
    let lag = |node, group| -> u64 {
        cluster
            .rows(node, &format!("consumer lag {group}"))
            .iter()
            .map(|row| row["lag"].as_u64().unwrap())
            .sum()
    };
    assert_eq!(column(&cluster.rows(1, "consumer list"), "group"), ["g0", "g1", "g2"]);
    assert_eq!(ALL.map(|node| lag(node, "g0")), [3500; 3]);
    wait_until("the coordinator's metric has the lag of all shards", || {
        let page = |node| cluster.must(node, "metrics --match prkdb_group_lag -o prometheus");
        ALL.into_iter().any(|node| page(node).contains("prkdb_group_lag{group=\"g0\"} 3500"))
    });
    cluster.must(1, "reset-offset g1 --topic default --to-datetime 2001-01-01T00:00:00Z --yes");
    cluster.must(2, "reset-offset g2 --topic default --to-group g1 --yes");
    assert_eq!([lag(0, "g1"), lag(0, "g2")], [7000; 2]);
    cluster.must(1, "collection truncate events --before latest --drop-unread --yes");
    assert_eq!(cluster.rows(0, "consume events --exit-at-end").len(), 0);

    cluster.must(2, "backup create whole");
    cluster.must(2, "backup create stale --consistency stale");
    // Without one of the shards there is no backup, and no scan that silently lacks keys.
    cluster.kill(&[2]);
    for line in [
        &["backup", "create", "short"][..],
        &["scan", "--count"],
        &["collection", "describe", "default"],
    ] {
        let refused = cluster
            .client(0, line)
            .args(["--timeout", "3s"])
            .current_dir(cluster.home())
            .output()
            .unwrap();
        assert!(!refused.status.success(), "{line:?}: {}", text(&refused));
    }
    cluster.await_reason(0, "leaderless_shard", "has no leader");
    cluster.must(0, &format!("wal verify --data-dir {}", cluster.data(2).display()));

    cluster.kill(&[0, 1]);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.must(0, &format!("backup restore whole --data-dir {}", cluster.data(0).display()));
    cluster.start_alone(0, &[]);
    assert!(column(&cluster.rows(0, "scan"), "key").iter().eq(pairs.keys()));
    assert_eq!(cluster.must(0, "get k3499"), "new3499");
    let lags = cluster.rows(0, "consumer lag g0");
    assert_eq!(lags.iter().map(|row| row["lag"].as_u64().unwrap()).sum::<u64>(), 3500);
    assert!(cluster.shards(0).iter().all(|shard| shard.state == "ok" && shard.nodes == [0].into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plain_grpc_client_writes_and_reads_through_any_node() {
    let cluster = apart();
    for (node, address) in cluster.addresses.iter().enumerate() {
        let mut kv = KvClient::connect(format!("http://{address}")).await.unwrap();
        for number in 0..12 {
            let (collection, key) =
                ("default".to_owned(), bytes::Bytes::from(format!("k{number}")));
            let value = bytes::Bytes::from(format!("of node {node}"));
            let put = v1::PutRequest {
                collection: collection.clone(),
                key: key.clone(),
                value: value.clone(),
                ..Default::default()
            };
            // It never follows a refusal to another node. A leader may be missing for a moment.
            wait_until_async("the put is passed on", async || kv.put(put.clone()).await.is_ok())
                .await;
            let get = v1::GetRequest {
                collection: collection.clone(),
                key: key.clone(),
                ..Default::default()
            };
            let mut read = async || {
                Some(kv.get(get.clone()).await.ok()?.into_inner().found.map(|it| it.value))
            };
            wait_until_async("the get is passed on", async || {
                read().await == Some(Some(value.clone()))
            })
            .await;
            let delete = v1::DeleteRequest { collection, key, ..Default::default() };
            wait_until_async("the delete is passed on", async || {
                kv.delete(delete.clone()).await.is_ok()
            })
            .await;
        }
    }
    assert_eq!(cluster.must(0, "scan --count"), "0");
}
