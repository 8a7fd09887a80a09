//! `consume --exec`.

use std::{fs, process::Stdio};

use prkdb_testkit::{Process, wait_until};

use crate::{
    serve::Node,
    support::{Said, lines, said},
};

/// Appends the value to the file `seen`.
const NOTE: &str = "value=$(cat); echo $value >> seen";

impl Node {
    /// Runs a command line whose last argument is a shell script.
    pub(crate) fn run_script(&self, line: &str, script: &str) -> Said {
        said(self.prepare(line).arg(script).env("PATH", "/usr/bin:/bin"))
    }

    /// As [`Self::run_script`], in the background.
    pub(crate) fn spawn_script(&self, line: &str, script: &str) -> Process {
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), self.home.dir.path());
        command.env("PRKDB_SERVER", &self.address).env("PATH", "/usr/bin:/bin");
        Process::spawn(command.args(line.split(' ')).arg(script).stderr(Stdio::null()))
    }

    /// Returns the words in a file; none if it does not exist.
    pub(crate) fn words_in(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.home.dir.path().join(name)).unwrap_or_default();
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Waits until a script has written a process id to a file, and returns a test whether that process has exited.
    pub(crate) fn process_in(&self, name: &str) -> impl Fn() -> bool + use<> {
        wait_until("the script runs", || !self.words_in(name).is_empty());
        let path = format!("/proc/{}/stat", self.words_in(name)[0]);
        move || fs::read_to_string(&path).map_or(true, |stat| stat.contains(") Z "))
    }
}

fn with_records(count: u32) -> Node {
    let node = Node::start();
    node.write("lines", lines(count, |number| number.to_string()));
    node.done("produce c lines --create=1");
    node
}

#[test]
fn command_gets_the_exact_record_as_data() {
    let node = Node::start();
    let large = "x".repeat(200_000);
    let records = format!(
        r#"{{"key":"$(touch ran)","value_b64":"/wAK","timestamp":1700000000000}}
{{"key_b64":"AAE=","value":"{large}","timestamp":1700000000001}}"#
    );
    node.write("records.jsonl", records);
    node.done("produce c records.jsonl --create=1");
    let script = r#"echo "$PRKDB_RECORD_COLLECTION/$PRKDB_RECORD_PARTITION/$PRKDB_RECORD_OFFSET $PRKDB_RECORD_TIMESTAMP ${PRKDB_RECORD_KEY-unset}""#;
    let described = node.run_script("consume c --exit-at-end --exec", script);
    assert_eq!(described.text(), "c/0/0 1700000000000 $(touch ran)\nc/0/1 1700000000001 unset\n");
    let copied = said(
        node.prepare("consume c --exit-at-end --exec cat")
            .env("PRKDB_OUTPUT", "json")
            .env("PATH", "/bin"),
    );
    assert_eq!(copied.stdout, [b"\xff\0\n", large.as_bytes()].concat());
    assert_eq!(node.run_script("consume c -n 2 -f %o, --exec", "cat").text(), "0,1,");
    let printed = node.done("consume c -n 1 -o ndjson");
    assert_eq!(node.run_script("consume c -n 1 -o ndjson --exec", "cat").text(), printed);
    assert!(!node.home.dir.path().join("ran").exists());
}

#[test]
#[ignore = "slow"]
fn group_commits_only_records_whose_command_succeeded() {
    let (node, line) = (with_records(5), "consume c --group g --exit-at-end --exec");
    assert_eq!(node.run_script(line, "no-such-program").code, 2);
    let failed = node.run_script(line, &format!("{NOTE}; [ $value != 2 ]"));
    assert!(failed.code == 1 && failed.stderr.contains("offset 2 of c/0"), "{}", failed.stderr);
    let slow = node.run_script("consume c --processing-timeout 10ms --exec", "sleep 1000");
    assert!(slow.code == 1 && slow.stderr.contains("timed out"), "{}", slow.stderr);
    assert_eq!(node.run_script(line, NOTE).code, 0);
    assert_eq!(node.run_script(line, NOTE).code, 0);
    assert_eq!(node.words_in("seen"), ["0", "1", "2", "2", "3", "4"]);
}

#[test]
#[ignore = "slow"]
fn hint_skips_the_failed_record_of_a_group_with_a_leading_dash() {
    let (node, line) = (with_records(2), "consume c --group=-x --exit-at-end --exec");
    let failed = node.run_script(line, "false");
    let (_, hint) = failed.stderr.split_once(" prkdb ").unwrap();
    node.must(&format!("--yes {}", hint.trim()));
    assert_eq!(node.run_script(line, NOTE).code, 0);
    assert_eq!(node.words_in("seen"), ["1"]);
}

#[test]
#[ignore = "slow"]
fn signal_lets_the_command_finish_and_a_kill_takes_it_along() {
    let (node, line) = (with_records(3), "consume c --group g --exit-at-end --exec");
    let mut stopped = node.spawn_script(
        line,
        &format!("{NOTE}; kill $PPID; kill $PPID; sleep 0.1; echo finished >> seen"),
    );
    assert_eq!(stopped.wait(), Some(143));
    let both = node.run_script(line, "kill $PPID; sleep 1; kill $$");
    assert!(both.code == 143 && !both.stderr.contains("reset-offset"), "{}", both.stderr);
    assert!(both.stderr.contains("not committed"), "{}", both.stderr);
    let mut killed = node.spawn_script(line, &format!("{NOTE}; sleep 1000 & echo $! > pid; wait"));
    let has_exited = node.process_in("pid");
    killed.kill();
    wait_until("the child of the command is killed", has_exited);
    node.done("consumer wait g --state empty --timeout 100s");
    assert_eq!(node.run_script(line, NOTE).code, 0);
    assert_eq!(node.words_in("seen"), ["0", "finished", "1", "1", "2"]);
}

#[test]
#[ignore = "slow"]
fn empty_command_is_refused_and_the_hint_of_a_failure_skips_exactly_one_record() {
    let node = Node::with_data();
    let line = "consume c --group h --exit-at-end --exec";
    assert_eq!(node.run_script(line, " ").code, 2);
    let failed = node.run_script(line, "false").stderr;
    node.done(&format!("{} --execute", failed.split_once(" prkdb ").unwrap().1.trim()));
    assert_eq!(node.done("consume c --group h --commit-on-write -n 1 -f %v"), "2");
}

#[test]
fn background_process_outlives_the_worker_if_its_command_succeeded() {
    let node = with_records(1);
    // The loop also ends if the directory is removed.
    let script =
        "touch hold; (while [ -e hold ]; do sleep 0.05; done; echo done > seen) > /dev/null 2>&1 &";
    assert_eq!(node.run_script("consume c --exit-at-end --exec", script).code, 0);
    fs::remove_file(node.home.dir.path().join("hold")).unwrap();
    wait_until("the background process has finished", || node.words_in("seen") == ["done"]);
}
