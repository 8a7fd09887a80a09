//! Responses and errors.

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    StatusCode,
    header::{self, HeaderName, HeaderValue},
};
use prkdb_client::ClientError;
use prkdb_documents as documents;
use prkdb_documents::failure::Failure;
use prkdb_node as node;
use prkdb_node::{HttpBody, HttpResponse};
use prkdb_types::ErrorCode;
use serde::Serialize;

pub(super) const JSON: &str = "application/json";
pub(super) const NDJSON: &str = "application/x-ndjson";
pub(super) const EVENTS: &str = "text/event-stream";

pub(super) const TRY_AGAIN: &str = "retry the request, or send it to another node";

pub(super) type Result<T = HttpResponse> = std::result::Result<T, Error>;

/// A failure and its HTTP status.
#[derive(Debug)]
pub(super) struct Error {
    pub(super) failure: Box<Failure>,
    status: StatusCode,
}

pub(super) fn invalid(message: impl Into<String>) -> Failure {
    Failure::of(ErrorCode::InvalidArgument, message)
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let status = ErrorCode::from_name(failure.code())
            .and_then(|code| StatusCode::from_u16(code.http_status()).ok());
        Self { failure: Box::new(failure), status: status.unwrap_or(StatusCode::BAD_REQUEST) }
    }
}

impl From<ClientError> for Error {
    fn from(error: ClientError) -> Self {
        let failure = documents::client_error::failure(&error);
        // The usual hint is for a person who has not started a node.
        if error.code() == ErrorCode::Unreachable { failure.hint(TRY_AGAIN) } else { failure }
            .into()
    }
}

impl From<node::outcome::Failure> for Error {
    fn from(refused: node::outcome::Failure) -> Self {
        let failure = Failure::of(refused.code, refused.message);
        Self::from(match refused.code {
            ErrorCode::Unauthenticated => {
                failure.hint("send the header: Authorization: Bearer TOKEN")
            }
            _ if refused.hint.is_empty() => failure,
            _ => failure.hint(refused.hint),
        })
    }
}

impl Error {
    pub(super) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub(super) fn into_response(self) -> HttpResponse {
        let mut text = Vec::new();
        add_line(&mut text, &self.failure.to_json(), false);
        let mut response = bytes(JSON, text.into());
        *response.status_mut() = self.status;
        match self.status {
            // The listener adds Basic for clients other than browsers.
            StatusCode::UNAUTHORIZED => with_header(response, header::WWW_AUTHENTICATE, "Bearer"),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                with_header(response, header::RETRY_AFTER, "1")
            }
            _ => response,
        }
    }
}

/// Appends a document as one line.
pub(super) fn add_line(text: &mut Vec<u8>, document: &impl Serialize, has_int_strings: bool) {
    let _cannot_fail_in_memory =
        documents::json::write(&mut *text, document, false, has_int_strings);
    text.push(b'\n');
}

pub(super) fn bytes(kind: &'static str, body: Bytes) -> HttpResponse {
    let length = body.len().to_string();
    with_header(
        streamed(kind, Full::new(body).map_err(|never| match never {}).boxed_unsync()),
        header::CONTENT_LENGTH,
        &length,
    )
}

/// The headers keep a browser from running a stored value as a page, and other sites from embedding it.
pub(super) fn streamed(kind: &'static str, body: HttpBody) -> HttpResponse {
    let mut response = HttpResponse::new(body);
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, "sandbox"),
        (header::CACHE_CONTROL, "no-store"),
        (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

/// Returns the refusal of a request whose client has given up.
pub(super) fn abandoned() -> Error {
    invalid("the client closed the connection before the request began; nothing was changed")
        .hint("keep the connection open until the response arrives")
        .into()
}

pub(super) fn with_header(
    mut response: HttpResponse,
    name: HeaderName,
    value: &str,
) -> HttpResponse {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
    response
}
