//! Commands for standbys, and data directories that cannot become one.

use prkdb_testkit::wait_until;

use crate::nodes::Cluster;

/// Returns the exit code of a command and everything that it printed.
pub(crate) fn run(cluster: &Cluster, node: usize, line: &str) -> (i32, String) {
    let output = cluster.prkdb(node, &line.split(' ').collect::<Vec<_>>());
    let printed = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(printed).unwrap())
}

pub(crate) fn done(cluster: &Cluster, node: usize, line: &str) -> String {
    let (code, printed) = run(cluster, node, line);
    assert_eq!(code, 0, "{line}: {printed}");
    printed
}

pub(crate) fn node_with_standby() -> Cluster {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--standby"]);
    done(&cluster, 0, &format!("replication add {} --wait", cluster.addresses[1]));
    cluster
}

#[test]
fn a_node_that_ran_alone_cannot_join_or_become_a_standby() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &[]);
    done(&cluster, 1, "put k kept");
    cluster.kill(&[1]);
    let other = cluster.addresses[0].to_string();
    for options in [&["--standby"][..], &["--join", &other]] {
        cluster.spawn_alone(1, options);
        assert_eq!(cluster.ended(1), Some(7), "{options:?}");
    }
    cluster.start_alone(1, &[]);
    assert_eq!(done(&cluster, 1, "get k").trim(), "kept");
}

#[test]
fn only_voter_with_a_standby_ignores_join_to_another_cluster() {
    let (mut cluster, mut other) = (node_with_standby(), Cluster::new(1));
    other.start_alone(0, &[]);
    done(&cluster, 0, "put k kept");
    cluster.kill(&[0]);
    cluster.start_alone(0, &["--join", &other.addresses[0].to_string()]);
    assert_eq!(cluster.must(0, "get k"), "kept");
    assert_eq!(cluster.rows(0, "replication list").len(), 1);
    assert_eq!(other.rows(0, "member list").len(), 1);
}

#[test]
fn the_hint_for_a_stopped_standby_keeps_its_role() {
    let mut cluster = node_with_standby();
    cluster.kill(&[1]);
    wait_until("the status suggests replication add", || {
        let (_, status) = run(&cluster, 0, "status -o json");
        assert!(!status.contains("member replace"), "{status}");
        status.contains("replication add")
    });
}

#[test]
fn hint_for_a_removed_standby_keeps_its_role() {
    let mut cluster = node_with_standby();
    cluster.insist(0, &format!("replication remove {} --yes", cluster.addresses[1]));
    assert_eq!(cluster.ended(1), Some(7));
    assert!(cluster.has_logged(1, "--standby, and run: prkdb replication add"));
}

#[test]
fn removing_an_unknown_address_lists_the_standbys() {
    let cluster = node_with_standby();
    let printed = done(&cluster, 0, "replication remove 127.0.0.1:1 --if-exists");
    assert!(printed.contains(&cluster.addresses[1].to_string()), "{printed}");
}

/// The node became a voter, so writes failed while it was down.
#[test]
fn a_replaced_standby_stays_a_standby_if_it_returns_with_join() {
    let mut cluster = node_with_standby();
    cluster.kill(&[1]);
    cluster.insist(0, "member replace 2 --yes");
    std::fs::remove_dir_all(cluster.data(1)).unwrap();
    let voter = cluster.addresses[0].to_string();
    cluster.start_alone(1, &["--join", &voter]);
    done(&cluster, 0, "replication wait 2");
    let near = cluster.must(0, "replication wait 2 --lag 100 -o table");
    assert_eq!(near, "the lag of the standbys is at most 100");
    cluster.kill(&[1]);
    done(&cluster, 0, "put k v");
}

#[test]
fn switch_warns_of_each_limit_that_differs_on_the_new_voter() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--standby", "--max-key", "2KiB"]);
    done(&cluster, 0, &format!("replication add {} --wait", cluster.addresses[1]));
    let mut said = String::new();
    wait_until("the switch is possible, with a warning", || {
        let (code, printed) = run(&cluster, 0, "member promote 2 --demote 1 --dry-run");
        said = printed;
        code == 0 && said.contains("--max-key")
    });
    assert!(!said.contains("--max-value"), "{said}");
}

#[test]
fn a_switch_is_checked_first_survives_a_restart_and_can_be_repeated() {
    let mut cluster = node_with_standby();
    let roles = |cluster: &Cluster| done(cluster, 0, "member list --no-headers --columns role");
    done(&cluster, 0, "put k first");
    for (line, code) in [
        ("2 --demote 2", 2),
        ("2 --demote 1,1", 2),
        ("2 --demote 9", 3),
        ("9 --demote 1", 3),
        ("2 --demote 1 --dry-run", 0),
    ] {
        assert_eq!(run(&cluster, 0, &format!("member promote {line}")).0, code, "{line}");
    }
    cluster.kill(&[1]);
    assert_eq!(run(&cluster, 0, "member promote 2 --demote 1").0, 4);
    let archive = format!("file://{}", cluster.home().join("archive").display());
    cluster.start_alone(1, &["--standby", "--archive", &archive]);
    let (code, said) = run(&cluster, 0, "member promote 2 --demote 1");
    assert!(code == 7 && said.contains("--archive"), "{code} {said}");
    assert_eq!(roles(&cluster), "leader\nstandby\n");

    cluster.kill(&[1]);
    cluster.start_alone(1, &["--standby"]);
    done(&cluster, 0, "replication wait");
    for is_changed in [true, false] {
        let said = done(&cluster, 0, "member promote 2 --demote 1 -o json");
        let document: serde_json::Value = serde_json::from_str(&said).unwrap();
        assert_eq!(document["changed"], is_changed, "{said}");
    }
    assert_eq!(done(&cluster, 0, "status --safe-to-stop 1 -q"), "");
    cluster.kill(&[0, 1]);
    cluster.start_alone(1, &["--standby"]);
    done(&cluster, 1, "put k second");
    cluster.start_alone(0, &[]);
    assert_eq!(roles(&cluster), "standby\nleader\n");
    assert_eq!(done(&cluster, 0, "get k").trim(), "second");
}

/// Starts a node and its standby, which share an archive.
fn with_archive() -> Cluster {
    let mut cluster = Cluster::new(2);
    let archive = format!("file://{}", cluster.home().join("archive").display());
    cluster.start_alone(0, &["--archive", &archive]);
    cluster.start_alone(1, &["--standby", "--archive", &archive]);
    done(&cluster, 0, &format!("replication add {} --wait", cluster.addresses[1]));
    cluster.must(0, "archive sync");
    cluster
}

#[test]
fn recovery_that_would_lose_archived_writes_needs_an_option() {
    let mut cluster = with_archive();
    cluster.kill(&[1]);
    done(&cluster, 0, "put k archived");
    cluster.must(0, "archive sync");
    cluster.kill(&[0]);
    let archive = format!("file://{}", cluster.home().join("archive").display());
    cluster.spawn_alone(1, &["--standby", "--archive", &archive]);
    let line = cluster.planned(1, "--lost 1 --ignore-archive");
    let refused = cluster.says(1, 7, &line.replace(" --ignore-archive", ""));
    assert!(refused.contains("prkdb archive restore"), "{refused}");
    cluster.must(1, &line);
    cluster.says(1, 3, "get k");
}

#[test]
fn recovery_needs_no_option_if_the_standby_has_all_archived_writes() {
    let mut cluster = with_archive();
    done(&cluster, 0, "put k archived");
    cluster.must(0, "archive sync");
    done(&cluster, 0, "replication wait");
    cluster.kill(&[0]);
    cluster.must(1, &cluster.planned(1, "--lost 1"));
    assert_eq!(cluster.must(1, "get k"), "archived");
}

/// Each node has another directory at the path of the archive, as without a shared mount.
#[test]
fn switch_is_refused_if_the_standby_does_not_see_the_archive() {
    let mut cluster = Cluster::new(2);
    for (node, options) in [(0, &[][..]), (1, &["--standby"])] {
        let own = cluster.home().join(format!("machine-{node}"));
        std::fs::create_dir(&own).unwrap();
        let mut command = cluster.command_with(node, "");
        command.args(["--archive", "file:///proc/self/cwd/archive"]).args(options).current_dir(own);
        cluster.launch(node, &mut command);
        cluster.await_ready(node);
    }
    done(&cluster, 0, &format!("replication add {} --wait", cluster.addresses[1]));
    cluster.must(0, "archive sync");
    let refused = cluster.says(0, 7, "member promote 2 --demote 1");
    assert!(refused.contains("archive"), "{refused}");
}
