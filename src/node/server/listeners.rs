//! The ports of a node. The node binds them, and the layer above says what listens at each.

use std::{fmt, net::SocketAddr, pin::Pin, sync::Arc, time::Duration};

use tokio::{net::TcpListener, task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{Config, Node, NodeError, config::HttpListen};

/// A bound port, with everything that its listener needs.
#[derive(Debug)]
pub struct Port {
    pub node: Arc<Node>,
    pub socket: TcpListener,
    /// Where the node's gRPC services listen.
    pub grpc: SocketAddr,
    /// Cancelled when the node stops. The listener then finishes its open requests, and returns.
    pub stop: CancellationToken,
}

/// Serves a port until the node stops.
pub struct Listener(Box<dyn FnOnce(Port) -> Listening + Send>);

type Listening = Pin<Box<dyn Future<Output = Result<(), NodeError>> + Send>>;

impl Listener {
    pub fn new<F>(serve: impl FnOnce(Port) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<(), NodeError>> + Send + 'static,
    {
        Self(Box::new(|port| Box::pin(serve(port))))
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Listener").finish_non_exhaustive()
    }
}

/// The listener of each port. One whose port the configuration turns off is not started.
#[derive(Debug)]
pub struct Listeners {
    pub grpc: Listener,
    pub http: Listener,
    /// Returns the Kafka listener with a number, from 0.
    pub kafka: fn(usize) -> Listener,
}

/// The bound sockets of a node, each with its address.
pub(super) struct Sockets {
    pub(super) grpc: (TcpListener, SocketAddr),
    pub(super) http: Option<(TcpListener, SocketAddr)>,
    pub(super) kafka: Vec<(TcpListener, SocketAddr)>,
}

impl Sockets {
    pub(super) async fn bind(config: &Config) -> Result<Self, NodeError> {
        let listen = |address: SocketAddr| async move {
            let failed = |source| NodeError::Bind { address, source };
            let listener = TcpListener::bind(address).await.map_err(failed)?;
            let at = listener.local_addr().map_err(failed)?;
            Ok::<_, NodeError>((listener, at))
        };
        let grpc = listen(config.listen).await?;
        let http = match config.http {
            HttpListen::Off => None,
            HttpListen::At(address) => Some(listen(address).await?),
        };
        let mut kafka = Vec::new();
        for address in &config.kafka.listen {
            kafka.push(listen(*address).await?);
        }
        Ok(Self { grpc, http, kafka })
    }

    /// Starts a task for each socket.
    pub(super) fn serve(self, node: &Arc<Node>, listeners: Listeners) -> Serving {
        let grpc = self.grpc.1;
        let start = |group: &mut ListenerGroup, (socket, _), Listener(serve)| {
            let stop = group.stop.clone();
            group.tasks.spawn(serve(Port { node: Arc::clone(node), socket, grpc, stop }));
        };
        let mut serving = Serving::default();
        start(&mut serving.others, self.grpc, listeners.grpc);
        if let Some(bound) = self.http {
            start(&mut serving.http, bound, listeners.http);
        }
        for (number, bound) in self.kafka.into_iter().enumerate() {
            start(&mut serving.others, bound, (listeners.kafka)(number));
        }
        serving
    }
}

/// The running listeners of a node.
#[derive(Default)]
pub(super) struct Serving {
    /// Stops first, because the HTTP API is a gRPC client of its own node.
    pub(super) http: ListenerGroup,
    pub(super) others: ListenerGroup,
}

/// Listeners that stop together. Dropping them skips the drain, because a node that fails must acknowledge nothing more.
#[derive(Default)]
pub(super) struct ListenerGroup {
    stop: CancellationToken,
    tasks: JoinSet<Result<(), NodeError>>,
}

impl ListenerGroup {
    /// Stops accepting requests, and gives the open requests some time to finish.
    pub(super) async fn drain(mut self, limit: Duration) {
        self.stop.cancel();
        let drained = async {
            while let Some(ended) = self.tasks.join_next().await {
                if let Ok(Err(error)) = ended {
                    warn!(%error, "the server ended with an error");
                }
            }
        };
        if timeout(limit, drained).await.is_err() {
            warn!(?limit, "closing connections with unfinished calls");
        }
    }
}

impl Drop for ListenerGroup {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
