//! A request that was admitted, and the forms of its answer.

use std::sync::Arc;

use bytes::Bytes;
use hyper::{
    HeaderMap,
    header::{ACCEPT, HeaderName},
};
use prkdb_client::Client;
use prkdb_documents::{Listing, nearest::suggestion, object::Object};
use prkdb_node::{HttpResponse, security::Caller};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Api, Query, Result,
    clients::Connected,
    page::Page,
    query,
    reply::{self, JSON, invalid},
};

pub(super) struct Call {
    pub(super) api: Arc<Api>,
    pub(super) caller: Caller,
    pub(super) connected: Arc<Connected>,
    /// The collection or the group in the path.
    pub(super) name: String,
    /// The key in the path.
    pub(super) key: Option<Vec<u8>>,
    pub(super) query: Query,
    pub(super) has_int_strings: bool,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Call {
    pub(super) fn client(&self) -> &Client {
        &self.connected.client
    }

    pub(super) fn header(&self, name: impl hyper::header::AsHeaderName) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap_or("?"))
    }

    /// Returns the first media type of a header, in lower case.
    fn media_type(&self, header: HeaderName) -> String {
        let value = self.header(header).and_then(|value| value.split(';').next());
        value.unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// Returns whether a header names JSON lines, which have no registered media type.
    pub(super) fn has_json_lines(&self, header: HeaderName) -> bool {
        let kind = self.media_type(header);
        let name = kind.strip_prefix("application/").or(kind.strip_prefix("text/"));
        matches!(
            name.unwrap_or_default().trim_start_matches("x-"),
            "ndjson" | "jsonl" | "jsonlines" | "json-lines" | "ldjson" | "stream+json"
        )
    }

    /// Returns whether the caller accepts this media type and no other. Libraries accept JSON and `*/*` by default.
    pub(super) fn accepts(&self, kind: &str) -> bool {
        self.media_type(ACCEPT) == kind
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
        Ok(reply::bytes(JSON, self.api.limits.hold(self.encode(document))?))
    }

    /// Answers a change with a document. No limit refuses that, since the change is made.
    pub(super) fn done(&self, document: &impl Serialize) -> HttpResponse {
        reply::bytes(JSON, self.encode(document))
    }

    pub(super) fn page(&self, listing: Listing) -> Result<Page<'_>> {
        Page::new(self, listing)
    }

    /// Answers with a page of things that have names, in the order of these.
    pub(super) fn list<T>(
        &self,
        listing: Listing,
        mut all: Vec<T>,
        name: fn(&T) -> &str,
        item: fn(&T) -> Object,
    ) -> Result {
        let after = self.query.base64("after")?.unwrap_or_default();
        let search = self.query.get::<String>("search")?.unwrap_or_default().to_lowercase();
        all.retain(|one| {
            *name(one).as_bytes() > *after && name(one).to_lowercase().contains(&search)
        });
        all.sort_unstable_by(|a, b| name(a).cmp(name(b)));
        let (mut page, mut last) = (self.page(listing)?, "");
        for one in &all {
            if page.is_full() {
                return page.finish(Some(query::cursor(last.as_bytes())));
            }
            page.add(&item(one));
            last = name(one);
        }
        page.finish(None)
    }
}
