//! The partitions of a watched collection, and how their batches become events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use prkdb_storage::{
    Bounds, Fetch, Fetched, Shard, StorageError, TOMBSTONE_GRACE_MS,
    kv::{
        compaction,
        lineage::{annex_of, is_annex},
        state::is_indexed,
        tree::{Leaf, NEVER},
    },
};
use prkdb_types::{
    BatchError, DecompressLimit, ErrorCode, RecordView,
    batch::Batches,
    headers::{self, Operation, Ttl},
    limits::MAX_DECOMPRESSED_BATCH,
};

use super::{Event, EventKind, Token};
use crate::{
    Node, cold::ColdReads, outcome::Failure, read_memory::ReadMemory, router::Route, scrub,
    shards::ShardHandle, timeouts::Timeouts,
};

/// One read decodes about this many bytes.
pub(super) const READ_BYTES: usize = 256 << 10;

/// A collection with a key index, and the partitions that it had when the watch began.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) route: Arc<Route>,
    pub(super) shards: BTreeMap<u32, Arc<ShardHandle>>,
    /// Set if all other partitions count as empty.
    pub(super) only: Option<BTreeSet<u32>>,
    /// The token that the watch continues, with the offsets of all partitions.
    start: Option<Token>,
    metadata: Arc<ShardHandle>,
    cold_reads: Arc<ColdReads>,
    pub(super) memory: Arc<ReadMemory>,
}

/// The result of one read.
pub(super) struct Read {
    pub(super) next_offset: u64,
    /// The offset after the last record that compaction has removed from the range.
    pub(super) gap_end: Option<u64>,
    /// As `gap_end`, but aborted offsets count too: a run of them can include records that compaction has removed.
    pub(super) hole_end: Option<u64>,
}

impl Source {
    /// With a shard, it is the part that [`part_of`] names.
    pub(super) fn new(
        node: &Node,
        route: Arc<Route>,
        shard: Option<u32>,
        start: Option<&Token>,
    ) -> Result<Self, Failure> {
        let handle = |number| Ok((number, node.shard(number)?));
        let shards =
            route.shards().into_iter().filter(|number| shard.is_none_or(|it| it == *number));
        let shards = shards.map(handle).collect::<Result<_, Failure>>()?;
        let only = shard.map(|shard| part_of(&route, shard, start));
        let (metadata, cold_reads) = (node.shard(0)?, Arc::clone(node.cold_reads()));
        let memory = Arc::clone(&node.read_memory);
        Ok(Self { route, shards, only, start: start.cloned(), metadata, cold_reads, memory })
    }

    pub(super) fn timeouts(&self) -> &Timeouts {
        self.metadata.group.timeouts()
    }

    pub(super) fn watches(&self, number: u32) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&number))
    }

    /// Returns the partition in which readers find the latest record of a key: for an inherited key, an ancestor.
    pub(super) fn origin(&self, leaf: &Leaf) -> u32 {
        let own = self.route.number_of(leaf.partition);
        let layout = &self.route.collection.layout;
        is_annex(leaf.partition).then(|| layout.origin(own, leaf.version)).flatten().unwrap_or(own)
    }

    /// Returns whether the latest record of a key comes after a token.
    pub(super) fn is_after(&self, leaf: &Leaf, token: &Token) -> bool {
        let origin = self.origin(leaf);
        if self.watches(origin) || !is_annex(leaf.partition) {
            return leaf.version >= token.offset(origin);
        }
        self.start.as_ref().is_some_and(|start| leaf.version >= start.offset(origin))
    }

    /// Returns the offsets of a child's annex, which [`Self::read`] reads too; `None` if it has none, or if the watch
    /// can read the originals.
    pub(super) fn annex_bounds(&self, number: u32) -> Option<Bounds> {
        let layout = &self.route.collection.layout;
        let is_needed =
            layout.range(number)?.has_annex && !layout.ancestors(number).all(|it| self.watches(it));
        let (shard, partition) = self.place(number).ok().filter(|_| is_needed)?;
        Some(shard.stream_bounds(annex_of(partition)))
    }

    /// Fails if the collection has got more partitions, or one may be moving. The client then opens the watch again with its token.
    pub(super) fn check_partitions(&self) -> Result<(), Failure> {
        self.metadata.check_running()?;
        let (own, catalog) = (&self.route.collection, self.metadata.shard.catalog());
        if catalog.collections.get(&own.id).is_some_and(|row| {
            row.partitions.len() > own.partitions.len()
                || (row.is_movable() && row.version > own.version)
        }) {
            let message = format!("the partitions of collection '{}' have changed", self.name());
            return Err(Failure::new(ErrorCode::NoLeader, message));
        }
        Ok(())
    }

    /// Fails if a shard has applied a change of the partitions that the route lacks.
    pub(super) fn check_routes(&self) -> Result<(), Failure> {
        let is_ahead = |handle: &Arc<ShardHandle>| {
            self.route.newer_version_in(handle.number, &handle.shard).is_some()
        };
        if self.route.collection.can_reshape() && self.shards.values().any(is_ahead) {
            Err(self.not_hosted())
        } else {
            Ok(())
        }
    }

    /// Fails if a gap after an offset may have had a deletion that a watcher with a token of this time needs.
    pub(super) fn check_gap(&self, (number, from): (u32, u64), time_s: u64) -> Result<(), Failure> {
        let ((shard, partition), row) = (self.place(number)?, &self.route.collection);
        let own = (self.metadata.shard.catalog().properties.get(&row.id))
            .and_then(|all| compaction::milliseconds(all, compaction::TOMBSTONE_RETENTION_MS));
        let default = compaction::default_tombstone_retention_ms(self.name(), TOMBSTONE_GRACE_MS);
        let age_max_s = compaction::reader_age_max_ms(own.unwrap_or(default)) / 1000;
        let now_s = u64::try_from(shard.log_time_ms() / 1000).unwrap_or_default();
        // A copy of the shard does not know the removals of its original, so the age counts too.
        if from < shard.removed_tombstones(partition).end
            || now_s.saturating_sub(time_s) >= age_max_s
        {
            return Err(self.too_old(number, "compaction"));
        }
        Ok(())
    }

    pub(super) fn name(&self) -> &str {
        self.route.collection.name.as_str()
    }

    /// Waits until this node has every acknowledged write. Returns the log's time before that, in seconds.
    pub(super) async fn confirm(&self) -> Result<u64, Failure> {
        let time_ms = self.shards.values().map(|handle| handle.log_time.now().ms).min();
        for handle in self.shards.values() {
            handle.read_barrier().await?;
        }
        Ok(u64::try_from(time_ms.unwrap_or_default() / 1000).unwrap_or_default())
    }

    /// Returns the shard of a partition, and the partition's number in frames.
    pub(super) fn place(&self, number: u32) -> Result<(&Arc<Shard>, u32), Failure> {
        let place = self.route.place(number)?;
        let shard = self.shards.get(&place.shard).map(|handle| &handle.shard);
        let shard = shard.filter(|shard| shard.hosts(place.partition));
        Ok((shard.ok_or_else(|| self.not_hosted())?, place.partition))
    }

    /// Returns the remaining time to live of a value in a partition; `None` if it does not expire.
    pub(super) fn remaining_ttl(&self, number: u32, leaf: &Leaf) -> Option<u64> {
        if leaf.expires_ms == NEVER {
            return None;
        }
        let now_ms = self.shards.get(&self.route.place(number).ok()?.shard)?.now_ms();
        Some(u64::try_from(leaf.expires_ms.saturating_sub(now_ms)).unwrap_or_default())
    }

    /// Returns whether any key of the collection has a time to live. This waits for an entry that is being applied.
    pub(super) fn has_expiring(&self) -> bool {
        self.shards.values().any(|handle| handle.shard.has_expiring(self.route.collection.id))
    }

    /// Replaces the time to live that the record of a put states by the time that remains. Only the index knows that
    /// time, so a value that was replaced meanwhile keeps the stated one; its key has a later event.
    pub(super) fn update_ttl(&self, event: &mut Event) {
        // After a split, the key may be in a child of the event's partition, and that child in another shard.
        let has_ranges = !self.route.collection.layout.ranges.is_empty();
        let number = if has_ranges { self.route.partition_of(&event.key) } else { event.partition };
        if event.kind == EventKind::Put
            && let Ok((shard, _)) = self.place(number)
            && let Some(leaf) = shard.leaf(self.route.collection.id, &event.key)
            && leaf.version == event.version
        {
            event.ttl_ms = self.remaining_ttl(number, &leaf);
        }
    }

    /// The client opens the watch again after this error, and learns from the catalogue which case it is.
    pub(super) fn not_hosted(&self) -> Failure {
        let message = format!("collection '{}' is being created, moved or dropped", self.name());
        Failure::new(ErrorCode::NoLeader, message)
    }

    pub(super) fn bounds(&self, number: u32) -> Result<Bounds, Failure> {
        if !self.watches(number) {
            return Ok(Bounds::default());
        }
        self.place(number).map(|(shard, partition)| shard.stream_bounds(partition))
    }

    /// Returns the offset at which a partition began.
    pub(super) fn first_offset(&self, number: u32) -> Result<u64, Failure> {
        match self.route.collection.layout.range(number) {
            // It is not trimmed meanwhile.
            Some(range) if range.is_inheriting => Ok(self.bounds(number)?.log_start),
            range => Ok(range.map_or(0, |range| range.first_offset)),
        }
    }

    /// Returns the offset that the next record of each partition gets.
    pub(super) fn log_ends(&self) -> Result<Vec<u64>, Failure> {
        let numbers = 0..self.route.table.partitions();
        let end = |number| self.place(number).map(|(shard, partition)| shard.log_end(partition));
        numbers.map(|number| if self.watches(number) { end(number) } else { Ok(0) }).collect()
    }

    /// Returns how far each partition can be read: an open transaction keeps that before its log's end.
    pub(super) fn ends(&self) -> Result<Vec<u64>, Failure> {
        let numbers = 0..self.route.table.partitions();
        numbers.map(|number| Ok(self.bounds(number)?.high_watermark)).collect()
    }

    /// Calls `visit` with each record that has a key, from an offset on, for about `bytes_max` bytes.
    pub(super) fn read(
        &self,
        (number, from): (u32, u64),
        bytes_max: usize,
        visit: impl FnMut(&[u8], &RecordView<'_>),
    ) -> Result<Read, Failure> {
        let (shard, partition) = self.place_of_offset(number, from)?;
        let fetched = shard.fetch(partition, from, bytes_max);
        self.decode((number, partition, from), fetched, bytes_max, visit)
    }

    /// As [`Self::read`], for a watcher that is behind: another thread waits for the disk.
    ///
    /// Cancel safety: `visit` is called only after the last wait.
    pub(super) async fn read_behind(
        &self,
        (number, from): (u32, u64),
        visit: impl FnMut(&[u8], &RecordView<'_>),
    ) -> Result<Read, Failure> {
        let (shard, partition) = self.place_of_offset(number, from)?;
        let fetch = Fetch::new(partition, from, READ_BYTES);
        let fetched = self.cold_reads.fetch(shard, fetch).await;
        self.decode((number, partition, from), fetched, READ_BYTES, visit)
    }

    /// Returns the offset from which a search of an annex backwards from `end` continues, because no later offset has a record.
    pub(super) fn end_of_annex_batches(&self, number: u32, end: u64) -> Result<u64, Failure> {
        let (shard, partition) = self.place_of_offset(number, end.saturating_sub(1))?;
        let found = shard.end_of_batches_before(partition, end);
        found.map_err(|error| scrub::unreadable((self.name(), number), end..end, &error))
    }

    fn place_of_offset(&self, number: u32, offset: u64) -> Result<(&Arc<Shard>, u32), Failure> {
        let (shard, partition) = self.place(number)?;
        let is_annex = self.annex_bounds(number).is_some_and(|annex| offset < annex.high_watermark);
        Ok((shard, if is_annex { annex_of(partition) } else { partition }))
    }

    fn decode(
        &self,
        (number, partition, from): (u32, u32, u64),
        fetched: Result<Fetched, StorageError>,
        bytes_max: usize,
        mut visit: impl FnMut(&[u8], &RecordView<'_>),
    ) -> Result<Read, Failure> {
        // This fails if the partition has left during the fetch.
        let (shard, _) = self.place(number)?;
        let fetched = fetched.map_err(|error| {
            let batch = shard.first_batch(partition, from, true);
            scrub::unreadable((self.name(), number), batch, &error)
        })?;
        if from < fetched.bounds.log_start {
            return Err(self.too_old(number, "retention or a truncation"));
        }
        let damaged = |error: BatchError| {
            let place = format!("collection '{}', partition {number}, offset {from}", self.name());
            Failure::new(ErrorCode::Corrupt, format!("{place}: {error}"))
        };
        let mut read = Read { next_offset: fetched.next_offset, gap_end: None, hole_end: None };
        let (mut expected, mut decoded) = (from + fetched.aborted, 0);
        // Cleaning joins aborted runs across the records that it removes.
        if fetched.aborted > 0 && from < shard.removed_tombstones(partition).end {
            read.gap_end = Some(expected);
        }
        for batch in Batches::new(fetched.parts) {
            let batch = batch.map_err(damaged)?;
            batch.verify_crc().map_err(damaged)?;
            let records =
                batch.records(DecompressLimit::new(MAX_DECOMPRESSED_BATCH)).map_err(damaged)?;
            for record in &records {
                let record = record.map_err(damaged)?;
                if record.offset < from {
                    continue;
                }
                if record.offset > expected {
                    read.gap_end = Some(record.offset);
                }
                expected = record.offset + 1;
                if let Some(key) = record.key.filter(|key| is_indexed(key)) {
                    visit(key, &record);
                }
            }
            // Compressed batches can grow far beyond the bytes that were fetched.
            decoded += records.payload_len();
            if decoded >= bytes_max {
                read.next_offset = batch.next_offset();
                break;
            }
        }
        if read.next_offset > expected {
            read.gap_end = Some(read.next_offset);
        }
        read.hole_end = read.gap_end.or((fetched.aborted > 0).then_some(from + fetched.aborted));
        Ok(read)
    }

    pub(super) fn too_old(&self, number: u32, cause: &str) -> Failure {
        let message = format!(
            "the watch token is too old: {cause} has removed later changes from partition {number} of \
             collection '{}'",
            self.name()
        );
        Failure::new(ErrorCode::TokenTooOld, message).with_hint("start again with --initial")
    }
}

/// Returns the partitions of a shard that a watch of only that shard reads from a token on. A child of a split is left out
/// while a parent in another shard is not read up to the split: its keys would otherwise change in the wrong order.
pub(crate) fn part_of(route: &Route, shard: u32, start: Option<&Token>) -> BTreeSet<u32> {
    let layout = &route.collection.layout;
    let is_here = |number: u32| route.place(number).is_ok_and(|place| place.shard == shard);
    let waits = |number: u32| {
        let (Some(range), Some(token)) = (layout.range(number), start) else { return false };
        // A child moves only after it has inherited its keys.
        let parent = range.parent.filter(|parent| !range.is_inheriting && !is_here(*parent));
        parent.is_some_and(|parent| token.offset(parent) < range.first_offset)
    };
    let own = (0..route.table.partitions()).filter(|number| is_here(*number));
    own.filter(|number| !std::iter::once(*number).chain(layout.ancestors(*number)).any(waits))
        .collect()
}

/// Copies a record into an event, so that a waiting event does not keep its whole batch in memory.
pub(super) fn event(partition: u32, key: &[u8], record: &RecordView<'_>) -> Event {
    Event {
        kind: match (record.value, Operation::of(record)) {
            (Some(_), _) => EventKind::Put,
            (None, None) => EventKind::Delete,
            (None, Some(_)) => EventKind::Expired,
        },
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(record.value.unwrap_or_default()),
        version: record.offset,
        partition,
        timestamp_ms: record.timestamp_ms,
        ttl_ms: match headers::ttl(record) {
            Ok(Some(Ttl::Ms(ttl_ms))) => Some(ttl_ms),
            _ => None,
        },
        previous: None,
        is_initial: false,
        token: String::new(),
    }
}
