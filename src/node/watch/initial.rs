//! The current keys of a watched prefix, in order over all shards.

use std::{iter::Peekable, ops::Bound};

use prkdb_storage::{KeyRange, ValueReader, after_prefix, kv::tree::Leaf};

use super::{Event, EventKind, source::Source, token::Token};
use crate::outcome::Failure;

/// The keys that have not changed since a token. The log after the token has the changes of all other keys, so the
/// snapshot may be any later one, also of another node.
#[derive(Debug)]
pub(super) struct Unchanged(Vec<(Peekable<KeyRange>, ValueReader)>);

impl Unchanged {
    /// Takes a snapshot of the keys with a prefix that come after a key.
    pub(super) fn new(source: &Source, prefix: &[u8], after: &[u8]) -> Result<Self, Failure> {
        let end = after_prefix(prefix.to_vec());
        let to = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let from = if after.starts_with(prefix) {
            Bound::Excluded(after)
        } else {
            Bound::Included(prefix)
        };
        let parts = source.shards.values().map(|handle| {
            let snapshot = handle.shard.scan(source.route.collection.id)?;
            Some((snapshot.range(from, to).peekable(), snapshot.values()))
        });
        let parts = parts.collect::<Option<_>>().ok_or_else(|| source.not_hosted())?;
        // A partition that has moved away meanwhile would lack its keys, and one that has arrived would have them twice.
        source.check_partitions()?;
        source.check_routes()?;
        Ok(Self(parts))
    }

    /// Returns the size of the removed files that the snapshot keeps on the disk.
    pub(super) fn removed_bytes(&self, source: &Source) -> u64 {
        let parts = source.shards.values().zip(&self.0);
        parts.map(|(handle, (_, values))| handle.shard.removed_bytes_held_by(values)).sum()
    }

    pub(super) fn cached_bytes(&self) -> usize {
        self.0.iter().map(|(_, values)| values.cached_bytes()).sum()
    }

    pub(super) fn clear_cache(&mut self) {
        self.0.iter_mut().for_each(|(_, values)| values.clear_cache());
    }

    /// Returns the next key, its leaf, and the reader of its value.
    pub(super) fn next_key(
        &mut self,
        source: &Source,
        token: &Token,
    ) -> Option<(Vec<u8>, Leaf, &mut ValueReader)> {
        let is_changed = |(_, leaf): &(_, Leaf)| source.is_after(leaf, token);
        let heads = self.0.iter_mut().enumerate().filter_map(|(index, (keys, _))| {
            while keys.next_if(is_changed).is_some() {}
            Some((&keys.peek()?.0, index))
        });
        let (_, first) = heads.min()?;
        let (keys, values) = self.0.get_mut(first)?;
        keys.next().map(|(key, leaf)| (key, leaf, values))
    }

    pub(super) fn next_event(
        &mut self,
        source: &Source,
        token: &Token,
    ) -> Result<Option<Event>, Failure> {
        let Some((key, leaf, values)) = self.next_key(source, token) else { return Ok(None) };
        let found = values.read(leaf)?;
        Ok(Some(Event {
            kind: EventKind::Put,
            key: key.into(),
            value: found.value,
            version: leaf.version,
            partition: source.route.number_of(leaf.partition),
            timestamp_ms: found.timestamp_ms,
            ttl_ms: source.remaining_ttl(source.route.number_of(leaf.partition), &leaf),
            previous: None,
            is_initial: true,
            token: String::new(),
        }))
    }
}
