//! What a command says when the cluster does not serve it.

use std::thread;

use prkdb_client::ErrorCode;
use prkdb_proto::v1;
use prkdb_testkit::{
    Process,
    fake::{Step, refusal},
    free_addresses, wait_until,
};

use crate::{fake::Fake, serve::Node, support::Home};

fn start(home: &Home, id: &str, address: &str, peer: &str) -> Process {
    let flags = ["--node-id", id, "--peers", peer];
    Process::spawn(&mut Node::command_at(home.dir.path(), address, &flags))
}

fn two_addresses() -> (String, String) {
    let free = free_addresses(2);
    (free[0].to_string(), free[1].to_string())
}

/// Runs each command until its error explains the state. A node needs some time to listen, or to notice the state. The
/// commands run at the same time, since each waits for its timeout.
fn all_fail(home: &Home, lines: &[&str], servers: &str, explains: impl Fn(&str) -> bool + Sync) {
    let is_explained = |line: &str| {
        let said = home.run(&format!("{line} --server {servers} --timeout 3s"));
        assert!(said.code != 0 || !line.starts_with("put"), "a put succeeded");
        said.code != 0 && explains(&said.stderr)
    };
    thread::scope(|scope| {
        for line in lines {
            scope.spawn(|| wait_until(&format!("'{}' says why", *line), || is_explained(line)));
        }
    });
}

#[test]
fn commands_name_the_node_that_a_start_waits_for() {
    let (home, (own, other)) = (Home::new(), two_addresses());
    let _node = start(&home, "1", &own, &format!("2={other}"));
    all_fail(&home, &["status", "health", "put k v", "leader show"], &own, |error| {
        error.contains("waiting for") && error.contains(&other)
    });
}

#[test]
#[ignore = "slow"]
fn commands_say_that_there_is_no_majority() {
    let (home, other_home, (own, other)) = (Home::new(), Home::new(), two_addresses());
    let mut node = start(&home, "1", &own, &format!("2={other}"));
    let mut gone = start(&other_home, "2", &other, &format!("1={own}"));
    node.ready();
    gone.ready();
    gone.kill();
    let servers = format!("{other},{own}");
    let explains = |error: &str| error.contains("majority") || error.contains("has no leader");
    let lines = ["put k v", "get k", "leader show", "collection list", "health"];
    all_fail(&home, &lines, &servers, explains);
}

#[test]
fn health_of_a_node_that_serves_reads_fails_only_without_a_leader_of_shard_0() {
    let node = Fake::new();
    for (code, shard, exit) in [
        ("no_quorum", 0, 10),
        ("leaderless_shard", 0, 10),
        ("leaderless_shard", 1, 0),
        ("clock_skew", 0, 0),
    ] {
        let reason = v1::Reason { code: code.to_owned(), shard: Some(shard), ..Default::default() };
        node.state().reasons = vec![reason];
        assert_eq!(node.run("health").code, exit, "{code} of shard {shard}");
    }
}

#[test]
fn health_reports_not_ready_if_its_read_is_refused_as_unauthenticated() {
    let node = Fake::new();
    let refused = refusal(ErrorCode::Unauthenticated, v1::Outcome::NotApplied);
    node.state().script.push_back(Step::Refuse(refused));
    let said = node.run("health");
    assert!(said.code == 10 && said.stderr.contains("see its /readyz"), "{}", said.stderr);
    assert_eq!(node.run("health").text(), "ready\n");
}
