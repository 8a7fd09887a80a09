//! Carries the requests of `object_store` over HTTP and HTTPS, with time limits.

use std::{ffi::OsString, path::Path, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{
    client::legacy::{Client, connect},
    rt::{TokioExecutor, TokioTimer},
};
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
        HttpResponse, HttpService,
    },
};
use prkdb_archive::Result;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, pem::PemObject as _},
};
use tokio::time::timeout;

use crate::{
    errors::{NetworkError, deepest, summary},
    settings::wrong,
};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);
/// How long a store may be silent. A put gets more time, as if it were sent at the rate below.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// Amazon closes a connection that has been idle for about 20 seconds.
const IDLE_TIME_MAX: Duration = Duration::from_secs(15);
/// No object is larger.
const ANSWER_BYTES_MAX: usize = 128 << 20;

/// A pool of connections.
#[derive(Clone, Debug)]
pub(crate) struct Http(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Http {
    /// Trusts the authorities in a file, or else those of the system.
    pub(crate) fn new(authorities: Option<OsString>) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match authorities {
            Some(path) => certificates(Path::new(&path))?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        #[expect(deprecated, reason = "the only other provider takes minutes to compile")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("ring has the default versions of TLS")
            .with_root_certificates(roots)
            .with_no_client_auth();
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIME_MAX));
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIME_MAX)
            .build(connector.enable_http1().wrap_connector(tcp));
        Ok(Self(client))
    }

    /// Returns the whole answer, so that one which breaks off is asked for again.
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, String> {
        let sending = request.body().content_length() as u64 / BYTES_PER_SECOND_MIN;
        let time_max = SILENCE_MAX + Duration::from_secs(sending);
        let answer = timeout(time_max, self.0.request(request)).await;
        let answer = answer.map_err(|_| format!("no response within {} s", time_max.as_secs()))?;
        let (head, body) = answer.map_err(|error| deepest(&error))?.into_parts();
        let body = collect(body).await?;
        let body = if head.status.is_success() { body } else { summary(&body).into() };
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let problem = match read {
        Ok(found) if !found.is_empty() => return Ok(found),
        Ok(_) => "it has no certificate in PEM".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(wrong(format!("AWS_CA_BUNDLE names {}: {problem}", path.display())))
}

async fn collect(mut body: Incoming) -> Result<Bytes, String> {
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let mut whole = BytesMut::with_capacity(announced.min(ANSWER_BYTES_MAX));
    loop {
        let frame = timeout(SILENCE_MAX, body.frame()).await;
        let frame = frame.map_err(|_| format!("the response has stalled for {SILENCE_MAX:?}"))?;
        let Some(frame) = frame else { return Ok(whole.freeze()) };
        let data = frame.map_err(|error| deepest(&error))?.into_data().unwrap_or_default();
        if whole.len() + data.len() > ANSWER_BYTES_MAX {
            return Err(format!("the response exceeds {} MiB", ANSWER_BYTES_MAX >> 20));
        }
        whole.extend_from_slice(&data);
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl HttpService for Http {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        // The rest of the URL may have a token.
        let host = request.uri().authority().map_or_default(ToString::to_string);
        Box::pin(async move {
            self.exchange(request).await.map_err(|problem| {
                let error = NetworkError(format!("{host}: {problem}"));
                // This kind is always repeated. A put that arrives twice finds its name taken, which the archive expects.
                HttpError::new(HttpErrorKind::Request, error)
            })
        })
    }
}
