//! Accepts the connections of Kafka clients.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use prkdb_node::{Port, context::Admission, core::Phase, limits::names};
use tokio::{task::JoinSet, time::sleep};
use tracing::{debug, warn};

use super::{
    connection::{self, Session},
    errors::Closed,
};

/// Pause after a failed accept, such as for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves Kafka clients until the node stops, and then until the requests that were read are answered. `number` says
/// which of the node's Kafka listeners this is, from 0.
pub async fn serve(port: Port, number: usize) {
    let Port { node, socket: listener, stop, .. } = port;
    let (admission, node) = (Admission::of_node(&node), &node);
    let mut connections = JoinSet::new();
    let accepting = async {
        // Connections wait until then. Some clients take a closed one for a wrong setting, and give up.
        let _serves = node.phases().wait_for(|phase| *phase != Phase::Replaying).await.map(drop);
        let mut open = stop.child_token();
        loop {
            let accepted = tokio::select! {
                biased;
                // librdkafka keeps asking a node that responds, even if that node cannot serve it.
                () = node.wait_until_aside_is(!open.is_cancelled()) => {
                    if open.is_cancelled() {
                        open = stop.child_token();
                    } else {
                        open.cancel();
                    }
                    continue;
                }
                accepted = listener.accept() => accepted,
            };
            while connections.try_join_next().is_some() {}
            let (socket, from) = match accepted {
                // A closed connection makes the client try another node.
                Ok(_) if node.phase() != Phase::Serving || open.is_cancelled() => continue,
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "cannot accept a Kafka connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Some(place) = node.limits().connect(from.ip()) else {
                node.metrics().limit(names::CONNECTIONS);
                continue;
            };
            let (admission, closing) = (admission.clone(), open.child_token());
            let node = Arc::clone(node);
            connections.spawn(async move {
                node.cluster().kafka_connections().fetch_add(1, Relaxed);
                let served = async {
                    let accepting = async {
                        connection::first_bytes(&node, socket.peek(&mut [0])).await?;
                        node.security().accept(socket, &[]).await
                    };
                    let Some(accepted) = closing.run_until_cancelled(accepting).await else {
                        return Ok(());
                    };
                    let (socket, origin) = accepted?;
                    let session = Session::new(admission, place, origin, number, closing);
                    connection::serve(&Arc::new(session), socket).await
                };
                match served.await {
                    Ok(()) => {}
                    Err(Closed::Io(error)) => debug!(%from, %error, "a Kafka connection ended"),
                    Err(Closed::Refused(reason)) => {
                        warn!(%from, reason, "closed a Kafka connection");
                    }
                }
                node.cluster().kafka_connections().fetch_sub(1, Relaxed);
            });
        }
    };
    stop.run_until_cancelled(accepting).await;
    drop(listener);
    while connections.join_next().await.is_some() {}
}
