//! `Fetch`: whole batches as they are in the log. There are no fetch sessions, so clients send whole requests.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use kafka_protocol::messages::{FetchRequest, fetch_request::FetchPartition};
use prkdb_node::{
    append_notifier::{Listener, Subscriber},
    limits::{HeldBytes, REQUEST_TIME_MAX},
    outcome::Failure,
    quotas::{Direction, REQUEST_BYTES_MIN},
    router::Route,
    scrub,
    security::Action,
};
use prkdb_storage::{Bounds, Fetch, Shard, bug::bug, sequencer::is_gap};
use prkdb_types::{ErrorCode, command::PartitionPlace};
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    call::{Call, Confirmed},
    errors::{Code, Result},
    fetch_response::{FetchResponse, PartitionData, TopicData, commit_marker, empty_batch},
    quotas::throttle_time_ms,
};

/// Bytes of batches in one answer (`kafka-fetch-bytes`).
const FETCH_BYTES_MAX: usize = 50 << 20;
/// A fetch that has waited this long for its user's rate is answered without records. Clients give up on a request
/// after 30 s, and some send their heartbeats behind it.
const THROTTLE_TIME_MAX: Duration = Duration::from_secs(3);

/// Clients with an older version of `Fetch`, such as kafka-go, misread a batch without records. Kafka does not send one in a
/// plain topic or at the end of a partition, so they must not get one for a gap, or for the last records after a sweep.
const PASSES_GAPS: i16 = 11;

/// The ends of the client IDs with which Kafka Streams fills its local state from a topic.
const STATE_READERS: [&str; 2] = ["-restore-consumer", "-global-consumer"];

/// The isolation level `read_committed`.
pub(super) const READ_COMMITTED: i8 = 1;

/// A partition that is being read.
struct Cursor<'a> {
    route: Arc<Route>,
    place: PartitionPlace,
    next_offset: u64,
    bytes_max: usize,
    is_committed: bool,
    data: &'a mut PartitionData,
}

/// The size of the answer.
struct Budget {
    bytes: usize,
    bytes_max: usize,
    /// A partition has failed, or has more than fits: waiting would not help.
    is_final: bool,
    /// The user's rate allows no records yet.
    is_throttled: bool,
    /// The memory of the batches that were read. Each pass over the partitions adds a reservation.
    held: Vec<HeldBytes>,
    /// Set while a pass reads: the bytes before it, and the bytes up to which its reservation reaches.
    pass: Option<(usize, usize)>,
}

impl Budget {
    /// Returns how many more bytes the answer may have, and reserves them first. A fetch that finds no records reserves nothing.
    async fn reserve(&mut self, call: &Call) -> usize {
        if self.pass.is_none() {
            let wanted = self.bytes_max.saturating_sub(self.bytes) as u64;
            let hold = || call.node().limits().hold_fetch(wanted);
            // A fetch that waited for memory while it holds some could block all others.
            let held = match self.bytes {
                0 => Some(call.session.wait_for_room(hold).await),
                _ => hold().ok(),
            };
            let Some(held) = held else { return 0 };
            self.pass = Some((self.bytes, self.bytes + usize::try_from(held.bytes()).unwrap_or(0)));
            self.held.push(held);
        }
        self.pass.map_or(0, |(_, end)| end.saturating_sub(self.bytes))
    }

    /// Returns whether to respond now. While memory is short, a fetch that waited with its batches would block the others.
    fn is_enough(&self, call: &Call, min_bytes: usize) -> bool {
        self.is_final
            || self.bytes >= min_bytes
            || (self.bytes > 0 && call.node().limits().is_short_of_answers())
    }

    /// Releases the memory that a pass has not used, because the fetch may wait for long.
    fn end_pass(&mut self) {
        let Some((before, _)) = self.pass.take() else { return };
        match self.held.last_mut() {
            Some(held) if self.bytes > before => held.settle((self.bytes - before) as u64),
            _ => drop(self.held.pop()),
        }
    }
}

/// Waits until the caller has no debt; returns false if that takes too long.
async fn take_turn(call: &Call) -> bool {
    let Some(client) = call.context.client() else { return true };
    // No deadline, which would refuse at once: librdkafka does not pause for `throttle_time_ms`.
    let waiting =
        client.wait_and_charge(call.node(), Direction::Read, (REQUEST_BYTES_MIN, 0), None);
    matches!(timeout(THROTTLE_TIME_MAX, waiting).await, Ok(Ok(())))
}

pub(super) async fn fetch(call: &Call, request: FetchRequest) -> FetchResponse {
    if request.session_id != 0 && request.session_epoch > 0 {
        return FetchResponse {
            throttle_time_ms: 0,
            error_code: Code::FetchSessionIdNotFound.code(),
            topics: Vec::new(),
            held: Vec::new(),
        };
    }
    let wait = Duration::from_millis(size(request.max_wait_ms) as u64).min(REQUEST_TIME_MAX);
    let deadline = Instant::now() + wait;
    let mut budget = start_budget(call, size(request.max_bytes)).await;
    let mut topics: Vec<TopicData> = request.topics.iter().map(TopicData::new).collect();
    let (mut cursors, mut confirmed) = (Vec::new(), Confirmed::default());
    for (asked, topic) in request.topics.iter().zip(&mut topics) {
        let route = call.topic_of(Action::Read, &asked.topic, asked.topic_id).await;
        for (asked, data) in asked.partitions.iter().zip(&mut topic.partitions) {
            let opened = open(call, route.clone(), asked, &mut confirmed).await;
            data.error_code = call.code(&opened);
            budget.is_final |= opened.is_err();
            let (next_offset, bytes_max) =
                (asked.fetch_offset.cast_unsigned(), size(asked.partition_max_bytes));
            cursors.extend(opened.map(|(route, place)| Cursor {
                route,
                place,
                next_offset,
                bytes_max,
                is_committed: request.isolation_level == READ_COMMITTED && !bug!(IsolationIgnored),
                data,
            }));
        }
    }
    // Start with another partition each time, so that none starves when the answer is full.
    let first = call.session.next_turn() % cursors.len().max(1);
    cursors.rotate_left(first);
    let is_enough = |budget: &Budget| budget.is_enough(call, size(request.min_bytes));
    read_all(call, &mut cursors, &mut budget).await;
    if !is_enough(&budget) {
        let subscriber = Arc::new(Subscriber::default());
        let _listeners = listen(call, &cursors, &subscriber);
        // Records may have arrived before the listeners.
        read_all(call, &mut cursors, &mut budget).await;
        let closing = &call.session.closing;
        while !is_enough(&budget)
            && let Some(Ok(())) =
                closing.run_until_cancelled(timeout_at(deadline, subscriber.wait())).await
        {
            let grown = subscriber.take();
            for cursor in &mut cursors {
                if grown.contains(&cursor.place.partition) {
                    cursor.read(call, &mut budget).await;
                }
            }
            budget.end_pass();
        }
    }
    if let Some(client) = call.context.client() {
        client.charge_answer(budget.bytes);
    }
    FetchResponse {
        throttle_time_ms: throttle_time_ms(call, Direction::Read),
        error_code: 0,
        topics,
        held: budget.held,
    }
}

/// Waits for the client's turn, and returns the budget for a response of at most `bytes_max`.
async fn start_budget(call: &Call, bytes_max: usize) -> Budget {
    let is_throttled = !take_turn(call).await;
    Budget {
        bytes: 0,
        bytes_max: call.context.answer_bytes(bytes_max.min(FETCH_BYTES_MAX)),
        is_final: is_throttled,
        is_throttled,
        held: Vec::new(),
        pass: None,
    }
}

async fn read_all(call: &Call, cursors: &mut [Cursor<'_>], budget: &mut Budget) {
    for cursor in cursors {
        cursor.read(call, budget).await;
    }
    budget.end_pass();
}

fn size(number: i32) -> usize {
    number.try_into().unwrap_or(0)
}

async fn open(
    call: &Call,
    route: Result<Arc<Route>>,
    asked: &FetchPartition,
    confirmed: &mut Confirmed,
) -> Result<(Arc<Route>, PartitionPlace)> {
    let route = route?;
    if route.collection.name.as_str() == prkdb_node::groups::COLLECTION {
        // Its rows are not in Kafka's format, and a lag monitor would show no lag without an error.
        return Err(Code::InvalidTopicException.into());
    }
    let place = call.led(&route, asked.partition, asked.current_leader_epoch)?;
    let end = call.node().shard(place.shard)?.shard.log_end(place.partition);
    if asked.fetch_offset > end.cast_signed() {
        // The client may have read from a newer leader. "Out of range" would send it back to the beginning.
        confirmed.confirm(call.node(), &route, place.shard).await?;
    }
    Ok((route, place))
}

fn listen(call: &Call, cursors: &[Cursor<'_>], subscriber: &Arc<Subscriber>) -> Vec<Listener> {
    let mut by_shard: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for Cursor { place, .. } in cursors {
        by_shard.entry(place.shard).or_default().push(place.partition);
    }
    let listen = |(shard, partitions)| {
        Some(call.node().shard(shard).ok()?.append_notifier().listen(partitions, subscriber))
    };
    by_shard.into_iter().filter_map(listen).collect()
}

impl Cursor<'_> {
    async fn read(&mut self, call: &Call, budget: &mut Budget) {
        let read = self.try_read(call, budget).await;
        budget.is_final |= !matches!(read, Ok(true));
        // The batches before an error are delivered; the next fetch meets the error again.
        if self.data.batches.is_empty() {
            self.data.error_code = call.code(&read);
        }
    }

    /// Reports that the partition ends where its last gap begins, so that the client waits there for the next record.
    fn end_before_gap(&mut self, gap_start: u64, bounds: Bounds) {
        if self.data.log_end == self.next_offset {
            self.data.log_end = gap_start;
        }
        self.data.bounds = Some(Bounds { high_watermark: gap_start, ..bounds });
        self.next_offset = gap_start;
    }

    fn check_in_range(&self, call: &Call, shard: &Shard, log_start: u64) -> Result<()> {
        let (from, log_end) = (self.next_offset, self.data.log_end);
        // Such a state has lost writes, and Streams discards it only after this error. Other readers would skip records.
        let has_lost_state = from > log_start
            && STATE_READERS.iter().any(|end| call.client_id.ends_with(end))
            && shard
                .gaps(self.place.partition)
                .iter()
                .any(|gap| gap.start < from && from < gap.end);
        if prkdb_node::read::is_in_range(from, log_start, log_end) && !has_lost_state {
            return Ok(());
        }
        // The offset becomes valid when the recovery ends, or when the mirror has copied it. A reset to the latest offset
        // could skip new records.
        let is_behind = call.node().is_recovering_shard(self.place.shard)
            || shard.catalog().is_mirror(self.place.partition);
        if from > log_end && is_behind {
            return Err(Code::NotLeaderOrFollower.into());
        }
        Err(Failure::new(ErrorCode::OffsetOutOfRange, "the partition has no such offset").into())
    }

    /// Adds batches to the answer. Returns whether the partition was read to its end.
    async fn try_read(&mut self, call: &Call, budget: &mut Budget) -> Result<bool> {
        // The right may have been revoked while the fetch waited.
        call.authorise(Action::Read, self.route.collection.name.as_str())?;
        let PartitionPlace { partition, number, shard } = self.place;
        let handle = call.node().shard(shard)?;
        let shard = &handle.shard;
        // Set while the last offsets that were passed have no batch: the first of them, and whether one was aborted.
        let mut skipped: Option<(u64, bool)> = None;
        loop {
            let (from, bounds) = (self.next_offset, shard.stream_bounds(partition));
            if !shard.hosts(partition) {
                return Err(Code::NotLeaderOrFollower.into());
            }
            (self.data.bounds, self.data.log_end) = (Some(bounds), shard.log_end(partition));
            let end = if self.is_committed { bounds.high_watermark } else { self.data.log_end };
            self.check_in_range(call, shard, bounds.log_start)?;
            let unreadable = |error| {
                let batch = shard.first_batch(partition, from, self.is_committed);
                scrub::unreadable((self.route.collection.name.as_str(), number), batch, &error)
            };
            if let Some((first, is_aborted)) = skipped.filter(|_| from >= end) {
                let is_gap = is_gap(shard.start_of_hidden(partition, from)..from);
                // In a mirror, the marker of a transaction leaves a hole, so such clients would often meet one at the end.
                let is_copied_hole = self.route.collection.layout.mirror.is_some();
                if (is_gap || is_copied_hole || !is_aborted) && call.version < PASSES_GAPS {
                    self.end_before_gap(first, bounds);
                    return Ok(true);
                }
                // Clients advance by batches alone, and order their positions by leader epoch first.
                let filler = if is_aborted { commit_marker } else { empty_batch };
                let epoch = shard.epoch_before(partition, from).map_err(unreadable)?;
                self.data.batches.extend(epoch.map(|epoch| filler(from - 1, epoch)));
                return Ok(false);
            }
            if from >= end || budget.is_throttled {
                return Ok(from >= end);
            }
            let room = self.bytes_max.min(budget.reserve(call).await);
            if room == 0 && budget.bytes > 0 {
                return Ok(false);
            }
            let (bytes_max, is_committed) = (room.max(1), self.is_committed);
            // Only the first batch of an answer may exceed the limits.
            let must_fit = budget.bytes > 0;
            let fetch = Fetch { partition, from, bytes_max, is_committed, must_fit };
            let fetched = call.node().cold_reads().fetch(shard, fetch).await;
            // The partition may have left while the fetch waited, and then looks empty.
            if !shard.hosts(partition) {
                return Err(Code::NotLeaderOrFollower.into());
            }
            let fetched = fetched.map_err(unreadable)?;
            if must_fit && fetched.bytes > room {
                return Ok(false);
            }
            if self.is_committed {
                self.data.bounds = Some(fetched.bounds);
            }
            self.data.log_end = self.data.log_end.max(fetched.bounds.high_watermark);
            self.next_offset = fetched.next_offset;
            if fetched.bytes == 0 {
                if fetched.next_offset == from {
                    return Ok(false);
                }
                let (first, was_aborted) = skipped.unwrap_or((from, false));
                skipped = Some((first, was_aborted || fetched.aborted > 0));
                continue;
            }
            skipped = None;
            call.node().metrics().fetched(self.route.collection.id, &fetched);
            budget.bytes += fetched.bytes;
            self.bytes_max = self.bytes_max.saturating_sub(fetched.bytes);
            self.data.batches.extend(fetched.parts);
        }
    }
}
