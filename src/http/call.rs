//! A request that was admitted, and the forms of its answer.

use std::sync::Arc;

use bytes::Bytes;
use hyper::{
    HeaderMap,
    header::{ACCEPT, CONTENT_TYPE},
};
use mediatype::{MediaType, MediaTypeList, ReadParams as _, names::Q};
use prkdb_client::{Client, ClientOptions};
use prkdb_documents::{Listing, nearest::suggestion, object::Object};
use prkdb_node::{HttpResponse, security::Caller};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Api, Query, Result,
    clients::Connected,
    cluster::NODE_TIME_MAX,
    cursor,
    page::Page,
    paging::{self, Pages},
    pool::Ticket,
    reply::{self, EVENTS, JSON, invalid},
};

pub(super) struct Call {
    pub(super) api: Arc<Api>,
    pub(super) caller: Caller,
    pub(super) ticket: Arc<Ticket>,
    pub(super) connected: Arc<Connected>,
    /// The pattern of the route.
    pub(super) path: &'static str,
    /// The collection or the group in the path.
    pub(super) name: String,
    /// The key in the path.
    pub(super) key: Option<Vec<u8>>,
    pub(super) query: Query,
    pub(super) has_int_strings: bool,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

/// JSON lines have no registered media type, and several usual ones.
fn is_json_lines(kind: &str) -> bool {
    let name = kind.strip_prefix("application/").or(kind.strip_prefix("text/"));
    matches!(
        name.unwrap_or_default().trim_start_matches("x-"),
        "ndjson" | "jsonl" | "jsonlines" | "json-lines" | "ldjson" | "stream+json"
    )
}

impl Call {
    pub(super) fn client(&self) -> &Client {
        &self.connected.client
    }

    pub(super) fn header(&self, name: impl hyper::header::AsHeaderName) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap_or("?"))
    }

    /// Returns the options for one attempt at one node, with a short time limit.
    pub(super) fn direct_options(&self) -> ClientOptions {
        let (timeout, connect_timeout) = (Some(NODE_TIME_MAX), NODE_TIME_MAX);
        ClientOptions { retries: 0, timeout, connect_timeout, ..self.connected.options.clone() }
    }

    /// Returns whether the body has JSON lines.
    pub(super) fn has_json_lines(&self) -> bool {
        let kind = self.header(CONTENT_TYPE).and_then(|value| value.split(';').next());
        is_json_lines(&kind.unwrap_or_default().trim().to_ascii_lowercase())
    }

    /// Returns the media types that the caller likes best, in lower case and in the caller's order.
    fn favourites(&self) -> Vec<String> {
        let lists =
            self.headers.get_all(ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
        let weighed = |kind: MediaType<'_>| {
            let weight = kind.get_param(Q).map_or(Some(1.0), |q| q.as_str().parse::<f32>().ok())?;
            (weight > 0.0).then(|| (weight, kind.essence().to_string().to_ascii_lowercase()))
        };
        let all: Vec<_> =
            lists.flat_map(MediaTypeList::new).flatten().filter_map(weighed).collect();
        let best = all.iter().map(|(weight, _)| *weight).fold(0.0, f32::max);
        all.into_iter().filter(|(weight, _)| *weight >= best).map(|(_, kind)| kind).collect()
    }

    /// Returns the caller's first favourite that is no wildcard.
    fn preferred(&self) -> String {
        self.favourites().into_iter().find(|kind| !kind.ends_with('*')).unwrap_or_default()
    }

    pub(super) fn prefers_events(&self) -> bool {
        self.preferred() == EVENTS
    }

    pub(super) fn prefers_json_lines(&self) -> bool {
        is_json_lines(&self.preferred())
    }

    /// Returns whether the caller likes JSON better than anything else. Libraries send JSON and `*/*` by default.
    pub(super) fn insists_on_json(&self) -> bool {
        self.favourites() == [JSON]
    }

    /// Returns where a read continues. A browser that reconnects repeats its query, so the header wins.
    pub(super) fn after(&self) -> Result<Option<String>> {
        let after = self.header("last-event-id").map(str::to_owned).or(self.query.get("after")?);
        Ok(after.filter(|after| !after.is_empty()))
    }

    /// Returns the body without a byte order mark.
    pub(super) fn text_body(&self) -> &[u8] {
        self.body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&self.body)
    }

    /// Reads the body as a JSON object, whatever type it claims. An empty body is an empty object.
    pub(super) fn json_body<T: DeserializeOwned>(&self) -> Result<T> {
        let body = match self.text_body().trim_ascii() {
            [] => b"{}",
            body @ [b'{', ..] => body,
            _ => return Err(invalid("the body is not a JSON object").into()),
        };
        serde_json::from_slice(body).map_err(|error| {
            let said: String = error.to_string().chars().take(300).collect();
            let failure = invalid(format!("the body: {said}"));
            match suggestion(&said) {
                Some(name) => failure.hint(format!("did you mean '{name}'?")).into(),
                None => failure.into(),
            }
        })
    }

    fn encode(&self, document: &impl Serialize) -> Bytes {
        let mut text = Vec::new();
        reply::add_line(&mut text, document, self.has_int_strings);
        text.into()
    }

    /// Answers a read with a document.
    pub(super) fn found(&self, document: &impl Serialize) -> Result {
        Ok(reply::bytes(JSON, self.api.limits.hold(&self.ticket, self.encode(document))?))
    }

    /// Answers a change with a document. No limit refuses that, since the change is made.
    pub(super) fn done(&self, document: &impl Serialize) -> HttpResponse {
        reply::bytes(JSON, self.encode(document))
    }

    pub(super) fn page(&self, listing: Listing) -> Result<Page<'_>> {
        Page::new(self, listing)
    }

    /// Answers with a page of things that have names, in the order of these.
    pub(super) async fn list<T: Send + 'static>(
        self,
        listing: Listing,
        mut all: Vec<T>,
        name: fn(&T) -> &str,
        item: fn(&T) -> Object,
    ) -> Result {
        let after = cursor::last(&self)?.unwrap_or_default();
        let search = self.query.get::<String>("search")?.unwrap_or_default().to_lowercase();
        all.retain(|one| {
            *name(one).as_bytes() > *after && name(one).to_lowercase().contains(&search)
        });
        all.sort_unstable_by(|a, b| name(a).cmp(name(b)));
        paging::answer(self, listing, Named { rest: all.into_iter(), name, item }).await
    }
}

/// The things of a list that are not sent yet.
struct Named<T> {
    rest: std::vec::IntoIter<T>,
    name: fn(&T) -> &str,
    item: fn(&T) -> Object,
}

impl<T: Send + 'static> Pages for Named<T> {
    async fn fill(&mut self, call: &Call, page: &mut Page<'_>) -> Result<Option<String>> {
        while let Some(one) = self.rest.next() {
            page.add(&(self.item)(&one));
            if page.is_full() && self.rest.len() > 0 {
                return Ok(Some(cursor::next(call, (self.name)(&one).as_bytes())));
            }
        }
        Ok(None)
    }
}
