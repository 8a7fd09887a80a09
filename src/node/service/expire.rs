//! `Kv.Expire`: changes the time to live of a key's value.
//!
//! The record is appended once more, unchanged except for that header, on the condition that nothing was written to the
//! key meanwhile. A client names the version that it means: an attempt that the network delivers late finds another
//! one, and changes nothing.

use std::sync::Arc;

use prkdb_proto::v1;
use prkdb_storage::{kv::tree::NEVER, sequencer::WriteRequest};
use prkdb_types::{
    ErrorCode,
    batch::check_key,
    headers::Ttl,
    limits::{MAX_KEY_CEILING, MAX_TTL_MS},
};

use super::kv;
use crate::context::Context;
use crate::{outcome::Failure, security::Action};

/// Maximum attempts on a key that changes concurrently.
const TRIES: usize = 16;

/// Reads a time to live of a request.
pub(super) fn ttl(ttl_ms: u64) -> Result<Ttl, Failure> {
    if ttl_ms == u64::MAX {
        return Ok(Ttl::Never);
    }
    if ttl_ms <= MAX_TTL_MS {
        return Ok(Ttl::Ms(ttl_ms));
    }
    let message = format!("a time to live of {ttl_ms} ms, limit {MAX_TTL_MS} ms (max-ttl)");
    Err(Failure::new(ErrorCode::InvalidArgument, message)
        .with_hint("omit the time to live for a value that does not expire"))
}

fn check_version(version: u64, wanted: Option<u64>) -> Result<(), Failure> {
    let Some(wanted) = wanted.filter(|wanted| *wanted != version) else { return Ok(()) };
    let message = format!("the key has version {version}, not {wanted}");
    let failure = Failure::new(ErrorCode::VersionMismatch, message);
    Err(Failure { current_version: Some(version), ..failure })
}

/// Serves one request.
pub(super) async fn serve(
    context: &Context,
    request: v1::ExpireRequest,
) -> Result<v1::ExpireReply, Failure> {
    let route = context.current_route(Action::Write, &request.collection).await?;
    route.check_id(request.collection_id)?;
    check_key(&request.key, MAX_KEY_CEILING)?;
    if !route.is_keyed() {
        let message = format!("collection '{}' has no key index", request.collection);
        return Err(Failure::new(ErrorCode::InvalidArgument, message));
    }
    let ttl = request.ttl_ms.map_or(Ok(Ttl::Never), ttl)?;
    let place = route.of(&request.key)?;
    let handle = context.node.shard(place.shard)?;
    for _ in 0..TRIES {
        context.check_deadline()?;
        handle.read_barrier().await?;
        let leaf = handle.shard.leaf(route.collection.id, &request.key);
        context.node.check_served(&route, place.shard, std::iter::once(place))?;
        let Some(leaf) = leaf else {
            let revision = handle.shard.revision();
            return Ok(v1::ExpireReply {
                partition: place.number,
                revision,
                ..v1::ExpireReply::default()
            });
        };
        check_version(leaf.version, request.if_version)?;
        let place = if route.has_client_partitioner() {
            route.place(route.number_of(leaf.partition))?
        } else {
            place
        };
        let expired_before = leaf.expires_ms != NEVER;
        let reply = v1::ExpireReply {
            existed: true,
            expired_before,
            version: leaf.version,
            partition: place.number,
            revision: handle.shard.revision(),
        };
        if ttl == Ttl::Never && !expired_before {
            return Ok(reply);
        }
        // A slice would pin the whole message.
        let key = bytes::Bytes::copy_from_slice(&request.key);
        let now_ms = context.node.clock().wall_ms();
        let write =
            handle.shard.renewal((place.partition, route.collection.id), key, leaf, ttl, now_ms)?;
        let value_bytes = match &write {
            WriteRequest::Put { value, .. } => value.len(),
            _ => 0,
        };
        let held = context.hold(request.key.len() + value_bytes)?;
        let write = kv::Write {
            shard: place.shard,
            request: write,
            routes: vec![Arc::clone(&route)],
            term: None,
            may_arrive_again: false,
        };
        match kv::submit(context, held, write).await {
            Ok(written) => {
                let version = if ttl == Ttl::Ms(0) { 0 } else { written.base_offset };
                return Ok(v1::ExpireReply { version, revision: written.revision, ..reply });
            }
            Err(failure) if failure.code == ErrorCode::VersionMismatch => {}
            Err(failure) => return Err(failure),
        }
    }
    let message = format!("the key was changed concurrently {TRIES} times");
    Err(Failure::new(ErrorCode::Overloaded, message).with_hint("try again"))
}
