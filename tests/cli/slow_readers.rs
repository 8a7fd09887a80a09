//! Commands, mostly `consume --group`, with a pipe that is full, because the next program reads slowly.

use std::{
    io::{BufRead as _, BufReader, Read as _},
    process::{Child, ChildStdout},
    time::{Duration, Instant},
};

use prkdb_testkit::{signal, wait_until};

use crate::{serve::Node, support::lines};

const RECORDS: u32 = 4000;
const LINE_BYTES: usize = 100;

/// Starts a member that prints one long batch, and waits until the pipe is full.
fn blocked_member(options: &str) -> (Node, Child, ChildStdout) {
    let node = Node::start();
    node.write("jobs", lines(RECORDS, |n| format!("{n:099}")));
    node.done("produce jobs jobs --create=1");
    let line = format!("consume jobs -g g --exit-at-end --columns value --no-headers {options}");
    let mut child = node.follow(&line.split_whitespace().collect::<Vec<_>>());
    let stdout = child.stdout.take().unwrap();
    wait_until("the pipe is full", || rustix::io::ioctl_fionread(&stdout).unwrap() >= 55_000);
    (node, child, stdout)
}

fn committed(node: &Node) -> String {
    node.done("consumer lag g --columns current").trim().to_owned()
}

// The member was blocked until a page of the pipe was free, so it left the group and then printed its batch again.
#[test]
#[ignore = "slow"]
fn member_stays_in_its_group_if_less_than_a_page_is_read_per_timeout() {
    let (_node, mut child, mut stdout) =
        blocked_member("--processing-timeout 4s --session-timeout 6s");
    let started = Instant::now();
    let mut read = Vec::new();
    wait_until("the processing timeout has passed twice", || {
        (&mut stdout).take(1).read_to_end(&mut read).unwrap();
        started.elapsed() > Duration::from_secs(8)
    });
    stdout.read_to_end(&mut read).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(read.len(), RECORDS as usize * LINE_BYTES);
}

#[test]
fn signal_stops_a_delete_whose_output_does_not_fit_into_the_pipe() {
    let node = Node::start();
    // A few long keys, and many short keys whose rows are long.
    for (count, length, options) in [(40, 4000, "-o json"), (2000, 1, "-o json --dry-run")] {
        let key = "k".repeat(length);
        let mut args = vec!["delete"];
        args.extend(options.split(' ').chain(std::iter::repeat_n(key.as_str(), count)));
        node.done("put k v");
        let mut child = node.follow(&args);
        let stdout = child.stdout.take().unwrap();
        wait_until("the pipe is full", || rustix::io::ioctl_fionread(&stdout).unwrap() >= 55_000);
        signal(&child, "-TERM");
        wait_until("the command exits", || child.try_wait().unwrap().is_some());
        assert_eq!(child.wait().unwrap().code(), Some(143), "{options}");
    }
}

#[test]
fn member_leaves_its_group_if_nothing_is_read() {
    let (node, mut child, stdout) = blocked_member("--processing-timeout 1s");
    node.done("consumer wait g --state empty");
    drop(stdout);
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
#[ignore = "slow"]
fn single_rows_are_committed_while_the_pipe_is_full_and_at_a_signal() {
    for format in ["-o plain", "-o table"] {
        let (node, child, mut stdout) = blocked_member(format);
        stdout.read_exact(&mut [0; 3 * LINE_BYTES]).unwrap();
        wait_until("three rows are committed", || committed(&node) == "3");
        stdout.read_exact(&mut [0; 2 * LINE_BYTES - 1]).unwrap();
        signal(&child, "-TERM");
        let ended = child.wait_with_output().unwrap();
        let stderr = String::from_utf8(ended.stderr).unwrap();
        assert!(stderr.contains("are not committed"), "{format}: {stderr}");
        assert_eq!((ended.status.code(), committed(&node).as_str()), (Some(143), "4"), "{format}");
        assert_eq!(stdout.read_to_end(&mut Vec::new()).unwrap() % LINE_BYTES, 1, "a row was cut");
    }
}

#[test]
fn signal_sets_the_exit_code_while_the_last_records_are_in_the_pipe() {
    let (_node, mut child, _stdout) = blocked_member("-n 550");
    signal(&child, "-TERM");
    assert_eq!(child.wait().unwrap().code(), Some(143));
}

#[test]
fn batch_ends_when_its_partition_is_lost() {
    let (node, mut child, mut stdout) = blocked_member("");
    node.done("reset-offset g --topic jobs --to-latest --force-active --confirm g");
    let mut warnings = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(warnings.any(|line| line.unwrap().contains("lost partition 0")));
    let records = stdout.read_to_end(&mut Vec::new()).unwrap() / LINE_BYTES;
    assert!(records < 1000, "{records}");
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert_eq!(committed(&node), RECORDS.to_string());
}

#[test]
fn record_that_a_signal_cuts_is_reported() {
    let (_node, child, _stdout) = blocked_member(&format!("-f {}", "%v".repeat(1000)));
    signal(&child, "-TERM");
    let stderr = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
    assert!(stderr.contains("may be incomplete"), "{stderr}");
}

#[test]
#[ignore = "slow"]
fn member_fails_if_each_buffer_takes_longer_than_the_processing_timeout() {
    let (_node, mut child, mut stdout) =
        blocked_member("--processing-timeout 1s --session-timeout 6s");
    for line in BufReader::new(child.stderr.take().unwrap()).lines() {
        if line.unwrap().contains("raise --processing-timeout") {
            stdout.read_exact(&mut [0; 8192]).unwrap();
        }
    }
    assert_eq!(child.wait().unwrap().code(), Some(5));
}

#[test]
fn last_commit_waits_for_a_paused_node() {
    let (node, mut child, mut stdout) = blocked_member("-n 550 --timeout 3s");
    node.signal("STOP");
    stdout.read_exact(&mut vec![0; 550 * LINE_BYTES]).unwrap();
    let paused = Instant::now();
    wait_until("a commit has timed out", || paused.elapsed() > Duration::from_secs(4));
    node.signal("CONT");
    assert_eq!((child.wait().unwrap().code(), committed(&node).as_str()), (Some(0), "550"));
}
