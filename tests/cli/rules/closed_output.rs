//! A closed output cancels neither a change nor a failing exit code, and what was never written is not committed.

use std::{
    io::{self, Read as _},
    process::Stdio,
};

use prkdb_testkit::Process;

use crate::{cases::valid_lines, serve::Node};

/// Commands that check something, and fail here.
const FAILING_CHECKS: [&str; 4] = [
    "consumer lag g --fail-above 1",
    "get k missing",
    "delete missing --must-exist",
    "batch-put lines --on-error continue",
];

impl Node {
    fn spawn_with_output(&self, line: &str, output: io::PipeWriter) -> Process {
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), self.home.dir.path());
        command.env("PRKDB_SERVER", &self.address).args(line.split_whitespace());
        Process::spawn(command.stdout(output).stderr(Stdio::null()))
    }

    /// Runs a command whose reader has gone, and returns its exit code.
    fn run_unread(&self, line: &str) -> i32 {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        self.spawn_with_output(line, writer).wait().unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn every_command_has_the_same_effect_and_exit_code_with_a_closed_output() {
    let (read, unread) = (Node::with_data(), Node::with_data());
    let has_word = |line: &str, words: &[&str]| line.split(' ').any(|word| words.contains(&word));
    // These wait for something that does not happen here, or contact a fixed port.
    let is_skipped = |line: &String| has_word(line, &["--help", "watch", "127.0.0.1:50054"]);
    let mut lines: Vec<String> = valid_lines().filter(|line| !is_skipped(line)).collect();
    // The others need the objects that these commands remove.
    lines.sort_by_key(|line| has_word(line, &["delete", "delete-offsets", "rename", "drop"]));
    for line in FAILING_CHECKS {
        let code = read.run(line).code;
        assert!(code != 0 && unread.run_unread(line) == code, "{line}");
    }
    for line in lines {
        let code = read.run(&line).code;
        assert_eq!(unread.run_unread(&line), code, "{line}");
        if code == 0 && !has_word(&line, &["list", "describe", "show"]) {
            assert_eq!(unread.state(), read.state(), "{line}");
        }
    }
}

#[test]
fn streaming_commands_stop_with_0_at_a_closed_output() {
    let node = Node::with_data();
    for line in [
        "consume c",
        "consume c --group h --commit-on-write",
        "watch --initial",
        "scan",
        "status --watch",
    ] {
        assert_eq!(node.run_unread(line), 0, "{line}");
    }
    assert_eq!(node.done("consume c --group h --commit-on-write -n 1 -f %v"), "1");
}

// All records that had been written to the pipe were committed, so those that a failed reader left there were skipped.
#[test]
#[ignore = "slow"]
fn consume_commits_the_written_records_if_its_reader_leaves() {
    let node = Node::with_data();
    for (group, end, written) in
        [("ends", "--exit-at-end", "9"), ("follows", "", "9"), ("counts", "-n 5", "5")]
    {
        let (mut reader, writer) = io::pipe().unwrap();
        let line = format!("consume c --group {group} --commit-on-write -f %v\\n {end}");
        let mut consume = node.spawn_with_output(&line, writer);
        // Two records, and a part of the third.
        reader.read_exact(&mut [0; 5]).unwrap();
        drop(reader);
        assert_eq!(consume.wait(), Some(0), "{line}");
        let committed = node.done(&format!("consumer lag {group} --columns current"));
        assert_eq!(committed.trim(), written, "{line}");
    }
}
