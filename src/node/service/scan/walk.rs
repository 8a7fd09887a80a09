//! Takes the keys of a scan from the key indexes of its shards, in order. It does not read the log.

use std::sync::Arc;

use prkdb_storage::{KeyRange, kv::tree::Leaf};

use crate::router::Route;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    Forward,
    Reverse,
}

/// One shard's part of the range.
#[derive(Clone)]
pub(super) struct Part {
    rest: KeyRange,
    /// The route and the shard, if the replica is behind a move. The part then has only the keys that belong there.
    behind: Option<(Arc<Route>, u32)>,
    next_key: Vec<u8>,
    /// `None` at the end of the range.
    next_leaf: Option<Leaf>,
}

/// The position of a scan. A clone is cheap, and continues from the same position.
#[derive(Clone)]
pub(super) struct Walk {
    parts: Vec<Part>,
    order: Order,
    limit: u64,
    taken: u64,
}

/// Consecutive keys of a scan.
#[derive(Default)]
pub(super) struct Keys {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
}

/// The location of a key's record.
pub(super) struct Entry {
    /// The position of the shard's part in the walk.
    pub(super) part: usize,
    pub(super) leaf: Leaf,
    key_len: usize,
}

fn belongs(key: &[u8], behind: Option<&(Arc<Route>, u32)>) -> bool {
    behind.is_none_or(|(route, shard)| route.shard_of(key).is_ok_and(|own| own == *shard))
}

impl Part {
    pub(super) fn new(rest: KeyRange, behind: Option<(Arc<Route>, u32)>) -> Self {
        Self { rest, behind, next_key: Vec::new(), next_leaf: None }
    }

    pub(super) fn count(self) -> usize {
        match &self.behind {
            // A range knows its length: no key is read, unless some are expired.
            None => self.rest.count(),
            behind => self.rest.filter(|(key, _)| belongs(key, behind.as_ref())).count(),
        }
    }

    fn advance(&mut self, order: Order) {
        loop {
            self.next_leaf = match order {
                Order::Forward => self.rest.next_into(&mut self.next_key),
                Order::Reverse => self.rest.next_back_into(&mut self.next_key),
            };
            if self.next_leaf.is_none() || belongs(&self.next_key, self.behind.as_ref()) {
                return;
            }
        }
    }
}

impl Walk {
    pub(super) fn new(mut parts: Vec<Part>, order: Order, limit: u64) -> Self {
        for part in &mut parts {
            part.advance(order);
        }
        Self { parts, order, limit, taken: 0 }
    }

    /// Returns the number of keys that were taken, if there are no more.
    pub(super) fn final_count(&self) -> Option<u64> {
        self.next_part().is_none().then_some(self.taken)
    }

    /// Takes up to `count` keys, and stops when they have `bytes_max` bytes.
    pub(super) fn take(&mut self, count: usize, bytes_max: usize) -> Keys {
        let mut keys = Keys::default();
        while keys.entries.len() < count
            && keys.bytes.len() < bytes_max
            && let Some(at) = self.next_part()
            && let Some(part) = self.parts.get_mut(at)
            && let Some(leaf) = part.next_leaf
        {
            keys.bytes.extend_from_slice(&part.next_key);
            keys.entries.push(Entry { part: at, leaf, key_len: part.next_key.len() });
            part.advance(self.order);
            self.taken += 1;
        }
        keys
    }

    /// Returns the leaves of a part that are not taken yet.
    pub(super) fn leaves_of(&self, part: usize) -> impl Iterator<Item = Leaf> {
        let mut part = self.parts.get(part).cloned();
        let leaves = std::iter::from_fn(move || {
            let part = part.as_mut()?;
            let leaf = part.next_leaf?;
            part.advance(self.order);
            Some(leaf)
        });
        leaves.take(usize::try_from(self.limit - self.taken).unwrap_or(usize::MAX))
    }

    /// Returns the part whose key comes next. Of equal keys, that of the first part comes first.
    fn next_part(&self) -> Option<usize> {
        let parts = self.parts.iter().enumerate().filter(|(_, part)| part.next_leaf.is_some());
        let next = parts.min_by(|(_, one), (_, other)| match self.order {
            Order::Forward => one.next_key.cmp(&other.next_key),
            Order::Reverse => other.next_key.cmp(&one.next_key),
        });
        next.map(|(at, _)| at).filter(|_| self.taken < self.limit)
    }
}

impl Keys {
    pub(super) fn entries(&self) -> &[Entry] {
        &self.entries
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &Entry)> {
        let mut bytes = self.bytes.as_slice();
        self.entries.iter().map(move |it| (bytes.split_off(..it.key_len).unwrap_or_default(), it))
    }
}
