//! Single values, rows in the order of their keys, and changes of keys as events.

use std::ops::ControlFlow;

use futures_util::FutureExt as _;
use hyper::{
    StatusCode,
    header::{ETAG, IF_NONE_MATCH},
};
use prkdb_client::{ClientError, Delete, ErrorCode, Get, Put, RowView, Scan, Watch, WatchStream};
use prkdb_documents::{
    Listing, cell::TimeStyle, escape::escape_bytes, failure::Failure, keys, object::Object,
    records::preview, values,
};
use prkdb_node::HttpResponse;

use super::{
    Call, Result,
    conditions::{Conditions, Expected, tag},
    cursor,
    events::{self, Events},
    page::Page,
    paging::{self, Pages},
    reply::{self, invalid},
};

fn key(call: &Call) -> Result<Vec<u8>> {
    let key = call.key.clone().or(call.query.base64("key_b64")?);
    Ok(key.ok_or_else(|| {
        Failure::of(ErrorCode::KeyEmpty, "the request does not specify a key")
            .hint("add /KEY, or ?key_b64=BASE64")
    })?)
}

fn tagged(response: HttpResponse, version: u64) -> HttpResponse {
    reply::with_header(response, ETAG, &tag(version))
}

/// Runs a write under the conditions of the request.
///
/// The cluster compares a single version. For other conditions the key is read, and the write expects what was read.
async fn conditional<T, F>(call: &Call, key: &[u8], write: impl Fn(Expected) -> F) -> Result<T>
where
    F: Future<Output = std::result::Result<T, ClientError>>,
{
    let conditions = Conditions::of(&call.headers)?;
    if let Some(expected) = conditions.expected {
        return Ok(write(expected).await?);
    }
    // A round fails only if another write succeeds, and the time limit of the call ends them.
    loop {
        let found = call.client().get(Get::new(&call.name, key.to_vec())).await?.value;
        let expected = conditions.check(found.map(|found| found.version))?;
        match write(expected).await {
            Err(error) if error.code() == ErrorCode::VersionMismatch => {}
            written => return Ok(written?),
        }
    }
}

pub(super) async fn get(call: Call) -> Result {
    let key = key(&call)?;
    let Some(found) = call.client().get(Get::new(&call.name, key.clone())).await?.value else {
        let message = format!("key not found: {}", escape_bytes(&key));
        return Err(Failure::of(ErrorCode::KeyNotFound, message).into());
    };
    let conditions = Conditions::of(&call.headers)?;
    conditions.check_match(Some(found.version))?;
    let mut response = if call.insists_on_json() {
        let mut document = Object::document(keys::GET);
        keys::add_value(&mut document, &key, Some(&found), Some(TimeStyle::Utc));
        call.found(&document)?
    } else {
        reply::bytes("application/octet-stream", call.api.limits.hold(&call.ticket, found.value)?)
    };
    if conditions.is_known(Some(found.version)) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    Ok(tagged(response, found.version))
}

pub(super) async fn put(call: Call) -> Result {
    let key = key(&call)?;
    let mut put = Put::new(&call.name, key.clone(), call.body.clone());
    if let Some(ttl) = call.query.read("ttl", values::ttl)? {
        put = put.ttl(ttl);
    }
    let write = |expected| {
        call.client().put(match expected {
            Expected::Anything => put.clone(),
            Expected::Absent => put.clone().if_absent(),
            Expected::Version(version) => put.clone().if_version(version),
        })
    };
    let written = conditional(&call, &key, write).await?;
    Ok(tagged(call.done(&keys::put(&call.name, &written)), written.offset))
}

pub(super) async fn delete(call: Call) -> Result {
    if call.header(IF_NONE_MATCH).is_some() {
        return Err(invalid("a delete supports If-Match, but not If-None-Match").into());
    }
    let key = key(&call)?;
    let write = |expected| {
        let delete = Delete::new(&call.name, key.clone());
        call.client().delete(match expected {
            Expected::Version(version) => delete.if_version(version),
            Expected::Anything | Expected::Absent => delete,
        })
    };
    let existed = conditional(&call, &key, write).await?.existed == Some(true);
    Ok(call.done(&keys::deleted(existed.into(), (!existed).then_some(key).as_slice())))
}

pub(super) async fn list(call: Call) -> Result {
    let query = &call.query;
    if query.bytes("key_b64").is_some() {
        query.only(&["key_b64"], "key_b64")?;
        return get(call).await;
    }
    if call.prefers_events() {
        query.only(&["prefix", "after"], "an event stream")?;
        let watch = Watch::new(&call.name, query.bytes("prefix").unwrap_or_default());
        let changes =
            call.client().watch(watch.initial().after(call.after()?.unwrap_or_default())).await?;
        return events::stream(&call, |events| send_changes(changes, events));
    }
    let last = cursor::last(&call)?;
    if query.flag("count")? {
        let scan = range(&call, last)?;
        query.only(&["count", "prefix", "from", "to"], "count")?;
        return call
            .found(&keys::count(call.client().scan(scan.count_only()).await?.finish().await?));
    }
    let keys_only = query.flag("keys_only")?;
    let listing = if keys_only { keys::KEYS } else { keys::ROWS };
    paging::answer(call, listing, Rows { listing, keys_only, last }).await
}

/// The keys of a list after `last`.
struct Rows {
    listing: Listing,
    keys_only: bool,
    last: Option<Vec<u8>>,
}

impl Pages for Rows {
    async fn fill(&mut self, call: &Call, page: &mut Page<'_>) -> Result<Option<String>> {
        let (scan, bytes_max) = (range(call, self.last.clone())?, call.query.preview()?);
        let scan = if self.keys_only { scan.keys_only() } else { scan };
        page.reserve().await?;
        // One row more shows whether the list continues.
        let mut rows = call.client().scan(scan.limit(call.query.limit()? as u64 + 1)).await?;
        let has_more = rows.visit_rows(|row| {
            if page.is_full() {
                return ControlFlow::Break(());
            }
            self.add(page, row, bytes_max);
            ControlFlow::Continue(())
        });
        let has_more = has_more.await?.is_some();
        Ok(self.last.as_deref().filter(|_| has_more).map(|last| cursor::next(call, last)))
    }
}

impl Rows {
    /// Adds a row with at most `bytes_max` bytes of its value.
    fn add(&mut self, page: &mut Page<'_>, row: &RowView<'_>, bytes_max: usize) {
        let shown = RowView { value: preview(row.value, bytes_max), ..*row };
        let is_whole = shown.value.len() == row.value.len();
        let columns = self.listing.columns.iter().enumerate();
        let cells = columns.map(|(at, column)| (keys::cell(&shown, at), column));
        if is_whole && page.takes_lines() {
            page.add_line(|line| {
                cells.for_each(|(cell, column)| cell.add_to_line(line, column, TimeStyle::Utc));
            });
        } else {
            let cells: Vec<_> = cells.map(|(cell, _)| cell.into_cell()).collect();
            let mut item = self.listing.item(&cells, TimeStyle::Utc);
            if !is_whole {
                item.add("value_bytes", row.value.len());
            }
            page.add(&item);
        }
        row.key.clone_into(self.last.get_or_insert_default());
    }
}

fn range(call: &Call, after: Option<Vec<u8>>) -> Result<Scan> {
    let bound = |name| {
        let key = call.query.bytes(name).filter(|key| !key.is_empty());
        key.map(|key| cursor::refuse_as_key(call, name, &key).map(|()| key)).transpose()
    };
    let (mut scan, mut from, mut to) = (Scan::new(&call.name), bound("from")?, bound("to")?);
    if call.query.flag("reverse")? && to.is_some() && from > to {
        let failure = invalid("the range is empty, because 'from' is after 'to'");
        return Err(failure
            .hint("swap them: 'from' is the lower bound, also with 'reverse'")
            .into());
    }
    if call.query.flag("reverse")? {
        scan = scan.reverse();
        to = after.into_iter().chain(to).min();
    } else {
        from = from.max(after.map(|key| [key, vec![0]].concat()));
    }
    scan = bound("prefix")?.into_iter().fold(scan, Scan::prefix);
    scan = from.into_iter().fold(scan, Scan::from);
    Ok(to.into_iter().fold(scan, Scan::to))
}

async fn send_changes(mut changes: WatchStream, mut events: Events) -> Result<()> {
    loop {
        let next = match changes.next_or_progress().now_or_never() {
            Some(next) => next,
            None => {
                events.flush().await;
                changes.next_or_progress().await
            }
        };
        let Some(change) = next? else {
            events.progress(changes.token());
            continue;
        };
        let row = keys::change_row(Some(&change), changes.token());
        let document = keys::CHANGES.line(&row, TimeStyle::Utc);
        let name = if change.event_type == 0 { "put" } else { "delete" };
        events.add(Some(name), changes.token(), &document);
        events.flush_if_full().await;
    }
}
