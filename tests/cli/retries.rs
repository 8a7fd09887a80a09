//! Writes whose response is lost, and producers that the node has forgotten.

use std::{
    io::{BufRead as _, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    process::Stdio,
    thread,
};

use prkdb_testkit::{Process, wait_until};

use crate::{serve::Node, support::lines};

/// Restarts a node with the time of its logs eight days ahead. The next write of a producer evicts the idle ones.
fn eight_days_later(node: Node) -> Node {
    let (address, home) = (node.address.clone(), node.killed());
    std::fs::write(home.dir.path().join("d/CLOCK"), (-8 * 86_400_000_i64).to_string()).unwrap();
    let node = Node::start_at(home, &address);
    node.done("put other write");
    node
}

fn stored(node: &Node, collection: &str) -> Vec<String> {
    let values = node.done(&format!("consume {collection} --exit-at-end -f %v\\n"));
    values.lines().map(str::to_owned).collect()
}

fn start(node: &Node, line: &str) -> Process {
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    Process::spawn(command.args(line.split(' ')).args(["-s", &node.address]).stdin(Stdio::null()))
}

/// Relays one connection. Returns instead of relaying a response for which `is_lost` returns true.
fn relay(listener: &TcpListener, server: &str, mut is_lost: impl FnMut() -> bool) {
    let (mut client, _) = listener.accept().unwrap();
    let mut server = TcpStream::connect(server).unwrap();
    let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    thread::spawn(move || {
        let _closed = std::io::copy(&mut from, &mut to);
        let _closed = to.shutdown(Shutdown::Both);
    });
    let mut bytes = vec![0; 1 << 16];
    while let Ok(len @ 1..) = server.read(&mut bytes) {
        if is_lost() || client.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    let _closed = client.shutdown(Shutdown::Both);
}

/// The retry took the version of its own first attempt's successor, and deleted the lock of the next owner.
#[test]
fn expire_does_not_touch_a_newer_value_after_a_lost_response() {
    let node = Node::start();
    node.done("put lock first");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("expire lock -s {} --timeout 60s", listener.local_addr().unwrap());
    let (home, address) = (&node.home, node.address.as_str());
    let said = thread::scope(|scope| {
        let expire = scope.spawn(|| home.run(&line));
        let take_lock = format!("put lock second --if-absent -s {address}");
        relay(&listener, address, || home.run(&take_lock).code == 0);
        let address = address.to_owned();
        thread::spawn(move || {
            loop {
                relay(&listener, &address, || false);
            }
        });
        expire.join().unwrap()
    });
    assert_eq!(node.done("get lock"), "second\n");
    assert!(said.code != 0 && said.stderr.contains("response was lost"), "{}", said.stderr);
}

#[test]
#[ignore = "slow"]
fn atomic_load_names_its_writer_after_a_lost_response() {
    let node = Node::start();
    node.done("put a 1");
    node.write("input", "a,2\n");
    let refused = node.run("batch-put --atomic input --if-absent -o json");
    assert!(refused.code == 7 && !refused.stderr.contains("writer"), "{}", refused.stderr);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relayed = listener.local_addr().unwrap();
    let line = format!("batch-put --atomic input -o json --timeout 5s -s {relayed}");
    let (home, address) = (&node.home, node.address.as_str());
    let said = thread::scope(|scope| {
        let load = scope.spawn(|| home.run(&line));
        relay(&listener, address, || home.run(&format!("get a -s {address}")).text() == "2\n");
        load.join().unwrap()
    });
    assert_eq!(said.code, 5, "{}", said.stderr);
    let document: serde_json::Value =
        serde_json::from_str(said.stderr.lines().last().unwrap()).unwrap();
    let writer = document["error"]["details"]["writer"].as_str().unwrap();
    node.done(&format!("revert {writer} --yes"));
    assert_eq!(node.done("get a"), "1\n");
}

/// A stopped load could not be resumed once the node had forgotten its producer, and a killed one stored records twice.
#[test]
#[ignore = "slow"]
fn late_resume_continues_a_stopped_load_and_refuses_a_killed_one() {
    let node = Node::start();
    let rows = lines(30, |number| format!("{{\"value\":\"{number:02}\"}}"));
    let load =
        |name: &str| format!("produce {name} {name}.jsonl --batch-size 5 --checkpoint {name}.json");
    for name in ["stopped", "killed"] {
        node.done(&format!("collection create {name} --no-index --partitions 1"));
        node.write(&format!("{name}.jsonl"), &rows);
    }
    node.write("stopped.jsonl", rows.replace("\"20\"}", "\"20\" "));
    assert_eq!(node.run(&load("stopped")).code, 8);
    node.write("stopped.jsonl", &rows);
    let mut slow = start(&node, &format!("{} --rate 1/s", load("killed")));
    wait_until("a batch is stored", || !stored(&node, "killed").is_empty());
    slow.kill();

    let node = eight_days_later(node);
    node.done(&format!("{} --resume", load("stopped")));
    assert_eq!(stored(&node, "stopped").len(), 30);
    let again = node.run(&format!("{} --resume", load("stopped")));
    assert!(again.code == 13 && again.stderr.contains("has finished"), "{}", again.stderr);
    let before = stored(&node, "killed");
    for _ in 0..2 {
        let said = node.run(&format!("{} --resume", load("killed")));
        assert!(said.code == 7 && said.stderr.contains("cannot resume"), "{}", said.stderr);
    }
    assert_eq!(stored(&node, "killed"), before);
}

/// The first line after eight quiet days ended the command with `unknown_producer`.
#[test]
fn quiet_pipe_continues_after_a_restart_and_eight_days() {
    let node = Node::start();
    node.done("collection create alarms --no-index --partitions 1");
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    let (output, mut input) = std::io::pipe().unwrap();
    let mut produce =
        Process::spawn(command.args(["produce", "alarms", "-s", &node.address]).stdin(output));
    writeln!(input, "first").unwrap();
    wait_until("the line is stored", || stored(&node, "alarms") == ["first"]);
    let node = eight_days_later(node);
    writeln!(input, "second").unwrap();
    drop(input);
    assert_eq!(produce.wait(), Some(0));
    assert_eq!(stored(&node, "alarms"), ["first", "second"]);
}

/// Loads gave up on a single node after three attempts, whatever their `--timeout` was.
#[test]
#[ignore = "slow"]
fn loads_continue_after_a_restart_of_a_single_node() {
    const FAILED_ATTEMPTS: usize = 6;
    for load in ["produce c", "batch-put -c c", "batch-put -c c --if-absent"] {
        let node = Node::start();
        node.done("collection create c --partitions 1");
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
        let (output, mut input) = std::io::pipe().unwrap();
        command.args(load.split(' ')).args(["-vv", "-s", &node.address]);
        let mut process = Process::spawn(command.stdin(output).stderr(Stdio::piped()));
        writeln!(input, "a,first").unwrap();
        wait_until("the line is stored", || stored(&node, "c").len() == 1);
        let (address, home) = (node.address.clone(), node.killed());
        writeln!(input, "b,second").unwrap();
        drop(input);
        let mut log = process.take_stderr().lines().map(Result::unwrap);
        let waits = log.by_ref().filter(|line| line.contains("waiting for a server"));
        assert_eq!(waits.take(FAILED_ATTEMPTS).count(), FAILED_ATTEMPTS, "{load}");
        let node = Node::start_at(home, &address);
        log.for_each(drop);
        assert_eq!(process.wait(), Some(0), "{load}");
        assert_eq!(stored(&node, "c").len(), 2, "{load}");
    }
}

/// Each put made its own attempt to connect, one after the other, so the load took minutes to give up.
#[test]
#[ignore = "slow"]
fn concurrent_puts_share_their_attempts_to_reach_a_frozen_node() {
    const PUTS: u32 = 200;
    const CONNECTIONS_MAX: usize = 12;
    let node = Node::start();
    node.done("collection create c --partitions 1");
    let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
    let (output, mut input) = std::io::pipe().unwrap();
    command.args("batch-put -c c --if-absent --timeout 2s -vv -s".split(' ')).arg(&node.address);
    let mut process = Process::spawn(command.stdin(output).stderr(Stdio::piped()));
    writeln!(input, "a,first").unwrap();
    wait_until("the line is stored", || stored(&node, "c").len() == 1);
    node.signal("STOP");
    input.write_all(lines(PUTS, |key| format!("k{key},v")).as_bytes()).unwrap();
    drop(input);
    let log = process.take_stderr().lines().map(Result::unwrap);
    let connections =
        log.filter(|line| line.contains("connecting to")).take(CONNECTIONS_MAX).count();
    node.signal("CONT");
    assert!(connections < CONNECTIONS_MAX);
    assert_eq!(process.wait(), Some(5));
}
