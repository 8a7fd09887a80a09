//! The ports of a node. The node binds them, and the layer above says what listens at each.

use std::{fmt, net::SocketAddr, pin::Pin, sync::Arc};

use tokio::{net::TcpListener, task::JoinSet};
use tokio_util::sync::CancellationToken;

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
    pub(super) fn serve(
        self,
        node: &Arc<Node>,
        listeners: Listeners,
        stop: &CancellationToken,
    ) -> JoinSet<Result<(), NodeError>> {
        let grpc = self.grpc.1;
        let mut tasks = JoinSet::new();
        let kafka = self.kafka.into_iter().map(Some).zip((0..).map(listeners.kafka));
        let others = [(Some(self.grpc), listeners.grpc), (self.http, listeners.http)];
        for (bound, Listener(serve)) in others.into_iter().chain(kafka) {
            if let Some((socket, _)) = bound {
                tasks.spawn(serve(Port {
                    node: Arc::clone(node),
                    socket,
                    grpc,
                    stop: stop.clone(),
                }));
            }
        }
        tasks
    }
}
