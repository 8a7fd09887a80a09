//! Retries and dead letters of `consume --exec`.

use std::{fs, process::Stdio};

use prkdb_testkit::{Process, free_addresses, wait_until};
use prkdb_types::{Batch, BatchBuilder, Compression, ProducerStamp};
use serde_json::{Value, json};
use tonic::Code;

use crate::{
    fake::Fake,
    serve::Node,
    support::{Home, Said, lines, said},
};

/// Appends the value and the number of its delivery to the file `seen`.
const NOTE: &str = "v=$(cat); echo $v:$PRKDB_RECORD_DELIVERY >> seen";

fn with_jobs(values: &str) -> Node {
    // A private address is still free after a restart.
    let node = Node::start_at(Home::new(), &free_addresses(1)[0].to_string());
    node.done("collection create jobs --no-index --partitions 1");
    node.done("collection create dead --no-index --partitions 1");
    node.write("values", values.replace(' ', "\n"));
    node.done("produce jobs values");
    node
}

fn work(node: &Node, options: &str, script: &str) -> Said {
    let line = format!("consume jobs --group g --exit-at-end {options} --exec");
    node.run_script(&line, &format!("{NOTE}; {script}"))
}

/// Returns the deliveries since the last call.
fn take_seen(node: &Node) -> String {
    let seen = node.words_in("seen").join(" ");
    node.write("seen", "");
    seen
}

fn uncommitted(node: &Node) -> String {
    node.done("consume jobs --group g --no-commit --exit-at-end -f %v,")
}

fn dead(node: &Node) -> String {
    node.done("consume dead --exit-at-end -f %v,")
}

#[test]
fn record_is_retried_before_the_next_and_stops_the_run_after_its_last_delivery() {
    let node = with_jobs("flaky bad invalid");
    let options = "--max-deliveries 3 --retry-delay 1ms";
    let failed = work(&node, options, "[ $v:$PRKDB_RECORD_DELIVERY = flaky:2 ]");
    assert!(
        failed.code == 1 && failed.stderr.contains("offset 1 of jobs/0, in delivery 3"),
        "{}",
        failed.stderr
    );
    assert_eq!(take_seen(&node), "flaky:1 flaky:2 bad:1 bad:2 bad:3");
    assert_eq!(work(&node, options, "no-such-program").code, 2);
    assert_eq!(work(&node, options, "[ $v = bad ] || exit 65").code, 1);
    assert_eq!(take_seen(&node), "bad:1 bad:1 invalid:1");
    assert_eq!(uncommitted(&node), "invalid,");
}

#[test]
#[ignore = "slow"]
fn dead_letter_keeps_its_record_and_describes_the_failure() {
    let node = with_jobs("good invalid");
    let headers = json!([["trace", "t1"], ["flag", null], ["prkdb.ttl-ms", "1"]]);
    node.write("more.jsonl", json!({"key": "k", "value": "bad", "headers": headers}).to_string());
    node.done("produce jobs more.jsonl");
    let options = "--max-deliveries 2 --retry-delay 1ms --dead-letters dead";
    let ended = work(&node, options, "case $v in bad) exit 3;; invalid) exit 65; esac");
    let warning = "warning: offset 2 of jobs/0 failed 2 times (exit code 3), and is now in dead\n";
    assert!(ended.code == 8 && ended.stderr.contains(warning), "{}", ended.stderr);
    assert_eq!(take_seen(&node), "good:1 invalid:1 bad:1 bad:2");
    assert_eq!((uncommitted(&node).as_str(), dead(&node).as_str()), ("", "invalid,bad,"));
    let letter: Value =
        serde_json::from_str(&node.done("consume dead --from 1 -n 1 -o ndjson")).unwrap();
    let added = [
        ("topic", "jobs"),
        ("partition", "0"),
        ("offset", "2"),
        ("group", "g"),
        ("delivery.count", "2"),
        ("message", "exit code 3"),
    ];
    let mut expected = headers.as_array().unwrap().clone();
    expected.extend(added.map(|(name, value)| json!([format!("__dlq.errors.{name}"), value])));
    assert_eq!((&letter["key"], &letter["headers"]), (&json!("k"), &json!(expected)));
    assert_eq!(work(&node, options, "false").code, 0, "this run has written no dead letter");
}

#[test]
#[ignore = "slow"]
fn options_and_the_collection_are_checked_before_the_first_record() {
    let node = with_jobs("a");
    node.done("collection create compacted --no-index --cleanup compact");
    for (name, code) in [("typo", 3), ("default", 7), ("compacted", 7), ("JOBS", 7)] {
        assert_eq!(work(&node, &format!("--dead-letters {name}"), "true").code, code, "{name}");
    }
    for count in [0, 1001] {
        assert_eq!(work(&node, &format!("--max-deliveries {count}"), "true").code, 2);
    }
    for option in ["--max-deliveries 2", "--retry-delay 1s", "--dead-letters dead"] {
        assert_eq!(node.run(&format!("consume jobs --exit-at-end {option}")).code, 2, "{option}");
    }
    assert_eq!(take_seen(&node), "");
    for (options, is_warned) in [("", true), ("--max-deliveries 2", false)] {
        let ended = work(&node, &format!("--retry-delay 1s {options}"), "true");
        assert_eq!((ended.code, ended.stderr.contains("--retry-delay")), (0, is_warned));
    }
}

#[test]
fn record_is_not_committed_if_its_dead_letter_cannot_be_stored() {
    let node = with_jobs("a");
    let (program, server) = (env!("CARGO_BIN_EXE_prkdb"), &node.address);
    let script = format!("{program} collection drop dead --confirm dead -s {server}; false");
    let failed = work(&node, "--dead-letters dead", &script);
    assert!(failed.code == 3 && failed.stderr.contains("not committed"), "{}", failed.stderr);
    assert_eq!(uncommitted(&node), "a,");
}

#[test]
#[ignore = "slow"]
fn run_stops_after_ten_dead_letters_without_a_success() {
    let node = with_jobs(&lines(15, |number| number.to_string()));
    let failed = work(&node, "--dead-letters dead", "[ $v = 1 ]");
    assert!(
        failed.code == 1 && failed.stderr.contains("not stored as a dead letter"),
        "{}",
        failed.stderr
    );
    assert_eq!(dead(&node), "0,2,3,4,5,6,7,8,9,10,11,");
    assert_eq!(uncommitted(&node), "12,13,14,");
}

#[test]
#[ignore = "slow"]
fn hanging_command_is_killed_before_its_retry_and_becomes_a_dead_letter() {
    let node = with_jobs("a");
    let options =
        "--max-deliveries 2 --retry-delay 1ms --dead-letters dead --processing-timeout 4s";
    let script = "exec 9> exclusive; flock --nonblock 9 || exit 0; sleep 1000 & wait";
    let ended = work(&node, options, script);
    assert!(
        ended.code == 8 && ended.stderr.contains("2 times (timed out after 4s)"),
        "{}",
        ended.stderr
    );
    assert_eq!((uncommitted(&node).as_str(), dead(&node).as_str()), ("", "a,"));
}

#[test]
#[ignore = "slow"]
fn pause_ends_at_a_signal_or_the_loss_of_the_partition_without_a_commit() {
    let node = with_jobs("a b");
    let line = "consume jobs --group g --instance-id w --max-deliveries 2 --retry-delay 1h --dead-letters dead --exec";
    let mut worker = node.spawn_script(line, &format!("{NOTE}; false"));
    wait_until("the first delivery fails", || !node.words_in("seen").is_empty());
    node.done("consumer remove-member g w --yes");
    wait_until("the member joins again", || node.words_in("seen").len() == 2);
    worker.signal("TERM");
    assert_eq!(worker.wait(), Some(143));
    assert_eq!(take_seen(&node), "a:1 a:1");
    assert_eq!((uncommitted(&node).as_str(), dead(&node).as_str()), ("a,b,", ""));
}

#[test]
#[ignore = "slow"]
fn missing_collection_is_reported_at_the_start_and_after_a_pause() {
    let node = with_jobs("a");
    let refused = work(&node, "--dead-letters typo", "true");
    assert!(refused.code == 3 && refused.stderr.contains("typo --no-index"), "{}", refused.stderr);
    let ended = std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(&node, "--max-deliveries 2 --retry-delay 1h", "false"));
        wait_until("the first delivery", || !node.words_in("seen").is_empty());
        node.done("collection drop jobs --confirm jobs");
        worker.join().unwrap()
    });
    assert_eq!(ended.code, 3, "{}", ended.stderr);
}

/// Without retries, the outage ends the idle stream of dead letters, so the worker must open another stream.
#[test]
#[ignore = "slow"]
fn dead_letters_are_stored_once_before_and_after_an_outage() {
    for retries in [0, 3] {
        let node = with_jobs("before good");
        assert_eq!(dead(&node), "");
        let line = format!(
            "consume jobs -n 3 --dead-letters dead --retries {retries} --reconnect-timeout 100s --exec"
        );
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), node.home.dir.path());
        command.env("PRKDB_SERVER", &node.address).env("PATH", "/usr/bin:/bin");
        command.args(line.split(' ')).arg(format!("{NOTE}; [ $v = good ]"));
        let mut worker = Process::spawn(command.stderr(Stdio::piped()));
        wait_until("the first dead letter is acknowledged", || node.words_in("seen").len() == 2);
        let address = node.address.clone();
        let node = Node::start_at(node.killed(), &address);
        assert_eq!(dead(&node), "before,");
        node.write("values", "after");
        node.done("produce jobs values");
        let (code, stderr) = worker.wait_with_stderr();
        assert_eq!(code, Some(8), "{retries} retries: {stderr}");
        assert_eq!(take_seen(&node), "before:1 good:1 after:1");
        assert_eq!(dead(&node), "before,after,");
    }
}

#[test]
fn error_of_the_group_during_a_pause_stops_the_worker_only_if_it_is_permanent() {
    for (error, delay, code, deliveries) in
        [(Code::Unavailable, "2s", 1, "a:1\na:2\n"), (Code::PermissionDenied, "1h", 6, "a:1\n")]
    {
        let fake = Fake::new();
        let stamp = ProducerStamp { id: 1, epoch: 0, base_sequence: 0 };
        let mut batch = BatchBuilder::with_capacity(stamp, Compression::None, 0);
        batch.push_with::<&[u8]>(1, Some(b"k"), Some(b"a"), &[]).unwrap();
        fake.state().stream.push(0, Batch::parse(batch.finish_bytes().unwrap()).unwrap());
        fake.assign("default", &[0]);
        let mut command = fake.command(&format!(
            "consume default --group g --session-timeout 2m --max-deliveries 2 --retry-delay {delay} --exec"
        ));
        command.arg(format!("{NOTE}; false")).env("PATH", "/usr/bin:/bin");
        let seen = || fs::read_to_string(fake.home.dir.path().join("seen")).unwrap_or_default();
        let ended = std::thread::scope(|scope| {
            let worker = scope.spawn(|| said(&mut command));
            wait_until("the first delivery", || !seen().is_empty() || worker.is_finished());
            // The member fails to look up the start of its new partition.
            fake.state().stream.offsets_error = Some(error);
            fake.assign("default", &[0, 1]);
            worker.join().unwrap()
        });
        assert_eq!((ended.code, seen().as_str()), (code, deliveries), "{}", ended.stderr);
    }
}
