//! The HTTP API and the console.
//!
//! The API is a client of the cluster that runs inside the node, and calls in the name of its own caller. So any node
//! answers any request, and the gRPC handlers decide all rights. For the most frequent requests, the client calls the handlers of its
//! own node without a socket. Its documents are those of the command line.
//!
//! Does not know: shards, leaders, terminals.

#![allow(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only other crates of PrkDB use this one"
)]

mod append;
mod body;
mod call;
mod clients;
mod cluster;
mod collections;
mod conditions;
mod connected;
mod continues;
mod cursor;
mod events;
mod files;
mod groups;
mod guard;
mod history;
mod identity;
mod keys;
mod limits;
mod memory;
mod page;
mod paging;
mod pool;
mod query;
mod rates;
mod records;
mod reply;
mod rotation;
mod routes;

use std::{pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
pub use guard::Settings;
use hyper::{
    Method, Request, StatusCode,
    body::{Body as _, Incoming},
    header::{ALLOW, AUTHORIZATION, USER_AGENT},
    http::request::Parts,
};
use prkdb_documents::failure::{Failure, Outcome};
use prkdb_node::{
    HttpApi, HttpResponse, Node, Port,
    quotas::Client,
    security::{Caller, Credential, Origin, Users},
};
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::{
    call::Call,
    clients::Clients,
    identity::CollectionId,
    limits::{CALL_TIME_MAX, Limits},
    pool::{Owner, Place, Ticket},
    query::Query,
    rates::Metered,
    reply::{Error, Result},
    routes::{Found, Route},
};

/// How often idle clients are closed.
const STEP: Duration = Duration::from_secs(5);

/// The state that requests share.
struct Api {
    node: Arc<Node>,
    settings: Settings,
    clients: Clients,
    limits: Limits,
    stop: CancellationToken,
}

/// A request that may begin.
struct Admitted {
    caller: Caller,
    ticket: Arc<Ticket>,
    metered: Option<Metered>,
    body: Bytes,
    _permits: (Place, memory::Reservation),
}

/// Starts the API that a node serves at its HTTP port.
pub fn start(settings: Settings, port: &Port) -> Arc<dyn HttpApi> {
    let (node, grpc, stop) = (Arc::clone(&port.node), port.grpc, port.stop.clone());
    if settings.is_on.is_none() && !settings.serves(&node) {
        tracing::info!(
            "--http is open to other machines and --listen is not: API and console stay off without --http-api on"
        );
    }
    let (clients, limits) = (Clients::new(grpc), Limits::new(Arc::clone(&node)));
    let api = Arc::new(Api { node, settings, clients, limits, stop });
    // The remaining clients are closed with the API, after its last request.
    let weak = Arc::downgrade(&api);
    tokio::spawn(async move {
        loop {
            sleep(STEP).await;
            let Some(api) = weak.upgrade() else { return };
            api.clients.close_idle();
        }
    });
    api
}

impl HttpApi for Api {
    fn answer(
        self: Arc<Self>,
        origin: Arc<Origin>,
        request: Request<Incoming>,
    ) -> Pin<Box<dyn Future<Output = HttpResponse> + Send>> {
        Box::pin(async move {
            let began = Instant::now();
            let found = routes::find(request.method(), request.uri().path());
            let name = if let Found::Route(route, _) = &found { route.path } else { "other" };
            let late = if request.method().is_safe() {
                ErrorCode::Deadline
            } else {
                ErrorCode::UnknownOutcome
            };
            let answered = timeout(CALL_TIME_MAX, self.dispatch(&origin, found, request)).await;
            let answered = answered.unwrap_or_else(|_| {
                let failure = Failure::of(late, format!("no response within {CALL_TIME_MAX:?}"));
                let is_write = late == ErrorCode::UnknownOutcome;
                Err(if is_write { failure.outcome(Outcome::Unknown) } else { failure }.into())
            });
            let response = answered.unwrap_or_else(Error::into_response);
            self.node.metrics().http(name, response.status().as_u16(), began.elapsed());
            response
        })
    }
}

impl Api {
    async fn dispatch(
        self: &Arc<Self>,
        origin: &Origin,
        found: Found,
        request: Request<Incoming>,
    ) -> Result {
        self.settings.check(&self.node, request.headers(), matches!(found, Found::File(_)))?;
        match found {
            Found::Route(route, parts) => self.call(origin, route, &parts, request).await,
            Found::File(file) => Ok(file.response()),
            Found::OtherMethods(allowed) => {
                let failure = reply::invalid(format!(
                    "this path supports {allowed}, not {}",
                    request.method()
                ));
                let refused = Error::from(failure).with_status(StatusCode::METHOD_NOT_ALLOWED);
                Ok(reply::with_header(refused.into_response(), ALLOW, &allowed))
            }
            Found::Nothing => {
                let failure =
                    reply::invalid("there is no such path").hint("/v1/openapi.json lists them");
                Err(Error::from(failure).with_status(StatusCode::NOT_FOUND))
            }
        }
    }

    /// Authenticates a request, gives it a place, waits for its user's rate, and reads its body.
    async fn admit(
        &self,
        origin: &Origin,
        route: &Route,
        head: &Parts,
        body: &mut Incoming,
    ) -> Result<Admitted> {
        let credential = Credential::of_header(head.headers.get(AUTHORIZATION));
        let name = format!("{} {}", route.method, route.path);
        let caller = Users::identify(&self.node, origin, credential, &name).await?;
        let limits = &self.limits;
        let ticket =
            Ticket::new(Owner::of(&caller), head.extensions.get().cloned().unwrap_or_default());
        let place = limits.take(&limits.calls, &ticket)?;
        let client = Client::of_http(&self.node, &caller);
        client.set_name(head.headers.get(USER_AGENT).map_or(&[], |name| name.as_bytes()));
        let mut metered = Metered::of(&self.node, client, route, body.size_hint().lower());
        let arrived = Instant::now();
        if let Some(metered) = &mut metered {
            metered.take_turn(origin, limits, &ticket, &self.stop).await?;
        }
        let waited = arrived.elapsed();
        let (body, memory) =
            limits.wait(&ticket, limits.read(&ticket, &head.headers, body)).await??;
        if route.method != "GET" && origin.has_closed_after(waited) {
            return Err(reply::abandoned());
        }
        Ok(Admitted { caller, ticket, metered, body, _permits: (place, memory) })
    }

    async fn call(
        self: &Arc<Self>,
        origin: &Origin,
        route: &Route,
        parts: &[String],
        request: Request<Incoming>,
    ) -> Result {
        let (head, mut body) = request.into_parts();
        let admitted = match self.admit(origin, route, &head, &mut body).await {
            Ok(admitted) => admitted,
            Err(refusal) => {
                limits::discard(&head, body).await;
                return Err(refusal);
            }
        };
        let Admitted { caller, ticket, mut metered, body, _permits } = admitted;
        body::check(&head.headers)?;
        conditions::refuse_unsupported(route, &head.headers)?;
        let query = Query::parse(head.uri.query().unwrap_or_default(), route.parameters)?;
        let call = Call {
            api: Arc::clone(self),
            path: route.path,
            has_int_strings: query.has_int_strings()?,
            name: query::text(query::decode(parts.first().map_or("", String::as_str))?)?,
            key: parts.get(1).map(|key| query::decode(key)).transpose()?,
            connected: self.clients.get(&self.node, &caller).await?,
            caller,
            ticket,
            query,
            headers: head.headers,
            body,
        };
        if route.method != "GET" && origin.is_abandoned() {
            return Err(reply::abandoned());
        }
        if let Some(metered) = &mut metered {
            metered.begin(call.body.len());
        }
        let response = if route.path.contains("{collection}") {
            self.call_on_collection(route, call).await?
        } else {
            (route.handler)(call).await?
        };
        let has_body = head.method != Method::HEAD && response.status() != StatusCode::NOT_MODIFIED;
        Ok(match metered.filter(|_| has_body) {
            Some(metered) => metered.charge_answer(response, &self.stop),
            None => response,
        })
    }

    /// Checks the id of the collection if the request has one, and adds it to the answer.
    async fn call_on_collection(&self, route: &Route, call: Call) -> Result {
        let (name, sent) = (call.name.clone(), CollectionId::sent(&call.headers)?);
        let (client, is_read) = (call.client().clone(), route.method == "GET");
        if let Some(sent) = sent {
            sent.expect(CollectionId::current(&client, &name).await?, &name)?;
        }
        // Taken before the call, so that the numbers of an old collection never get the id of a new one.
        let before = sent.or_else(|| CollectionId::known(&self.node, &name));
        let response = (route.handler)(call).await?;
        let after = CollectionId::known(&self.node, &name);
        if let Some(sent) = sent.filter(|_| is_read && after != before) {
            sent.expect(CollectionId::current(&client, &name).await?, &name)?;
        }
        Ok(match before.or(after) {
            Some(id) => id.add_to(response),
            None => response,
        })
    }
}
