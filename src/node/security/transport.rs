//! Accepts and opens connections, encrypted or not, and closes those that new settings do not allow.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use prkdb_tls::{Certificate, ConnectError, Fingerprint, Refusal, Stream, connect_plain};
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpStream,
    time::{sleep, timeout},
};

use super::{
    Caller, Origin, Principal, Security, audit::shortened, lock, socket::Socket, unauthenticated,
};
use crate::{limits::HANDSHAKE_TIME_MAX, raft::Dial};

/// The first byte of a TLS handshake. No request of HTTP, gRPC or Kafka begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// While a cluster is being secured, each connection without credentials is checked at this interval.
const INSECURE_CHECK_EVERY: Duration = Duration::from_secs(1);
/// A client's refused certificate or account is logged once in this time, and only so many are.
const REFUSAL_LOGGED_EVERY: Duration = Duration::from_mins(1);
const REFUSALS_LOGGED_MAX: usize = 64;

impl Security {
    /// Waits for the first byte of a connection, and does the TLS handshake if the client begins one. `protocols` are
    /// the names for ALPN.
    ///
    /// # Errors
    /// The client is silent for too long, or the handshake fails.
    pub async fn accept(
        self: &Arc<Self>,
        tcp: TcpStream,
        protocols: &[&[u8]],
    ) -> io::Result<(Stream, Arc<Origin>)> {
        timeout(HANDSHAKE_TIME_MAX, Box::pin(self.handshake(tcp, protocols))).await?
    }

    async fn handshake(
        self: &Arc<Self>,
        tcp: TcpStream,
        protocols: &[&[u8]],
    ) -> io::Result<(Stream, Arc<Origin>)> {
        // tokio assumes that an accepted socket is readable. Registering it again makes the first read wait for an event,
        // which also reports whether the client has already closed the connection.
        let tcp = TcpStream::from_std(tcp.into_std()?)?;
        tcp.set_nodelay(true)?;
        let address = tcp.peer_addr()?.ip();
        // Before the first read, because a socket that its client has closed has no owner.
        let refused_account = self.refusal_of_account(&tcp).await?;
        let mut first = [0];
        tcp.peek(&mut first).await?;
        let (is_encrypted, keys) = (first == [TLS_HANDSHAKE], self.keys());
        let (mut tcp, observer) = Socket::new(tcp);
        let (stream, chain) = match &keys {
            _ if !is_encrypted => (Stream::new(tcp), Vec::new()),
            Some(keys) => {
                let accepted = keys.acceptor.accept(tcp, protocols).await;
                accepted.inspect_err(|error| self.note_refusal(address, error))?
            }
            None => {
                tcp.write_all(b"this node runs without --cluster-key\n").await?;
                return Err(io::Error::other(
                    "the client wants TLS, and the node has no cluster key",
                ));
            }
        };
        let holder = keys.as_ref().and_then(|keys| keys.acceptor.verify(&chain));
        let origin = Origin::new(address, is_encrypted, holder);
        if let Some(failure) = refused_account {
            origin.refused_account.get_or_init(|| failure);
        }
        origin.socket.get_or_init(|| observer);
        let key = keys.map(|keys| keys.cluster_key().fingerprint());
        let closing = Arc::clone(self).distrusts(Arc::clone(&origin), key, chain);
        Ok((stream.until(closing), origin))
    }

    /// Logs a handshake that failed because of a certificate, and audits it if this node refused.
    fn note_refusal(&self, address: IpAddr, error: &io::Error) {
        let Some(refusal) = error.get_ref().and_then(|cause| cause.downcast_ref()) else { return };
        let (address, reason) = (address.to_canonical(), shortened(&error.to_string()));
        let subject = match refusal {
            Refusal::OfClient(subject, _) => {
                // The reason may have the present time, and equal events must be equal texts to be counted as one.
                let object = reason.split(", and this machine").next().unwrap_or_default();
                let caller = Caller { principal: Principal::Anonymous, address: Some(address) };
                self.audit(&caller, "TLS handshake", object, Some(&unauthenticated("")));
                shortened(subject)
            }
            Refusal::ByClient(_) => String::new(),
        };
        if self.is_new_refusal(address, subject) {
            tracing::warn!(client = %address, reason, "a TLS handshake failed");
        }
    }

    /// Returns whether a refusal is to be logged, and notes that.
    pub(super) fn is_new_refusal(&self, address: IpAddr, subject: String) -> bool {
        let (mut logged, now) = (lock(&self.refusals_logged), self.clock.monotonic());
        logged.retain(|_, at| now.saturating_sub(*at) < REFUSAL_LOGGED_EVERY);
        let is_new =
            logged.len() < REFUSALS_LOGGED_MAX && !logged.contains_key(&(address, subject.clone()));
        if is_new {
            logged.insert((address, subject), now);
        }
        is_new
    }

    /// Completes when an accepted connection must be closed.
    async fn distrusts(
        self: Arc<Self>,
        origin: Arc<Origin>,
        key: Option<Fingerprint>,
        chain: Vec<Certificate>,
    ) {
        let mut changes = self.keys_changed.subscribe();
        loop {
            let is_revoked = self.keys().is_some_and(|keys| {
                key.is_some_and(|key| !keys.trusted.contains(&key))
                    || (!chain.is_empty() && keys.acceptor.verify(&chain).is_none())
            });
            let anonymous_call = origin.anonymous_call.get();
            if is_revoked || (anonymous_call.is_some() && self.needs_credentials()) {
                return;
            }
            if let Some(call) = anonymous_call {
                self.note_still_insecure(origin.address, call);
            }
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep(INSECURE_CHECK_EVERY), if self.is_in_transition() && chain.is_empty() => {}
            }
        }
    }

    /// Connects to another node. The connection is plain only while insecure callers are allowed, and one of the two
    /// nodes has no key.
    pub(crate) async fn dial(self: Arc<Self>, address: String) -> Result<Stream, ConnectError> {
        if let Some(keys) = self.keys() {
            let connector = &keys.connector;
            let connected =
                self.connect_to(&address, |at| async move { connector.connect(&at).await }).await;
            if !(keys.config.allow_insecure && matches!(connected, Err(ConnectError::NotEncrypted)))
            {
                self.note_mismatch(address, connected.as_ref().err());
                return Ok(connected?.until(self.replaces(keys.cluster_key().fingerprint())));
            }
        }
        let tcp =
            self.connect_to(&address, |at| async move { Ok(connect_plain(&at).await?) }).await?;
        Ok(Stream::new(tcp).until(self.can_encrypt(address)))
    }

    /// Tries each IP address of `HOST:PORT`, until one accepts a connection.
    async fn connect_to<T, F: Future<Output = Result<T, ConnectError>>>(
        &self,
        address: &str,
        connect: impl Fn(String) -> F,
    ) -> Result<T, ConnectError> {
        let mut connected = Err(io::Error::from(io::ErrorKind::NotFound).into());
        for at in self.resolver.resolve(address).await? {
            connected = connect(at.to_string()).await;
            if !matches!(connected, Err(ConnectError::Io(_))) {
                break;
            }
        }
        connected
    }

    /// Completes when the node has a key that is no renewal of this one.
    async fn replaces(self: Arc<Self>, key: Fingerprint) {
        let mut changes = self.keys_changed.subscribe();
        while self.keys().is_some_and(|keys| keys.trusted.contains(&key)) {
            let _sender_lives = changes.changed().await;
        }
    }

    /// Completes when a plain connection to another node must be replaced by an encrypted one.
    async fn can_encrypt(self: Arc<Self>, address: String) {
        self.gets_key().await;
        while let Some(keys) = self.keys().filter(|keys| keys.config.allow_insecure) {
            let probe = timeout(INSECURE_CHECK_EVERY, Box::pin(keys.connector.connect(&address)));
            if matches!(probe.await, Ok(Ok(_))) {
                return;
            }
            sleep(INSECURE_CHECK_EVERY).await;
        }
    }

    fn note_mismatch(&self, address: String, error: Option<&ConnectError>) {
        let mut mismatches = lock(&self.mismatches);
        match error {
            None | Some(ConnectError::Io(_)) => mismatches.remove(&address),
            Some(error) => mismatches.insert(address, error.to_string()),
        };
    }

    /// Returns why the node at an address is not trusted, if that was so at the last attempt to connect.
    pub(crate) fn mismatch(&self, address: &str) -> Option<String> {
        lock(&self.mismatches).get(address).cloned()
    }
}

impl Dial for Security {
    fn connect(
        self: Arc<Self>,
        address: String,
    ) -> BoxFuture<'static, Result<Stream, ConnectError>> {
        Box::pin(self.dial(address))
    }
}
