//! Nodes that die, freeze or are cut off while clients read and write: with a majority up they notice a pause.
//!
//! `scripts/chaos_test.sh` runs these and shows their figures.

use std::{
    fs,
    io::{Read as _, Write as _},
    path::PathBuf,
    time::Duration,
};

use prkdb_testkit::{speed_goal, wait_until};

use crate::{
    calls::{Calls, Told},
    nodes::Cluster,
};

/// The goal for a failover, and for all but one of a thousand calls.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Of so many calls one may fail, and of those that are left another one.
const CALLS_PER_FAILURE: usize = 1000;

/// Prints what came of a scenario, and checks it.
fn judge(scenario: &str, told: &Told, pauses: &mut [Duration]) {
    pauses.sort_unstable();
    let (mut times, failed) = (told.times.clone(), &told.failed);
    times.sort_unstable();
    let (calls, allowed) = (times.len(), times.len().div_ceil(CALLS_PER_FAILURE));
    let late = times.iter().filter(|took| **took > PAUSE_MAX).count();
    let pause = |per_cent: usize| {
        let last = pauses.len() - 1;
        pauses.get((last * per_cent).div_ceil(100)).unwrap().as_secs_f64()
    };
    let line = format!(
        "{scenario}: {} of {calls} calls succeeded, {late} took over 5 s; paused {:.2} s (p50), {:.2} s (p99)\n",
        calls - failed.len(),
        pause(50),
        pause(99)
    );
    std::io::stdout().write_all(line.as_bytes()).unwrap();
    assert!(failed.len() <= allowed, "{failed:#?}");
    speed_goal("one call in a thousand", *times.iter().rev().nth(allowed).unwrap(), PAUSE_MAX);
    speed_goal("the longest pause", *pauses.last().unwrap(), PAUSE_MAX);
}

/// Kills nodes and starts them again, so often; returns how long writes paused.
async fn kill(
    cluster: &mut Cluster,
    calls: &Calls,
    rounds: usize,
    whom: impl Fn(usize, usize) -> Vec<usize>,
) -> Vec<Duration> {
    let all: Vec<usize> = (0..cluster.addresses.len()).collect();
    let mut pauses = Vec::new();
    for _ in 0..rounds {
        let leader = cluster.leader_among(&all).await;
        let killed = whom(leader, all.len());
        cluster.kill(&killed);
        pauses.push(calls.pause().await);
        tokio::task::block_in_place(|| cluster.start_again(&killed));
    }
    pauses
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_killed() {
    let mut cluster = Cluster::start_for_failovers(3);
    let calls = Calls::start(&cluster.addresses).await;
    let mut pauses = kill(&mut cluster, &calls, 20, |leader, _| vec![leader]).await;
    judge("leader killed 20 times", &calls.end().await, &mut pauses);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_killed() {
    let mut cluster = Cluster::start_for_failovers(3);
    let calls = Calls::start(&cluster.addresses).await;
    let follower = |leader, count| vec![(leader + 1) % count];
    let mut pauses = kill(&mut cluster, &calls, 3, follower).await;
    judge("follower killed 3 times", &calls.end().await, &mut pauses);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_killed() {
    let mut cluster = Cluster::start_for_failovers(3);
    for _ in 0..3 {
        // Nobody is promised an answer while no majority is up; what was answered holds.
        let calls = Calls::start(&cluster.addresses).await;
        calls.pause().await;
        cluster.kill(&[0, 1, 2]);
        tokio::task::block_in_place(|| cluster.start_again(&[0, 1, 2]));
        calls.pause().await;
        calls.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_five_killed() {
    let mut cluster = Cluster::start_for_failovers(5);
    let calls = Calls::start(&cluster.addresses).await;
    let two = |leader, count| vec![leader, (leader + 2) % count];
    let mut pauses = kill(&mut cluster, &calls, 3, two).await;
    judge("two of five killed 3 times", &calls.end().await, &mut pauses);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_frozen() {
    let cluster = Cluster::start_for_failovers(3);
    let calls = Calls::start(&cluster.addresses).await;
    let mut pauses = Vec::new();
    for _ in 0..3 {
        let leader = cluster.leader_among(&[0, 1, 2]).await;
        cluster.signal(leader, "STOP");
        pauses.push(calls.pause().await);
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.signal(leader, "CONT");
    }
    judge("leader frozen 3 times", &calls.end().await, &mut pauses);
}

/// Cuts wires of the leader; returns how long writes paused.
async fn cut(ways: fn(usize, usize) -> Vec<(usize, usize)>) -> (Told, Vec<Duration>) {
    let cluster = Cluster::with_wires(3).await;
    let calls = Calls::start(&cluster.addresses).await;
    let mut pauses = Vec::new();
    for _ in 0..3 {
        let leader = cluster.leader_among(&[0, 1, 2]).await;
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        cluster.wires().cut(others.into_iter().flat_map(|other| ways(leader, other)));
        pauses.push(calls.pause().await);
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.wires().cut([]);
    }
    (calls.end().await, pauses)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_cut_off() {
    let (told, mut pauses) = cut(|leader, other| vec![(leader, other), (other, leader)]).await;
    judge("leader cut off 3 times", &told, &mut pauses);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_cut_one_way() {
    let (told, mut pauses) = cut(|leader, other| vec![(leader, other)]).await;
    judge("leader not heard 3 times", &told, &mut pauses);
    let (told, mut pauses) = cut(|leader, other| vec![(other, leader)]).await;
    judge("leader deaf 3 times", &told, &mut pauses);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deaf_leader_is_replaced_by_followers_with_longer_timeouts() {
    let mut cluster = Cluster::with_wires(3).await;
    // A node lengthens its timeouts by itself if its disk is slow.
    for node in [1, 2] {
        cluster.kill(&[node]);
        cluster.spawn(node, &["--election-timeout", "3s..3300ms"]);
        tokio::task::block_in_place(|| cluster.await_ready(node));
    }
    let transferred = tokio::task::block_in_place(|| {
        cluster.prkdb(0, &["leader", "transfer", "--to", "1", "--timeout", "60s"])
    });
    assert!(transferred.status.success(), "{transferred:?}");
    cluster.leader_among(&[0]).await;
    let calls = Calls::start(&cluster.addresses).await;
    calls.pause().await;
    cluster.wires().cut([(1, 0), (2, 0)]);
    // Their first election begins after 8 s; three more fit.
    let pause = calls.pause().await;
    speed_goal("the pause", pause, Duration::from_secs(20));
    cluster.wires().cut([]);
    calls.end().await;
}

/// Writes zeros until there is no room.
fn fill(file: &std::path::Path) {
    let mut zeros = std::io::repeat(0).take(u64::MAX);
    let filled = std::io::copy(&mut zeros, &mut fs::File::create(file).unwrap());
    assert_eq!(filled.unwrap_err().kind(), std::io::ErrorKind::StorageFull);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a small disk: scripts/chaos_test.sh mounts one"]
async fn disk_full() {
    let disk = PathBuf::from(std::env::var_os("PRKDB_SMALL_DISK").expect("PRKDB_SMALL_DISK"));
    let mut cluster = Cluster::new(3).with_short_timeouts().with_first_on(disk.clone());
    tokio::task::block_in_place(|| cluster.start_again(&[0, 1, 2]));
    let transferred = cluster.prkdb(1, &["leader", "transfer", "--to", "1"]);
    assert!(transferred.status.success(), "{transferred:?}");
    assert_eq!(cluster.leader_among(&[0]).await, 0);
    let calls = Calls::start(&cluster.addresses).await;
    calls.pause().await;
    fill(&disk.join("filler"));
    let value = disk.with_extension("value");
    fs::write(&value, vec![7; 900_000]).unwrap();
    // There is room in what was prepared, and in the reserve.
    wait_until("the node without room gives up its leadership", || {
        let put = cluster.prkdb(1, &["put", "large", "--value-file", value.to_str().unwrap()]);
        assert!(put.status.success(), "{put:?}");
        cluster.has_logged(0, "leadership is handed over")
    });
    let mut pauses = vec![calls.pause().await];
    judge("the leader's disk full", &calls.end().await, &mut pauses);
    // With room again, it has what it missed.
    fs::remove_file(disk.join("filler")).unwrap();
    let large = || cluster.prkdb(0, &["get", "large", "--consistency", "follower"]);
    wait_until("the node catches up", || large().stdout.len() >= 900_000);
}
