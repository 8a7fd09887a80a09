//! The clients through which the API calls its own cluster: one for each recent caller.

use std::{
    collections::HashMap,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use hyper::header::HeaderValue;
use prkdb_client::{Client, ClientError, ClientOptions, Credentials, ErrorCode};
use prkdb_documents::failure::Failure;
use prkdb_node::{
    Node,
    security::{Caller, Keys, Principal},
    service::direct_calls,
};
use tokio::{sync::OnceCell, time::Instant};

use super::{Error, Result, append::Writers, limits::WINDOW_BYTES, reply::TRY_AGAIN};

const CLIENTS_MAX: usize = 256;
const IDLE_MAX: Duration = Duration::from_mins(2);

pub(super) struct Connected {
    pub(super) client: Client,
    pub(super) options: ClientOptions,
    pub(super) writers: Writers,
}

/// The client of one caller. The first request connects it, and others wait for that.
struct Slot {
    connected: Arc<OnceCell<Arc<Connected>>>,
    /// The keys whose certificate the client shows.
    keys: Option<Arc<Keys>>,
    used: Instant,
}

/// Slots by the header that names their caller.
type ByCaller = HashMap<Option<HeaderValue>, Slot>;

pub(super) struct Clients {
    grpc: SocketAddr,
    known: Mutex<ByCaller>,
}

impl Clients {
    pub(super) fn new(mut grpc: SocketAddr) -> Self {
        if grpc.ip().is_unspecified() {
            grpc.set_ip(if grpc.is_ipv4() {
                Ipv4Addr::LOCALHOST.into()
            } else {
                Ipv6Addr::LOCALHOST.into()
            });
        }
        Self { grpc, known: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, ByCaller> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a client that has exactly the rights of a caller.
    pub(super) async fn get(&self, node: &Arc<Node>, caller: &Caller) -> Result<Arc<Connected>> {
        let keys = node.security().keys().filter(|_| caller.principal != Principal::Anonymous);
        let slot = self.slot(keys.as_ref().map(|_| caller.forwarded()), keys.as_ref());
        let connect = async || {
            let credentials =
                keys.map(|keys| Credentials::forwarded(keys.connector.clone(), caller.forwarded()));
            let options = ClientOptions {
                credentials,
                window_bytes: Some(WINDOW_BYTES),
                is_for_http_api: true,
                direct: direct_calls(node, caller, self.grpc.ip()),
                ..ClientOptions::at(&self.grpc.to_string())?
            };
            let client = Client::connect(options.clone()).await.map_err(not_connected)?;
            client.write_as_one_writer();
            Result::Ok(Arc::new(Connected { client, options, writers: Writers::default() }))
        };
        slot.get_or_try_init(connect).await.cloned()
    }

    fn slot(
        &self,
        header: Option<HeaderValue>,
        keys: Option<&Arc<Keys>>,
    ) -> Arc<OnceCell<Arc<Connected>>> {
        let (mut known, used) = (self.known(), Instant::now());
        if let Some(slot) = known.get_mut(&header)
            && slot.keys.as_ref().map(Arc::as_ptr) == keys.map(Arc::as_ptr)
        {
            slot.used = used;
            return Arc::clone(&slot.connected);
        }
        if known.len() >= CLIENTS_MAX {
            let oldest = known.values().map(|slot| slot.used).min();
            known.retain(|_, slot| Some(slot.used) > oldest);
        }
        let connected = Arc::default();
        known.insert(header, Slot { connected: Arc::clone(&connected), keys: keys.cloned(), used });
        connected
    }

    pub(super) fn close_idle(&self) {
        self.known().retain(|_, slot| slot.used.elapsed() < IDLE_MAX);
    }
}

/// The node that did not answer in time is this one, so it is busy and not away.
fn not_connected(error: ClientError) -> Error {
    if !matches!(error.code(), ErrorCode::Unreachable | ErrorCode::Deadline) {
        return error.into();
    }
    let failure = Failure::of(ErrorCode::Overloaded, format!("the node is busy: {error}"));
    failure.hint(TRY_AGAIN).into()
}
