//! Nodes that come and go while clients write.

use std::{fs, process::Stdio};

use prkdb_testkit::{Process, wait_until};

use crate::{
    calls::Calls,
    nodes::{Cluster, refused_start},
};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a command that must succeed; returns what it prints.
fn done(cluster: &Cluster, node: usize, args: &[&str]) -> String {
    let output = cluster.prkdb(node, args);
    assert!(output.status.success(), "node {}: {args:?}: {output:?}", node + 1);
    text(&output.stdout)
}

/// Runs a command that must end with a code; returns what it says.
fn refused(cluster: &Cluster, node: usize, args: &[&str], code: i32) -> String {
    let output = cluster.prkdb(node, args);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
    text(&output.stderr)
}

/// Starts a node that must not start; returns its exit code and what it says.
fn not_started(cluster: &Cluster, node: usize, args: &[&str]) -> (Option<i32>, String) {
    refused_start(cluster.command_with(node, "").args(args))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_grows_to_three_and_shrinks_again_without_a_stop() {
    let mut cluster = Cluster::new(3);
    let first = cluster.addresses[0].to_string();
    cluster.start_alone(0, &[]);
    done(&cluster, 0, &["put", "before", "1"]);
    let calls = Calls::start(&cluster.addresses[..1]).await;
    for node in [1, 2] {
        tokio::task::block_in_place(|| cluster.start_alone(node, &["--join", &first]));
    }
    let told = calls.end().await;
    assert!(told.failed.is_empty(), "{:?}", told.failed);
    let members = done(&cluster, 2, &["member", "list", "--columns", "node,role", "--no-headers"]);
    assert_eq!(members.lines().count(), 3, "{members}");
    assert!(!members.contains("learner"), "{members}");

    // Any of them can die now, and starts again without a word about the others.
    cluster.kill(&[0]);
    assert_eq!(done(&cluster, 1, &["get", "before"]), "1\n");
    done(&cluster, 2, &["put", "after", "2"]);
    cluster.start_alone(0, &[]);
    cluster.kill(&[2]);
    // With one node down, another cannot be taken out: the rest would have no majority.
    let said = refused(&cluster, 0, &["member", "remove", "2", "--yes", "--timeout", "60s"], 7);
    assert!(said.contains("1 of 2 voters are available"), "{said}");
    cluster.start_alone(2, &["--join", &first]);

    // The one that leads goes, too, and ends by itself.
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    let rest = [(leader + 1) % 3, (leader + 2) % 3];
    let (other, id) = (rest[0], (leader + 1).to_string());
    let plan = done(&cluster, other, &["member", "remove", &id, "--dry-run"]);
    assert!(plan.contains("now:   nodes 1, 2, 3 vote, 2 must agree"), "{plan}");
    assert_eq!(plan.lines().count(), 2, "{plan}");
    done(&cluster, other, &["member", "remove", &id, "--yes"]);
    assert_eq!(cluster.ended(leader), Some(7));
    assert!(cluster.has_logged(leader, "was removed from the cluster"));
    let (code, said) = not_started(&cluster, leader, &[]);
    assert_eq!(code, Some(7), "{said}");
    assert!(said.contains("start it with an empty data directory"), "{said}");

    let other = cluster.leader_among(&rest).await;
    let last = rest[0] + rest[1] - other;
    let (kept, gone) = ((other + 1).to_string(), (last + 1).to_string());
    done(&cluster, other, &["member", "remove", &gone, "--yes"]);
    assert_eq!(cluster.ended(last), Some(7));
    let said = refused(&cluster, other, &["member", "remove", &kept, "--yes"], 7);
    assert!(said.contains("is the only voter"), "{said}");
    assert_eq!(done(&cluster, other, &["get", "after"]), "2\n");
    cluster.kill(&[other]);
    // What its command line names has gone.
    cluster.start_again(&[other]);
    assert_eq!(done(&cluster, other, &["get", "before"]), "1\n");

    // With an empty directory a node may come back.
    fs::remove_dir_all(cluster.data(leader)).unwrap();
    let address = cluster.addresses[other].to_string();
    cluster.start_alone(leader, &["--join", &address]);
    assert_eq!(done(&cluster, leader, &["get", "after"]), "2\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_follows_without_a_vote_until_it_is_promoted() {
    let mut cluster = Cluster::new(4);
    let first = cluster.addresses[0].to_string();
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--join", &first]);
    cluster.start_alone(2, &["--join", &first]);
    let target = cluster.addresses[3].to_string();
    let said = refused(&cluster, 0, &["replication", "add", &target], 4);
    assert!(said.contains(&format!("cannot reach {target}")), "{said}");
    cluster.start_alone(3, &["--standby"]);
    let said = refused(&cluster, 3, &["get", "k", "--timeout", "1s"], 4);
    assert!(said.contains("waiting for a cluster"), "{said}");
    let member = cluster.addresses[1].to_string();
    let said = refused(&cluster, 0, &["replication", "add", &member], 7);
    assert!(said.contains("node 2 is a voting member"), "{said}");

    done(&cluster, 0, &["put", "k", "v1"]);
    let added = done(&cluster, 1, &["replication", "add", &target, "--wait"]);
    assert!(added.contains(&format!("added replication target {target} (id 4)")), "{added}");
    assert!(done(&cluster, 2, &["replication", "add", &target]).contains("already replicating"));
    assert_eq!(done(&cluster, 3, &["get", "k", "--consistency", "stale"]), "v1\n");

    // It goes on behind another leader, and after a start of its own.
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    cluster.kill(&[leader, 3]);
    let other = (leader + 1) % 3;
    done(&cluster, other, &["put", "k", "v2"]);
    let listed = done(&cluster, other, &["replication", "list", "--no-headers"]);
    assert!(listed.contains("connecting") || listed.contains("unreachable"), "{listed}");
    // Nobody would be there to give the vote that it adds to the count.
    let said = refused(&cluster, other, &["member", "promote", "4"], 4);
    assert!(said.contains("does not respond"), "{said}");
    cluster.start_alone(3, &["--standby"]);
    done(&cluster, other, &["replication", "wait", "4", "--timeout", "30s"]);
    assert_eq!(done(&cluster, 3, &["get", "k", "--consistency", "stale"]), "v2\n");
    assert!(done(&cluster, other, &["replication", "list", "--no-headers"]).contains("streaming"));
    cluster.start_alone(leader, &[]);

    // A vote more: two of four are no majority.
    done(&cluster, other, &["member", "promote", "4"]);
    assert!(!done(&cluster, other, &["member", "list"]).contains("standby"));
    let said = refused(&cluster, other, &["replication", "remove", "4"], 3);
    assert!(said.contains("4 is not a standby"), "{said}");
    done(&cluster, other, &["member", "remove", "4", "--yes"]);
    assert_eq!(cluster.ended(3), Some(7));
}

/// Gives a node back the directory that it had before an acknowledged write, and starts it: it must end.
fn refuses_its_old_copy(cluster: &mut Cluster, leader: usize, is_leader_dead: bool) {
    let node = (leader + 1) % 3;
    cluster.kill(&[node]);
    let copy = cluster.home().join("copy");
    crate::repair::harm::copy(&cluster.data(node), &copy);
    cluster.start_again(&[node]);
    done(cluster, node, &["put", "k", "acknowledged by two of three"]);
    // It need not be one of the two: it has to have the write, too.
    let lags = ["shard", "describe", "1", "--columns", "lag", "--no-headers"];
    wait_until("every replica has the write", || {
        done(cluster, leader, &lags).lines().all(|lag| lag == "0")
    });
    cluster.kill(&[node]);
    if is_leader_dead {
        // The third node asks the leader every two seconds how far the others are.
        let told = || cluster.count_logged(3 - node - leader, "how far the replicas are");
        // The next answer may have left the leader before the write.
        let before = told();
        wait_until("the third node is told how far the others are", || told() > before + 1);
        cluster.kill(&[leader]);
    }
    fs::remove_dir_all(cluster.data(node)).unwrap();
    fs::rename(&copy, cluster.data(node)).unwrap();
    let (code, said) = refused_start(cluster.command(node).arg("--no-repair"));
    assert_eq!(code, Some(7), "{said}");
    assert!(said.contains("is an old copy"), "{said}");
    assert!(said.contains(&format!("prkdb member replace {}", node + 1)), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_directory_never_votes() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    refuses_its_old_copy(&mut cluster, leader, false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_directory_elects_nobody_while_the_leader_is_dead() {
    let mut cluster = Cluster::new(3).with(&["--log-level", "prkdb=debug"]);
    cluster.start_again(&[0, 1, 2]);
    let leader = cluster.leader_among(&[0, 1, 2]).await;
    refuses_its_old_copy(&mut cluster, leader, true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_given_its_id_starts_again_by_its_directory_alone() {
    let mut cluster = Cluster::new(2);
    cluster.start_alone(0, &[]);
    let (first, own) = (cluster.addresses[0].to_string(), cluster.addresses[1].to_string());
    let join = ["--join", &first];
    for more in [&join[..], &[]] {
        let mut command = cluster.client(1, &["serve", "--http", "none", "--listen", &own]);
        command.arg("--data-dir").arg(cluster.data(1)).args(more).stdout(Stdio::piped());
        let line = Process::spawn(&mut command).read_line();
        assert!(line.starts_with("prkdb ready node=2 "), "{more:?}: {line:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_join_is_told_why() {
    let mut cluster = Cluster::new(2);
    let (own, other) = (cluster.addresses[0].to_string(), cluster.addresses[1].to_string());
    let (code, said) = not_started(&cluster, 0, &["--join", &own]);
    assert_eq!(code, Some(7), "{said}");
    assert!(said.contains("is this node itself"), "{said}");
    let (code, said) = not_started(&cluster, 0, &["--join", &other, "--standby"]);
    assert_eq!(code, Some(2), "{said}");
    assert!(!cluster.data(0).exists());
    cluster.start_alone(1, &[]);
    // Without an id the cluster gives one; the one that is taken is refused.
    let serve = |args: &[&str]| {
        let mut command = cluster.client(0, &["serve", "--http", "none", "--listen", &own]);
        refused_start(command.args(["--join", &other]).args(args))
    };
    let (code, said) = serve(&["--node-id", "2"]);
    assert_eq!(code, Some(7), "{said}");
    assert!(said.contains("prkdb member replace 2"), "{said}");
    let (code, said) = serve(&[]);
    assert_eq!(code, Some(2), "{said}");
    assert!(said.contains("--data-dir"), "{said}");
}
