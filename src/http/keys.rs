//! Single values, rows in the order of their keys, and changes of keys as events.

use futures_util::FutureExt as _;
use hyper::{
    StatusCode,
    header::{ETAG, IF_MATCH, IF_NONE_MATCH},
};
use prkdb_client::{Delete, ErrorCode, Get, Put, Scan, Watch, WatchStream};
use prkdb_documents::{
    cell::TimeStyle, escape::escape_bytes, failure::Failure, keys, object::Object,
    records::preview, values,
};
use prkdb_node::HttpResponse;

use super::{
    Call, Result,
    events::{self, Events},
    query,
    reply::{self, EVENTS, JSON, invalid},
};

fn key(call: &Call) -> Result<Vec<u8>> {
    let key = call.key.clone().or(call.query.base64("key_b64")?);
    Ok(key.ok_or_else(|| {
        Failure::of(ErrorCode::KeyEmpty, "the request names no key")
            .hint("add /KEY, or ?key_b64=BASE64")
    })?)
}

fn tag(version: u64) -> String {
    format!("\"{version}\"")
}

fn tagged(response: HttpResponse, version: u64) -> HttpResponse {
    reply::with_header(response, ETAG, &tag(version))
}

/// Returns the version that `If-Match` asks for.
fn wanted_version(call: &Call) -> Result<Option<u64>> {
    let version = call.header(IF_MATCH).map(|tag| tag.trim_matches('"').parse()).transpose();
    Ok(version.map_err(|_| invalid("If-Match takes one ETag, such as \"7\""))?)
}

pub(super) async fn get(call: Call) -> Result {
    let key = key(&call)?;
    let Some(found) = call.client().get(Get::new(&call.name, key.clone())).await?.value else {
        let message = format!("key not found: {}", escape_bytes(&key));
        return Err(Failure::of(ErrorCode::KeyNotFound, message).into());
    };
    if wanted_version(&call)?.is_some_and(|wanted| wanted != found.version) {
        let message = format!("the key has version {}", found.version);
        return Err(Failure::of(ErrorCode::VersionMismatch, message).into());
    }
    let mut response = if call.accepts(JSON) {
        let mut document = Object::document(keys::GET);
        keys::add_value(&mut document, &key, Some(&found), Some(TimeStyle::Utc));
        call.found(&document)?
    } else {
        reply::bytes("application/octet-stream", call.api.limits.hold(found.value)?)
    };
    if call.header(IF_NONE_MATCH) == Some(&tag(found.version)) {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    Ok(tagged(response, found.version))
}

pub(super) async fn put(call: Call) -> Result {
    let put = Put::new(&call.name, key(&call)?, call.body.clone());
    let mut put = match (wanted_version(&call)?, call.header(IF_NONE_MATCH)) {
        (None, None) => put,
        (Some(version), None) => put.if_version(version),
        (None, Some("*")) => put.if_absent(),
        _ => return Err(invalid("a put takes either If-Match, or If-None-Match: *").into()),
    };
    if let Some(ttl) = call.query.read("ttl", values::duration)? {
        put = put.ttl(ttl);
    }
    let written = call.client().put(put).await?;
    Ok(tagged(call.done(&keys::put(&call.name, &written)), written.offset))
}

pub(super) async fn delete(call: Call) -> Result {
    if call.header(IF_NONE_MATCH).is_some() {
        return Err(invalid("a delete takes If-Match, and not If-None-Match").into());
    }
    let key = key(&call)?;
    let mut delete = Delete::new(&call.name, key.clone());
    if let Some(version) = wanted_version(&call)? {
        delete = delete.if_version(version);
    }
    let existed = call.client().delete(delete).await?.existed;
    Ok(call.done(&keys::deleted(existed.into(), (!existed).then_some(key).as_slice())))
}

pub(super) async fn list(call: Call) -> Result {
    let query = &call.query;
    if query.bytes("key_b64").is_some() {
        query.only(&["key_b64"], "key_b64")?;
        return get(call).await;
    }
    if call.accepts(EVENTS) {
        query.only(&["prefix", "after"], "an event stream")?;
        let watch = Watch::new(&call.name, query.bytes("prefix").unwrap_or_default());
        let changes =
            call.client().watch(watch.initial().after(call.after()?.unwrap_or_default())).await?;
        return events::stream(&call, |events| send_changes(changes, events));
    }
    let scan = range(&call)?;
    if query.flag("count")? {
        query.only(&["count", "prefix", "from", "to"], "count")?;
        return call
            .found(&keys::count(call.client().scan(scan.count_only()).await?.finish().await?));
    }
    let (keys_only, bytes_max) = (query.flag("keys_only")?, query.preview()?);
    let (listing, scan) =
        if keys_only { (keys::KEYS, scan.keys_only()) } else { (keys::ROWS, scan) };
    let (mut page, mut last) = (call.page(listing)?, None);
    page.reserve().await?;
    // One row more shows whether the list continues.
    let mut rows = call.client().scan(scan.limit(query.limit()? as u64 + 1)).await?;
    while let Some(mut row) = rows.next_row().await? {
        if page.is_full() {
            return page.finish(last.as_deref().map(query::cursor));
        }
        let size = row.value.len();
        row.value.truncate(preview(&row.value, bytes_max).len());
        let mut item = listing.item(&keys::row(&row), TimeStyle::Utc);
        if row.value.len() < size {
            item.add("value_bytes", size);
        }
        page.add(&item);
        last = Some(row.key);
    }
    page.finish(None)
}

fn range(call: &Call) -> Result<Scan> {
    let bound = |name| call.query.bytes(name).filter(|key| !key.is_empty());
    let (mut scan, mut from, mut to) = (Scan::new(&call.name), bound("from"), bound("to"));
    let after = call.query.base64("after")?.filter(|key| !key.is_empty());
    if call.query.flag("reverse")? {
        scan = scan.reverse();
        to = after.into_iter().chain(to).min();
    } else {
        from = from.max(after.map(|key| [key, vec![0]].concat()));
    }
    scan = bound("prefix").into_iter().fold(scan, Scan::prefix);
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
