//! The interface through which the layer above adds services to a node.

use std::{pin::Pin, sync::Arc};

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Router;
use tower_layer::{Identity, Stack};

use super::gate::GateLayer;
use crate::node::{Node, outcome::Failure, service::Admission};

/// A change of the catalogue in progress.
pub type Upkeep = Pin<Box<dyn Future<Output = Result<(), Failure>> + Send>>;

/// A listener that serves until the node stops.
pub type Listening = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The services of a node, each call to which passes the gate.
pub type Services = Router<Stack<GateLayer, Identity>>;

/// The operator's side of a node: its services, and the upkeep of the catalogue.
pub trait ControlPlane: Send + Sync + 'static {
    /// Adds the services. `stop` ends their streams.
    fn add_services(
        &self,
        admission: &Admission,
        stop: &CancellationToken,
        to: Services,
    ) -> Services;

    /// Serves Kafka clients until `stop`.
    fn serve_kafka(
        &self,
        admission: Admission,
        listener: TcpListener,
        stop: CancellationToken,
    ) -> Listening;

    /// Creates the collections of a new cluster, and finishes interrupted changes. Called on the
    /// node that leads the metadata shard, once in each of its terms, and again if it fails.
    fn keep_catalog(&self, node: Arc<Node>) -> Upkeep;
}
