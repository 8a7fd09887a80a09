//! The paths that every node serves over HTTP: `/livez`, `/readyz`, `/metrics` and `/version`. Others go to the API.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use http_body_util::{BodyExt as _, Full, combinators::UnsyncBoxBody};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header::{
        ACCEPT, ALLOW, AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE,
    },
};

use crate::{
    Node, VERSION,
    condition::{not_ready, not_ready_for_reads},
    context::Admission,
    outcome::Failure,
    security::{Action, Credential, Origin, Resource, Users},
};

const PROBES: [&str; 4] = ["/livez", "/readyz", "/metrics", "/version"];
const TEXT: &str = "text/plain; charset=utf-8";
const METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const OLDER_METRICS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The body of a response.
pub type HttpBody = UnsyncBoxBody<Bytes, std::io::Error>;
/// A response.
pub type HttpResponse = Response<HttpBody>;

/// Whether the API has admitted the current request of a connection. Each request has this as an extension.
///
/// The API admits fewer requests than there are connections, so a full listener can close one of the others.
#[derive(Clone, Debug, Default)]
pub struct HttpAdmission(Arc<AtomicBool>);

impl HttpAdmission {
    /// Records whether the request counts towards the limits of the API.
    pub fn set(&self, is_admitted: bool) {
        self.0.store(is_admitted, Relaxed);
    }

    pub(super) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Answers all other paths. The layer above the node provides it.
pub trait HttpApi: Send + Sync {
    /// Answers a request.
    fn answer(
        self: Arc<Self>,
        origin: Arc<Origin>,
        request: Request<Incoming>,
    ) -> Pin<Box<dyn Future<Output = HttpResponse> + Send>>;
}

pub(super) async fn respond(
    node: &Arc<Node>,
    api: Option<Arc<dyn HttpApi>>,
    origin: Arc<Origin>,
    request: Request<Incoming>,
) -> HttpResponse {
    // A browser would open its own dialog over the console. No client should send a password unencrypted.
    let offers_basic = origin.is_private() && !request.headers().contains_key("sec-fetch-mode");
    let mut response = dispatch(node, api, origin, request).await;
    if offers_basic && response.status() == StatusCode::UNAUTHORIZED {
        let basic = HeaderValue::from_static(r#"Basic realm="PrkDB", charset="UTF-8""#);
        response.headers_mut().append(WWW_AUTHENTICATE, basic);
    }
    response
}

async fn dispatch(
    node: &Arc<Node>,
    api: Option<Arc<dyn HttpApi>>,
    origin: Arc<Origin>,
    request: Request<Incoming>,
) -> HttpResponse {
    let route = PROBES.into_iter().find(|path| *path == request.uri().path());
    if let Some(api) = api.filter(|_| route.is_none()) {
        return api.answer(origin, request).await;
    }
    let began = tokio::time::Instant::now();
    let mut response = probe(node, &origin, &request).await;
    node.metrics().http(route.unwrap_or("other"), response.status().as_u16(), began.elapsed());
    // Simple probes read until the connection ends.
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response.map(|body: Full<Bytes>| body.map_err(|never| match never {}).boxed_unsync())
}

async fn probe(
    node: &Arc<Node>,
    origin: &Origin,
    request: &Request<Incoming>,
) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "only GET\n".to_owned());
        refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return refused;
    }
    match request.uri().path() {
        "/livez" => text(StatusCode::OK, "live\n".to_owned()),
        "/readyz" => {
            let mut parameters = request.uri().query().unwrap_or_default().split('&');
            let ignores_disk = parameters.any(|parameter| parameter == "exclude=disk");
            match if ignores_disk { not_ready_for_reads(node) } else { not_ready(node) } {
                None => text(StatusCode::OK, "ready\n".to_owned()),
                Some(reason) => {
                    text(StatusCode::SERVICE_UNAVAILABLE, format!("not ready: {reason}\n"))
                }
            }
        }
        "/metrics" => {
            if let Err(failure) = admit_monitor(node, origin, request).await {
                return refusal(&failure);
            }
            let metrics = node.metrics().render(node);
            if takes_older_text(request) {
                with_type(StatusCode::OK, OLDER_METRICS, older_text(&metrics))
            } else {
                with_type(StatusCode::OK, METRICS, metrics)
            }
        }
        "/version" => text(StatusCode::OK, format!("{VERSION}\n")),
        _ => text(StatusCode::NOT_FOUND, "not found\n".to_owned()),
    }
}

async fn admit_monitor(
    node: &Arc<Node>,
    origin: &Origin,
    request: &Request<Incoming>,
) -> Result<(), Failure> {
    const CALL: &str = "GET /metrics";
    if node.security().keys().is_none() {
        // Every account of the machine may read the metrics.
        return Ok(());
    }
    let credential = Credential::of_header(request.headers().get(AUTHORIZATION));
    let caller = Users::identify(node, origin, credential, CALL).await?;
    let context = Admission::of_node(node).admit(caller, None, None).named(CALL);
    context.permits(Action::Monitor, Resource::Cluster)
}

fn refusal(failure: &Failure) -> Response<Full<Bytes>> {
    let status = StatusCode::from_u16(failure.code.http_status()).unwrap_or(StatusCode::FORBIDDEN);
    let mut response = text(status, format!("{failure}\n"));
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// Returns whether the scraper accepts plain text but not `OpenMetrics`.
fn takes_older_text(request: &Request<Incoming>) -> bool {
    let accepted = request.headers().get_all(ACCEPT).iter();
    let accepted: Vec<&str> = accepted.filter_map(|value| value.to_str().ok()).collect();
    let takes = |kind: &str| accepted.iter().any(|value| value.contains(kind));
    takes("text/plain") && !takes("application/openmetrics-text")
}

/// Returns metrics in the format that Prometheus had before, 0.0.4: there a counter has the same name as its samples.
fn older_text(metrics: &str) -> String {
    let counters: Vec<&str> = metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();
    let older = |line: &str| {
        let Some((what, rest)) = line.strip_prefix("# ").and_then(|line| line.split_once(' '))
        else {
            return (line != "# EOF").then(|| format!("{line}\n"));
        };
        let (name, rest) = rest.split_once(' ')?;
        let total = if counters.contains(&name) { "_total" } else { "" };
        matches!(what, "HELP" | "TYPE").then(|| format!("# {what} {name}{total} {rest}\n"))
    };
    metrics.lines().filter_map(older).collect()
}

fn text(status: StatusCode, body: String) -> Response<Full<Bytes>> {
    with_type(status, TEXT, body)
}

fn with_type(status: StatusCode, kind: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_have_the_names_of_their_samples_in_the_older_format() {
        let metrics = "# HELP a_bytes Bytes.\n# TYPE a_bytes counter\n# UNIT a_bytes bytes\na_bytes_total 7\n\
            # HELP b Keys.\n# TYPE b gauge\nb 1\n# EOF\n";
        let older = "# HELP a_bytes_total Bytes.\n# TYPE a_bytes_total counter\na_bytes_total 7\n\
            # HELP b Keys.\n# TYPE b gauge\nb 1\n";
        assert_eq!(older_text(metrics), older);
    }
}
