//! A node whose files are damaged or lost is rebuilt from the others, and clients notice nothing.

pub(crate) mod harm;

use std::fs;

use prkdb_testkit::wait_until;

use self::harm::{MARKER, copy};
use crate::{
    calls::Calls,
    nodes::{Cluster, refused_start},
    shell::{Follower, text},
};

/// Starts three nodes with the marker in their logs.
fn three(options: &[&'static str]) -> Cluster {
    with_marker(&[0, 1, 2], options)
}

fn with_marker(nodes: &[usize], options: &[&'static str]) -> Cluster {
    let mut cluster = Cluster::new(nodes.len()).with(&["--segment-bytes", "1MiB"]).with(options);
    cluster.start_again(nodes);
    cluster.write_marker();
    cluster
}

/// Starts all nodes from a checkpoint: they then read the marker from their files, and only when it is asked for.
fn restart_from_checkpoints(cluster: &mut Cluster) {
    let all: Vec<usize> = (0..cluster.addresses.len()).collect();
    for node in &all {
        cluster.must(*node, "snapshot create");
    }
    cluster.kill(&all);
    cluster.start_again(&all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_meets_damage_is_answered_by_another_replica() {
    let mut cluster = three(&["--scrub-every", "0"]);
    restart_from_checkpoints(&mut cluster);
    let calls = Calls::start(&cluster.addresses).await;
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    // The leader first, so that each kind of read meets damage on another node.
    let reads = ["get victim", "consume default --exit-at-end", "scan victim"];
    for (turn, read) in reads.into_iter().enumerate() {
        let node = (leader + turn) % 3;
        let watch = Follower::start(&mut cluster.line(node, "watch turn --initial"));
        cluster.must(node, &format!("put turn before-{turn}"));
        watch.wait_for(&format!("before-{turn}"));
        if turn == 1 {
            // Consumers read at the leader.
            cluster.must(node, &format!("leader transfer --to {}", node + 1));
            cluster.leader_among(&[node]).await;
        }
        cluster.damage(node, 1);
        assert!(cluster.must(node, read).contains(MARKER), "{read}");
        cluster.await_repairs(node, 1);
        assert_eq!(cluster.repairs(node, 1, "damaged_record"), "1");
        cluster.must(node, &format!("put turn after-{turn}"));
        watch.wait_for(&format!("after-{turn}"));
    }
    assert_eq!(calls.end().await.failed, [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_that_meets_damage_at_the_leader_is_answered_although_no_other_node_is_ready_to_lead()
 {
    // Only in a cluster of two can every other node be drained.
    let mut cluster = with_marker(&[0, 1], &["--scrub-every", "0"]);
    restart_from_checkpoints(&mut cluster);
    let leader = cluster.leader_among(&[0, 1]).await;
    // A drained node reports that it is not ready, as a node does that has just started.
    cluster.insist(leader, &format!("drain {}", 2 - leader));
    // For its plan, the leader asks every node for a report.
    cluster.must(leader, "rebalance --dry-run");
    cluster.damage(leader, 1);
    assert_eq!(cluster.must(leader, "get victim"), MARKER);
    assert!(cluster.has_logged(leader, "a read found damage"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_catalogue_is_rebuilt_while_its_node_serves() {
    let cluster = three(&["--scrub-every", "100ms"]);
    let node = cluster.leader_among(&[0, 1, 2]).await;
    cluster.damage(node, 0);
    cluster.await_repairs(node, 1);
    // Everything on the node now follows the new replica: the upkeep of the catalogue, routes, and open readers.
    cluster.must(node, &format!("leader transfer --to {}", node + 1));
    cluster.must(node, "collection create events --partitions 1");
    cluster.append(node, "events", "first\n");
    let mut reader = Follower::start(&mut cluster.line(node, "consume events"));
    reader.wait_for("first");
    cluster.must(node, "collection rename events renamed");
    let (code, said) = reader.end();
    assert_eq!(code, Some(3), "{said}");
    assert!(cluster.must(node, "consume renamed --exit-at-end").contains("first"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_a_start_finds_is_repaired() {
    let mut cluster = three(&["--repairs-per-day", "100"]);
    let (node, data, first) = (2, cluster.data(2), cluster.home().join("first"));
    let calls = Calls::start(&cluster.addresses).await;
    let shard_1 = |cluster: &Cluster| cluster.replica_dirs(node, 1).remove(0);
    let harms: [(&str, usize, &dyn Fn(&Cluster)); 7] = [
        ("damaged_log", 2, &|cluster| {
            copy(&data, &first);
            [0, 1].into_iter().for_each(|shard| cluster.damage(node, shard));
        }),
        ("missing", 1, &|cluster| fs::remove_dir_all(shard_1(cluster)).unwrap()),
        ("missing", 1, &|cluster| {
            let dir = shard_1(cluster);
            fs::remove_dir_all(&dir).and_then(|()| fs::create_dir(&dir)).unwrap();
        }),
        // The cluster has replaced its replicas since.
        ("old_copy", 2, &|_| {
            fs::remove_dir_all(&data).and_then(|()| fs::rename(&first, &data)).unwrap();
        }),
        ("damaged_identity", 2, &|_| fs::write(data.join("IDENTITY"), "{}").unwrap()),
        ("missing", 2, &|cluster| {
            let dirs = [0, 1].into_iter().flat_map(|shard| cluster.replica_dirs(node, shard));
            dirs.for_each(|dir| fs::remove_dir_all(dir).unwrap());
        }),
        ("missing", 2, &|_| fs::remove_dir_all(&data).unwrap()),
    ];
    let mut count = 0;
    for (cause, shards, harm) in harms {
        cluster.stop(node);
        harm(&cluster);
        cluster.start_again(&[node]);
        count += shards;
        cluster.await_repairs(node, count);
        assert_eq!(cluster.repairs(node, 1, cause), "1", "{cause}, after {count}");
    }
    // Its vote is needed now.
    cluster.stop(0);
    calls.pause().await;
    assert_eq!(calls.end().await.failed, [""; 0]);
    cluster.stop(node);
    cluster.must(1, &format!("wal verify --data-dir {}", data.display()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_that_was_set_back_is_rebuilt_as_a_whole() {
    let mut cluster = three(&[]);
    let node = (cluster.leader_among(&[0, 1, 2]).await + 1) % 3;
    let (data, before) = (cluster.data(node), cluster.home().join("before"));
    cluster.stop(node);
    copy(&data, &before);
    cluster.start_again(&[node]);
    cluster.must(node, "put k v");
    let lags = "shard describe 1 --columns lag --no-headers";
    wait_until("every replica has the write", || cluster.must(node, lags) == "0\n0\n0");
    cluster.kill(&[node]);
    fs::remove_dir_all(&data).and_then(|()| fs::rename(&before, &data)).unwrap();
    cluster.start_again(&[node]);
    cluster.await_repairs(node, 2);
    assert_eq!(cluster.repairs(node, 0, "old_copy"), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_cut_its_tail_elects_nobody_until_the_operator_trusts_it() {
    let mut cluster = three(&[]);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let (cut, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(&[behind]);
    cluster.must(leader, "put last only-two-nodes-have-this");
    cluster.kill(&[leader, cut]);
    cluster.overwrite(cut, 1, "only-two-nodes-have-this", &[0; 4096]);
    cluster.spawn(behind, &[]);
    // The doubt outlives the tail.
    for _start in 0..2 {
        cluster.kill(&[cut]);
        cluster.spawn(cut, &[]);
        cluster.await_status(cut, "--trust-log");
    }
    let read = cluster.prkdb(behind, &["get", "last", "--timeout", "4s"]);
    assert_eq!(read.status.code(), Some(4), "{read:?}");

    // With the leader back, nothing is lost. The same files are tried without it afterwards.
    cluster.kill(&[cut, behind]);
    let kept = |node: usize| cluster.home().join(format!("kept{node}"));
    let kept = [(cluster.data(cut), kept(cut)), (cluster.data(behind), kept(behind))];
    kept.iter().for_each(|(data, kept)| copy(data, kept));
    cluster.start_again(&[0, 1, 2]);
    assert_eq!(cluster.must(cut, "get last"), "only-two-nodes-have-this");

    cluster.kill(&[0, 1, 2]);
    for (data, kept) in &kept {
        fs::remove_dir_all(data).and_then(|()| fs::rename(kept, data)).unwrap();
    }
    cluster.spawn(cut, &["--trust-log"]);
    cluster.start_again(&[behind]);
    assert_eq!(cluster.must(behind, "get victim"), MARKER);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_replaced_without_the_other_voters_or_beyond_the_limit() {
    let mut cluster = three(&["--scrub-every", "100ms", "--repairs-per-day", "1"]);
    // A leader counts a node for two seconds after its last answer. After a restart, none has heard the first node.
    (0..3).for_each(|node| cluster.stop(node));
    cluster.start_again(&[1, 2]);
    cluster.await_status(1, "node_down");
    cluster.damage(2, 1);
    cluster.await_status(1, "only 1 of the 2 other voters can be reached");
    assert_eq!(cluster.must(2, "get victim"), MARKER);
    cluster.must(2, "put k it-still-votes");
    assert!(cluster.data(2).join("shard-0000000001").exists());
    cluster.start_again(&[0]);
    cluster.await_repairs(2, 1);

    cluster.stop(2);
    cluster.damage(2, 1);
    let (code, said) = refused_start(cluster.command(2).arg("--no-repair"));
    assert_eq!(code, Some(12), "{said}");
    cluster.spawn(2, &[]);
    cluster.await_status(1, "replace its disk");
    assert_eq!(cluster.prkdb(1, &["status"]).status.code(), Some(10));
    // As the guide says. The node has left a new replica behind that no leader has filled.
    cluster.kill(&[2]);
    fs::remove_file(cluster.data(2).join("REPAIRS")).unwrap();
    cluster.start_again(&[2]);
    cluster.await_repairs(2, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_are_all_damaged_go_on_and_stay() {
    let mut cluster = three(&["--scrub-every", "0"]);
    restart_from_checkpoints(&mut cluster);
    // Each new leader reads the marker's entry to find out what its followers have.
    cluster.kill(&[0, 1, 2]);
    (0..3).for_each(|node| cluster.damage(node, 1));
    cluster.start_again(&[0, 1, 2]);
    cluster.must(0, "put other 1");
    for node in 0..3 {
        assert_eq!(cluster.line(node, "get victim").output().unwrap().status.code(), Some(12));
    }
    for node in 0..3 {
        let status = format!("status --node {} -o json", node + 1);
        let is_said =
            || text(&cluster.line(0, &status).output().unwrap()).contains("no intact replica");
        wait_until("the node says why it is not repaired", is_said);
    }
    assert!((0..3).all(|node| cluster.data(node).join("shard-0000000001").exists()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_that_loses_its_logs_stays_a_standby() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--standby"]);
    cluster.must(0, &format!("replication add {} --wait", cluster.addresses[1]));
    cluster.write_marker();
    cluster.stop(1);
    cluster.damage(1, 1);
    // It knows its cluster only from the log that is left.
    cluster.start_alone(1, &[]);
    cluster.await_repairs(1, 1);
    let roles = cluster.must(0, "shard describe 1 --columns role --no-headers");
    assert!(roles.lines().count() == 2 && roles.contains("standby"), "{roles}");
    let status = cluster.must(0, "status --fail-on never");
    assert!(status.contains("standby") && !status.contains("learner"), "{status}");
}

#[test]
fn clean_meets_damage_and_succeeds_after_the_repair() {
    let cluster = three(&["--scrub-every", "0"]);
    cluster.delete_customer();
    cluster.damage(0, 1);
    let output = cluster.line(1, "clean customers").output().unwrap();
    assert_eq!(output.status.code(), Some(8), "{output:?}");
    cluster.await_repairs(0, 1);
    wait_until("clean succeeds", || {
        cluster.line(1, "clean customers").output().unwrap().status.success()
    });
    assert_eq!(cluster.with_secret(), [0; 0]);
    assert_eq!(cluster.must(0, "get victim"), MARKER);
}
