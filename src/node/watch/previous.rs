//! The values that events replaced.
//!
//! The log does not link a record to the one before it, so a watch remembers the version of each of its keys. The key
//! index has those of the keys that are unchanged since the token. The others are searched backwards from the token.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_storage::ReadShare;
use prkdb_types::ErrorCode;

use super::{
    Event, EventKind, Token,
    initial::Unchanged,
    source::{READ_BYTES, Source},
};
use crate::outcome::Failure;

/// Memory for the versions of one watch (`watch-previous-bytes`).
const BYTES_MAX: usize = 64 << 20;
/// Memory of a key beside its bytes.
const KEY_OVERHEAD_BYTES: usize = 80;
/// Offsets in one step of the backward search.
const SEARCH_OFFSETS: u64 = 1024;

#[derive(Debug)]
pub(super) struct Previous {
    prefix: Bytes,
    /// Partition and offset of each key's value; `None` for a deleted key that the search could otherwise find.
    versions: BTreeMap<Bytes, Option<(u32, u64)>>,
    bytes: usize,
    memory: ReadShare,
    /// The offsets of the token at the opening.
    starts: Vec<u64>,
    /// For the keys of each partition, the partition and the offset down to which the log was searched. The search
    /// continues from a child to its parent.
    searched: Vec<(u32, u64)>,
    /// The ends of the partitions after the snapshot. A later record of an unknown key creates it.
    ends: Vec<u64>,
    /// The values of the batch that was read last.
    batch: BTreeMap<(u32, u64), Bytes>,
    batch_bytes: usize,
}

impl Previous {
    pub(super) fn new(source: &Source, prefix: Bytes, token: &Token) -> Result<Self, Failure> {
        let mut unchanged = Unchanged::new(source, &prefix, b"")?;
        let mut previous = Self {
            prefix,
            versions: BTreeMap::new(),
            bytes: 0,
            memory: source.memory.versions.share(),
            starts: token.offsets.clone(),
            searched: (0..).zip(token.offsets.iter().copied()).collect(),
            ends: source.log_ends()?,
            batch: BTreeMap::new(),
            batch_bytes: 0,
        };
        while let Some((key, leaf)) = unchanged.next_key(source, token) {
            let origin = Some(source.origin(&leaf)).filter(|origin| source.watches(*origin));
            let number = origin.unwrap_or_else(|| source.route.number_of(leaf.partition));
            previous.remember(key.into(), Some((number, leaf.version)))?;
        }
        Ok(previous)
    }

    /// Takes one step of the search for the record before an event. Returns whether the search is over.
    pub(super) fn search(&mut self, source: &Source, event: &Event) -> Result<bool, Failure> {
        if self.versions.contains_key(&event.key) || !self.is_before_snapshot(event) {
            return Ok(true);
        }
        let route = &source.route;
        let owner = |key: &[u8]| {
            if route.collection.has_ranges() { route.partition_of(key) } else { event.partition }
        };
        let own = owner(&event.key);
        let Some(searched) = self.searched.get_mut(own as usize) else { return Ok(true) };
        let (number, to) = *searched;
        let annex = source.annex_bounds(number).filter(|annex| to <= annex.high_watermark);
        let log_start = annex.map_or_else(|| source.bounds(number), Ok)?.log_start;
        let mut from = to.saturating_sub(SEARCH_OFFSETS).max(log_start);
        if from >= to {
            let is_whole = to == source.first_offset(number)?;
            let parent = route.collection.layout.ancestors(number).next().filter(|_| is_whole);
            let next = parent.and_then(|parent| Some((parent, *self.starts.get(parent as usize)?)));
            *searched = next.unwrap_or(*searched);
            return Ok(next.is_none());
        }
        // An annex can have the gap of a recovery, which has far too many offsets to search in steps.
        if annex.is_some() {
            let end = source.end_of_annex_batches(number, to)?;
            if end < to {
                *searched = (number, end.max(log_start));
                return Ok(false);
            }
        }
        *searched = (number, from);
        let (mut found, mut gap_end) = (Vec::new(), 0);
        while from < to {
            let read = source.read((number, from), READ_BYTES, |key, record| {
                if record.offset < to && key.starts_with(&self.prefix) && owner(key) == own {
                    found.push((
                        Bytes::copy_from_slice(key),
                        record.offset,
                        record.value.is_some(),
                    ));
                }
            })?;
            // An annex has only the last record of each key before the split, so its gaps hide no later one.
            let gap = read.hole_end.filter(|_| annex.is_none());
            (from, gap_end) = (read.next_offset, gap.unwrap_or(gap_end));
        }
        if gap_end > 0 {
            // A record before a hole may have been replaced by one that compaction removed.
            *searched = (0, 0);
        }
        for (key, offset, has_value) in found.into_iter().rev() {
            if offset >= gap_end && !self.versions.contains_key(&key) {
                self.remember(key, has_value.then_some((number, offset)))?;
            }
        }
        Ok(false)
    }

    /// Records an event, and returns the value that it replaced if the log still has it.
    pub(super) fn replace(
        &mut self,
        source: &Source,
        event: &Event,
    ) -> Result<Option<Bytes>, Failure> {
        let before = self.versions.remove(&event.key);
        if before.is_some() {
            self.bytes -= event.key.len() + KEY_OVERHEAD_BYTES;
        }
        let now = (event.kind == EventKind::Put).then_some((event.partition, event.version));
        if now.is_some() || self.is_before_snapshot(event) {
            self.remember(event.key.clone(), now)?;
        }
        let Some(place) = before.flatten() else { return Ok(None) };
        if !self.batch.contains_key(&place) {
            self.batch.clear();
            let read = source.read(place, 1, |_, record| {
                self.batch
                    .extend(record.value_bytes().map(|value| ((place.0, record.offset), value)));
            });
            self.batch_bytes =
                self.batch.values().map(|value| value.len() + KEY_OVERHEAD_BYTES).sum();
            if let Some(failure) =
                read.err().filter(|failure| failure.code != ErrorCode::TokenTooOld)
            {
                return Err(failure);
            }
        }
        Ok(self.batch.get(&place).map(|value| Bytes::copy_from_slice(value)))
    }

    pub(super) fn cached_bytes(&self) -> usize {
        self.batch_bytes
    }

    pub(super) fn clear_cache(&mut self) {
        self.batch_bytes = 0;
        self.batch.clear();
    }

    fn is_before_snapshot(&self, event: &Event) -> bool {
        self.ends.get(event.partition as usize).is_some_and(|end| event.version < *end)
    }

    fn remember(&mut self, key: Bytes, version: Option<(u32, u64)>) -> Result<(), Failure> {
        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
        self.versions.insert(key, version);
        if self.bytes <= BYTES_MAX {
            if self.memory.resize(self.bytes) {
                return Ok(());
            }
            let message = "watches with previous values have used up their memory on this node (node-watch-previous-bytes)";
            return Err(Failure::new(ErrorCode::Overloaded, message).with_hint(
                "watch a longer prefix, omit --prev-value, or raise: prkdb serve --memory SIZE",
            ));
        }
        let message = format!(
            "a watch with previous values covers {} keys, which take more than {BYTES_MAX} bytes \
             (watch-previous-bytes)",
            self.versions.len()
        );
        Err(Failure::new(ErrorCode::InvalidArgument, message)
            .with_hint("watch a longer prefix, or omit --prev-value"))
    }
}
