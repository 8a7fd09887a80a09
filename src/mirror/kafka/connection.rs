//! Connections to brokers. Each has one request in flight, and is reused only after a complete response.

use std::{cell::RefCell, collections::BTreeMap, io, sync::Arc, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kafka_protocol::{
    messages::{
        ApiVersionsRequest, FetchRequest, MetadataRequest, RequestHeader, SaslAuthenticateRequest,
        SaslHandshakeRequest,
    },
    protocol::{Encodable as _, Request, StrBytes},
};
use prkdb_documents::failure::{Failure, reason};
use prkdb_types::ErrorCode;
use rustls::pki_types::ServerName;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, sleep_until, timeout},
};
use tokio_rustls::TlsConnector;

use super::{
    Config,
    login::{Challenge, Login, Mechanism},
    shapes::{self, Sent},
};
use crate::{Result, errors::invalid_response};

/// The largest response (`kafka-response-bytes`).
const RESPONSE_BYTES_MAX: usize = 100 << 20;
/// A connection that was idle for longer is not used, because the broker or a firewall may have closed it.
const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// The longest pause that a broker's quota can cause.
const THROTTLE_TIME_MAX: Duration = Duration::from_mins(1);
/// The first byte of a TLS alert, with which a TLS port answers a plain request.
const TLS_ALERT: u8 = 21;

trait Socket: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

struct Connection {
    socket: Box<dyn Socket>,
    client_id: StrBytes,
    /// The longest time without any progress of a request.
    patience: Duration,
    correlation_id: i32,
    /// A quota of the broker forbids requests until then.
    idle_since: Instant,
    /// The connection is replaced before its login expires.
    expires_at: Option<Instant>,
}

/// The idle connections to the brokers of one cluster.
pub(super) struct Pool {
    config: Config,
    patience: Duration,
    idle: RefCell<BTreeMap<String, Vec<Connection>>>,
}

fn denied(message: impl Into<String>, hint: &str) -> Failure {
    Failure::of(ErrorCode::Unauthenticated, message).hint(hint)
}

fn io_failure(error: &io::Error) -> Failure {
    let protocol =
        "check that the broker is running, its address, and security.protocol in --source-config";
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(why)) => denied(
            format!("its certificate is not accepted: {why}"),
            "check ssl.ca.location in --source-config, and that the certificate has the broker's advertised name",
        ),
        Some(tls) => denied(
            format!("the TLS handshake has failed: {tls}"),
            "check security.protocol in --source-config, and whether the broker needs a client certificate",
        ),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            Failure::of(ErrorCode::Unreachable, "it has closed the connection").hint(protocol)
        }
        None => Failure::of(ErrorCode::Unreachable, reason(error)).hint(protocol),
    }
}

async fn within<T>(limit: Duration, step: impl Future<Output = io::Result<T>>) -> Result<T> {
    let silent = || io::Error::other(format!("no response within {} ms", limit.as_millis()));
    timeout(limit, step).await.unwrap_or_else(|_| Err(silent())).map_err(|error| io_failure(&error))
}

impl Connection {
    async fn open(address: &str, config: &Config, patience: Duration) -> Result<Self> {
        let tcp = within(patience, prkdb_tls::connect_plain(address)).await?;
        let socket: Box<dyn Socket> = match &config.tls {
            None => Box::new(tcp),
            Some(tls) => {
                let host = address
                    .rsplit_once(':')
                    .map_or(address, |(host, _)| host)
                    .trim_matches(['[', ']']);
                let name = ServerName::try_from(host.to_owned()).map_err(|_| {
                    denied(
                        "no certificate can have this host name",
                        "check the broker's advertised.listeners",
                    )
                })?;
                Box::new(
                    within(patience, TlsConnector::from(Arc::clone(tls)).connect(name, tcp))
                        .await?,
                )
            }
        };
        let client_id =
            config.client_id.clone().unwrap_or_else(|| "prkdb-mirror".to_owned()).into();
        let mut connection = Self {
            socket,
            client_id,
            patience,
            correlation_id: 0,
            idle_since: Instant::now(),
            expires_at: None,
        };
        connection.check_versions().await?;
        if let Some(login) = &config.login {
            connection.log_in(login).await?;
        }
        Ok(connection)
    }

    async fn check_versions(&mut self) -> Result<()> {
        let versions = self.call(&ApiVersionsRequest::default(), Duration::ZERO).await?.api_keys;
        // The other requests are older than these.
        for (key, version) in [
            (MetadataRequest::KEY, MetadataRequest::VERSION),
            (FetchRequest::KEY, FetchRequest::VERSION),
        ] {
            if !versions
                .iter()
                .any(|it| it.api_key == key && (it.min_version..=it.max_version).contains(&version))
            {
                return Err(Failure::of(ErrorCode::Unsupported, "it does not support topic IDs, which came with Kafka 3.1")
                    .hint("check that the address is a broker's and not a controller's; upgrade Kafka, or use MirrorMaker"));
            }
        }
        Ok(())
    }

    async fn log_in(&mut self, login: &Login) -> Result<()> {
        let name = login.mechanism.name();
        let handshake = SaslHandshakeRequest::default().with_mechanism(name.into());
        if self.call(&handshake, Duration::ZERO).await?.error_code != 0 {
            return Err(denied(
                format!("it does not offer a login by {name}"),
                "check security.protocol and sasl.mechanism in --source-config",
            ));
        }
        if login.mechanism == Mechanism::Plain {
            return self.authenticate(login.plain_message()).await.map(drop);
        }
        let mut random = [0; 24];
        getrandom::fill(&mut random).map_err(|error| {
            Failure::of(ErrorCode::Io, format!("generate a random number: {error}"))
        })?;
        let nonce = BASE64_STANDARD.encode(random);
        let unproven = || {
            denied(
                "it has not proved that it knows the password",
                "check the address of the source",
            )
        };
        let challenge = self.authenticate(login.scram_hello(&nonce)).await?;
        let (proof, verifier) =
            login.scram_proof(&nonce, &Challenge::parse(&challenge, &nonce).ok_or_else(unproven)?);
        if self.authenticate(proof).await? == verifier { Ok(()) } else { Err(unproven()) }
    }

    async fn authenticate(&mut self, message: String) -> Result<Bytes> {
        let (asked, request) =
            (Instant::now(), SaslAuthenticateRequest::default().with_auth_bytes(message.into()));
        let response = self.call(&request, Duration::ZERO).await?;
        if response.error_code != 0 {
            // The broker's message is left out, because it may quote the request.
            return Err(denied(
                "it has refused the login",
                "check sasl.username, sasl.password and sasl.mechanism in --source-config",
            ));
        }
        let lifetime_ms = u64::try_from(response.session_lifetime_ms).ok().filter(|ms| *ms > 0);
        self.expires_at =
            lifetime_ms.and_then(|ms| asked.checked_add(Duration::from_millis(ms / 2)));
        Ok(response.auth_bytes)
    }

    /// Sends a request. The broker may take `wait` longer than usual.
    async fn call<R: Sent>(&mut self, request: &R, wait: Duration) -> Result<R::Response> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(R::VERSION)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(self.client_id.clone()));
        let mut body = BytesMut::new();
        let encoded = header
            .encode(&mut body, R::header_version(R::VERSION))
            .and_then(|()| request.encode(&mut body, R::VERSION));
        encoded.map_err(|error| {
            Failure::of(ErrorCode::InvalidArgument, format!("encode a request: {error}"))
        })?;
        let response = shapes::decode::<R>(self.exchange(&body, wait).await?)?;
        let throttle = Duration::from_millis(R::throttle_ms(&response).try_into().unwrap_or(0));
        self.idle_since = Instant::now() + throttle.min(THROTTLE_TIME_MAX);
        Ok(response)
    }

    /// Sends an encoded request, and returns the response after its correlation ID.
    async fn exchange(&mut self, body: &[u8], wait: Duration) -> Result<Bytes> {
        let frame = [&u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes(), body].concat();
        within(self.patience, self.socket.write_all(&frame)).await?;
        within(self.patience, self.socket.flush()).await?;
        let length = within(self.patience + wait, self.socket.read_u32()).await?;
        if length.to_be_bytes().starts_with(&[TLS_ALERT]) {
            return Err(denied(
                "it expects TLS",
                "set security.protocol to SSL or SASL_SSL in --source-config",
            ));
        }
        let length = length as usize;
        if !(4..=RESPONSE_BYTES_MAX).contains(&length) {
            return Err(invalid_response(format!(
                "it is {length} bytes, limit {RESPONSE_BYTES_MAX} bytes (kafka-response-bytes)"
            ))
            .hint("check that the address is that of a Kafka broker"));
        }
        let mut response = BytesMut::with_capacity(length).limit(length);
        while response.has_remaining_mut() {
            if within(self.patience, self.socket.read_buf(&mut response)).await? == 0 {
                return Err(io_failure(&io::ErrorKind::UnexpectedEof.into()));
            }
        }
        let mut response = response.into_inner().freeze();
        if response.get_i32() != self.correlation_id {
            return Err(invalid_response("it belongs to another request"));
        }
        Ok(response)
    }

    fn is_usable(&self) -> bool {
        self.idle_since.elapsed() < IDLE_TIME_MAX
            && self.expires_at.is_none_or(|at| Instant::now().max(self.idle_since) < at)
    }
}

impl Pool {
    pub(super) fn new(config: Config, patience: Duration) -> Self {
        Self { config, patience, idle: RefCell::default() }
    }

    /// Sends a request to the broker at `HOST:PORT`, once. The broker may take `wait` longer than usual.
    pub(super) async fn call<R: Sent>(
        &self,
        address: &str,
        request: &R,
        wait: Duration,
    ) -> Result<R::Response> {
        let called = async {
            let mut connection = match self.take(address) {
                Some(connection) => connection,
                None => Box::pin(Connection::open(address, &self.config, self.patience)).await?,
            };
            if connection.idle_since > Instant::now() {
                sleep_until(connection.idle_since).await;
            }
            let response = connection.call(request, wait).await?;
            self.idle.borrow_mut().entry(address.to_owned()).or_default().push(connection);
            Ok(response)
        };
        called.await.map_err(|failure: Failure| {
            // The broker may have restarted, and then its other connections are closed too.
            self.idle.borrow_mut().remove(address);
            failure.context(format_args!("Kafka at {address}")).asking_nodes(false)
        })
    }

    fn take(&self, address: &str) -> Option<Connection> {
        let mut idle = self.idle.borrow_mut();
        idle.retain(|_, connections| {
            connections.retain(Connection::is_usable);
            !connections.is_empty()
        });
        idle.get_mut(address)?.pop()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{BufWriter, duplex};

    use super::*;

    /// Sends a request to a broker that then writes `response` and closes the connection.
    async fn exchanged(response: &[u8]) -> Result<Bytes> {
        // The pipe splits the response, and the writer keeps the request until it is flushed, as TLS can.
        let (own, mut broker) = duplex(3);
        let mut connection = Connection {
            socket: Box::new(BufWriter::new(own)),
            client_id: StrBytes::default(),
            patience: Duration::from_mins(1),
            correlation_id: 7,
            idle_since: Instant::now(),
            expires_at: None,
        };
        let responded = async move {
            let mut request = [0; 7];
            broker.read_exact(&mut request).await.unwrap();
            assert_eq!(&request, b"\0\0\0\x03ask");
            broker.write_all(response).await.unwrap();
        };
        let exchanged = async move { connection.exchange(b"ask", Duration::ZERO).await };
        tokio::join!(exchanged, responded).0
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_flushed_and_only_a_whole_response_is_returned() {
        assert_eq!(exchanged(b"\0\0\0\x09\0\0\0\x07whole").await.unwrap(), "whole");
        let began = Instant::now();
        let cut = exchanged(b"\0\0\0\x09\0\0\0\x07whol").await.unwrap_err();
        assert_eq!((cut.code(), began.elapsed()), ("unreachable", Duration::ZERO));
    }
}
