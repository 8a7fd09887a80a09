//! Starts: in any order, with what one node had, and with peers that do not fit.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::Stdio,
};

use prkdb_testkit::wait_until;

use crate::nodes::{Cluster, refused_start};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_works_through_any_node() {
    let mut cluster = Cluster::start(3);
    for node in 0..3 {
        let name = format!("c{node}");
        let run = |args: &[&str]| {
            let output = cluster.prkdb(node, args);
            assert!(output.status.success(), "node {}: {args:?}: {output:?}", node + 1);
            text(&output.stdout)
        };
        run(&["collection", "create", &name, "--partitions", "4"]);
        run(&["put", "--collection", &name, "k", &name]);
        assert_eq!(run(&["get", "--collection", &name, "k"]), format!("{name}\n"));
        run(&["collection", "alter", &name, "--retention", "1d"]);
        run(&["expire", "--collection", &name, "k", "--in", "1h"]);
        run(&["delete", "--collection", &name, "k"]);
        run(&["collection", "create", "events"]);
        run(&["consume", "events", "--commit-on-write", "--group", &name, "--exit-at-end"]);
        assert!(run(&["consumer", "list"]).contains(&name));
        run(&["consumer", "delete", &name, "--yes"]);
        assert!(run(&["collection", "list"]).contains(&name));
        run(&["collection", "drop", &name, "--confirm", &name]);
        let nodes = ["--columns", "node,health", "--no-headers"];
        let nodes = run(&[&["status", "--fail-on", "critical"][..], &nodes].concat());
        assert_eq!(nodes.lines().count(), 3, "{nodes}");
    }
    // What one of them has stored is enough for the others to go on.
    cluster.kill(&[0, 1, 2]);
    cluster.start_again(&[2, 0, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_alone_becomes_the_first_of_three() {
    let mut cluster = Cluster::new(3);
    cluster.start_alone(0, &[]);
    let written = cluster.prkdb(0, &["put", "k", "v"]);
    assert!(written.status.success(), "{written:?}");
    cluster.kill(&[0]);
    cluster.start_again(&[0, 1, 2]);
    cluster.kill(&[0]);
    let read = cluster.prkdb(1, &["get", "k"]);
    assert_eq!(text(&read.stdout), "v\n", "{read:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_that_do_not_fit_are_refused_before_anything_changes() {
    let mut cluster = Cluster::start(3);
    let refused = |cluster: &Cluster, node: usize, peers: &str| {
        refused_start(&mut cluster.command_with(node, peers))
    };
    let [one, two, _] = *cluster.addresses.as_slice() else { panic!("three nodes") };

    // One node of a new cluster is told of others than the rest.
    // Node 1 reaches no peer: it would see the difference too, and might end before node 3 has asked it.
    let mut new = Cluster::new(4);
    let [first, absent, _, unused] = *new.addresses.as_slice() else { panic!("four addresses") };
    new.spawn_alone(0, &["--peers", &format!("2={absent},3={unused}")]);
    let (code, said) = refused(&new, 2, &format!("1={first}"));
    assert_eq!(code, Some(7), "{said}");
    assert!(
        said.contains("this node was started with the list of nodes 1, 3, but node 1"),
        "{said}"
    );
    cluster.kill(&[2]);
    // Only a node without data can take this for a mistake: members may exchange their addresses.
    let empty = Cluster::new(3);
    let (code, said) = refused(&empty, 2, &format!("1={two},2={one}"));
    assert_eq!(code, Some(7), "{said}");
    assert!(
        said.contains(&format!(
            "--peers lists node 1 at {two}, but the node at that address is node 2"
        )),
        "{said}"
    );
    let (code, said) = refused(&cluster, 2, &format!("3={one}"));
    assert_eq!(code, Some(2), "{said}");

    cluster.start_again(&[2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_repairs_a_node_that_lost_its_directory_comes_back_by_a_command() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (lost, witness) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = (lost + 1).to_string();
    let replace = ["member", "replace", &id, "--yes"];
    assert!(cluster.prkdb(leader, &["put", "k", "v"]).status.success());
    let running = cluster.prkdb(witness, &replace);
    assert_eq!(running.status.code(), Some(7), "{running:?}");

    // It has voted, and acknowledged what it no longer has.
    cluster.kill(&[lost]);
    fs::remove_dir_all(cluster.data(lost)).unwrap();
    let (code, said) = refused_start(cluster.command(lost).arg("--no-repair"));
    assert_eq!(code, Some(7), "{said}");
    assert!(said.contains(&format!("prkdb member replace {id}")), "{said}");
    assert!(!cluster.data(lost).exists());

    let waiting = [&replace[..], &["--wait", "1m"]].concat();
    let mut waiting = cluster.client(witness, &waiting).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(waiting.stdout.take().unwrap()).lines();
    assert!(lines.next().unwrap().unwrap().contains("is removed"));
    cluster.start_again(&[lost]);
    assert!(lines.next().unwrap().unwrap().contains("has everything after"));
    assert!(waiting.wait().unwrap().success());
    // Its vote is needed now, and its copy of the log.
    cluster.kill(&[witness]);
    let written = cluster.prkdb(lost, &["put", "k2", "v2"]);
    assert!(written.status.success(), "{written:?}");
    assert_eq!(text(&cluster.prkdb(lost, &["get", "k"]).stdout), "v\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_start_that_breaks_off_is_finished_by_whoever_leads() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|node| cluster.spawn(node, &[]));
    wait_until("replicas get a vote", || cluster.has_logged(0, "replicas get a vote"));
    cluster.kill(&[0, 1, 2]);
    cluster.start_again(&[0, 1, 2]);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    cluster.kill(&[leader]);
    let put = cluster.prkdb((leader + 1) % 3, &["put", "k", "v"]);
    assert!(put.status.success(), "{put:?}");
}

/// Users of other systems are told to restore a backup for each node, and to start them as they were.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_three_nodes_with_the_same_backup_one_serves() {
    let mut cluster = Cluster::start(1);
    assert!(cluster.prkdb(0, &["put", "k", "v"]).status.success());
    let backup = cluster.home().join("backup");
    let backup = backup.to_str().unwrap();
    let created = cluster.prkdb(0, &["backup", "create", backup]);
    assert!(created.status.success(), "{created:?}");

    let mut restored = Cluster::new(3);
    for node in 0..3 {
        let (data, id) = (restored.data(node), (node + 1).to_string());
        let data = data.to_str().unwrap();
        let args = ["backup", "restore", backup, "--data-dir", data, "--node-id", &id];
        let done = cluster.prkdb(0, &args);
        assert!(done.status.success(), "{done:?}");
    }
    cluster.kill(&[0]);
    for node in 0..3 {
        restored.spawn(node, &[]);
    }
    // Any node may be the one that stays: it depends on which of them opens its directory first.
    let mut refused = Vec::new();
    wait_until("two nodes are refused", || {
        let hint = "keep the data directory of one node";
        refused = (0..3).filter(|node| restored.has_logged(*node, hint)).collect();
        refused.len() >= 2
    });
    // As the hint says.
    for node in &refused {
        assert_eq!(restored.ended(*node), Some(7));
        fs::remove_dir_all(restored.data(*node)).unwrap();
    }
    restored.start_again(&refused);
    for node in 0..3 {
        assert_eq!(restored.prkdb(node, &["get", "k"]).stdout, b"v\n");
    }
}
