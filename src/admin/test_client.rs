//! A client for tests that calls any method with bytes.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_node::{Node, NodeError, Port, security::Policy, serve_grpc};
use tokio::{net::TcpListener, task::JoinHandle};
use tokio_util::sync::CancellationToken;
use tonic::{
    Request, Status,
    client::Grpc,
    transport::{Channel, Endpoint},
};

use crate::test_calls::Raw;

/// The services of a node under a policy, and a connection to them.
pub(super) struct Called {
    channel: Channel,
    stop: CancellationToken,
    served: JoinHandle<Result<(), NodeError>>,
}

impl Called {
    pub(super) async fn serve(node: Arc<Node>, policy: Arc<dyn Policy>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let port = Port { node, socket: listener, grpc: at, stop: stop.clone() };
        let served = tokio::spawn(serve_grpc(port, policy, crate::add_services));
        let channel = Endpoint::from_shared(format!("http://{at}")).unwrap();
        Self { channel: channel.connect().await.unwrap(), stop, served }
    }

    /// Calls a method with one message, as a stream in both directions: the transport is the same. Returns the first answer.
    pub(super) async fn call(&self, method: &str, message: Bytes) -> Result<Option<Bytes>, Status> {
        let mut client = Grpc::new(self.channel.clone());
        client.ready().await.unwrap();
        let path = format!("/prkdb.v1.{method}").parse().unwrap();
        let messages = tokio_stream::once(message);
        client.streaming(Request::new(messages), path, Raw).await?.into_inner().message().await
    }

    pub(super) async fn end(self) {
        let Self { channel, stop, served } = self;
        drop(channel);
        stop.cancel();
        served.await.unwrap().unwrap();
    }
}
