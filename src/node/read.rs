//! Reads batches from several partitions in turn.
//!
//! A reader knows which of its partitions may have more: those that grew, and those it has not read to the end. It
//! reads them in turn, one piece each, so that none waits for another to end.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use prkdb_storage::{Bounds, Fetch, Fetched, kv::catalog::CONTROL_PARTITION};
use prkdb_types::{ErrorCode, command::PartitionPlace};

use super::{
    append_notifier::{Listener, Subscriber},
    cold::ColdReads,
    core::Node,
    outcome::Failure,
    read_memory::ReadMemory,
    router::{Route, not_served},
    scrub,
    shards::{ShardHandle, not_here},
};

/// A place in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// An offset.
    Offset(u64),
    /// The first record with this timestamp or a later one, in milliseconds since 1970; else the end.
    Time(i64),
    /// The first offset there is.
    Earliest,
    /// The end for readers: the offset that the next record gets, or the first of an open transaction.
    Latest,
}

/// A resolved position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The offset.
    pub offset: u64,
    /// The record's timestamp, for a time that some record has reached.
    pub timestamp_ms: Option<i64>,
    /// The readable offsets of the partition.
    pub bounds: Bounds,
    /// How many offsets follow them, behind an open transaction.
    pub held: u64,
}

/// Resolves a position to an offset.
///
/// # Errors
/// [`ErrorCode::NoLeader`] unless the shard serves the partition; the errors of reading a segment, for a time.
pub fn resolve(
    node: &Node,
    place: PartitionPlace,
    position: Position,
) -> Result<Resolved, Failure> {
    let shard = &node.shard(place.shard)?.shard;
    let (was_served, (bounds, held)) =
        (shard.hosts(place.partition), shard.held_bounds(place.partition));
    if !was_served || !shard.hosts(place.partition) {
        return Err(not_served(place));
    }
    let (offset, timestamp_ms) = match position {
        Position::Offset(offset) => (offset, None),
        Position::Earliest => (bounds.log_start, None),
        Position::Latest => (bounds.high_watermark, None),
        Position::Time(time_ms) => match shard.offset_at_time(place.partition, time_ms)? {
            Some((offset, timestamp_ms))
                if offset < shard.stream_bounds(place.partition).high_watermark =>
            {
                (offset, Some(timestamp_ms))
            }
            _ => (bounds.high_watermark, None),
        },
    };
    Ok(Resolved { offset, timestamp_ms, bounds, held })
}

/// A partition that is read.
#[derive(Debug)]
struct Cursor {
    number: u32,
    handle: Arc<ShardHandle>,
    next_offset: u64,
    /// Whether a piece was sent, even one with only the bounds.
    is_reported: bool,
}

/// A piece of a partition.
#[derive(Debug)]
pub struct Piece {
    /// The number of the partition in its collection.
    pub number: u32,
    /// Its batches; none in a report of the bounds. A partition that failed is not read any more.
    pub fetched: Result<Fetched, Failure>,
}

/// Reads several partitions.
#[derive(Debug)]
pub struct Reader {
    /// The shard with the catalogue of the cluster.
    metadata: Arc<ShardHandle>,
    cold_reads: Arc<ColdReads>,
    memory: Arc<ReadMemory>,
    collection_id: u32,
    collection: String,
    cursors: BTreeMap<u32, Cursor>,
    /// Partitions that could not be opened.
    failed: VecDeque<(u32, Failure)>,
    /// Partitions that may have more.
    ready: VecDeque<u32>,
    subscriber: Arc<Subscriber>,
    /// Keep the subscriptions until the reader is dropped.
    listeners: Vec<Listener>,
}

impl Reader {
    /// Returns a reader of partitions, named by their numbers in the collection. The first piece of
    /// a partition reports its error.
    ///
    /// # Errors
    /// [`ErrorCode::InvalidArgument`] for a partition that is named twice.
    pub async fn open(
        node: &Node,
        route: &Route,
        starts: &[(u32, Position)],
    ) -> Result<Self, Failure> {
        let mut reader = Self {
            metadata: node.shard(0)?,
            cold_reads: Arc::clone(node.cold_reads()),
            memory: Arc::clone(&node.read_memory),
            collection_id: route.collection.id,
            collection: route.collection.name.as_str().to_owned(),
            cursors: BTreeMap::new(),
            failed: VecDeque::new(),
            ready: VecDeque::new(),
            subscriber: Arc::default(),
            listeners: Vec::new(),
        };
        let mut named = BTreeSet::new();
        let mut by_shard: BTreeMap<u32, Vec<(PartitionPlace, Position)>> = BTreeMap::new();
        for (number, position) in starts {
            if !named.insert(number) {
                let message = format!("partition {number} is named twice");
                return Err(Failure::new(ErrorCode::InvalidArgument, message));
            }
            match route.place(*number) {
                Ok(place) => by_shard.entry(place.shard).or_default().push((place, *position)),
                Err(failure) => reader.failed.push_back((*number, failure)),
            }
        }
        for (shard, starts) in by_shard {
            if let Err(failure) = reader.add(node, shard, &starts).await {
                let failed = starts.iter().map(|(place, _)| (place.number, failure.clone()));
                reader.failed.extend(failed);
            }
        }
        reader.ready = reader.cursors.keys().copied().collect();
        Ok(reader)
    }

    /// Adds partitions of one shard.
    async fn add(
        &mut self,
        node: &Node,
        shard: u32,
        starts: &[(PartitionPlace, Position)],
    ) -> Result<(), Failure> {
        let handle = node.shard(shard)?;
        handle.read_barrier().await?;
        let mut partitions = Vec::with_capacity(starts.len());
        for (place, position) in starts {
            let number = place.number;
            let found =
                resolve(node, *place, *position).and_then(|Resolved { offset, bounds, .. }| {
                    if is_in_range(offset, bounds.log_start, handle.shard.log_end(place.partition))
                    {
                        return Ok(offset);
                    }
                    Err(out_of_range(&self.collection, number, offset, bounds))
                });
            match found {
                Ok(next_offset) => {
                    let handle = Arc::clone(&handle);
                    let cursor = Cursor { number, handle, next_offset, is_reported: false };
                    self.cursors.insert(place.partition, cursor);
                    partitions.push(place.partition);
                }
                Err(failure) => self.failed.push_back((number, failure)),
            }
        }
        self.listeners.push(handle.append_notifier().listen(partitions, &self.subscriber));
        Ok(())
    }

    /// Makes [`Reader::grown`] also return after a change of the catalogue, which may have added partitions.
    ///
    /// # Errors
    /// [`ErrorCode::Replaying`] while the shards are opened.
    pub fn watch_catalog(&mut self, node: &Node) -> Result<(), Failure> {
        let metadata = node.shard(0)?;
        self.listeners
            .push(metadata.append_notifier().listen(vec![CONTROL_PARTITION], &self.subscriber));
        Ok(())
    }

    /// Returns whether all partitions have failed, and each failure was reported.
    pub fn is_over(&self) -> bool {
        self.cursors.is_empty() && self.failed.is_empty()
    }

    /// Takes the failure of a partition that could not be opened.
    pub fn take_failure(&mut self) -> Option<(u32, Failure)> {
        self.failed.pop_front()
    }

    /// Reads the next piece of about `bytes_max` bytes, or less if memory is short. `None`: there is nothing at present.
    ///
    /// A partition fails with [`ErrorCode::PartitionNotFound`] if it was dropped, with [`ErrorCode::NoLeader`] while it is
    /// being created or after it has moved, with [`ErrorCode::OffsetOutOfRange`] if its records were removed, and with the errors of reading.
    ///
    /// Cancel safety: nothing is lost.
    pub async fn next(&mut self, bytes_max: usize) -> Option<Piece> {
        if let Some((number, failure)) = self.take_failure() {
            return Some(Piece { number, fetched: Err(failure) });
        }
        self.collect_grown();
        if self.metadata.is_stopped() {
            self.ready.extend(self.cursors.keys());
        }
        while let Some(&partition) = self.ready.front() {
            let Some(cursor) = self.cursors.get(&partition) else {
                self.ready.pop_front();
                continue;
            };
            let (number, fetched) = (cursor.number, self.read(partition, cursor, bytes_max).await);
            self.ready.pop_front();
            let (Ok(read), Some(cursor)) = (&fetched, self.cursors.get_mut(&partition)) else {
                self.cursors.remove(&partition);
                return Some(Piece { number, fetched });
            };
            let from = std::mem::replace(&mut cursor.next_offset, read.next_offset);
            if read.next_offset < read.bounds.high_watermark {
                self.ready.push_back(partition);
            }
            if read.bytes > 0 || read.next_offset > from || !cursor.is_reported {
                cursor.is_reported = true;
                return Some(Piece { number, fetched });
            }
        }
        None
    }

    /// Reads one partition at its cursor.
    async fn read(
        &self,
        partition: u32,
        cursor: &Cursor,
        bytes_max: usize,
    ) -> Result<Fetched, Failure> {
        self.check_served(partition, cursor)?;
        let (number, shard, from) = (cursor.number, &cursor.handle.shard, cursor.next_offset);
        let reserved = self.memory.reserve().await;
        let fetch = Fetch::new(partition, from, bytes_max.min(reserved.page_bytes));
        let fetched = self.cold_reads.fetch(shard, fetch).await;
        // The partition may have left while the fetch waited, and then looks empty.
        self.check_served(partition, cursor)?;
        let fetched = fetched.map_err(|error| {
            let batch = shard.first_batch(partition, from, true);
            scrub::unreadable((&self.collection, number), batch, &error)
        })?;
        if from < fetched.bounds.log_start {
            // The reader's offset was trimmed meanwhile.
            return Err(out_of_range(&self.collection, number, from, fetched.bounds));
        }
        Ok(fetched)
    }

    fn check_served(&self, partition: u32, cursor: &Cursor) -> Result<(), Failure> {
        cursor.handle.check_running()?;
        if self.metadata.is_stopped() {
            // This reader would not learn of new partitions from the replica that a repair has put in its place.
            return Err(not_here(0));
        }
        let (number, shard) = (cursor.number, &cursor.handle.shard);
        if !shard.hosts(partition) {
            let catalog = self.metadata.shard.catalog();
            if catalog.collections.get(&self.collection_id).is_some_and(|row| !row.is_dropped) {
                return Err(not_served(PartitionPlace {
                    partition,
                    number,
                    shard: cursor.handle.number,
                }));
            }
            let message =
                format!("partition {number} of collection '{}' was dropped", self.collection);
            return Err(Failure::new(ErrorCode::PartitionNotFound, message));
        }
        Ok(())
    }

    /// Makes the next piece report the bounds of a partition once more, though nothing was appended.
    pub fn report_again(&mut self) {
        if let Some((partition, cursor)) = self.cursors.iter_mut().next() {
            cursor.is_reported = false;
            if !self.ready.contains(partition) {
                self.ready.push_front(*partition);
            }
        }
    }

    /// Waits until there may be more.
    ///
    /// Cancel safety: nothing is lost.
    pub async fn grown(&self) {
        self.subscriber.wait().await;
    }

    /// Notes which partitions have grown.
    fn collect_grown(&mut self) {
        let grown = self.subscriber.take();
        if grown.is_empty() {
            return;
        }
        let waiting: BTreeSet<u32> = self.ready.iter().copied().collect();
        self.ready.extend(grown.into_iter().filter(|partition| !waiting.contains(partition)));
    }
}

/// Returns whether a fetch may start at an offset. `log_end` includes the records of open transactions.
pub fn is_in_range(offset: u64, log_start: u64, log_end: u64) -> bool {
    (log_start..=log_end).contains(&offset)
}

fn out_of_range(collection: &str, number: u32, offset: u64, bounds: Bounds) -> Failure {
    let Bounds { log_start, high_watermark } = bounds;
    let message = format!(
        "partition {number} of collection '{collection}' has offsets from {log_start} up to \
         {high_watermark}, not {offset}"
    );
    Failure::new(ErrorCode::OffsetOutOfRange, message)
        .with_hint("read from earliest, latest or an offset in between")
}
