//! The nodes of a cluster, each a process of its own.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    time::{Duration, Instant},
};

use prkdb_client::Transport;
use tempfile::TempDir;

use crate::{clients::client_of, wires::Wires};

/// What has not come by then never will.
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// Nodes that know each other, and their processes while they run. Node `n` is at index `n - 1`.
pub(crate) struct Cluster {
    home: TempDir,
    pub(crate) addresses: Vec<SocketAddr>,
    nodes: Vec<Option<Child>>,
    /// What every node is started with besides.
    options: Vec<&'static str>,
    /// Where the first node has its data; `None`: where the others have theirs.
    first_disk: Option<PathBuf>,
    /// What lies between the nodes; `None`: they reach each other at once.
    wires: Option<Wires>,
}

/// Returns addresses that were free a moment ago, on an IP address that no other test has.
fn free_addresses(count: usize) -> Vec<SocketAddr> {
    let [a, b, _, _] = getrandom::u32().unwrap().to_le_bytes();
    let own = Ipv4Addr::new(127, a | 1, b, 2);
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind((own, 0)).unwrap()).collect();
    listeners.iter().map(|listener| listener.local_addr().unwrap()).collect()
}

/// Returns the first line that a node prints: empty if the node ends before. Kills a node that does neither in time.
fn first_line(node: &mut Child) -> String {
    let mut stdout = BufReader::new(node.stdout.take().unwrap());
    let (send, read) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        stdout.read_line(&mut line).unwrap();
        send.send(line)
    });
    read.recv_timeout(PATIENCE).unwrap_or_else(|_| {
        node.kill().unwrap();
        String::new()
    })
}

fn send_signal(process: u32, signal: &str) {
    let status = Command::new("kill").args([format!("-{signal}"), process.to_string()]).status();
    assert!(status.unwrap().success());
}

/// Runs a node that should refuse to start, and returns its output. Kills a node that starts.
pub(crate) fn refused_start(serve: &mut Command) -> Output {
    let mut node = serve.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let line = first_line(&mut node);
    if !line.is_empty() {
        node.kill().unwrap();
    }
    Output { stdout: line.into(), ..node.wait_with_output().unwrap() }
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
            first_disk: None,
            wires: None,
        }
    }

    /// Starts every node with more options.
    pub(crate) fn with(mut self, options: &[&'static str]) -> Self {
        self.options.extend_from_slice(options);
        self
    }

    /// Lets the first node have its data in a directory of its own.
    pub(crate) fn with_first_on(mut self, disk: PathBuf) -> Self {
        self.first_disk = Some(disk);
        self
    }

    /// Starts nodes whose connections can be cut; waits until all are ready.
    pub(crate) async fn with_wires(count: usize) -> Self {
        let mut cluster = Self::new(count);
        cluster.wires = Some(Wires::between(&cluster.addresses).await);
        // The wires are served meanwhile.
        tokio::task::block_in_place(|| cluster.start_again(&(0..count).collect::<Vec<_>>()));
        cluster
    }

    /// Gives a node that does not run another address. The others are still told the old one.
    pub(crate) fn move_node(&mut self, node: usize) {
        *self.addresses.get_mut(node).unwrap() = *free_addresses(1).first().unwrap();
    }

    /// Returns what lies between the nodes.
    pub(crate) fn wires(&self) -> &Wires {
        self.wires.as_ref().unwrap()
    }

    /// Starts nodes and waits until all are ready.
    pub(crate) fn start(count: usize) -> Self {
        let mut cluster = Self::new(count);
        cluster.start_again(&(0..count).collect::<Vec<_>>());
        cluster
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
        let log = fs::File::options().create(true).append(true).open(self.log(node)).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_prkdb"));
        command
            .args(["serve", "--log-format", "json"])
            .args(if self.options.contains(&"--config") { &[][..] } else { &["--http", "none"] })
            .args(if self.options.is_empty() {
                &["--segment-bytes", "1MiB"]
            } else {
                &*self.options
            })
            .args(["--node-id", &(node + 1).to_string()])
            .args(["--listen", &self.addresses.get(node).unwrap().to_string()])
            .arg("--data-dir")
            .arg(self.data(node))
            .env_clear()
            .env("HOME", self.home.path())
            .current_dir(self.home.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log);
        if !peers.is_empty() {
            command.args(["--peers", peers]);
        }
        command
    }

    /// Starts nodes and waits until all of them are ready.
    pub(crate) fn start_again(&mut self, nodes: &[usize]) {
        let spawned: Vec<(usize, Child)> =
            nodes.iter().map(|node| (*node, self.command(*node).spawn().unwrap())).collect();
        self.await_ready(spawned);
    }

    /// Starts a node that was told of no peers, with more arguments, and waits until it is ready.
    pub(crate) fn start_alone(&mut self, node: usize, args: &[&str]) {
        let child = self.command_with(node, "").args(args).spawn().unwrap();
        self.await_ready(vec![(node, child)]);
    }

    /// Starts a node with more arguments, and does not wait for it.
    pub(crate) fn spawn(&mut self, node: usize, args: &[&str]) {
        *self.nodes.get_mut(node).unwrap() = Some(self.command(node).args(args).spawn().unwrap());
    }

    /// Returns the id of a node's process.
    pub(crate) fn pid(&self, node: usize) -> u32 {
        self.nodes.get(node).unwrap().as_ref().unwrap().id()
    }

    /// Waits until nodes that were started are ready.
    pub(crate) fn await_ready(&mut self, spawned: Vec<(usize, Child)>) {
        let nodes: Vec<usize> = spawned.iter().map(|(node, _)| *node).collect();
        // First, so that a failure stops all of them.
        for (node, child) in spawned {
            *self.nodes.get_mut(node).unwrap() = Some(child);
        }
        for node in nodes {
            let line = first_line(self.nodes.get_mut(node).unwrap().as_mut().unwrap());
            assert!(line.starts_with("prkdb ready"), "node {} is not ready: {line:?}", node + 1);
        }
    }

    /// Kills nodes at once and waits for their ends.
    pub(crate) fn kill(&mut self, nodes: &[usize]) {
        let mut children: Vec<Child> =
            nodes.iter().filter_map(|node| self.nodes.get_mut(*node).unwrap().take()).collect();
        for child in &mut children {
            child.kill().unwrap();
        }
        for mut child in children {
            assert_eq!(child.wait().unwrap().code(), None, "it ended by itself");
        }
    }

    /// Sends a signal to a node, such as `STOP`.
    pub(crate) fn signal(&self, node: usize, signal: &str) {
        send_signal(self.pid(node), signal);
    }

    /// Waits for the end of a node that was asked to stop; returns its exit code.
    pub(crate) fn ended(&mut self, node: usize) -> Option<i32> {
        let mut process = self.nodes.get_mut(node).unwrap().take().unwrap();
        let id = process.id();
        let (send, status) = std::sync::mpsc::channel();
        std::thread::spawn(move || send.send(process.wait().unwrap()));
        let Ok(status) = status.recv_timeout(PATIENCE) else {
            send_signal(id, "KILL");
            panic!("node {} does not end", node + 1);
        };
        status.code()
    }

    /// Waits until one of these nodes leads every shard; returns it.
    pub(crate) async fn leader_among(&self, nodes: &[usize]) -> usize {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            for node in nodes {
                let address = *self.addresses.get(*node).unwrap();
                let client = client_of(&[address], Transport::Unary, u32::MAX).await;
                let own = client.status().await.unwrap().node.unwrap();
                if own.leads == own.shards {
                    return *node;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("no node leads every shard");
    }

    /// Runs the command line against one of the nodes.
    pub(crate) fn prkdb(&self, node: usize, args: &[&str]) -> Output {
        self.client(node, args).output().unwrap()
    }

    /// Returns a command that talks to one of the nodes.
    pub(crate) fn client(&self, node: usize, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_prkdb"));
        command
            .args(args)
            .env_clear()
            .env("HOME", self.home.path())
            .env("PRKDB_SERVER", self.addresses.get(node).unwrap().to_string())
            .stdin(Stdio::null());
        command
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.nodes.iter_mut().flatten() {
            let _dead = child.kill();
            let _waited = child.wait();
        }
        if std::thread::panicking() {
            for node in 0..self.nodes.len() {
                let log = fs::read_to_string(self.log(node)).unwrap_or_default();
                let last: Vec<&str> = log.lines().rev().take(40).collect();
                let mut told = std::io::stderr().lock();
                let _told = writeln!(told, "== node {}", node + 1);
                for line in last.iter().rev() {
                    let _told = writeln!(told, "{line}");
                }
            }
        }
    }
}
