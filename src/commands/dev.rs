//! `prkdb dev`: a cluster on this machine, in a temporary directory, for as long as the command runs.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use prkdb_client::{Client, ClientOptions};
use prkdb_documents::failure::{Failure, Result};
use prkdb_proto::v1::RebalanceRequest;
use prkdb_types::ErrorCode;

use crate::{
    rebalance,
    support::{output::Object, runtime::block_on, session::Session},
};

/// The replicas of each shard in a larger cluster, and how long they may take to get to their nodes.
const REPLICAS: u16 = 3;
const PLACING_TIME_MAX: Duration = Duration::from_mins(2);

const EXAMPLES: &str = "\
Examples:
  prkdb dev
  prkdb dev --nodes 1
  prkdb dev --nodes 5
  prkdb dev --port 50051";

/// Interval of checks whether a node has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `dev`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Number of nodes; with more than three nodes, each shard has three replicas
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Port of the first node; the other nodes use the following ports [default: any free ports]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..=65527))]
    port: Option<u16>,
}

/// Runs `dev` until a signal ends it.
///
/// # Errors
/// As the table of exit codes says.
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    let dir = tempfile::Builder::new()
        .prefix("prkdb-dev-")
        .tempdir()
        .map_err(|error| crate::support::child_node::no_directory(&error))?;
    // The nodes must end before their directory is removed, whatever ends the command.
    let mut cluster = Cluster { nodes: Vec::new() };
    block_on(session, async |session| {
        let addresses = addresses(args)?;
        for number in 0..addresses.len() {
            cluster.nodes.push(Node::start(dir.path(), &addresses, number)?);
        }
        for node in &mut cluster.nodes {
            node.ready().await?;
        }
        if args.nodes > REPLICAS {
            place_replicas(&addresses).await?;
        }
        print_addresses(session, &addresses, dir.path())?;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            for node in &mut cluster.nodes {
                if let Some(command) = node.has_ended() {
                    session.stderr.notice(&command);
                }
            }
        }
    })
}

/// Gives each node a shard, and each shard its replicas.
async fn place_replicas(addresses: &[SocketAddr]) -> Result {
    let servers = addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let client = Client::connect(ClientOptions::at(&servers)?).await?;
    let asks = RebalanceRequest { dry_run: false, replicas: REPLICAS.into(), shards: 0 };
    let plan = client.rebalance_with(asks).await?;
    rebalance::await_plan(&client, &plan.moves, PLACING_TIME_MAX).await
}

/// Prints the addresses of the nodes.
fn print_addresses(session: &mut Session, addresses: &[SocketAddr], dir: &Path) -> Result {
    let servers: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    if session.output.options.format.is_json() {
        let mut report = Object::document("prkdb.dev/1");
        report.add("servers", servers.clone()).add("dir", dir.display().to_string());
        session.output.document(&report)?;
    } else {
        session.output.line(&format!("export PRKDB_SERVER={}", servers.join(",")))?;
    }
    session.output.flush()?;
    session.stderr.notice(&format!(
        "{} nodes serve until Ctrl-C; their data, in {}, is then removed",
        servers.len(),
        dir.display()
    ));
    Ok(())
}

/// Returns the addresses of the nodes: with consecutive ports, or with free ones.
fn addresses(args: &Args) -> Result<Vec<SocketAddr>> {
    let ports: Vec<u16> = match args.port {
        Some(first) => (first..).take(args.nodes.into()).collect(),
        None => vec![0; args.nodes.into()],
    };
    // Keep all ports open until the last is known, so that none is chosen twice.
    let listeners = ports.into_iter().map(|port| {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = TcpListener::bind(address);
        listener.map_err(|error| Failure::io(format!("listen on {address}"), &error))
    });
    let listeners: Vec<TcpListener> = listeners.collect::<std::result::Result<_, _>>()?;
    let address = |listener: &TcpListener| {
        listener.local_addr().map_err(|error| Failure::io("find a free port", &error).into())
    };
    listeners.iter().map(address).collect()
}

struct Cluster {
    nodes: Vec<Node>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            // It may have ended by itself.
            let _killed = node.child.kill();
        }
        for node in &mut self.nodes {
            let _reaped = node.child.wait();
        }
    }
}

/// A node as a child process.
struct Node {
    id: usize,
    child: Child,
    log: PathBuf,
    has_ended: bool,
}

impl Node {
    fn start(dir: &Path, addresses: &[SocketAddr], number: usize) -> Result<Self> {
        let failed = |error: std::io::Error| Failure::io("start a node", &error);
        let log = dir.join(format!("node-{}.log", number + 1));
        let log_file = File::create(&log).map_err(failed)?;
        let peers = addresses.iter().enumerate().filter(|(other, _)| *other != number);
        let peers: Vec<String> = peers.map(|(id, at)| format!("{}={at}", id + 1)).collect();
        let own = addresses.get(number).map_or_default(ToString::to_string);
        let id = number + 1;
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command
            .args(["serve", "--config", "none", "--http", "none", "--all-users-if-unknown"])
            .args(["--node-id", &id.to_string(), "--listen", &own])
            .arg("--data-dir")
            .arg(dir.join(format!("node-{id}")))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log_file);
        for (name, _) in std::env::vars_os() {
            // Settings for another node must not reach this one.
            if name.to_string_lossy().starts_with("PRKDB_") {
                command.env_remove(name);
            }
        }
        if !peers.is_empty() {
            command.args(["--peers", &peers.join(",")]);
        }
        Ok(Self { id, child: command.spawn().map_err(failed)?, log, has_ended: false })
    }

    /// Waits until the node serves.
    async fn ready(&mut self) -> Result {
        let Some(stdout) = self.child.stdout.take() else { return Ok(()) };
        let read = move || {
            let mut line = String::new();
            BufReader::new(stdout).read_line(&mut line).map(|_| line)
        };
        let line = tokio::task::spawn_blocking(read).await;
        if line.is_ok_and(|line| line.is_ok_and(|line| line.starts_with("prkdb ready"))) {
            return Ok(());
        }
        let message = format!("node {} did not start: {}", self.id, self.last_words());
        Err(Failure::of(ErrorCode::Internal, message).into())
    }

    /// Returns a message about a node that has ended since the last call.
    fn has_ended(&mut self) -> Option<String> {
        if self.has_ended || !matches!(self.child.try_wait(), Ok(Some(_))) {
            return None;
        }
        self.has_ended = true;
        Some(format!("node {} has exited: {}", self.id, self.last_words()))
    }

    fn last_words(&self) -> String {
        let said = std::fs::read_to_string(&self.log).unwrap_or_default();
        said.lines().last().unwrap_or("it printed no message").to_owned()
    }
}
