//! A node's connections to its peers.

use std::{
    collections::BTreeMap,
    fmt::Debug,
    io,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU8, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use prkdb_driver::signal::lock;
use prkdb_proto::v1::peer_client::PeerClient;
use prkdb_tls::{ConnectError, Stream};
use tokio::{runtime::Handle, time::Instant};
use tonic::transport::Endpoint;
use tracing::{debug, info, warn};

use super::membership::Member;
use crate::{
    config::{CONNECTION_STREAMS_MAX, WINDOW_BYTES},
    fence::{Channel, Fencing},
    health::STALL_LIMIT,
    peers::Peers,
    threads::repoll::ClientTasks,
    timeouts::{PeerTimeout, Timeouts},
};

/// Time limit for connecting.
const CONNECT_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);
/// Interval of keep-alive pings, and their time limit.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Largest message between nodes: an entry and what it is wrapped in, and entries of a mebibyte at once.
const MESSAGE_BYTES_MAX: usize = 80 << 20;

/// The purpose of a connection between two nodes. Each has its own, so that no heartbeat waits behind entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Entries of logs.
    Log,
    /// Heartbeats, votes, questions.
    Control,
    /// Confirmations of a leader's term. The threads that serve the reads also serve this connection.
    Reads,
    /// Large messages that test the link. If one is lost, it must not block other messages.
    LinkTests,
    /// Snapshots.
    Snapshot,
    /// Forwarded requests of clients; one of [`REQUEST_CONNECTIONS`].
    Requests(u8),
    /// As `Requests`, for reads that stay open.
    Streams(u8),
}

/// Number of connections to a node for forwarded requests: each has at most 1024 streams.
const REQUEST_CONNECTIONS: u8 = 4;

/// What a read that stays open may receive ahead of its client. The window of its connection has room for that of all
/// its streams, so a slow client delays no other.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// Opens a connection to an address, encrypted if the node has a key.
pub(crate) trait Dial: Debug + Send + Sync {
    fn connect(
        self: Arc<Self>,
        address: String,
    ) -> BoxFuture<'static, Result<Stream, ConnectError>>;
}

/// Shared by the links on which one node does not accept entries.
#[derive(Debug)]
pub(super) struct Refusal;

/// A node's connections to its peers, shared by its shards.
#[derive(Debug, Default)]
pub(crate) struct PeerConnections {
    /// Opens the connections; `None` for replicas in tests, which have no node.
    security: Option<Arc<dyn Dial>>,
    /// The runtime that serves clients.
    runtime: Option<Handle>,
    /// Decides which nodes may talk to this one.
    pub(crate) fencing: Arc<Fencing>,
    pub(crate) peers: Peers,
    pub(crate) timeouts: Timeouts,
    channels: Mutex<BTreeMap<(String, Purpose), Channel>>,
    /// Counts forwarded requests.
    requests: AtomicU8,
    /// When a node did not answer in time.
    silences: Mutex<BTreeMap<String, Instant>>,
    /// Nodes that accept no entries; each is logged once.
    refusals: Mutex<BTreeMap<String, Weak<Refusal>>>,
    responsive_at: Mutex<Option<Instant>>,
}

impl PeerConnections {
    /// Creates an empty set of connections.
    pub(crate) fn new(peers: Peers, security: Arc<dyn Dial>) -> Self {
        Self {
            security: Some(security),
            runtime: Handle::try_current().ok(),
            peers,
            ..Self::default()
        }
    }

    /// Returns a client of the node at an address. It connects when it is used.
    pub(crate) fn at(&self, address: &str, purpose: Purpose) -> io::Result<PeerClient<Channel>> {
        self.channel(address, purpose).map(of_peer)
    }

    /// As [`PeerConnections::at`], with a connection that no other call uses.
    pub(crate) fn apart(&self, address: &str) -> io::Result<PeerClient<Channel>> {
        self.new_channel(address, Purpose::Control).map(of_peer)
    }

    /// Returns a connection for forwarding a client's request.
    pub(crate) fn for_requests(&self, address: &str) -> io::Result<Channel> {
        let turn = self.requests.fetch_add(1, Ordering::Relaxed) % REQUEST_CONNECTIONS;
        self.channel(address, Purpose::Requests(turn))
    }

    /// Returns a connection for a client's read that stays open.
    pub(crate) fn for_streams(&self, address: &str) -> io::Result<Channel> {
        let turn = self.requests.fetch_add(1, Ordering::Relaxed) % REQUEST_CONNECTIONS;
        self.channel(address, Purpose::Streams(turn))
    }

    fn channel(&self, address: &str, purpose: Purpose) -> io::Result<Channel> {
        let mut channels = lock(&self.channels);
        let key = (address.to_owned(), purpose);
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let channel = self.new_channel(address, purpose)?;
        channels.insert(key, channel.clone());
        Ok(channel)
    }

    fn new_channel(&self, address: &str, purpose: Purpose) -> io::Result<Channel> {
        let (connection_window, stream_window) = match purpose {
            Purpose::Streams(_) => {
                (STREAM_WINDOW_BYTES * (CONNECTION_STREAMS_MAX + 1), STREAM_WINDOW_BYTES)
            }
            _ => (WINDOW_BYTES, WINDOW_BYTES),
        };
        let mut endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?
            .initial_connection_window_size(connection_window)
            .initial_stream_window_size(stream_window)
            .connect_timeout(self.timeouts.of(CONNECT_TIME_MAX))
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE)
            .keep_alive_while_idle(true);
        if let (Purpose::Reads, Some(runtime)) = (purpose, &self.runtime) {
            endpoint = endpoint.executor(ClientTasks(runtime.clone()));
        }
        let security = self.security.clone().ok_or(io::ErrorKind::NotConnected)?;
        let address = address.to_owned();
        let inner = endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
            let dialled = Arc::clone(&security).connect(address.clone());
            async { dialled.await.map(TokioIo::new) }
        }));
        Ok(Channel { inner, fencing: Arc::clone(&self.fencing) })
    }

    /// Records that the threads which serve requests are running.
    pub(crate) fn note_responsive(&self) {
        *lock(&self.responsive_at) = Some(Instant::now());
    }

    /// Returns whether those threads have been blocked for the stall limit, for example by reads of a hanging disk. Raft has its
    /// own thread, and must not keep a leadership for a node that responds to nobody.
    pub(super) fn is_unresponsive(&self) -> bool {
        lock(&self.responsive_at).is_some_and(|at| at.elapsed() > self.timeouts.of(STALL_LIMIT))
    }

    /// Logs when the first link to a node fails, and when the last one works again. `refusal` is the state of the calling link.
    pub(super) fn heard<T>(
        &self,
        address: &str,
        refusal: &mut Option<Arc<Refusal>>,
        reply: Result<T, String>,
    ) -> Result<T, String> {
        let mut refusals = lock(&self.refusals);
        match &reply {
            Err(reason) => {
                *refusal = refusals.get(address).and_then(Weak::upgrade).or_else(|| {
                    warn!(address, reason, "a node does not accept entries");
                    let first = Arc::new(Refusal);
                    refusals.insert(address.to_owned(), Arc::downgrade(&first));
                    Some(first)
                });
            }
            Ok(_) if refusal.take().and_then(Arc::into_inner).is_some() => {
                refusals.remove(address);
                info!(address, "the node takes entries again");
            }
            Ok(_) => {}
        }
        reply
    }

    /// Returns where a member answers its peers.
    pub(crate) fn address(&self, member: &Member) -> String {
        self.peers.address(member.node_id).unwrap_or_else(|| member.address.clone())
    }

    /// Gives up the connections to a node that did not answer in time. TCP would wait for minutes where a firewall has
    /// forgotten them, or packets were lost for a while; a new connection gets through at once.
    pub(super) fn give_up(&self, address: &str) {
        debug!(address, "a request to a node has timed out");
        let mut channels = lock(&self.channels);
        channels.retain(|(to, _), _| to != address);
        let mut silences = lock(&self.silences);
        silences.insert(address.to_owned(), Instant::now());
    }

    /// Returns when a node did not answer in time, most recently.
    pub(super) fn silent_at(&self, address: &str) -> Option<Instant> {
        lock(&self.silences).get(address).copied()
    }
}

/// Returns a client of another node.
pub(crate) fn of_peer(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_of_a_node_lasts_until_its_last_failed_link_works_again() {
        let (connections, mut links) = (PeerConnections::default(), [None, None, None]);
        for (link, works, is_refusing) in
            [(0, false, true), (1, true, true), (2, false, true), (0, true, true), (2, true, false)]
        {
            let reply = if works { Ok(()) } else { Err("refused".to_owned()) };
            assert_eq!(connections.heard("a:1", &mut links[link], reply).is_ok(), works);
            assert_eq!(lock(&connections.refusals).contains_key("a:1"), is_refusing);
        }
    }
}
