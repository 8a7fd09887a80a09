//! The warnings of one request. A JSON document has them in its field `warning`, and other responses in a header.

use std::sync::{Mutex, PoisonError};

use hyper::header::HeaderName;
use prkdb_documents::values::Parsed;
use prkdb_node::HttpResponse;

use super::reply;

#[derive(Default)]
pub(super) struct Warnings(Mutex<Vec<String>>);

impl Warnings {
    pub(super) fn add(&self, warning: String) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !all.contains(&warning) {
            all.push(warning);
        }
    }

    /// Returns a value, and keeps its warning for the response.
    pub(super) fn accept<T: Copy>(&self, parsed: &Parsed<T>) -> T {
        parsed.report(|warning| self.add(warning))
    }

    pub(super) fn text(&self) -> Option<String> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (!all.is_empty()).then(|| all.join("; "))
    }

    pub(super) fn add_header(&self, response: HttpResponse) -> HttpResponse {
        let Some(text) = self.text() else { return response };
        // A warning quotes the request, which can contain characters that a header cannot.
        let text = text.replace(|c: char| !c.is_ascii_graphic(), " ");
        reply::with_header(response, HeaderName::from_static("prkdb-warning"), &text)
    }
}
