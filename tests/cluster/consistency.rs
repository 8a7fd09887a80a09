//! What all replicas of a cluster have, and that a read from the past would be noticed.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_client::{ClientConfig, PrkDbClient, Scan, Transport};
use prkdb_testkit::wait_until_async;

use crate::{
    calls::Calls,
    clients::client_of,
    history::{Did, History},
    ledger::COLLECTION,
    nodes::Cluster,
};

/// Everything that one replica has: keys with their partition, offset and value.
async fn rows(cluster: &Cluster, node: usize) -> BTreeMap<Bytes, (u32, u64, Bytes)> {
    let address = *cluster.addresses.get(node).unwrap();
    let client = client_of(&[address], Transport::Unary, u32::MAX).await;
    let mut found = BTreeMap::new();
    let mut rows = client.scan(Scan::new(COLLECTION)).await.unwrap();
    while let Some(row) = rows.next_row().await.unwrap() {
        found.insert(row.key, (row.partition, row.version, row.value));
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_are_equal_at_one_index() {
    let mut cluster = Cluster::start_for_failovers(3);
    let calls = Calls::start(&cluster.addresses).await;
    for killed in 0..3 {
        calls.pause().await;
        cluster.kill(&[killed]);
        calls.pause().await;
        tokio::task::block_in_place(|| cluster.start_again(&[killed]));
    }
    calls.end().await;
    let first = rows(&cluster, 0).await;
    assert!(!first.is_empty());
    for node in [1, 2] {
        assert!(rows(&cluster, node).await == first, "nodes 1 and {} differ", node + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn planted_reads_of_a_leader_that_was_replaced_are_caught() {
    let cluster = Cluster::with_wires(3).await;
    let old = cluster.leader_among(&[0, 1, 2]).await;
    let others = [(old + 1) % 3, (old + 2) % 3];
    let client = async |node: usize| {
        let address = cluster.addresses.get(node).unwrap().to_string();
        PrkDbClient::with_config(vec![address], ClientConfig::default()).await.unwrap()
    };
    // A client moves to another node if a write meets an election, so `at_old` only reads.
    let (at_old, elsewhere) = (client(old).await, client(others[0]).await);
    let history = History::default();
    let put = async |client: &PrkDbClient, value: u64| {
        let begun = history.begin();
        client.put("k", value.to_string()).await.unwrap();
        history.answered("k", begun, Did::Put(value));
    };
    put(&elsewhere, 1).await;
    wait_until_async("the node has the first value", async || {
        at_old.get_local("k").await.is_ok_and(|value| value.is_some())
    })
    .await;
    cluster.wires().cut(others.into_iter().flat_map(|other| [(old, other), (other, old)]));
    put(&elsewhere, 2).await;
    history.check().unwrap();
    // The defect: it answers what it has, and nobody has confirmed that it leads.
    let begun = history.begin();
    let found = at_old.get_local("k").await.unwrap();
    assert_eq!(found.as_deref(), Some(&b"1"[..]));
    history.answered("k", begun, Did::Got(Some(1)));
    assert!(history.check().is_err(), "the check must see the defect");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_has_missed_a_write_reads_it() {
    let cluster = Cluster::start(3);
    for level in ["linearizable", "follower"] {
        let leader = cluster.leader_among(&[0, 1, 2]).await;
        let behind = (leader + 1) % 3;
        cluster.signal(behind, "STOP");
        cluster.put_all(leader, "default", &format!("k,{}\n", "x".repeat(10_000)).repeat(300));
        cluster.must(leader, &format!("put k {level}"));
        cluster.signal(behind, "CONT");
        let read = format!("scan --consistency {level} --columns value --no-headers");
        assert_eq!(cluster.must(behind, &read), level);
    }
}
