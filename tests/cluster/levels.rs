//! Feature levels. A node acts as an older release if it supports only that release's level.

use prkdb_testkit::wait_until;

use crate::nodes::Cluster;

/// The release before the previous one, with feature level 9.
const OLD: Option<&str> = Some("StaysBelowPreviousLevel");
/// The previous release, with feature level 10.
const PREVIOUS: Option<&str> = Some("StaysAtPreviousLevel");
const CURRENT: Option<&str> = None;

impl Cluster {
    fn spawn_as(&mut self, release: Option<&'static str>, nodes: &[usize]) {
        self.planted_bug = release;
        nodes.iter().for_each(|node| self.spawn(*node, &[]));
    }

    fn start_as(&mut self, release: Option<&'static str>, nodes: &[usize]) {
        self.spawn_as(release, nodes);
        nodes.iter().for_each(|node| self.await_ready(*node));
    }

    fn stop_all(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.signal(*node, "TERM"));
        nodes.iter().for_each(|node| assert_eq!(self.ended(*node), Some(0)));
    }

    fn await_logged(&self, node: usize, words: &str) {
        wait_until(words, || self.has_logged(node, words));
    }

    /// Returns the warnings of `status`.
    fn warnings(&self, node: usize) -> String {
        self.status_document(node).map_or_default(|it| it["warnings"].to_string())
    }
}

/// Returns a cluster of a release, whose first nodes run and have a key.
fn running(release: Option<&'static str>, count: usize) -> Cluster {
    let mut cluster = Cluster::new(count).with_short_timeouts();
    cluster.start_as(release, &(0..count).collect::<Vec<_>>());
    cluster.insist(0, "put k kept");
    cluster
}

#[test]
fn single_node_stores_level_10_at_its_start_and_can_go_back_to_the_previous_release() {
    let mut cluster = running(OLD, 1);
    cluster.stop_all(&[0]);
    cluster.start_as(CURRENT, &[0]);
    cluster.await_level(10);
    cluster.must(0, "put new yes");
    cluster.stop_all(&[0]);
    cluster.spawn_as(OLD, &[0]);
    assert_eq!(cluster.ended(0), Some(14));
    cluster.start_as(PREVIOUS, &[0]);
    assert_eq!(cluster.keys(0, "default"), "k,kept new,yes");
}

#[test]
fn restore_raises_the_level_only_to_10() {
    for options in [" --reuse-offsets", ""] {
        let mut cluster = running(OLD, 1);
        cluster.must(0, "backup create backup");
        cluster.stop_all(&[0]);
        std::fs::remove_dir_all(cluster.data(0)).unwrap();
        cluster.must(0, &format!("backup restore backup --data-dir d0{options}"));
        cluster.start_as(CURRENT, &[0]);
        cluster.await_level(10);
        cluster.stop_all(&[0]);
        cluster.start_as(PREVIOUS, &[0]);
        assert_eq!(cluster.keys(0, "default"), "k,kept");
    }
}

#[test]
fn old_cluster_does_not_lead_while_a_member_is_silent_and_is_upgraded_as_a_whole() {
    let mut cluster = running(OLD, 3);
    cluster.stop_all(&[0, 1, 2]);
    let terms = |cluster: &Cluster| {
        let dump = |shard| {
            format!("wal dump --data-dir d0 --shard {shard} --columns term -o plain --no-headers")
        };
        [0, 1].map(|shard| {
            cluster.must(0, &dump(shard)).lines().filter_map(|it| it.parse::<u64>().ok()).max()
        })
    };
    let before = terms(&cluster);
    cluster.spawn_as(CURRENT, &[0, 1]);
    let reason = format!("node 3 ({}) does not respond; start that node", cluster.addresses[2]);
    [0, 1].into_iter().for_each(|node| cluster.await_logged(node, &reason));
    // Several election timeouts pass while the write waits.
    let refused = cluster.prkdb(0, &["put", "k", "lost", "--timeout", "4s"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains(&reason), "{refused:?}");
    cluster.kill(&[0, 1]);
    assert_eq!((terms(&cluster), cluster.has_raised(10)), (before, false));

    cluster.start_as(CURRENT, &[0, 1, 2]);
    cluster.await_level(11);
    assert!(cluster.has_raised(10));
    assert_eq!(cluster.keys(0, "default"), "k,kept");
}

#[test]
fn node_exits_beside_a_member_that_is_too_old_and_can_go_back() {
    let mut cluster = running(OLD, 3);
    cluster.stop_all(&[2]);
    cluster.spawn_as(CURRENT, &[2]);
    assert_eq!(cluster.ended(2), Some(14));
    assert!(cluster.has_logged(2, "runs a version before 0.1.9"));
    assert!(cluster.has_logged(2, "upgrade every node to version 0.1.9 first"));
    cluster.start_as(OLD, &[2]);
}

#[test]
fn empty_node_exits_before_it_becomes_a_member_of_a_cluster_that_is_too_old() {
    let mut cluster = Cluster::new(2);
    cluster.planted_bug = OLD;
    cluster.start_alone(0, &[]);
    cluster.planted_bug = CURRENT;
    cluster.spawn_alone(1, &["--join", &cluster.addresses[0].to_string()]);
    assert_eq!(cluster.ended(1), Some(14));
    cluster.spawn(1, &[]);
    assert!(matches!(cluster.ended(1), Some(7 | 14)));
    assert_eq!(cluster.rows(0, "member list").len(), 1);
}

#[test]
fn empty_node_joins_the_previous_release_while_a_member_is_down() {
    let mut cluster = Cluster::new(4).with_short_timeouts();
    cluster.planted_bug = PREVIOUS;
    cluster.start_alone(0, &[]);
    let first = cluster.addresses[0].to_string();
    [1, 2].into_iter().for_each(|node| cluster.start_alone(node, &["--join", &first]));
    cluster.insist(0, "put k kept");
    cluster.kill(&[2]);
    cluster.planted_bug = CURRENT;
    cluster.start_alone(3, &["--join", &first]);
    cluster.insist(0, "leader transfer --to 4");
    cluster.insist(3, "put new yes");
    assert_eq!(cluster.keys(3, "default"), "k,kept new,yes");
}

#[test]
fn cluster_raises_the_level_when_its_last_member_runs_this_release() {
    let mut cluster = running(PREVIOUS, 3);
    for node in [0, 1] {
        cluster.stop_all(&[node]);
        cluster.start_as(CURRENT, &[node]);
    }
    cluster.insist(0, "leader transfer --to 1");
    assert!(!cluster.warnings(0).contains("upgrade_unfinished"));
    cluster.stop_all(&[2]);
    wait_until("status reports the silent member", || {
        cluster.warnings(0).contains("stays at feature level 10, because node 3 does not respond")
    });
    assert!(!cluster.has_raised(11));

    cluster.start_as(CURRENT, &[2]);
    cluster.await_level(11);
    cluster.insist(2, "scan --count --consistency follower");
    cluster.stop_all(&[2]);
    assert!(!cluster.warnings(0).contains("upgrade_unfinished"));
    cluster.spawn_as(PREVIOUS, &[2]);
    assert!(matches!(cluster.ended(2), Some(7 | 14)));
}

#[test]
fn standby_with_the_previous_release_keeps_the_way_back_open() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.planted_bug = PREVIOUS;
    cluster.start_alone(1, &["--standby"]);
    cluster.insist(0, &format!("replication add {} --wait", cluster.addresses[1]));
    cluster.stop_all(&[0]);
    cluster.start_alone(0, &[]);

    cluster.stop_all(&[0, 1]);
    cluster.planted_bug = CURRENT;
    cluster.start_alone(0, &[]);
    assert!(!cluster.has_raised(11));
    cluster.start_alone(1, &["--standby"]);
    cluster.await_level(11);
}

#[test]
fn recovery_of_an_old_cluster_raises_the_level_only_to_10() {
    let mut cluster = running(OLD, 2);
    cluster.insist(1, "scan --count --consistency follower");
    cluster.stop_all(&[0, 1]);
    cluster.spawn_as(CURRENT, &[1]);
    cluster.await_logged(1, "does not respond; start that node");
    let confirmed = cluster.planned(1, "--lost 1");
    cluster.must(1, &confirmed);
    cluster.await_ready(1);
    cluster.await_level(10);
    cluster.stop_all(&[1]);
    cluster.start_as(PREVIOUS, &[1]);
    assert_eq!(cluster.keys(1, "default"), "k,kept");
}
