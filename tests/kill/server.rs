//! The binary as a process of its own.

use std::{
    fs,
    io::BufRead as _,
    net::SocketAddr,
    path::PathBuf,
    process::{Command, Stdio},
};

use prkdb_testkit::{Process, print_log, private_ip};
use tempfile::TempDir;

/// Small sizes, so that kills come inside of checkpoints, and starts begin with one.
const SMALL: &[&str] = &["--segment-bytes", "1MiB", "--checkpoint-bytes", "64KiB"];

/// A node's directory and address, and its process while it runs.
pub(crate) struct Server {
    home: TempDir,
    /// Kept from the first start on, so that clients find it again.
    pub(crate) address: SocketAddr,
    process: Option<Process>,
    /// How many files it may open.
    files: Option<u32>,
    /// How many data shards it begins with.
    shards: u32,
    /// Further options of `serve`.
    options: &'static [&'static str],
}

impl Server {
    /// Starts a node in a new directory.
    pub(crate) fn start() -> Self {
        Self::start_as(None, 1, SMALL)
    }

    /// Starts a node with so many data shards.
    pub(crate) fn start_with_shards(shards: u32) -> Self {
        Self::start_as(None, shards, SMALL)
    }

    /// Starts a node that may open so many files.
    pub(crate) fn start_with(files: u32, options: &'static [&'static str]) -> Self {
        Self::start_as(Some(files), 1, options)
    }

    /// Starts a node with these options in place of the small sizes.
    pub(crate) fn start_with_options(options: &'static [&'static str]) -> Self {
        Self::start_as(None, 1, options)
    }

    fn start_as(files: Option<u32>, shards: u32, options: &'static [&'static str]) -> Self {
        let home = tempfile::tempdir().unwrap();
        let address = SocketAddr::from((private_ip(), 0));
        let mut server = Self { home, address, process: None, files, shards, options };
        server.start_again();
        server
    }

    /// Starts the node on its directory and waits until it is ready.
    pub(crate) fn start_again(&mut self) {
        let process = Process::spawn(&mut self.command());
        self.address = self.process.insert(process).ready();
    }

    /// Gives its next life other options.
    pub(crate) fn set_options(&mut self, options: &'static [&'static str]) {
        self.options = options;
    }

    /// How many lines a start writes to its log before the node is ready, or a few more.
    pub(crate) fn log_lines(&self) -> usize {
        fs::read_to_string(self.log()).unwrap().lines().count()
    }

    /// Returns whether the node has logged these words.
    pub(crate) fn has_logged(&self, words: &str) -> bool {
        fs::read_to_string(self.log()).unwrap().contains(words)
    }

    /// Returns how often the node has logged these words, in all its lives.
    pub(crate) fn times_logged(&self, words: &str) -> usize {
        fs::read_to_string(self.log()).unwrap().matches(words).count()
    }

    /// Kills the node and waits for its end.
    pub(crate) fn kill(&mut self) {
        let code = self.process.take().and_then(|mut process| process.kill());
        assert_eq!(code, None, "it ended by itself");
    }

    /// Starts the node and kills it once it has written `lines` lines of its log, or is ready. Returns whether it
    /// was not ready yet.
    pub(crate) fn kill_in_start_up(&mut self, lines: usize) -> bool {
        let mut process = Process::spawn(self.command().stderr(Stdio::piped()));
        let mut said = process.take_stderr();
        let mut line = String::new();
        for _ in 0..lines {
            // How many lines a start writes depends on what it has to wait for.
            if said.read_line(&mut line).unwrap() == 0 || line.contains(r#""message":"ready""#) {
                break;
            }
        }
        assert_eq!(process.kill(), None, "it ended by itself: {line}");
        process.read_line().is_empty()
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.home.path().join("d")
    }

    pub(crate) fn home(&self) -> PathBuf {
        self.home.path().to_owned()
    }

    fn log(&self) -> PathBuf {
        self.home.path().join("log")
    }

    fn command(&self) -> Command {
        let binary = env!("CARGO_BIN_EXE_prkdb");
        let (home, log) = (self.home.path(), self.log());
        let mut command = prkdb_testkit::serve(binary, home, &log);
        if let Some(files) = self.files {
            let log = fs::File::options().append(true).open(log).unwrap();
            command = prkdb_testkit::command("sh", home);
            command.args(["-c", &format!("ulimit -n {files} && exec {binary} serve \"$@\""), "sh"]);
            command.stdout(Stdio::piped()).stderr(log);
        }
        command
            .args(["--http", "none", "--data-dir", "d"])
            .args(self.options)
            .args(["--shards", &self.shards.to_string()])
            .args(["--log-format", "json", "--listen", &self.address.to_string()]);
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.process = None;
        print_log(&self.log());
    }
}
