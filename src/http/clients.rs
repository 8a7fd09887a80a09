//! The clients through which the API calls its own cluster: one for each recent caller.

use std::{
    collections::HashMap,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use hyper::header::HeaderValue;
use prkdb_client::{Client, ClientOptions, Credentials};
use prkdb_node::{
    Node,
    security::{Caller, Keys, Principal},
};
use tokio::time::Instant;

use super::{Result, append::Writers};

const CLIENTS_MAX: usize = 256;
pub(super) const IDLE_MAX: Duration = Duration::from_mins(2);

pub(super) struct Connected {
    pub(super) client: Client,
    pub(super) options: ClientOptions,
    pub(super) writers: Writers,
    /// The keys whose certificate the client shows.
    keys: Option<Arc<Keys>>,
}

/// Clients and the times of their last use, by the header that names their caller.
type ByCaller = HashMap<Option<HeaderValue>, (Arc<Connected>, Instant)>;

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
    pub(super) async fn get(&self, node: &Node, caller: &Caller) -> Result<Arc<Connected>> {
        let keys = node.security().keys().filter(|_| caller.principal != Principal::Anonymous);
        let header = keys.as_ref().map(|_| caller.forwarded());
        if let Some((known, used)) = self.known().get_mut(&header)
            && known.keys.as_ref().map(Arc::as_ptr) == keys.as_ref().map(Arc::as_ptr)
        {
            *used = Instant::now();
            return Ok(Arc::clone(known));
        }
        let credentials = keys
            .as_ref()
            .map(|keys| Credentials::forwarded(keys.connector.clone(), caller.forwarded()));
        let options = ClientOptions::at(&self.grpc.to_string())?.with_credentials(credentials);
        let client = Client::connect(options.clone()).await?;
        let connected = Arc::new(Connected { client, options, writers: Writers::default(), keys });
        let mut known = self.known();
        if known.len() >= CLIENTS_MAX {
            let oldest = known.values().map(|(_, used)| *used).min();
            known.retain(|_, (_, used)| Some(*used) > oldest);
        }
        known.insert(header, (Arc::clone(&connected), Instant::now()));
        Ok(connected)
    }

    pub(super) fn close_idle(&self, idle: Duration) {
        self.known().retain(|_, (_, used)| used.elapsed() < idle);
    }
}
