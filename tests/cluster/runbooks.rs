//! The steps of the runbooks for members, with the mistakes that operators make in them.

use std::{fs, process::Command};

use prkdb_testkit::wait_until;

use crate::{
    nodes::Cluster,
    standbys::{done, node_with_standby, run},
};

fn take_over(cluster: &Cluster) {
    let mut plan = String::new();
    wait_until("the recovery has a plan", || {
        let (code, printed) = run(cluster, 1, "recover --lost 1 --dry-run");
        plan = printed;
        code == 0
    });
    let id = plan.split_once("--confirm ").unwrap().1.split_whitespace().next().unwrap();
    cluster.must(1, &format!("recover --lost 1 --confirm {id}"));
}

#[test]
fn emptied_primary_can_be_declared_lost_and_is_reported_if_it_restarts_as_another_cluster() {
    let mut cluster = node_with_standby();
    cluster.kill(&[0]);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    // A node with a peer that never starts cannot bootstrap before the standby has reached it.
    cluster.launch(0, &mut cluster.command_with(0, "9=127.0.0.1:1"));
    wait_until("the node waits", || cluster.has_logged(0, "expects a member of its cluster"));
    take_over(&cluster);
    assert_eq!(cluster.must(1, "member list --no-headers --columns node,role"), "2\tleader");

    cluster.kill(&[0]);
    cluster.start_alone(0, &[]);
    let binary = env!("CARGO_BIN_EXE_prkdb");
    for [first, second] in [[0, 1], [1, 0]].map(|nodes| nodes.map(|it| cluster.addresses[it])) {
        let mut status = prkdb_testkit::command(binary, &cluster.home());
        let status = status.args(["status", "-s", &format!("{first},127.0.0.1:1,{second}")]);
        let output = status.output().unwrap();
        let printed =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(
            output.status.code() == Some(10) && printed.contains("another_cluster"),
            "{printed}"
        );
    }
}

#[test]
fn client_passes_over_a_second_cluster_that_refuses_clients() {
    let mut cluster = node_with_standby();
    cluster.signal(1, "-STOP");
    cluster.kill(&[0]);
    fs::remove_dir_all(cluster.data(0)).unwrap();
    cluster.start_alone(0, &[]);
    cluster.signal(1, "-CONT");
    wait_until("the node refuses clients", || cluster.has_logged(0, "and refuses clients"));
    take_over(&cluster);
    let servers = format!("{},{}", cluster.addresses[0], cluster.addresses[1]);
    let mut put = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), &cluster.home());
    let output =
        put.args(["put", "k", "real", "--timeout", "100s", "-s", &servers]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(cluster.must(1, "get k"), "real");
}

#[test]
fn copy_of_a_standby_exits_even_without_a_leader() {
    let mut cluster = Cluster::new(3);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--standby"]);
    done(&cluster, 0, &format!("replication add {} --wait", cluster.addresses[1]));
    cluster.kill(&[1]);
    let copy = cluster.home().join("copy");
    assert!(
        Command::new("cp").arg("-a").arg(cluster.data(1)).arg(&copy).status().unwrap().success()
    );
    cluster.start_alone(1, &["--standby"]);
    cluster.kill(&[0]);
    // A cloned machine can have the original's port, and its advertised address.
    let [original, other] = [1, 2].map(|node| cluster.addresses[node].to_string());
    let same_port = format!("127.0.0.2:{}", cluster.addresses[1].port());
    for (listen, advertised) in
        [(&other, &other), (&other, &original), (&same_port, &same_port), (&same_port, &original)]
    {
        let log = cluster.home().join(format!("copy-{listen}-{advertised}.log"));
        let mut serve = prkdb_testkit::serve(env!("CARGO_BIN_EXE_prkdb"), &cluster.home(), &log);
        serve.args(["--standby", "--http", "none", "--listen", listen]);
        cluster.launch(2, serve.args(["--advertise", advertised, "--data-dir"]).arg(&copy));
        assert_eq!(cluster.ended(2), Some(7));
        assert!(fs::read_to_string(log).unwrap().contains("is a copy of its directory"));
    }
}

#[test]
fn unreachable_advertised_address_is_reported() {
    let mut cluster = Cluster::new(3);
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--standby", "--advertise", "127.0.0.1:1"]);
    let refusal = cluster.says(0, 4, &format!("replication add {}", cluster.addresses[1]));
    assert!(refusal.contains("advertised address 127.0.0.1:1"), "{refusal}");
    let first = cluster.addresses[0].to_string();
    cluster.spawn_alone(2, &["--join", &first, "--advertise", "127.0.0.1:2"]);
    wait_until("the node logs the cause", || {
        cluster.has_logged(2, "advertised address 127.0.0.1:2")
    });
}

#[test]
fn wait_for_a_standby_outlasts_a_restart_of_the_only_voter() {
    let mut cluster = node_with_standby();
    let line = format!("replication add {} --wait 100s", cluster.addresses[1]);
    cluster.signal(1, "-STOP");
    let mut waiting = cluster.line(0, "replication wait").spawn().unwrap();
    wait_until("the standby is unavailable", || {
        cluster.must(0, "member list --no-headers --columns state") == "active\nunavailable"
    });
    cluster.kill(&[0]);
    // Another client has by then given up the only address.
    assert_eq!(run(&cluster, 0, "get k").0, 4);
    cluster.start_alone(0, &[]);
    cluster.signal(1, "-CONT");
    assert!(waiting.wait().unwrap().success());
    cluster.insist(0, &line);
}

#[test]
fn replaced_node_with_placed_shards_rejoins_or_is_removed() {
    let mut cluster = Cluster::start(4);
    cluster.insist(0, "rebalance --replicas 3 --shards 2 --wait");
    let plan = cluster.says(0, 0, "rebalance --replicas 1 --dry-run");
    assert!(plan.contains("deletes the other copies"), "{plan}");
    let first = cluster.addresses[0].to_string();
    cluster.kill(&[3]);
    cluster.insist(0, "member replace 4 --yes");
    fs::remove_dir_all(cluster.data(3)).unwrap();
    // The node keeps its --peers.
    cluster.spawn(3, &["--join", &first, "--no-repair"]);
    cluster.await_ready(3);
    wait_until("the node has its shards", || {
        run(&cluster, 0, "shard list --no-headers --columns state").1 == "ok\n".repeat(3)
    });

    cluster.kill(&[3]);
    cluster.insist(0, "member replace 4 --yes");
    cluster.insist(0, "member remove 4 --yes --wait");
    for shard in 1..=2 {
        let line = format!("shard describe {shard} --no-headers --columns node");
        assert_eq!(cluster.must(0, &line), "1\n2\n3");
    }
}

#[test]
fn drain_warns_that_two_voters_stop_without_the_node() {
    let cluster = Cluster::start(2);
    assert!(cluster.says(0, 0, "drain 2").contains("only two voters"));
}

#[test]
fn truncation_warns_of_lost_commits_and_the_intact_node_suggests_a_recovery() {
    let mut cluster = Cluster::start(3);
    cluster.insist(0, "put k old");
    cluster.insist(0, "reset-offset g --topic default --to-earliest --allow-new");
    let committed = cluster.must(0, "shard list --no-headers --columns committed");
    let kept = committed.lines().nth(1).unwrap();
    cluster.insist(0, "reset-offset g --topic default --to-latest");
    cluster.insist(0, "put k new");
    for node in 0..3 {
        wait_until("the node has the write", || {
            run(&cluster, node, "get k --consistency stale").1.trim() == "new"
        });
    }
    cluster.kill(&[0, 1, 2]);
    for node in [1, 2] {
        let dir = cluster.data(node).display().to_string();
        let line =
            format!("wal truncate --data-dir {dir} --shard 1 --after {kept} --in-place --yes");
        let said = done(&cluster, node, &line);
        assert!(said.contains("groups may lose commits") && !said.contains("__consumer"), "{said}");
    }
    (0..3).for_each(|node| cluster.spawn(node, &[]));
    wait_until("status suggests a recovery", || {
        run(&cluster, 0, "status --timeout 5s").1.contains(" recover --dry-run")
    });
}
