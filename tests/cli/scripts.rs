//! What scripts rely on: deletions stay deletions, signals stop them, and settings are not lost without a warning.

use std::{
    io::{self, BufRead as _, PipeWriter, Write as _},
    process::{Command, Stdio},
};

use prkdb_testkit::{Process, TIME_LIMIT, free_addresses, wait_until};
use rexpect::session::spawn_command;

use crate::{
    serve::Node,
    support::{Home, lines, said},
};

const BINARY: &str = env!("CARGO_BIN_EXE_prkdb");

fn program(home: &Home, address: &str, line: &str) -> Command {
    let mut command = prkdb_testkit::command(BINARY, home.dir.path());
    command.env("PRKDB_SERVER", address).args(line.split(' '));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Starts a command, and returns when it has read `input` from a pipe that stays open.
fn reading(node: &Node, line: &str, input: &str) -> (Process, PipeWriter) {
    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(input.as_bytes()).unwrap();
    let process = Process::spawn(program(&node.home, &node.address, line).stdin(reader));
    wait_until("the input is read", || rustix::io::ioctl_fionread(&writer).unwrap() == 0);
    (process, writer)
}

#[test]
fn exec_distinguishes_a_deletion_from_an_empty_value() {
    let node = Node::start();
    node.write("pairs", "k,\n");
    for line in ["batch-put pairs", "delete k", "batch-put pairs", "delete k"] {
        node.done(line);
    }
    let script = "echo $(wc -c)${PRKDB_RECORD_TOMBSTONE-unset}";
    let mut command = node.prepare("consume default --exit-at-end --exec");
    let run =
        said(command.arg(script).env("PATH", "/usr/bin:/bin").env("PRKDB_RECORD_TOMBSTONE", "1"));
    assert_eq!(run.text(), "0unset\n01\n0unset\n01\n");
    assert_eq!(run.stderr.matches("PRKDB_RECORD_TOMBSTONE").count(), 1, "{}", run.stderr);
    assert_eq!(node.run_script("consume default --exit-at-end -q --exec", "true").stderr, "");
}

// The tombstones went to the partitions of the keys' hashes, so consumers still found the values.
#[test]
fn deletion_by_prefix_writes_each_tombstone_to_the_partition_of_its_value() {
    let node = Node::start();
    node.write("pairs", lines(10, |n| format!("user:{n},old")));
    node.done("collection create c --partitions 3");
    node.done("collection alter c --partitioner client");
    node.done("produce c pairs --format delimited --partition 2");
    node.done("delete -c c --prefix user: --yes");
    assert_eq!(node.done("consume c --exit-at-end -f %p"), "2".repeat(20));
}

// The command exited with code 130, so bash continued with the next step.
#[test]
#[ignore = "slow"]
fn ctrl_c_stops_a_bash_script() {
    let node = Node::start();
    node.done("put started yes");
    for (line, ready) in [
        ("watch --initial", "started"),
        ("consume default", "started"),
        (&format!("lock l -- {BINARY} watch --initial"), "started"),
        ("delete --prefix s", "begin with 's'?"),
    ] {
        // Tests that were started in the background ignore SIGINT, and bash would inherit that.
        let mut bash = Command::new("env");
        bash.args(["--default-signal=INT", "bash", "-c"]);
        bash.arg(format!("{BINARY} {line}; echo next step")).env_clear();
        bash.env("PRKDB_SERVER", &node.address).env("HOME", node.home.dir.path());
        let limit = TIME_LIMIT.as_secs() * 1000;
        let mut session = spawn_command(bash, Some(limit)).unwrap();
        session.exp_string(ready).unwrap();
        session.send_control('c').unwrap();
        let printed = session.exp_eof().unwrap();
        assert!(!printed.contains("next step"), "{line}: {printed}");
    }
}

#[test]
#[ignore = "slow"]
fn signal_sends_or_counts_the_records_that_were_read_from_a_pipe() {
    let node = Node::start();
    node.done("collection create c --partitions 1");
    // The first batch is full. With a rate of one, the other records wait in front of their lane.
    for (options, sent_at_least) in [("--linger 1h --batch-size 3", 5), ("--rate 1/s", 1)] {
        let count = || node.done("consume c --exit-at-end -f x").len();
        let before = count();
        let (mut load, _pipe) = reading(&node, &format!("produce c {options}"), "1\n2\n3\n4\n5\n");
        wait_until("a batch is stored", || count() > before);
        load.signal("TERM");
        let (code, printed) = load.wait_with_stderr();
        let unsent =
            printed.split_once("at least ").map_or(0, |(_, rest)| rest[..1].parse().unwrap());
        let sent = count() - before;
        assert!(
            code == Some(143) && sent >= sent_at_least && sent + unsent == 5,
            "{sent}: {printed}"
        );
    }
}

#[test]
fn put_stops_at_a_signal_while_it_waits_for_its_input() {
    let node = Node::start();
    let (mut put, _pipe) = reading(&node, "put k", "part");
    put.signal("TERM");
    assert_eq!(put.wait(), Some(143));
    assert_eq!(node.run("get k").code, 3);
}

// Without a timeout, the load did not wait at all.
#[test]
#[ignore = "slow"]
fn load_without_a_timeout_waits_for_a_restart() {
    let node = Node::start_at(Home::new(), &free_addresses(1)[0].to_string());
    let (mut load, mut pipe) = reading(&node, "batch-put --timeout 0 -vv", "a,1\n");
    wait_until("the first key is stored", || node.run("get a").code == 0);
    let (address, home) = (node.address.clone(), node.killed());
    pipe.write_all(b"b,2\n").unwrap();
    drop(pipe);
    let mut log = load.take_stderr().lines().map(Result::unwrap);
    assert!(log.any(|line| line.contains("waiting for a server")));
    let node = Node::start_at(home, &address);
    log.for_each(drop);
    assert_eq!((load.wait(), node.done("get b").as_str()), (Some(0), "2\n"));
}

// Reading, committing and leaving the group each waited for the whole `--timeout`.
#[test]
#[ignore = "slow"]
fn group_member_gives_up_after_the_reconnect_timeout() {
    let node = Node::start_at(Home::new(), &free_addresses(1)[0].to_string());
    node.done("put k v");
    let mut members = ["printing --commit-on-write", "running --exec /bin/cat"].map(|group| {
        let line =
            format!("consume default -f %v\\n --reconnect-timeout 1s --timeout 1h --group {group}");
        let mut member = Process::spawn(&mut program(&node.home, &node.address, &line));
        assert_eq!(member.read_line(), "v\n");
        member
    });
    let _home = node.killed();
    assert_eq!(members.each_mut().map(Process::wait), [Some(4); 2]);
}

#[test]
#[ignore = "slow"]
fn lock_warns_that_timeout_does_not_limit_its_wait() {
    let node = Node::start();
    assert_eq!(node.run("lock l --timeout 100s -- /bin/true").stderr, "");
    let _holder = node.spawn_script("lock l -- sh -c", "exec sleep 1000");
    wait_until("the lock is held", || node.run("get l").code == 0);
    let line = "lock l --timeout 100s -- /bin/true";
    let mut waiting = Process::spawn(&mut program(&node.home, &node.address, line));
    let warning = waiting.take_stderr().lines().next().unwrap().unwrap();
    assert!(warning.contains("--wait"), "{warning}");
}

#[test]
fn lock_with_a_wait_outlasts_a_node_that_starts_later() {
    let (home, address) = (Home::new(), free_addresses(1)[0].to_string());
    let mut lock = Process::spawn(&mut program(&home, &address, "lock l --wait 100s -- /bin/true"));
    assert_eq!(home.run(&format!("lock l --wait 0 -s {address} -- /bin/true")).code, 4);
    let _node = Node::start_at(Home::new(), &address);
    assert_eq!(lock.wait(), Some(0));
}

#[test]
#[ignore = "slow"]
fn child_command_warns_if_the_profile_of_its_parent_has_another_collection() {
    let node = Node::start();
    node.write("client.toml", "profiles.orders.collection = 'orders'\n");
    let warned = |options: &str| {
        let mut lock = node.prepare(&format!("--profile orders lock l -- {BINARY} {options}"));
        said(lock.env("PRKDB_CONFIG", "client.toml")).stderr
    };
    let warning = warned("put k v");
    assert!(warning.contains("'default'") && warning.contains("'orders'"), "{warning}");
    assert_eq!(warned(&format!("lock inner -- {BINARY} put k v")), warning);
    assert_eq!(warned("put k v -c default") + &warned("collection list"), "");
}

#[test]
fn watch_stops_at_the_smaller_of_two_limits() {
    let node = Node::start();
    node.write("pairs", "a,1\nb,1\nc,1\n");
    node.done("batch-put pairs");
    for limits in ["-n 1 --limit 2", "-n 2 --limit 1"] {
        let printed = node.done(&format!("watch --initial --exit-at-end --no-headers {limits}"));
        assert_eq!(printed.lines().count(), 1, "{limits}");
    }
}
