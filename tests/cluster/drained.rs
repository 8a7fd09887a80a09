//! A node that an operator lets lead nothing.

use crate::nodes::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_leads_nothing_until_that_is_undone() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (id, other) = ((leader + 1).to_string(), (leader + 1) % 3);
    let run = |args: &[&str]| {
        let output = cluster.prkdb(other, args);
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    assert_eq!(run(&["drain", &id]).0, Some(0));
    assert!(!run(&["leader", "show"]).1.starts_with(&format!("node {id} ")));
    // A drain ends when the node has stepped down. The elections may end later, and each node hears of them by itself.
    cluster.leader_among(&[other, (leader + 2) % 3]).await;
    cluster.await_settled(&[0, 1, 2]);
    let status = cluster.prkdb(other, &["status"]);
    let said = String::from_utf8_lossy(&status.stderr);
    assert_eq!(status.status.code(), Some(11), "{said}");
    assert!(said.contains(&format!("node {id} is drained")), "{said}");
    // It is refused before the leader steps down: the drained node would take a shard that has no leader.
    let transfer = cluster.prkdb(other, &["leader", "transfer", "--to", &id]);
    let said = String::from_utf8_lossy(&transfer.stderr);
    assert_eq!(transfer.status.code(), Some(7), "{said}");
    assert!(said.contains(&format!("node {id} cannot lead: it is drained")), "{said}");
    for _ in 0..2 {
        let (code, said) = run(&["leader", "transfer"]);
        assert_eq!(code, Some(0), "a leader does not choose the drained node");
        assert!(!said.starts_with(&format!("node {id} ")), "{said}");
    }
    assert_eq!(run(&["put", "k", "v"]).0, Some(0));
    assert_eq!(run(&["drain", &id, "--undo"]).0, Some(0));
    assert_eq!(run(&["leader", "transfer", "--to", &id]).0, Some(0));
    assert!(run(&["leader", "show"]).1.starts_with(&format!("node {id} ")));
    let replicas = run(&["shard", "describe", "1", "--no-headers"]).1;
    assert_eq!(replicas.lines().count(), 3, "{replicas}");
    assert_eq!(run(&["drain", "9"]).0, Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drained_node_leads_where_nobody_else_has_the_last_writes() {
    let mut cluster = Cluster::with_wires(3).await;
    cluster.insist(0, "drain 3");
    let leader = cluster.leader_among(&[0, 1]).await;
    let behind = 1 - leader;
    cluster.wires().cut([(leader, behind), (behind, leader)]);
    let put = tokio::task::block_in_place(|| cluster.prkdb(leader, &["put", "k", "last"]));
    assert!(put.status.success(), "{put:?}");
    cluster.kill(&[leader]);
    let read = || cluster.prkdb(behind, &["get", "k", "--timeout", "30s"]);
    let read = tokio::task::block_in_place(read);
    assert_eq!(String::from_utf8_lossy(&read.stdout).trim(), "last", "{read:?}");
    let put = || cluster.prkdb(behind, &["put", "k", "next", "--timeout", "30s"]);
    let put = tokio::task::block_in_place(put);
    assert!(put.status.success(), "{put:?}");
}

/// The stop waited for a read barrier of each shard in turn, and exceeded `--shutdown-timeout`.
#[test]
fn drained_node_stops_cleanly_although_its_leaders_do_not_respond() {
    let options = ["--segment-bytes", "1MiB", "--shards", "12", "--shutdown-timeout", "15s"];
    let mut cluster = Cluster::new(3).with(&options).started();
    cluster.insist(0, "drain 3");
    cluster.signal(0, "STOP");
    cluster.signal(1, "STOP");
    assert_ne!(cluster.prkdb(2, &["get", "k", "--timeout", "2s"]).status.code(), Some(0));
    cluster.signal(2, "TERM");
    assert_eq!(cluster.ended(2), Some(0));
}
