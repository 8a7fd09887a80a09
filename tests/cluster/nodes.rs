//! The nodes of a cluster, each a process of its own.

use std::{
    fs,
    net::SocketAddr,
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use prkdb_client::Transport;
use prkdb_testkit::{Process, Stalls, free_addresses, print_log, wait_until_async};
use tempfile::TempDir;

use crate::{clients::client_of, wires::Wires};

/// With these options, a machine that stalls for a few seconds causes no election.
pub(crate) const LONG_TIMEOUTS: [&str; 4] =
    ["--election-timeout", "4s..5s", "--heartbeat", "500ms"];

/// Nodes that know each other, and their processes while they run. Node `n` is at index `n - 1`.
pub(crate) struct Cluster {
    home: TempDir,
    pub(crate) addresses: Vec<SocketAddr>,
    nodes: Vec<Option<Process>>,
    /// What every node is started with besides.
    options: Vec<&'static str>,
    /// The nodes have the default election timeout instead of [`LONG_TIMEOUTS`].
    pub(crate) has_short_timeouts: bool,
    stalls: Stalls,
    /// Where the first node has its data; `None`: where the others have theirs.
    first_disk: Option<PathBuf>,
    /// What lies between the nodes; `None`: they reach each other at once.
    wires: Option<Wires>,
    /// The name of a defect that every node has on purpose.
    pub(crate) planted_bug: Option<&'static str>,
    /// Where the next node that starts serves HTTP.
    pub(crate) http: Option<String>,
}

/// Runs a node that must refuse to start. Returns its exit code and its error.
pub(crate) fn refused_start(serve: &mut Command) -> (Option<i32>, String) {
    let mut node = Process::spawn(serve.stdout(Stdio::piped()).stderr(Stdio::piped()));
    assert_eq!(node.read_line(), "", "the node has started");
    node.wait_with_stderr()
}

impl Cluster {
    /// Returns nodes that have not been started.
    pub(crate) fn new(count: usize) -> Self {
        let home = tempfile::tempdir().unwrap();
        let nodes = (0..count).map(|_| None).collect();
        Self {
            home,
            addresses: free_addresses(count),
            nodes,
            options: Vec::new(),
            has_short_timeouts: false,
            stalls: Stalls::from_env(),
            first_disk: None,
            wires: None,
            planted_bug: None,
            http: None,
        }
    }

    /// Starts every node with more options.
    pub(crate) fn with(mut self, options: &[&'static str]) -> Self {
        self.options.extend_from_slice(options);
        self
    }

    /// Uses the default election timeout, for a test that waits for failovers. The test must tolerate further elections.
    pub(crate) fn with_short_timeouts(mut self) -> Self {
        self.has_short_timeouts = true;
        self
    }

    /// Returns whether every node is started with an option.
    pub(crate) fn has_option(&self, option: &str) -> bool {
        self.options.contains(&option)
    }

    /// Starts every node without an option and its value from now on.
    pub(crate) fn without(mut self, option: &str) -> Self {
        let at = self.options.iter().position(|known| *known == option).unwrap();
        self.options.drain(at..at + 2);
        self
    }

    /// Lets the first node have its data in a directory of its own.
    pub(crate) fn with_first_on(mut self, disk: PathBuf) -> Self {
        self.first_disk = Some(disk);
        self
    }

    /// Starts nodes whose connections can be cut, with short timeouts; waits until all are ready.
    pub(crate) async fn with_wires(count: usize) -> Self {
        Self::new(count).start_with_wires().await
    }

    /// As [`Cluster::with_wires`], for nodes that have options.
    pub(crate) async fn start_with_wires(mut self) -> Self {
        self.wires = Some(Wires::between(&self.addresses).await);
        // The wires are served meanwhile.
        tokio::task::block_in_place(|| self.with_short_timeouts().started())
    }

    /// Gives a node that does not run another address. The others are still told the old one.
    pub(crate) fn move_node(&mut self, node: usize) {
        *self.addresses.get_mut(node).unwrap() = *free_addresses(1).first().unwrap();
    }

    /// Returns what lies between the nodes.
    pub(crate) fn wires(&self) -> &Wires {
        self.wires.as_ref().unwrap()
    }

    /// Starts a new cluster, and waits until it has settled.
    pub(crate) fn start(count: usize) -> Self {
        Self::new(count).started()
    }

    /// As [`Cluster::start`], [with short timeouts](Cluster::with_short_timeouts).
    pub(crate) fn start_for_failovers(count: usize) -> Self {
        Self::new(count).with_short_timeouts().started()
    }

    /// Starts all nodes of a new cluster, and waits until it has settled.
    pub(crate) fn started(mut self) -> Self {
        self.start_again(&(0..self.addresses.len()).collect::<Vec<_>>());
        self
    }

    /// Returns the directory that everything is in.
    pub(crate) fn home(&self) -> PathBuf {
        self.home.path().to_owned()
    }

    /// Returns the data directory of a node.
    pub(crate) fn data(&self, node: usize) -> PathBuf {
        let disk = self.first_disk.as_deref().filter(|_| node == 0);
        disk.unwrap_or(self.home.path()).join(format!("d{node}"))
    }

    /// Returns whether a node has logged a line with these words.
    pub(crate) fn has_logged(&self, node: usize, words: &str) -> bool {
        self.count_logged(node, words) > 0
    }

    /// Returns how many times a node has logged these words.
    pub(crate) fn count_logged(&self, node: usize, words: &str) -> usize {
        fs::read_to_string(self.log(node)).map_or(0, |log| log.matches(words).count())
    }

    fn log(&self, node: usize) -> PathBuf {
        self.home.path().join(format!("log{node}"))
    }

    /// Returns the command that starts a node.
    pub(crate) fn command(&self, node: usize) -> Command {
        let others = (0..self.addresses.len()).filter(|other| *other != node);
        let address = |other: usize| match &self.wires {
            Some(wires) => wires.address(node, other),
            None => *self.addresses.get(other).unwrap(),
        };
        let peers: Vec<String> =
            others.map(|other| format!("{}={}", other + 1, address(other))).collect();
        self.command_with(node, &peers.join(","))
    }

    /// Returns the command that starts a node with other peers.
    pub(crate) fn command_with(&self, node: usize, peers: &str) -> Command {
        let binary = env!("CARGO_BIN_EXE_prkdb");
        let http = ["--http", self.http.as_deref().unwrap_or("none")];
        let mut command = prkdb_testkit::serve(binary, self.home.path(), &self.log(node));
        command
            .envs(self.planted_bug.map(|name| ("PRKDB_PLANTED_BUG", name)))
            .args(["--log-format", "json"])
            .args(if self.options.contains(&"--config") { &[][..] } else { &http })
            .args(if self.options.is_empty() {
                &["--segment-bytes", "1MiB"]
            } else {
                &*self.options
            })
            .args(["--node-id", &(node + 1).to_string()])
            .args(["--listen", &self.addresses.get(node).unwrap().to_string()])
            .arg("--data-dir")
            .arg(self.data(node));
        if !self.has_short_timeouts && !self.has_option("--election-timeout") {
            command.args(LONG_TIMEOUTS);
        }
        if !peers.is_empty() {
            command.args(["--peers", peers]);
        }
        command
    }

    /// Starts nodes and waits until all of them are ready. A new cluster must have settled too.
    pub(crate) fn start_again(&mut self, nodes: &[usize]) {
        let is_new = nodes.len() > 1
            && (0..self.addresses.len()).all(|it| nodes.contains(&it) && !self.data(it).exists());
        nodes.iter().for_each(|node| self.spawn(*node, &[]));
        nodes.iter().for_each(|node| self.await_ready(*node));
        if is_new {
            self.await_formed();
        }
    }

    /// Starts a node that was told of no peers, with more arguments, and waits until it is ready.
    pub(crate) fn start_alone(&mut self, node: usize, args: &[&str]) {
        self.spawn_alone(node, args);
        self.await_ready(node);
    }

    /// Starts a node that was told of no peers, and does not wait for it.
    pub(crate) fn spawn_alone(&mut self, node: usize, args: &[&str]) {
        self.launch(node, self.command_with(node, "").args(args));
    }

    /// Starts a node with more arguments, and does not wait for it.
    pub(crate) fn spawn(&mut self, node: usize, args: &[&str]) {
        self.launch(node, self.command(node).args(args));
    }

    /// Starts the process of a node, and does not wait for it.
    pub(crate) fn launch(&mut self, node: usize, command: &mut Command) {
        let mut process = Process::spawn(command);
        self.stalls.add(&mut process);
        *self.nodes.get_mut(node).unwrap() = Some(process);
    }

    /// Returns the id of a node's process.
    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.nodes.get(node).unwrap().as_ref().unwrap().id()
    }

    /// Waits until a node that was started is ready.
    pub(crate) fn await_ready(&mut self, node: usize) {
        self.nodes.get_mut(node).unwrap().as_mut().unwrap().ready();
    }

    /// Kills nodes at once and waits for their ends.
    pub(crate) fn kill(&mut self, nodes: &[usize]) {
        let killed: Vec<Process> =
            nodes.iter().filter_map(|node| self.nodes.get_mut(*node).unwrap().take()).collect();
        killed.iter().for_each(|process| process.signal("KILL"));
        for mut process in killed {
            assert_eq!(process.kill(), None, "it ended by itself");
        }
    }

    /// Kills a node that was taken out of the cluster, unless it has noticed that and ended.
    pub(crate) fn kill_removed(&mut self, node: usize) {
        let code = self.nodes.get_mut(node).unwrap().take().and_then(|mut process| process.kill());
        assert!(matches!(code, None | Some(7)), "it ended by itself with {code:?}");
    }

    /// Sends a signal to a node, such as `STOP`.
    pub(crate) fn signal(&self, node: usize, signal: &str) {
        self.nodes.get(node).unwrap().as_ref().unwrap().signal(signal);
    }

    /// Waits for the end of a node that was asked to stop; returns its exit code.
    pub(crate) fn ended(&mut self, node: usize) -> Option<i32> {
        self.nodes.get_mut(node).unwrap().take().unwrap().wait()
    }

    /// Waits until one of these nodes leads every shard; returns it.
    pub(crate) async fn leader_among(&self, nodes: &[usize]) -> usize {
        let mut leader = None;
        wait_until_async("one node leads every shard", async || {
            for node in nodes {
                let address = *self.addresses.get(*node).unwrap();
                let client = client_of(&[address], Transport::Unary, u32::MAX).await;
                let own = client.status().await.unwrap().node.unwrap();
                if own.leads == own.shards {
                    leader = Some(*node);
                    break;
                }
            }
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    /// Runs the command line against one of the nodes.
    pub(crate) fn prkdb(&self, node: usize, args: &[&str]) -> Output {
        self.client(node, args).output().unwrap()
    }

    /// Returns a command that talks to one of the nodes.
    pub(crate) fn client(&self, node: usize, args: &[&str]) -> Command {
        let mut command = prkdb_testkit::command(env!("CARGO_BIN_EXE_prkdb"), self.home.path());
        command.args(args).env("PRKDB_SERVER", self.addresses.get(node).unwrap().to_string());
        if self.has_short_timeouts && self.wires.is_none() {
            // A command must give up on a frozen node, and try the next one. Wires are cut only between nodes.
            command.env_remove("PRKDB_CONNECT_TIMEOUT");
        }
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.fill_with(|| None);
        (0..self.nodes.len()).for_each(|node| print_log(&self.log(node)));
    }
}
