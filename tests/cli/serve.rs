//! The life of a node as its process shows it: ready, files, exit codes.

use std::{
    fs,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use prkdb_testkit::{Process, speed_goal};

use crate::support::{Home, NOBODY, said};

/// A node of its own; killed when dropped.
pub(crate) struct Node {
    // Before the home, which is removed when it is dropped.
    process: Process,
    pub(crate) home: Home,
    pub(crate) address: String,
}

impl Node {
    pub(crate) fn start() -> Self {
        Self::start_in(Home::new())
    }

    pub(crate) fn start_in(home: Home) -> Self {
        Self::start_with(home, &[])
    }

    pub(crate) fn start_with(home: Home, more: &[&str]) -> Self {
        Self::spawned(home, |dir| Self::command(dir, more))
    }

    /// Starts a node again where one was that ended: its clients find it.
    pub(crate) fn start_at(home: Home, address: &str) -> Self {
        Self::spawned(home, |dir| Self::command_at(dir, address, &[]))
    }

    pub(crate) fn spawned(home: Home, command: impl FnOnce(&Path) -> Command) -> Self {
        let mut process = Process::spawn(&mut command(home.dir.path()));
        Self { address: process.ready().to_string(), home, process }
    }

    pub(crate) fn command(dir: &Path, more: &[&str]) -> Command {
        Self::command_at(dir, "127.0.0.1:0", more)
    }

    pub(crate) fn command_at(dir: &Path, address: &str, more: &[&str]) -> Command {
        let mut command =
            prkdb_testkit::serve(env!("CARGO_BIN_EXE_prkdb"), dir, &dir.join("node.log"));
        command.args(["--listen", address, "--http", "none", "--data-dir", "d"]).args(more);
        command
    }

    /// Kills it and returns its home with all that it wrote.
    pub(crate) fn killed(mut self) -> Home {
        self.process.kill();
        self.home
    }

    /// Returns what it logged, and what the nodes before it in the same home did.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.home.dir.path().join("node.log")).unwrap()
    }

    /// Waits until its process has ended and returns its exit code.
    pub(crate) fn ended(&mut self) -> Option<i32> {
        self.process.wait()
    }

    pub(crate) fn signal(&self, signal: &str) {
        self.process.signal(signal);
    }

    /// Ends the process with a signal and starts another one on its data.
    pub(crate) fn restart(mut self, signal: &str, code: Option<i32>) -> Self {
        self.signal(signal);
        assert_eq!(self.process.wait(), code);
        Self::start_in(self.home)
    }
}

/// It kept acknowledging writes to files that its next start did not find. This also shows that a node watches its disk.
#[test]
fn node_exits_if_its_directory_is_deleted_or_replaced() {
    let [deleted, replaced] = [Node::start(), Node::start()];
    let file = |node: &Node, name| node.home.dir.path().join(name);
    fs::remove_file(file(&deleted, "d/LOCK")).unwrap();
    fs::write(file(&replaced, "other"), "").unwrap();
    fs::rename(file(&replaced, "other"), file(&replaced, "d/LOCK")).unwrap();
    for mut node in [deleted, replaced] {
        assert_eq!(node.ended(), Some(7));
        assert!(node.log().contains("was deleted or replaced"), "{}", node.log());
    }
}

#[test]
fn serve_ends_with_the_code_of_what_is_wrong() {
    let node = Node::start();
    let dir = node.home.dir.path();
    let locked = Node::command(dir, &[]).output().unwrap();
    assert_eq!(locked.status.code(), Some(15));
    let log = fs::read_to_string(dir.join("node.log")).unwrap();
    assert!(log.contains(&node.process.id().to_string()), "names the process\n{log}");
    let other = Home::new();
    let used = Command::new(env!("CARGO_BIN_EXE_prkdb"))
        .args(["serve", "--listen", &node.address, "--http", "none", "--data-dir", "d"])
        .env_clear()
        .current_dir(other.dir.path())
        .output()
        .unwrap();
    assert_eq!(used.status.code(), Some(13));
    assert!(String::from_utf8(used.stderr).unwrap().contains(&node.address));
    assert!(!other.dir.path().join("d").exists(), "nothing is written before the ports are bound");
}

#[test]
fn ready_and_pid_file_are_there_while_the_node_runs() {
    let home = Home::new();
    let files = ["--ready-file", "ready.json", "--pid-file", "pid"];
    let mut node = Process::spawn(&mut Node::command(home.dir.path(), &files));
    let line = node.read_line();
    let ready = fs::read(home.dir.path().join("ready.json")).unwrap();
    let ready: serde_json::Value = serde_json::from_slice(&ready).unwrap();
    let grpc = ready["grpc"].as_str().unwrap();
    assert!(line.starts_with(&format!("prkdb ready node=1 grpc={grpc} ")), "{line}");
    assert!(line.ends_with(" http=none\n"), "{line}");
    let pid = fs::read_to_string(home.dir.path().join("pid")).unwrap();
    assert_eq!(pid.trim_end(), node.id().to_string());
    node.signal("TERM");
    assert_eq!(node.wait(), Some(0));
    assert!(!home.dir.path().join("ready.json").exists() && !home.dir.path().join("pid").exists());
}

#[test]
fn nobody_serving_is_exit_4() {
    let home = Home::new();
    let begun = Instant::now();
    assert_eq!(said(home.command(["status"]).env("PRKDB_SERVER", NOBODY)).code, 4);
    speed_goal("a command without a server", begun.elapsed(), Duration::from_secs(3));
}

#[test]
fn port_of_another_protocol_is_reported_as_such() {
    let address = prkdb_testkit::free_addresses(1)[0].to_string();
    let node = Node::start_with(Home::new(), &["--kafka", &address]);
    let said =
        said(node.prepare(&format!("get k -s {address}")).env("PRKDB_CONNECT_TIMEOUT", "100s"));
    assert!(said.code == 4 && said.stderr.contains("gRPC port"), "{}", said.stderr);
}

#[test]
fn a_stopped_node_starts_again_on_its_data_and_a_killed_one_too() {
    let node = Node::start().restart("-TERM", Some(0));
    let node = node.restart("-KILL", None);
    assert!(node.home.dir.path().join("d").is_dir());
}
