//! Every shard has a majority, so clients must not wait: broken links, and leaders that change.

use std::process::{Command, Stdio};

use prkdb_client::Transport;
use prkdb_testkit::{free_addresses, wait_until};
use prkdb_types::ErrorCode;
use tokio::task::block_in_place;

use crate::{
    clients::client_of,
    nodes::Cluster,
    shell::{Follower, text},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_node_that_reaches_both_ends_of_a_broken_link_leads() {
    let cluster = Cluster::new(3)
        .with(&["--segment-bytes", "1MiB", "--shards", "3"])
        .start_with_wires()
        .await;
    cluster.insist(0, "rebalance --wait");
    cluster.must(0, "collection create t --partitions 3");
    cluster.must(0, "put -c t k v");
    cluster.wires().cut([(0, 1), (1, 0)]);
    // The nodes may later connect past the wires, so the report must not wait for the commands below.
    let mut status = cluster.line(2, "status -o json");
    let reported = std::thread::spawn(move || {
        wait_until("status names the link", || {
            text(&status.output().unwrap())
                .contains("node 1 cannot reach node 2, although node 3 can")
        });
    });
    for node in 0..3 {
        assert_eq!(cluster.must(node, "scan -c t --columns value --no-headers"), "v");
        cluster.must(node, &format!("collection create u{node} --partitions 3"));
    }
    reported.join().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_leaves_a_leader_that_is_cut_off() {
    let cluster = Cluster::with_wires(3).await;
    cluster.must(0, "collection create t --partitions 1");
    cluster.append(0, "t", "before\n");
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let readers = ["consume t", "consume t --group g --commit-on-write"]
        .map(|line| Follower::start(&mut cluster.line(leader, line)));
    readers.iter().for_each(|reader| reader.wait_for("before"));
    cluster.wires().cut(others.into_iter().flat_map(|other| [(leader, other), (other, leader)]));
    let next = cluster.leader_among(&others).await;
    cluster.append(next, "t", "after\n");
    readers.iter().for_each(|reader| reader.wait_for("after"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_streams_end_at_a_node_that_is_cut_off() {
    let mut cluster = Cluster::with_wires(3).await;
    let http = free_addresses(1).remove(0).to_string();
    block_in_place(|| {
        cluster.kill(&[2]);
        cluster.http = Some(http.clone());
        cluster.spawn(2, &[]);
        cluster.await_ready(2);
    });
    cluster.insist(0, "put k before");
    let readers = ["records", "keys"].map(|part| {
        let mut curl = Command::new("curl");
        curl.args(["-sN", "--noproxy", "*", "-H", "Accept: text/event-stream"]);
        curl.arg(format!("http://{http}/v1/collections/default/{part}"));
        Follower::start(curl.stdout(Stdio::piped()))
    });
    readers.iter().for_each(|reader| reader.wait_for("before"));
    cluster.wires().cut([(2, 0), (0, 2), (2, 1), (1, 2)]);
    readers.iter().for_each(|reader| reader.wait_for("node 3 cannot reach a majority"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_ends_with_the_term_in_which_it_began() {
    let cluster = Cluster::start(3);
    // It begins at a follower that then leads, and at a leader that leads again later.
    for (begins_at, leaders) in [(1, &["1", "2"][..]), (0, &["1", "2", "1"])] {
        let transfer = |to: &str| cluster.must(0, &format!("leader transfer --to {to}"));
        let (first, later) = leaders.split_first().unwrap();
        transfer(first);
        let client =
            client_of(&[*cluster.addresses.get(begins_at).unwrap()], Transport::Unary, u32::MAX)
                .await;
        let mut transaction = client.begin();
        assert_eq!(transaction.get("default", "k").await.unwrap(), None);
        transaction.put("default", "k", "v").unwrap();
        for to in later {
            transfer(to);
        }
        assert_eq!(transaction.commit().await.unwrap_err().code(), ErrorCode::SnapshotGone);
    }
}

#[test]
fn a_node_that_leads_the_metadata_shard_gets_its_missing_votes() {
    let mut cluster = Cluster::new(2);
    cluster.planted_bug = Some("VoteInOneShard");
    cluster.start_alone(0, &[]);
    let first = cluster.addresses.first().unwrap().to_string();
    cluster.spawn_alone(1, &["--join", &first]);
    wait_until("the new node leads the metadata shard", || {
        // The transfer is refused until the node votes there, and may give up on the other shard.
        cluster.line(0, "leader transfer --to 2 --retries 0").output().unwrap();
        cluster.has_logged(0, "leadership is handed over")
    });
    cluster.await_ready(1);
    cluster.must(1, "collection create t");
}
