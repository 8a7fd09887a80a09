//! The conditions `If-Match` and `If-None-Match` (RFC 9110, section 13). The entity tag of a key is its version.

use headers::{ETag, Header, IfMatch, IfNoneMatch};
use hyper::{
    HeaderMap,
    header::{HeaderValue, IF_MATCH, IF_NONE_MATCH},
};
use prkdb_client::ErrorCode;
use prkdb_documents::failure::Failure;

use super::{Result, reply::invalid, routes::Route};

pub(super) fn tag(version: u64) -> String {
    format!("\"{version}\"")
}

/// Refuses a conditional change that its route would apply unconditionally. Creating a collection never replaces one.
pub(super) fn refuse_unsupported(route: &Route, headers: &HeaderMap) -> Result<()> {
    let ignores_them = matches!(route.method, "POST" | "DELETE") && !route.path.contains("/keys");
    // A deletion requires that its target exists, which is all that `If-Match: *` asks for.
    let is_implied = |value: &HeaderValue| route.method == "DELETE" && value == "*";
    if ignores_them
        && (!headers.get_all(IF_MATCH).iter().all(is_implied)
            || headers.contains_key(IF_NONE_MATCH))
    {
        let message =
            "this request does not support If-Match or If-None-Match; nothing was changed";
        let hint = "remove the header, or write a key with PUT /v1/collections/C/keys/K";
        return Err(invalid(message).hint(hint).into());
    }
    Ok(())
}

/// What a key must be for a write to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    Anything,
    Absent,
    Version(u64),
}

pub(super) struct Conditions {
    if_match: Option<IfMatch>,
    if_none_match: Option<IfNoneMatch>,
    /// The same conditions as the cluster checks them, if it can.
    pub(super) expected: Option<Expected>,
}

/// Returns a header, and the items of its list. The library would take an item that is no tag for one that matches nothing.
fn read<H: Header>(headers: &HeaderMap) -> Result<(Option<H>, Vec<String>)> {
    let wrong = || invalid(format!("{} takes * or a list of ETags, such as \"7\"", H::name()));
    let mut items = Vec::new();
    for value in headers.get_all(H::name()) {
        let list = value.to_str().map_err(|_| wrong())?.split(',').map(str::trim);
        // A version without its quotes is what a shell leaves of an ETag.
        let quoted = |item: &str| item.parse().map_or_else(|_| item.to_owned(), tag);
        items.extend(list.filter(|item| !item.is_empty()).map(quoted));
    }
    if !headers.contains_key(H::name()) {
        return Ok((None, items));
    }
    let is_tag =
        |item: &String| !item.contains(char::is_whitespace) && item.parse::<ETag>().is_ok();
    if items != ["*"] && (items.is_empty() || !items.iter().all(is_tag)) {
        return Err(wrong().into());
    }
    let value = HeaderValue::from_str(&items.join(",")).map_err(|_| wrong())?;
    Ok((Some(H::decode(&mut [&value].into_iter()).map_err(|_| wrong())?), items))
}

impl Conditions {
    pub(super) fn of(headers: &HeaderMap) -> Result<Self> {
        let ((if_match, wanted), (if_none_match, unwanted)) = (read(headers)?, read(headers)?);
        if !wanted.is_empty() && wanted.iter().all(|tag| tag.starts_with("W/")) {
            // With 412, a client that reads and writes again would never stop.
            let failure = invalid("If-Match has a weak ETag (W/), which matches no version");
            return Err(failure
                .hint("a proxy that compresses makes ETags weak: remove the W/")
                .into());
        }
        let expected = match (wanted.as_slice(), unwanted.as_slice()) {
            ([], []) => Some(Expected::Anything),
            ([only], []) => only.trim_matches('"').parse().ok().map(Expected::Version),
            ([], [any]) if any == "*" => Some(Expected::Absent),
            _ => None,
        };
        Ok(Self { if_match, if_none_match, expected })
    }

    /// Refuses a key that `If-Match` does not name. `None` is a key without a value.
    pub(super) fn check_match(&self, version: Option<u64>) -> Result<()> {
        let passes =
            |it: &IfMatch| entity_tag(version).is_some_and(|tag| it.precondition_passes(&tag));
        if self.if_match.as_ref().is_none_or(passes) {
            Ok(())
        } else {
            Err(mismatch(version).into())
        }
    }

    /// Returns whether `If-None-Match` names a version.
    pub(super) fn is_known(&self, version: Option<u64>) -> bool {
        let both = self.if_none_match.as_ref().zip(entity_tag(version));
        both.is_some_and(|(condition, tag)| !condition.precondition_passes(&tag))
    }

    /// Checks both conditions for a write. Returns what the key must still be when the write is applied.
    pub(super) fn check(&self, version: Option<u64>) -> Result<Expected> {
        self.check_match(version)?;
        if self.is_known(version) {
            return Err(mismatch(version).into());
        }
        Ok(version.map_or(Expected::Absent, Expected::Version))
    }
}

fn entity_tag(version: Option<u64>) -> Option<ETag> {
    tag(version?).parse().ok()
}

fn mismatch(version: Option<u64>) -> Failure {
    let state = version.map_or("no value".to_owned(), |version| format!("version {version}"));
    Failure::of(ErrorCode::VersionMismatch, format!("the key has {state}"))
}
