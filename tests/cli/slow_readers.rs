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
    let line = format!(
        "consume jobs -g g --commit-on-write --exit-at-end --columns value --no-headers {options}"
    );
    let mut child = node.follow(&line.split_whitespace().collect::<Vec<_>>());
    let stdout = child.stdout.take().unwrap();
    wait_until("the pipe is full", || rustix::io::ioctl_fionread(&stdout).unwrap() >= 55_000);
    (node, child, stdout)
}

fn committed(node: &Node) -> String {
    node.done("consumer lag g --columns current").trim().to_owned()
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
#[ignore = "slow"]
fn member_leaves_its_group_if_nothing_is_read() {
    let (node, mut child, stdout) = blocked_member("--processing-timeout 1s");
    node.done("consumer wait g --state empty");
    drop(stdout);
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn signal_sets_the_exit_code_while_the_pipe_is_full() {
    let (_node, mut child, _stdout) = blocked_member("");
    signal(&child, "-TERM");
    assert_eq!(child.wait().unwrap().code(), Some(143));
}

#[test]
fn blocked_member_continues_after_a_forced_reset() {
    let (node, mut child, mut stdout) = blocked_member("");
    node.done("reset-offset g --topic jobs --to-offset 3990 --force-active --confirm g");
    let lines: Vec<_> = BufReader::new(&mut stdout).lines().map(Result::unwrap).collect();
    assert_eq!(child.wait().unwrap().code(), Some(0));
    assert!(lines.last().unwrap().ends_with("3999"));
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
    let (node, mut child, mut stdout) =
        blocked_member("--processing-timeout 1s --session-timeout 6s");
    wait_until("the member gives up", || {
        if node.done("consumer list --columns state --no-headers") == "empty\n" {
            let _count = stdout.read(&mut [0; 8192]).unwrap();
        }
        child.try_wait().unwrap().is_some()
    });
    assert_eq!(child.wait().unwrap().code(), Some(5));
}

#[test]
fn last_commit_waits_for_a_paused_node() {
    let (node, mut child, mut stdout) = blocked_member("-n 900 --timeout 3s");
    node.signal("STOP");
    stdout.read_exact(&mut vec![0; 900 * LINE_BYTES]).unwrap();
    let paused = Instant::now();
    wait_until("a commit has timed out", || paused.elapsed() > Duration::from_secs(4));
    node.signal("CONT");
    assert_eq!((child.wait().unwrap().code(), committed(&node).as_str()), (Some(0), "900"));
}

#[test]
#[ignore = "slow"]
fn member_warns_of_duplicates_only_if_it_has_lost_its_partition() {
    for (options, is_lost) in [("--processing-timeout 1s", true), ("", false)] {
        let (node, child, mut stdout) = blocked_member(options);
        if is_lost {
            node.done("consumer wait g --state empty");
        }
        stdout.read_to_end(&mut Vec::new()).unwrap();
        let stderr = String::from_utf8(child.wait_with_output().unwrap().stderr).unwrap();
        let warning = "has lost partition 0, so its last records are not committed";
        assert_eq!(stderr.contains(warning), is_lost, "{stderr}");
    }
}
