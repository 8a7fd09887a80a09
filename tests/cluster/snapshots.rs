//! Nodes that need what the logs of the others have no more.

use std::{fmt::Write as _, fs, path::Path};

use prkdb_testkit::wait_until;

use crate::nodes::Cluster;

/// Logs are cleaned soon, and kept for nobody.
const SMALL: [&str; 6] =
    ["--segment-bytes", "1MiB", "--checkpoint-bytes", "1MiB", "--catch-up-bytes", "1MiB"];
const INSTALLED: &str = "a snapshot of the leader is installed";

/// Returns whether a node has replaced segments by what is left of them.
fn has_cleaned(data: &Path) -> bool {
    let shards = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    let files = shards.filter(|path| path.is_dir()).flat_map(|dir| fs::read_dir(dir).unwrap());
    files.into_iter().any(|file| file.unwrap().path().extension().is_some_and(|it| it == "history"))
}

/// Writes the same keys over and over until the first entries are gone from a node's log; returns the last value.
fn write_until_cleaned(cluster: &Cluster, node: usize) -> String {
    let create = ["collection", "create", "c", "--partitions", "1", "--cleanup", "compact"];
    assert!(cluster.prkdb(node, &create).status.success());
    let (mut round, mut value) = (0, String::new());
    wait_until("the log is cleaned", || {
        round += 1;
        value = overwrite(cluster, node, round);
        has_cleaned(&cluster.data(node))
    });
    value
}

/// Writes 2.5 MB to 100 keys; returns their value.
fn overwrite(cluster: &Cluster, node: usize, round: u32) -> String {
    let file = cluster.data(node).with_extension("tsv");
    let (value, mut text) = (format!("{round}-{}", "x".repeat(500)), String::new());
    for number in 0..5000 {
        writeln!(text, "k{}\t{value}", number % 100).unwrap();
    }
    fs::write(&file, text).unwrap();
    let put = cluster.prkdb(
        node,
        &["batch-put", file.to_str().unwrap(), "--format", "tsv", "--collection", "c"],
    );
    assert!(put.status.success(), "{put:?}");
    value
}

fn check(cluster: &Cluster, node: usize, value: &str) {
    for key in ["k0", "k99"] {
        let read = cluster.prkdb(node, &["get", "--collection", "c", key]);
        assert_eq!(String::from_utf8_lossy(&read.stdout).trim_end(), value, "{read:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_what_is_gone_gets_a_snapshot() {
    let mut cluster = Cluster::new(3).with(&SMALL);
    cluster.start_again(&[0, 1, 2]);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (behind, witness) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(&[behind]);
    let value = write_until_cleaned(&cluster, leader);
    cluster.start_again(&[behind]);
    wait_until("a snapshot is installed", || cluster.has_logged(behind, INSTALLED));
    // Its copy and its vote are needed now.
    cluster.kill(&[witness]);
    check(&cluster, behind, &value);
    let put = cluster.prkdb(behind, &["put", "--collection", "c", "k0", "new"]);
    assert!(put.status.success(), "{put:?}");
    // It starts with what it was given.
    cluster.kill(&[behind]);
    cluster.start_again(&[behind]);
    let read = cluster.prkdb(behind, &["get", "--collection", "c", "k0"]);
    assert_eq!(read.stdout, b"new\n", "{read:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_kept_for_an_absent_voter_also_by_the_next_leader() {
    let mut cluster = Cluster::new(3).with(&SMALL).without("--catch-up-bytes");
    cluster.start_again(&[0, 1, 2]);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (behind, witness) = ((leader + 1) % 3, (leader + 2) % 3);
    write_until_cleaned(&cluster, leader);
    cluster.kill(&[behind]);
    let mut value = String::new();
    for round in 1000..1004 {
        value = overwrite(&cluster, leader, round);
        if round == 1001 {
            // No leader of a later term has heard of the absent node.
            cluster.signal(leader, "TERM");
            assert_eq!(cluster.ended(leader), Some(0));
            cluster.start_again(&[leader]);
        }
    }
    let installed = cluster.count_logged(behind, INSTALLED);
    cluster.start_again(&[behind]);
    cluster.kill(&[witness]);
    check(&cluster, behind, &value);
    assert_eq!(cluster.count_logged(behind, INSTALLED), installed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_cleaned_log_becomes_the_first_of_three() {
    let mut cluster = Cluster::new(3).with(&SMALL);
    cluster.start_alone(0, &[]);
    let value = write_until_cleaned(&cluster, 0);
    cluster.kill(&[0]);
    cluster.start_again(&[0, 1, 2]);
    assert!(cluster.has_logged(1, INSTALLED) && cluster.has_logged(2, INSTALLED));
    cluster.kill(&[0]);
    check(&cluster, 1, &value);
    check(&cluster, 2, &value);
}

/// Changes one byte of a record with this text, in a segment that has its index.
fn damage(data: &Path, text: &[u8]) {
    let shards = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().path());
    let files = shards.filter(|path| path.is_dir()).flat_map(|dir| fs::read_dir(dir).unwrap());
    for path in files.map(|file| file.unwrap().path()) {
        let mut content = fs::read(&path).unwrap();
        // The cleaner reads a segment without an index after the start, and purges the log. No entry is sent then.
        let is_log = path.extension().is_some_and(|extension| extension == "log")
            && path.with_extension("index").exists();
        let at = content.windows(text.len()).position(|found| found == text);
        if let Some(at) = at.filter(|_| is_log) {
            *content.get_mut(at).unwrap() ^= 1;
            fs::write(&path, content).unwrap();
            return;
        }
    }
    panic!("no log has the record");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_old_record_keeps_another_node_away_and_ends_nobody() {
    let small = ["--segment-bytes", "1MiB", "--checkpoint-bytes", "64KiB"];
    let mut cluster = Cluster::new(2).with(&small);
    cluster.start_alone(0, &[]);
    let file = cluster.home().join("events");
    let lines: Vec<String> =
        (0..5000).map(|n| format!("event {n} {}\n", "x".repeat(200))).collect();
    fs::write(&file, lines.concat()).unwrap();
    let create = ["collection", "create", "c", "--partitions", "1", "--no-index"];
    assert!(cluster.prkdb(0, &create).status.success());
    for _ in 0..4 {
        let produce = ["produce", "c", file.to_str().unwrap(), "--compression", "none"];
        assert!(cluster.prkdb(0, &produce).status.success());
    }
    // A start verifies the log after the last checkpoint, and would refuse the damage there.
    cluster.must(0, "snapshot create");
    cluster.signal(0, "TERM");
    assert_eq!(cluster.ended(0), Some(0));
    damage(&cluster.data(0), b"event 77 ");
    cluster.start_alone(0, &[]);
    let first = cluster.addresses[0].to_string();
    cluster.spawn_alone(1, &["--join", &first]);
    let is_logged = || (0..2).all(|node| cluster.has_logged(node, "cannot be sent"));
    wait_until("both nodes log the damage", is_logged);
    let put = cluster.prkdb(0, &["put", "k", "v"]);
    cluster.kill(&[1]);
    assert!(put.status.success(), "{put:?}");
    // The second node has all of shard 0. With a vote there, its end would leave that shard without a majority.
    for command in [&["collection", "create", "later"][..], &["member", "remove", "2", "--yes"]] {
        let output = cluster.prkdb(0, command);
        assert!(output.status.success(), "{output:?}");
    }
}

/// Two of three nodes are gone for good, and the third was restarted: it never serves again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_is_backed_up_and_becomes_another_cluster() {
    let mut cluster = Cluster::start(3);
    assert!(cluster.prkdb(0, &["put", "k", "precious"]).status.success());
    let stale = || cluster.prkdb(2, &["get", "k", "--consistency", "stale"]).stdout;
    wait_until("the last node has the write", || stale() == b"precious\n");
    cluster.signal(2, "TERM");
    assert_eq!(cluster.ended(2), Some(0));
    cluster.kill(&[0, 1]);
    cluster.spawn(2, &[]);
    let file = cluster.home().join("last.backup");
    let file = file.to_str().unwrap();
    let create = ["backup", "create", file, "--consistency", "stale"];
    wait_until("the backup is created", || cluster.prkdb(2, &create).status.success());
    cluster.kill(&[2]);

    let mut next = Cluster::new(1);
    let data = next.data(0);
    let restored =
        cluster.prkdb(2, &["backup", "restore", file, "--data-dir", data.to_str().unwrap()]);
    assert!(restored.status.success(), "{restored:?}");
    next.start_alone(0, &[]);
    assert_eq!(next.prkdb(0, &["get", "k"]).stdout, b"precious\n");
}
