//! The current keys of a watched prefix, in order over all shards.

use std::{collections::VecDeque, ops::Bound};

use prkdb_storage::{KeyRange, ValueReader, after_prefix, kv::tree::Leaf};

use super::{Event, EventKind, Token, source::Source};
use crate::outcome::Failure;

/// So many keys of a shard are taken from its index at once, and their records are prefetched together.
const RUN_KEYS: usize = 16;

/// The keys that have not changed since a token. The log after the token has the changes of all other keys, so the
/// snapshot may be any later one, also of another node.
#[derive(Debug)]
pub(super) struct Unchanged(Vec<Part>);

/// The keys of one shard.
#[derive(Debug)]
struct Part {
    run: VecDeque<(Vec<u8>, Leaf)>,
    /// The keys after the run.
    rest: KeyRange,
    is_prefetched: bool,
    values: ValueReader,
}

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
            let (rest, values) = (snapshot.range(from, to), snapshot.values());
            Some(Part { run: VecDeque::new(), rest, is_prefetched: false, values })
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
        parts.map(|(handle, part)| handle.shard.removed_bytes_held_by(&part.values)).sum()
    }

    pub(super) fn readers(&mut self) -> impl Iterator<Item = &mut ValueReader> {
        self.0.iter_mut().map(|part| &mut part.values)
    }

    /// Returns the part whose key comes next.
    fn next_part(&mut self, source: &Source, token: &Token) -> Option<&mut Part> {
        for part in self.0.iter_mut().filter(|part| part.run.is_empty()) {
            let keys = part.rest.by_ref().filter(|(_, leaf)| !source.is_after(leaf, token));
            part.run.extend(keys.take(RUN_KEYS));
            part.is_prefetched = false;
        }
        let parts = self.0.iter_mut().filter(|part| !part.run.is_empty());
        parts.min_by(|one, other| one.next_key().cmp(&other.next_key()))
    }

    /// Returns the next key and its leaf.
    pub(super) fn next_key(&mut self, source: &Source, token: &Token) -> Option<(Vec<u8>, Leaf)> {
        self.next_part(source, token)?.run.pop_front()
    }

    pub(super) fn next_event(
        &mut self,
        source: &Source,
        token: &Token,
    ) -> Result<Option<Event>, Failure> {
        let Some(part) = self.next_part(source, token) else { return Ok(None) };
        let Part { run, rest, is_prefetched, values } = part;
        if !std::mem::replace(is_prefetched, true) {
            values.prefetch(run.iter().map(|(_, leaf)| *leaf));
        }
        let Some((key, leaf)) = run.pop_front() else { return Ok(None) };
        let found = values.read_before(leaf, || {
            let later = rest.clone().filter(|(_, leaf)| !source.is_after(leaf, token));
            run.iter().cloned().chain(later)
        })?;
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

impl Part {
    fn next_key(&self) -> Option<&[u8]> {
        self.run.front().map(|(key, _)| key.as_slice())
    }
}
