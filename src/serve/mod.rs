//! Builds a node with its listeners: gRPC, HTTP and Kafka's protocol.

#[cfg(feature = "cli")]
pub(crate) mod command;

use std::sync::Arc;

use prkdb_node::{Config, HttpApi, Listener, Listeners, NodeError, Port, Process, Stopped};

/// Runs a node without the HTTP API until it is stopped. Blocks; builds its own runtimes.
///
/// # Errors
/// [`NodeError`]: why the node could not start, or has ended.
pub fn run(config: Config, process: Process<'_>) -> Result<Stopped, NodeError> {
    run_with_api(config, process, |_| None)
}

/// As [`run`], with the HTTP API that `start_api` returns.
#[doc(hidden)]
pub fn run_with_api(
    config: Config,
    process: Process<'_>,
    start_api: impl FnOnce(&Port) -> Option<Arc<dyn HttpApi>> + Send + 'static,
) -> Result<Stopped, NodeError> {
    let listeners = Listeners {
        grpc: Listener::new(|port| {
            let policy = Arc::clone(port.node.security());
            prkdb_node::serve_grpc(port, policy, prkdb_admin::add_services)
        }),
        http: Listener::new(async |port| {
            let api = start_api(&port);
            prkdb_node::serve_http(port, api).await;
            Ok(())
        }),
        kafka: |number| {
            Listener::new(async move |port| {
                prkdb_kafka::serve(port, number).await;
                Ok(())
            })
        },
    };
    prkdb_node::run(config, process, listeners)
}
