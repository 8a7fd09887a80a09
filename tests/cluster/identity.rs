//! An address is not an identity: nodes and clients stay in their cluster.

use std::fs;

use prkdb_client::{ErrorCode, Get, Put, Transport};
use prkdb_proto::{
    CLUSTER_HEADER,
    v1::{MetadataRequest, admin_client::AdminClient},
};
use prkdb_testkit::wait_until;

use crate::{clients::client_of, nodes::Cluster};

impl Cluster {
    fn lose_disk(&mut self, node: usize) {
        self.kill(&[node]);
        fs::remove_dir_all(self.data(node)).unwrap();
    }
}

#[test]
fn founders_that_a_member_calls_begin_no_cluster() {
    let mut cluster = Cluster::new(3);
    let [_, second, standby] = *cluster.addresses.as_slice() else { panic!("three nodes") };
    cluster.start_alone(0, &[]);
    cluster.start_alone(2, &["--standby"]);
    cluster.insist(0, &format!("replication add {standby} --wait"));
    cluster.lose_disk(0);
    cluster.spawn_alone(0, &["--peers", &format!("2={second}")]);
    let waits = || cluster.has_logged(0, "expects a member of its cluster");
    wait_until("the empty node names the standby", waits);
    let first = format!("1={}", cluster.addresses.first().unwrap());
    cluster.spawn_alone(1, &["--peers", &first]);
    wait_until("the other founder waits", || {
        cluster.has_logged(1, "waiting for node 1 to bootstrap")
    });
    cluster.kill(&[2]);
    wait_until("the calls have ended", || cluster.has_logged(0, "to create a separate cluster"));
    assert!(!cluster.data(0).exists());
    cluster.kill(&[0]);
    cluster.spawn_alone(0, &["--peers", &format!("2={second}")]);
    cluster.await_ready(0);
}

#[test]
fn status_names_another_cluster_at_the_address_of_a_member() {
    let mut cluster = Cluster::start(3);
    let mut other = Cluster::start(1);
    other.kill(&[0]);
    cluster.lose_disk(0);
    fs::rename(other.data(0), cluster.data(0)).unwrap();
    cluster.start_alone(0, &[]);
    wait_until("the node refuses clients", || cluster.has_logged(0, "and refuses clients"));
    cluster.await_reason(1, "another_cluster", "another cluster");
    cluster.says(1, 10, "status");
    cluster.await_reason(0, "another_cluster", "a second cluster");
    cluster.must(1, "put k v");
    // Retries would last until the deadline, and a late response to the last attempt would cause exit code 5.
    assert!(cluster.says(0, 4, "get k --retries 0").contains("expects a member of its cluster"));
}

#[test]
fn status_reports_a_member_whose_address_another_member_has_taken() {
    let mut cluster = Cluster::start(3);
    cluster.lose_disk(2);
    cluster.kill(&[1]);
    cluster.addresses.swap(1, 2);
    cluster.start_alone(1, &[]);
    cluster.await_reason(0, "duplicate_address", "node 3 has the same address as node 2");
    let status = cluster.status_document(0).unwrap();
    assert_eq!(status["nodes"][2]["health"], "down", "{status}");
    let mut reasons = status["reasons"].as_array().unwrap().iter();
    let hint = reasons.find_map(|it| it["hint"].as_str()?.split_once(" prkdb ")).unwrap().1;
    assert_eq!(hint, "member remove 3");
    let refusal = cluster.says(0, 4, "drain 3 --undo");
    assert!(refusal.contains("node 2 responds at the address of node 3"), "{refusal}");
    cluster.must(0, &format!("{hint} --yes"));
    cluster.await_healthy(0);
}

#[test]
fn replication_wait_does_not_count_a_standby_that_has_lost_its_disk() {
    let mut cluster = Cluster::new(2);
    let add = format!("replication add {} --wait", cluster.addresses[1]);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--standby"]);
    cluster.must(0, "put k v");
    cluster.insist(0, &add);
    cluster.lose_disk(1);
    cluster.start_alone(1, &["--standby"]);
    let waited = cluster.prkdb(0, &["replication", "wait", "--timeout", "1s"]);
    assert_eq!(waited.status.code(), Some(5), "{waited:?}");
    cluster.must(0, &add);
    assert_eq!(cluster.rows(0, "replication list").len(), 1);
    cluster.await_healthy(0);
    assert_eq!(cluster.must(1, "get k --consistency stale"), "v");
}

#[test]
fn the_hint_for_replacing_a_standby_keeps_it_a_standby() {
    let mut cluster = Cluster::new(3);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--standby"]);
    cluster.insist(0, &format!("replication add {} --wait", cluster.addresses[1]));
    cluster.lose_disk(1);
    cluster.addresses.swap(1, 2);
    cluster.start_alone(1, &["--standby"]);
    let add = format!("replication add {} --wait", cluster.addresses[1]);
    let refusal = cluster.says(0, 7, &add);
    assert!(refusal.contains("prkdb replication remove 2"), "{refusal}");
    cluster.must(0, "replication remove 2 --yes");
    cluster.insist(0, &add);
    assert_eq!(cluster.rows(0, "replication list").len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_stays_in_the_cluster_of_its_first_answer() {
    let mut cluster = Cluster::start(1);
    let mut clients = Vec::new();
    for transport in [Transport::Unary, Transport::default()] {
        let client = client_of(&cluster.addresses, transport, 10).await;
        client.put(Put::new("default", "k", "old")).await.unwrap();
        clients.push(client);
    }
    let address = tonic::transport::Channel::from_shared(format!(
        "http://{}",
        cluster.addresses.first().unwrap()
    ))
    .unwrap();
    let ask = async |request| AdminClient::new(address.connect_lazy()).metadata(request).await;
    let plain = || tonic::Request::new(MetadataRequest::default());
    let first = ask(plain()).await.unwrap().metadata().get(CLUSTER_HEADER).unwrap().clone();
    cluster.lose_disk(0);
    cluster.start_again(&[0]);
    for client in clients {
        let read = client.get(Get::new("default", "k")).await.unwrap_err();
        let written = client.put(Put::new("default", "k", "new")).await.unwrap_err();
        assert_eq!(
            [read.code(), written.code()],
            [ErrorCode::IdentityMismatch; 2],
            "{read}; {written}"
        );
    }
    cluster.says(0, 3, "get k");
    let mut named = plain();
    named.metadata_mut().insert(CLUSTER_HEADER, first);
    assert!(ask(named).await.unwrap_err().message().contains("another cluster"));
    ask(plain()).await.unwrap();
}

#[test]
fn two_members_exchange_their_addresses() {
    let mut cluster = Cluster::start(3);
    let [one, two, three] = *cluster.addresses.as_slice() else { panic!("three nodes") };
    cluster.must(0, "put k v");
    cluster.kill(&[1, 2]);
    cluster.addresses.swap(1, 2);
    cluster.spawn_alone(1, &["--peers", &format!("1={one},3={three}")]);
    cluster.spawn_alone(2, &["--peers", &format!("1={one},2={two}")]);
    for node in [1, 2] {
        cluster.await_ready(node);
        assert_eq!(cluster.must(node, "get k"), "v");
    }
}

#[test]
fn empty_nodes_join_a_restored_one_that_starts_last() {
    let (old, mut cluster) = (Cluster::start(1), Cluster::new(3));
    old.must(0, "put k v");
    old.must(0, "backup create nightly");
    cluster.spawn(0, &[]);
    cluster.spawn(2, &[]);
    old.must(
        0,
        &format!("backup restore nightly --node-id 2 --data-dir {}", cluster.data(1).display()),
    );
    wait_until("the first node waits", || cluster.has_logged(0, "waiting for node 2"));
    cluster.start_again(&[1]);
    cluster.await_ready(0);
    assert_eq!(cluster.must(0, "get k"), "v");
}
