//! Watching keys: a read of the log, filtered by a prefix.
//!
//! - `watcher`: one watch. It reads the log itself while it is behind, and takes events from the hub once it has caught
//!   up.
//! - `hub`: one task for each watched collection, which decodes new batches once for all watchers. `pace`: when it
//!   wakes them.
//! - `source`: turns batches into events. `initial`: the current keys. `previous`: replaced values.
//!
//! Does not know: gRPC, HTTP.

mod hub;
mod initial;
mod pace;
mod previous;
mod source;
#[cfg(test)]
mod tests;
mod watcher;

use bytes::Bytes;
use prkdb_types::ErrorCode;
pub(crate) use prkdb_types::watch_token::Token;

use crate::outcome::Failure;

pub(super) use hub::{Hubs, PROGRESS_INTERVAL};
pub(crate) use source::part_of;
pub(crate) use watcher::PAGE_BYTES;
pub use watcher::Watcher;

/// Reads a token that a client or another node has sent.
pub(crate) fn parse_token(text: &str) -> Result<Token, Failure> {
    Token::parse(text).ok_or_else(|| {
        Failure::new(ErrorCode::InvalidArgument, "the watch token is incomplete or damaged")
            .with_hint("pass the whole token of an event, or start again with --initial")
    })
}

/// The keys and the start of a watch.
#[derive(Clone, Debug, Default)]
pub struct WatchOptions {
    /// Only keys that start with these bytes.
    pub prefix: Bytes,
    /// Where to start.
    pub start: Start,
    /// Whether events carry the value that they replaced.
    pub previous: bool,
    /// Only the partitions of this shard. The other offsets in its tokens have no meaning.
    pub shard: Option<u32>,
    /// Whether only the first event of each page has a token.
    pub first_token_only: bool,
}

/// Where a watch starts.
#[derive(Clone, Debug, Default)]
pub enum Start {
    /// With the next change.
    #[default]
    Now,
    /// With the current keys, followed by every later change.
    Initial,
    /// After the token of an event or a page.
    Token(String),
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// The key got a value.
    Put,
    /// A client deleted the key.
    Delete,
    /// The key's time to live ended, or its record was trimmed.
    Expired,
}

/// A change of a key.
#[derive(Clone, Debug)]
pub struct Event {
    /// The kind of the change.
    pub kind: EventKind,
    /// The key.
    pub key: Bytes,
    /// The new value; empty for a deletion.
    pub value: Bytes,
    /// Offset of the record.
    pub version: u64,
    /// Number of the partition in its collection.
    pub partition: u32,
    /// The writer's time, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The remaining time to live of the value; `None` if it does not expire.
    pub ttl_ms: Option<u64>,
    /// The replaced value, if it was requested and the log still has it.
    pub previous: Option<Bytes>,
    /// Whether the key existed when the watch started.
    pub is_initial: bool,
    /// Continues the watch after this event; see [`WatchOptions::first_token_only`].
    pub token: String,
}

impl Event {
    /// Returns the memory that the event takes.
    fn bytes(&self) -> usize {
        let previous = self.previous.as_ref().map_or(0, Bytes::len);
        size_of::<Self>() + self.key.len() + self.value.len() + previous + self.token.len()
    }
}

/// Some events, or progress without any.
#[derive(Clone, Debug)]
pub struct Page {
    /// The events, in order for each key.
    pub events: Vec<Event>,
    /// Continues the watch after this page.
    pub token: String,
    /// Whether everything that was written before the watch was opened has been returned.
    pub is_synced: bool,
    /// Whether compaction has removed replaced values before the watch read them.
    pub is_compacted: bool,
}
