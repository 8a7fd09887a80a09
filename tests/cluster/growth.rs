//! A cluster grows, shrinks and replaces nodes while clients write.

use std::{env, fs, io::Write as _, sync::Arc};

use prkdb_client::Transport;
use prkdb_testkit::{wait_until, within_limit};

use crate::{
    calls::Calls,
    clients::client_of,
    ledger::{Ledger, find},
    nodes::Cluster,
    writers::Writers,
};

const FIVE: [usize; 5] = [0, 1, 2, 3, 4];
/// What the nodes log after each step of a move. The first step is the stored row.
const STEPS: [Option<&str>; 4] = [
    None,
    Some("a new replica is filled"),
    Some("a replica gets a vote"),
    Some("a replica is deleted"),
];

/// Starts three nodes, of five that have an address.
fn three_of_five(options: &[&'static str]) -> Cluster {
    let mut cluster =
        Cluster::new(5).with_short_timeouts().with(&["--segment-bytes", "1MiB"]).with(options);
    cluster.start_alone(0, &[]);
    join(&mut cluster, &[1, 2]);
    cluster
}

fn join(cluster: &mut Cluster, nodes: &[usize]) {
    let first = cluster.addresses[0].to_string();
    nodes.iter().for_each(|node| cluster.spawn_alone(*node, &["--join", &first]));
    nodes.iter().for_each(|node| cluster.await_ready(*node));
}

fn move_line(shard: usize, from: usize, to: usize) -> String {
    format!("shard move {shard} --from {} --to {}", from + 1, to + 1)
}

/// Moves a replica of shard 1, and kills one of the nodes that take part after one of the steps.
fn move_and_kill(cluster: &mut Cluster, round: usize) {
    let shards = cluster.await_placed(&FIVE);
    let (nodes, leader) = (&shards[1].nodes, shards[1].leader.unwrap());
    let from = if round.is_multiple_of(2) {
        leader
    } else {
        *nodes.iter().find(|it| **it != leader).unwrap()
    };
    let to = FIVE.into_iter().find(|node| !nodes.contains(node)).unwrap();
    // Sixteen rounds have each victim at each step, and the first four have each of both once.
    let victim = [leader, to, from, shards[0].leader.unwrap_or(0)][(round + round / 4) % 4];
    let step = STEPS[round % 4];
    let logged = |cluster: &Cluster, words| {
        FIVE.map(|node| cluster.count_logged(node, words)).iter().sum::<usize>()
    };
    let before = step.map(|words| (words, logged(cluster, words)));
    cluster.insist(0, &move_line(1, from, to));
    if let Some((words, count)) = before {
        wait_until(words, || logged(cluster, words) > count);
    }
    cluster.kill(&[victim]);
    cluster.start_alone(victim, &[]);
    let nodes = &cluster.await_placed(&FIVE)[1].nodes;
    assert!(nodes.len() == 3 && nodes.contains(&to) && !nodes.contains(&from), "{nodes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_grow_to_five_and_shrink_to_three_through_kills() {
    let rounds = env::var("PRKDB_GROWTH_KILLS")
        .map_or(prkdb_testkit::sweep(4).max(1), |count| count.parse().unwrap());
    let mut cluster = three_of_five(&[]);
    cluster.must(0, "collection create registers --movable");
    let (first, ledger) = (cluster.addresses[..3].to_vec(), Arc::new(Ledger::new()));
    let (calls, writers) =
        (Calls::start_in("registers", &first).await, Writers::start(&first, &ledger, false).await);
    within_limit("writes are answered", ledger.wait_for(100)).await;
    // Only a few writes at a time, or the copies would take long on a busy machine.
    let write_some = async || {
        ledger.pause(false);
        within_limit("writes continue", ledger.wait_for(100)).await;
        ledger.pause(true);
    };
    write_some().await;

    join(&mut cluster, &[3, 4]);
    cluster.insist(0, "rebalance --replicas 3");
    assert_eq!(cluster.await_placed(&FIVE).len(), 6);
    assert_eq!(FIVE.map(|node| cluster.stored(node).len()), [3; 5]);
    for round in 0..rounds {
        ledger.pause(round % 2 == 1);
        move_and_kill(&mut cluster, round);
        write_some().await;
    }
    for leaving in [4, 3] {
        cluster.insist(0, &format!("member remove {} --yes", leaving + 1));
        write_some().await;
        assert_eq!(cluster.ended(leaving), Some(7));
    }
    cluster.await_placed(&[0, 1, 2]);
    let refused = cluster.line(0, "member remove 3 --yes").output().unwrap();
    assert_eq!(refused.status.code(), Some(7), "{refused:?}");

    ledger.pause(false);
    within_limit("writers end", writers.finish()).await;
    let told = calls.end().await;
    ledger.judge(&find(&client_of(&first, Transport::Stream, u32::MAX).await).await).unwrap();
    let (calls, failed, kept) = (told.times.len(), told.failed.len(), ledger.acked().len());
    let figures = format!(
        "{rounds} kills in moves: {calls} linearizable calls, {failed} failed; {kept} records kept once\n"
    );
    std::io::stdout().write_all(figures.as_bytes()).unwrap();
}

#[test]
fn a_move_to_a_node_that_is_down_says_so_and_can_be_cancelled() {
    let mut cluster = Cluster::new(4).with_short_timeouts().with(&[
        "--segment-bytes",
        "1MiB",
        "--replace-after",
        "0",
    ]);
    cluster.start_again(&[0, 1, 2, 3]);
    cluster.must(0, "put k kept");
    for (line, code) in [
        ("shard move 1 --from 1 --to 2", 7),
        ("rebalance --replicas 5", 7),
        ("rebalance --shards 2", 7),
    ] {
        assert_eq!(cluster.line(0, line).output().unwrap().status.code(), Some(code), "{line}");
    }
    cluster.insist(0, "rebalance --replicas 3 --shards 1");
    let nodes = cluster.await_placed(&[0, 1, 2, 3]).remove(1).nodes;
    let (from, to) = (*nodes.first().unwrap(), (0..4).find(|node| !nodes.contains(node)).unwrap());
    for (line, code) in
        [(move_line(9, from, to), 3), (move_line(1, from, 8), 3), (move_line(0, from, to), 7)]
    {
        assert_eq!(cluster.line(0, &line).output().unwrap().status.code(), Some(code), "{line}");
    }

    // A frozen node counts as up for a second or two. On a slow machine the move is refused instead.
    let others: Vec<usize> = nodes.iter().copied().skip(1).collect();
    let mut moving = cluster.line(from, &move_line(1, from, to));
    cluster.signal(to, "STOP");
    let is_stored = moving.output().unwrap().status.success();
    cluster.kill(&[to]);
    if is_stored {
        cluster.await_reason(from, "move_stuck", &format!("to node {}, which is down", to + 1));
        cluster.insist(from, &move_line(1, from, from));
    }
    wait_until("the shard is in place", || cluster.shards(from)[1].state == "ok");
    cluster.start_again(&[to]);
    assert_eq!(cluster.await_placed(&[0, 1, 2, 3])[1].nodes, nodes);

    // A replica that is lost is repaired, and one that was never here is not.
    cluster.kill(&[others[0]]);
    cluster.await_reason(from, "under_replicated", "shard 1 has 2 of its 3 replicas");
    fs::remove_dir_all(cluster.data(others[0]).join("shard-0000000001")).unwrap();
    cluster.start_again(&[others[0]]);
    wait_until("the replica is repaired", || {
        cluster.has_logged(others[0], "a replica is repaired")
    });
    assert!(!cluster.has_logged(to, "needs a repair"));
    assert_eq!(cluster.must(others[0], "get k --consistency stale"), "kept");
}

#[test]
fn a_dead_node_is_replaced_and_a_standby_has_every_shard() {
    let mut cluster = three_of_five(&["--replace-after", "8s"]);
    join(&mut cluster, &[3]);
    cluster.must(0, "put k kept");
    cluster.insist(0, "rebalance --replicas 3 --shards 2");
    // A new shard begins with one replica, which must not be the one that dies.
    cluster.await_placed(&[0, 1, 2, 3]);
    cluster.start_alone(4, &["--standby"]);
    cluster.insist(0, &format!("replication add {} --wait", cluster.addresses[4]));
    wait_until("the standby has both shards", || cluster.stored(4).len() == 2);

    let dead = *cluster.shards(4)[1].nodes.last().unwrap();
    cluster.kill(&[dead]);
    let others: Vec<usize> = (0..4).filter(|node| *node != dead).collect();
    cluster.await_placed(&others);
    cluster.start_alone(dead, &[]);
    wait_until("the node deletes its old replicas", || cluster.stored(dead).is_empty());
    assert_eq!(cluster.must(dead, "get k"), "kept");

    // Three copies exist again: any one of them may go.
    cluster.kill(&[others[0]]);
    assert_eq!(cluster.must(4, "get k"), "kept");
}

#[test]
fn a_new_shard_whose_first_node_is_lost_begins_again() {
    let mut cluster = Cluster::new(3).with(&["--segment-bytes", "1MiB"]);
    cluster.start_alone(0, &[]);
    join(&mut cluster, &[1, 2]);
    cluster.must(0, "put k kept");

    // The new shard stops halfway: one node votes, and the others have replicas that cannot elect a leader.
    cluster.kill(&[0, 1, 2]);
    cluster.planted_bug = Some("LearnersGetNoVote");
    cluster.start_again(&[0, 1, 2]);
    cluster.insist(0, "rebalance --replicas 3 --shards 2");
    wait_until("every node has the shard", || (0..3).all(|node| cluster.stored(node).len() == 2));
    let mut leader = None;
    wait_until("the shard has a leader", || {
        leader = cluster.shards(0)[2].leader;
        leader.is_some()
    });
    let lost = leader.unwrap();
    let others = [(lost + 1) % 3, (lost + 2) % 3];
    cluster.kill(&[0, 1, 2]);
    cluster.planted_bug = None;
    fs::remove_dir_all(cluster.data(lost)).unwrap();
    cluster.start_again(&others);
    let waits = format!("the new shard 2 waits for node {}", lost + 1);
    cluster.await_reason(others[0], "move_stuck", &waits);

    cluster.insist(others[0], &format!("member replace {} --yes", lost + 1));
    cluster.start_alone(lost, &["--join", &cluster.addresses[others[0]].to_string()]);
    cluster.await_placed(&[0, 1, 2]);
    cluster.await_healthy(lost);
    assert_eq!(cluster.must(lost, "get k"), "kept");
    cluster.insist(0, "backup create whole");
}
