//! The rows of a list, up to the limits of an answer. They are written once, into the buffer that is sent.

use bytes::Bytes;
use hyper::header::HeaderName;
use prkdb_documents::{Listing, json_text::JsonLine};
use prkdb_node::quotas;
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    Call, Result,
    limits::ANSWER_BYTES_MAX,
    reply::{self, JSON, NDJSON},
};

/// A page beyond this size gets its whole buffer at once. Doubling would copy it, and take twice the limit.
const SMALL_BYTES: usize = 128 << 10;
/// Room for the row that reaches the limit.
const LAST_ROW_BYTES: usize = 2 << 20;

pub(super) struct Page<'a> {
    call: &'a Call,
    /// The beginning of the document, or of each line.
    head: String,
    has_lines: bool,
    left: usize,
    bytes_max: usize,
    text: Vec<u8>,
    /// Pages of records and keys reserve their memory before they are read.
    room: Option<OwnedSemaphorePermit>,
    /// The position at which the page of a group begins.
    pub(super) continues: Option<String>,
}

impl<'a> Page<'a> {
    pub(super) fn new(call: &'a Call, listing: Listing) -> Result<Self> {
        Ok(Self {
            call,
            head: format!("{{\"schema\":\"{}\",", listing.schema),
            has_lines: call.prefers_json_lines(),
            left: call.query.limit()?,
            bytes_max: ANSWER_BYTES_MAX,
            text: Vec::new(),
            room: None,
            continues: None,
        })
    }

    /// Waits until the node has memory for a whole page.
    pub(super) async fn reserve(&mut self) -> Result<()> {
        if self.room.is_none() {
            self.room = Some(self.call.api.limits.page(&self.call.ticket).await?);
        }
        self.fit_to_rate();
        Ok(())
    }

    /// Reserves the memory if it is free now, and returns whether it was.
    pub(super) fn try_reserve(&mut self) -> bool {
        self.room = self.call.api.limits.free_page();
        self.fit_to_rate();
        self.room.is_some()
    }

    fn fit_to_rate(&mut self) {
        let Call { api, caller, .. } = self.call;
        self.bytes_max = quotas::answer_bytes(&api.node, &caller.principal, ANSWER_BYTES_MAX);
    }

    /// Gives the memory back while the page is empty and waits for records.
    pub(super) fn release(&mut self) {
        self.room = None;
    }

    pub(super) fn add(&mut self, item: &impl Serialize) {
        let has_int_strings = self.call.has_int_strings;
        self.add_with(|text| reply::add_line(text, item, has_int_strings));
    }

    /// Returns whether rows can be added with [`Page::add_line`], which is faster than [`Page::add`].
    pub(super) fn takes_lines(&self) -> bool {
        !self.call.has_int_strings
    }

    pub(super) fn add_line(&mut self, add_members: impl FnOnce(&mut JsonLine<'_>)) {
        self.add_with(|text| JsonLine::item(text, add_members));
    }

    /// Adds the row that `write` appends as an object on one line.
    fn add_with(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if self.text.len() >= SMALL_BYTES {
            let whole = ANSWER_BYTES_MAX + LAST_ROW_BYTES;
            self.text.reserve_exact(whole.saturating_sub(self.text.len()));
        }
        if self.has_lines {
            // The row's opening brace becomes the comma after the schema.
            self.text.extend(self.head.trim_end_matches(',').as_bytes());
        } else if self.is_empty() {
            self.begin_document();
        } else {
            self.text.pop();
            self.text.extend(b",\n");
        }
        let start = self.text.len();
        write(&mut self.text);
        if let Some(brace) = self.text.get_mut(start).filter(|_| self.has_lines) {
            *brace = b',';
        }
        self.left = self.left.saturating_sub(1);
    }

    fn begin_document(&mut self) {
        self.text.extend(self.head.as_bytes());
        self.text.extend(b"\"items\":[");
    }

    pub(super) fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub(super) fn rows_left(&self) -> usize {
        self.left
    }

    pub(super) fn is_full(&self) -> bool {
        self.left == 0 || self.text.len() >= self.bytes_max
    }

    /// Ends the page only at its limit of bytes, so that a long list does not read each batch many times.
    pub(super) fn lift_row_limit(&mut self) {
        self.left = usize::MAX;
    }

    /// Returns the text, which counts against the limit of memory until it is sent.
    pub(super) fn into_bytes(mut self) -> Result<Bytes> {
        self.text.shrink_to_fit();
        self.call.api.limits.hold(&self.call.ticket, self.text.into())
    }

    /// Answers with one document, or with one for each row. `next` is also a header, since rows have no place for it.
    pub(super) fn finish(mut self, next: Option<String>) -> Result {
        let positions =
            [("next", "prkdb-next", next), ("continues", "prkdb-continues", self.continues.take())];
        let positions =
            positions.iter().filter_map(|(field, header, it)| Some((field, header, it.as_ref()?)));
        if !self.has_lines {
            if self.text.pop().is_none() {
                self.begin_document();
            }
            self.text.push(b']');
            for (field, _, position) in positions.clone() {
                self.text.extend(format!(",\"{field}\":\"{position}\"").as_bytes());
            }
            self.text.extend(b"}\n");
        }
        let kind = if self.has_lines { NDJSON } else { JSON };
        let response = reply::bytes(kind, self.into_bytes()?);
        Ok(positions.fold(response, |response, (_, header, position)| {
            reply::with_header(response, HeaderName::from_static(header), position)
        }))
    }
}
