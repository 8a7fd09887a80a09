//! A node as a process, for which days can pass.
//!
//! The time of its logs begins years ago, and each start can move it towards the present through the file `CLOCK`. So
//! every backup is old for the commands that read it.

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use prkdb::storage::{
    clock::{OsRng, SystemClock},
    dir::{DataDir, Kind, Wanted},
    disk::RealDisk,
};
use prkdb_client::{Client, ClientOptions, Clock};
use prkdb_testkit::{Process, TIME_LIMIT, command, free_addresses, print_log, serve};
use tempfile::TempDir;

use crate::{
    limits::SMALL_INDEX,
    plan::{DAY, Limit, Options},
    readers::text,
};

/// How long ago the time of the logs begins.
pub(crate) const BEGAN: u64 = 30 * 365 * DAY;
/// The first timestamp. It is later than those of the node's own tombstones, which a search by time thus passes over.
const FIRST_STAMP: i64 = 9_000_000_000_000;
/// The first timestamp of a user who loads old events. It precedes the time of the logs.
const OLD_FIRST_STAMP: i64 = 500_000_000_000;

/// The shards of the node with shard 0, and the size of their segments, for comparisons with metrics.
pub(crate) const SHARDS: f64 = 3.0;
pub(crate) const SEGMENT_BYTES: f64 = 65_536.0;

/// The clock of the clients, which gives each write its own timestamp.
#[derive(Debug)]
pub(crate) struct Stamps {
    pub(crate) first: i64,
    count: AtomicI64,
}

impl Stamps {
    pub(crate) fn next(&self) -> i64 {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.now_ms()
    }
}

impl Clock for Stamps {
    fn now_ms(&self) -> i64 {
        self.first + self.count.load(Ordering::Relaxed)
    }
}

pub(crate) struct Node {
    process: Option<Process>,
    home: TempDir,
    binary: String,
    bug: Option<String>,
    arguments: &'static str,
    options: Options,
    /// How often the node was replaced by a restored one.
    pub(crate) restores: usize,
    was_killed: bool,
    pub(crate) grpc: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) kafka: SocketAddr,
    pub(crate) stamps: Arc<Stamps>,
    /// The milliseconds that have passed at the next start.
    pub(crate) now: u64,
}

impl Node {
    /// Starts a node with two data shards and the smallest segments.
    pub(crate) fn new(bug: Option<&str>) -> Self {
        Self::with_options(bug, "", Options::default())
    }

    /// As [`Node::new`], with further options of `serve`.
    pub(crate) fn with_options(
        bug: Option<&str>,
        arguments: &'static str,
        options: Options,
    ) -> Self {
        let first = if options.has_old_stamps { OLD_FIRST_STAMP } else { FIRST_STAMP };
        let [grpc, http, kafka] = free_addresses(3).try_into().unwrap();
        let mut node = Self {
            process: None,
            home: tempfile::tempdir().unwrap(),
            binary: std::env::var("PRKDB_BIN")
                .unwrap_or_else(|_| env!("CARGO_BIN_EXE_prkdb").into()),
            bug: bug.map(String::from).or_else(|| std::env::var("PRKDB_PLANTED_BUG").ok()),
            arguments,
            options,
            restores: 0,
            was_killed: false,
            grpc,
            http,
            kafka,
            stamps: Arc::new(Stamps { first, count: AtomicI64::new(0) }),
            now: 0,
        };
        // A node refuses a directory that has the file `CLOCK` and no identity.
        let wanted = Wanted { kind: Kind::Node, node_id: 1, cluster_id: None };
        let (clock, rng) = (&SystemClock::new(), &mut OsRng::new().unwrap());
        DataDir::open(&RealDisk, &node.data(), &wanted, clock, rng).unwrap();
        if options.limit == Some(Limit::SpaceQuota) {
            assert!(node.command("auth init").output().unwrap().status.success(), "auth init");
        }
        node.start();
        node
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.home.path().join("data")
    }

    pub(crate) fn start(&mut self) {
        fs::write(self.data().join("CLOCK"), (BEGAN - self.now).to_string()).unwrap();
        // The operator confirms that so much time has passed.
        let _absent = fs::remove_file(self.data().join("LAST_RUN"));
        let Self { grpc, http, kafka, home, .. } = &*self;
        let options = format!(
            "--data-dir data --listen {grpc} --http {http} --kafka {kafka} --shards 2 --segment-bytes 64KiB --scrub-every 0"
        );
        // Heartbeats are most of the work of an idle node, and a single node needs none.
        let options = options + " --heartbeat 1s --election-timeout 5s..6s";
        let mut command = serve(&self.binary, home.path(), &home.path().join("log"));
        command.args(self.drawn_arguments().split_whitespace());
        command.args(options.split(' ')).envs(self.bug.iter().map(|it| ("PRKDB_PLANTED_BUG", it)));
        self.process.insert(Process::spawn(&mut command)).ready();
        // Only a kill can tear a write. The operator then deletes the file, which `prkdb clean` would report.
        for path in self.files().filter(|path| path.to_string_lossy().contains(".quarantine-")) {
            assert!(self.was_killed, "{} is quarantined after a clean stop", path.display());
            fs::remove_file(path).unwrap();
        }
    }

    /// Returns the files of the data directory. The node may delete some of them meanwhile.
    fn files(&self) -> impl Iterator<Item = PathBuf> {
        let mut paths = vec![self.data()];
        std::iter::from_fn(move || {
            loop {
                let path = paths.pop()?;
                let Ok(entries) = fs::read_dir(&path) else { return Some(path) };
                paths.extend(entries.flatten().map(|entry| entry.path()));
            }
        })
    }

    fn drawn_arguments(&self) -> String {
        let archive =
            format!("--archive {} --archive-interval 1s --archive-window 3650d", self.archive());
        let mut all = vec![self.arguments];
        all.extend(self.options.has_archive.then_some(archive.as_str()));
        all.extend(
            self.options
                .writes_directly
                .then_some("--direct-writes --log-level warn,prkdb_driver::writer=trace"),
        );
        all.extend(self.options.limit.map(|limit| match limit {
            Limit::SpaceQuota => "--cluster-key cluster.key --allow-insecure",
            Limit::KeyIndex => SMALL_INDEX,
        }));
        all.join(" ")
    }

    /// Returns the URL of the archive. Each restored cluster has its own.
    pub(crate) fn archive(&self) -> String {
        format!("file://{}/archive{}", self.home.path().display(), self.restores)
    }

    pub(crate) fn has_written_directly(&self) -> bool {
        let log = fs::read_to_string(self.home.path().join("log")).unwrap();
        log.contains("direct=true") || log.contains("\"direct\":true")
    }

    /// Removes the files of the shards from the page cache.
    pub(crate) fn evict_segments(&self) {
        for file in self.files().flat_map(fs::File::open) {
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).unwrap();
        }
    }

    pub(crate) async fn stop(&mut self, kills: bool) {
        let mut process = self.process.take().unwrap();
        self.was_killed = kills;
        process.signal(if kills { "KILL" } else { "TERM" });
        // The node waits for its clients, which run on this thread.
        let code = tokio::task::spawn_blocking(move || process.wait()).await.unwrap();
        assert_eq!(code, (!kills).then_some(0), "the exit code of the node");
    }

    /// Prepares a command for this node. Its words are separated by spaces.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = command(&self.binary, self.home.path());
        command
            .args(["--timeout", "2m", "-s", &self.grpc.to_string()])
            .args(line.split_whitespace())
            .envs(self.bug.iter().map(|it| ("PRKDB_PLANTED_BUG", it)));
        command
    }

    /// Runs a command, which must succeed. Returns its output, followed by its messages.
    pub(crate) async fn must(&self, line: &str) -> String {
        succeed(self.command(line), line).await
    }

    /// As [`Node::must`], with the cluster key.
    pub(crate) async fn must_as_admin(&self, line: &str) -> String {
        let mut command = self.command(line);
        command.env("PRKDB_CLUSTER_KEY", "cluster.key");
        succeed(command, line).await
    }

    /// Connects a client to which the node sends little ahead, so that a slow reader is behind in the node too.
    pub(crate) async fn client(&self) -> Client {
        let options = ClientOptions {
            timeout: Some(TIME_LIMIT),
            clock: self.stamps.clone(),
            ..ClientOptions::at(&self.grpc.to_string()).unwrap()
        };
        Client::connect(ClientOptions { window_bytes: Some(64 << 10), ..options }).await.unwrap()
    }
}

async fn succeed(mut command: Command, line: &str) -> String {
    let done = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
    assert!(done.status.success(), "{line}: {}", text(&done.stderr));
    text(&[done.stdout, done.stderr].concat())
}

impl Drop for Node {
    fn drop(&mut self) {
        print_log(&self.home.path().join("log"));
    }
}

/// Returns the sum of the series of a metric.
pub(crate) async fn metric(client: &Client, name: &str) -> f64 {
    sum(&client.metrics().await.unwrap(), name)
}

/// Returns the sum of the series of a page that begin so.
pub(crate) fn sum(page: &str, name: &str) -> f64 {
    let series = page.lines().filter(|line| line.starts_with(name));
    series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
}
