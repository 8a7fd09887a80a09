//! Lanes: the producer ids under which single writes are sent.
//!
//! A lane is one random producer id with at most one write in flight, so its sequence in a partition is always the
//! number of its records there. A lane whose write had an unknown outcome is never used again: its next sequence would
//! be a guess. Dropping a [`LaneGuard`] with a write in flight retires the lane.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use prkdb_proto::v1::Producer;
use prkdb_types::{ErrorCode, limits::EXCHANGE_LANES_MAX};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::error::ClientError;

/// Sequences have 31 bits and begin again at 0, as in Kafka.
const SEQUENCE_MASK: u32 = u32::MAX >> 1;
/// Producer ids are below this: they are sent as a signed number.
const PRODUCER_MASK: u64 = u64::MAX >> 1;

/// A partition of a collection, by numbers that are never given out twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct PartitionKey {
    pub(crate) collection: u32,
    pub(crate) partition: u32,
}

/// Returns the sequence `records` after `sequence`.
pub(crate) fn sequence_after(sequence: u32, records: u32) -> u32 {
    sequence.wrapping_add(records) & SEQUENCE_MASK
}

/// Draws the id of a producer that belongs to no family.
fn draw_producer_id() -> Result<u64, ClientError> {
    getrandom::u64().map(producer_id_of).map_err(|source| ClientError::Random { source })
}

/// Returns a producer id without a mark, which `prkdb revert` would take for a family or a command.
fn producer_id_of(random: u64) -> u64 {
    let id = random & PRODUCER_MASK;
    if [FAMILY_MARK, COMMAND_MARK, COMMAND_FAMILY_MARK].map(u64::from).contains(&(id >> 56)) {
        id >> 1
    } else {
        id
    }
}

/// The highest byte of the producer ids of a family. Its ids differ only in their lowest 16 bits, so that `prkdb revert` can
/// select all of their writes. It is not part of the stable API.
#[doc(hidden)]
pub const FAMILY_MARK: u8 = 0x7d;
/// The highest byte of the producer id of one run of a command, which `prkdb revert` may select as a whole. It is not part
/// of the stable API.
#[doc(hidden)]
pub const COMMAND_MARK: u8 = 0x7c;
/// As [`COMMAND_MARK`], for a command that writes as a family. Such a command does not use the first ID, which names the
/// family: `revert` of version 0.1.9 would select only the writes of that ID.
#[doc(hidden)]
pub const COMMAND_FAMILY_MARK: u8 = 0x7b;

/// The producer ids of a family that are not used yet.
#[derive(Debug, Default)]
struct Family {
    /// The last id. The first one is random, so that even two equal families are unlikely to use the same id.
    last: [u8; 8],
    left: u16,
}

impl Family {
    /// Returns the next id, of a new family if this one is used up.
    fn next_id(&mut self) -> Result<u64, ClientError> {
        if self.left == 0 {
            *self = Self { last: draw_producer_id()?.to_be_bytes(), left: u16::MAX };
        }
        let [mark, .., high, low] = &mut self.last;
        *mark = FAMILY_MARK;
        [*high, *low] = u16::from_be_bytes([*high, *low]).wrapping_add(1).max(1).to_be_bytes();
        self.left -= 1;
        Ok(u64::from_be_bytes(self.last))
    }
}

#[derive(Debug)]
struct Lane {
    producer_id: u64,
    /// The next sequence per partition; absent = 0.
    sequences: BTreeMap<PartitionKey, u32>,
}

/// The producer ids and the collection to which all writes of a client are restricted.
#[derive(Debug)]
struct Pin {
    ids: Range<u64>,
    used_ids: AtomicU64,
    collection: u32,
}

/// The lanes of a client.
#[derive(Debug)]
pub(crate) struct Lanes {
    permits: Arc<Semaphore>,
    /// The one used last is used next, so that few calls at a time keep few producers.
    free: Mutex<Vec<Lane>>,
    pin: OnceLock<Pin>,
    family: OnceLock<Mutex<Family>>,
    is_command: AtomicBool,
}

impl Lanes {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            permits: Arc::new(Semaphore::new(EXCHANGE_LANES_MAX)),
            free: Mutex::new(Vec::new()),
            pin: OnceLock::new(),
            family: OnceLock::new(),
            is_command: AtomicBool::new(false),
        })
    }

    /// Restricts all later lanes to these ids, and their writes to one collection. Only the first call counts.
    pub(crate) fn pin(&self, ids: Range<u64>, collection: u32) {
        let used_ids = AtomicU64::new((ids.start >> 56 == u64::from(COMMAND_FAMILY_MARK)).into());
        self.pin.get_or_init(|| Pin { ids, used_ids, collection });
    }

    /// Makes all later producer ids belong to one family.
    pub(crate) fn use_family(&self) {
        self.family.get_or_init(Mutex::default);
    }

    /// Gives all later producer ids the mark of a command.
    pub(crate) fn mark_as_command(&self) {
        self.is_command.store(true, Ordering::Relaxed);
    }

    /// Draws the id of a new lane or batch writer.
    pub(crate) fn draw_id(&self) -> Result<u64, ClientError> {
        let (id, mark) = match self.family.get() {
            Some(family) => (
                family.lock().unwrap_or_else(PoisonError::into_inner).next_id()?,
                COMMAND_FAMILY_MARK,
            ),
            None => (draw_producer_id()?, COMMAND_MARK),
        };
        let marked = u64::from(mark) << 56 | id & (u64::MAX >> 8);
        Ok(if self.is_command.load(Ordering::Relaxed) { marked } else { id })
    }

    /// Refuses a write to another collection than the pinned one.
    pub(crate) fn check_pin(&self, key: PartitionKey) -> Result<(), ClientError> {
        if self.pin.get().is_some_and(|pin| pin.collection != key.collection) {
            let message = "the collection was replaced by another of its name".to_owned();
            return Err(ClientError::Request { code: ErrorCode::CollectionNotFound, message });
        }
        Ok(())
    }

    /// Returns a lane with an id that was never used, because the sequences of a retired lane are unknown.
    fn new_lane(&self) -> Result<Lane, ClientError> {
        let next = |pin: &Pin| pin.ids.start + pin.used_ids.fetch_add(1, Ordering::Relaxed);
        let producer_id = match self.pin.get().map(|pin| (&pin.ids, next(pin))) {
            None => self.draw_id()?,
            Some((ids, id)) if ids.contains(&id) => id,
            Some((ids, _)) => {
                let count = ids.end - ids.start;
                let message =
                    format!("outages have used up all {count} producer IDs of this command");
                return Err(ClientError::Request { code: ErrorCode::Overloaded, message });
            }
        };
        Ok(Lane { producer_id, sequences: BTreeMap::new() })
    }

    /// Takes a free lane, or a new one, or waits until one is released.
    ///
    /// Cancel safety: dropping the future takes no lane.
    pub(crate) async fn take(self: &Arc<Self>) -> Result<LaneGuard, ClientError> {
        let permit = Arc::clone(&self.permits)
            .acquire_owned()
            .await
            .map_err(|_closed| ClientError::Closed)?;
        self.take_with(permit)
    }

    /// As [`Lanes::take`], but returns `None` instead of waiting.
    pub(crate) fn try_take(self: &Arc<Self>) -> Option<Result<LaneGuard, ClientError>> {
        Arc::clone(&self.permits).try_acquire_owned().ok().map(|permit| self.take_with(permit))
    }

    pub(crate) fn has_free(&self) -> bool {
        self.permits.available_permits() > 0
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.permits.available_permits() == EXCHANGE_LANES_MAX
    }

    fn take_with(self: &Arc<Self>, permit: OwnedSemaphorePermit) -> Result<LaneGuard, ClientError> {
        let free = self.free.lock().unwrap_or_else(PoisonError::into_inner).pop();
        let lane = match free {
            Some(lane) => lane,
            None => self.new_lane()?,
        };
        Ok(LaneGuard {
            lanes: Arc::clone(self),
            lane: Some(lane),
            in_flight: false,
            _permit: permit,
        })
    }
}

/// A lane in use.
#[derive(Debug)]
pub(crate) struct LaneGuard {
    lanes: Arc<Lanes>,
    /// `Some` until the guard is dropped.
    lane: Option<Lane>,
    in_flight: bool,
    /// Released after the lane, so that its next holder finds the lane free.
    _permit: OwnedSemaphorePermit,
}

impl LaneGuard {
    /// Returns the identity of the next write to a partition.
    pub(crate) fn producer(&self, key: PartitionKey) -> Producer {
        let lane = self.lane.as_ref();
        Producer {
            id: lane.map_or(0, |lane| lane.producer_id),
            epoch: 0,
            sequence: lane.and_then(|lane| lane.sequences.get(&key)).copied().unwrap_or(0),
            is_first_attempt: false,
            collection_id: key.collection,
        }
    }

    /// Sets whether a write with an unknown outcome is in flight.
    pub(crate) fn set_in_flight(&mut self, in_flight: bool) {
        self.in_flight = in_flight;
    }

    /// Counts records that were applied.
    pub(crate) fn advance_by(&mut self, key: PartitionKey, records: u32) {
        if let Some(lane) = &mut self.lane {
            let sequence = lane.sequences.entry(key).or_insert(0);
            *sequence = sequence_after(*sequence, records);
        }
    }

    /// Continues under a new producer id: the cluster has forgotten this one.
    pub(crate) fn renew(&mut self) -> Result<(), ClientError> {
        self.lane = Some(self.lanes.new_lane()?);
        Ok(())
    }
}

impl Drop for LaneGuard {
    fn drop(&mut self) {
        if self.in_flight {
            return;
        }
        if let Some(lane) = self.lane.take() {
            self.lanes.free.lock().unwrap_or_else(PoisonError::into_inner).push(lane);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: PartitionKey = PartitionKey { collection: 1, partition: 0 };

    #[test]
    fn sequences_wrap_at_two_to_the_31() {
        assert_eq!(sequence_after(SEQUENCE_MASK, 1), 0);
        assert_eq!(sequence_after(SEQUENCE_MASK - 1, 5), 3);
        assert_eq!(sequence_after(7, 0), 7);
    }

    #[tokio::test]
    async fn a_settled_lane_is_used_again_and_counts_on() {
        let lanes = Lanes::new();
        let mut first = lanes.take().await.unwrap();
        let producer = first.producer(KEY);
        first.advance_by(KEY, 1);
        drop(first);
        let second = lanes.take().await.unwrap();
        assert_eq!(second.producer(KEY), Producer { sequence: 1, ..producer });
    }

    #[tokio::test]
    async fn a_lane_dropped_with_a_write_in_flight_is_retired() {
        let lanes = Lanes::new();
        let mut first = lanes.take().await.unwrap();
        let id = first.producer(KEY).id;
        first.set_in_flight(true);
        drop(first);
        assert_ne!(lanes.take().await.unwrap().producer(KEY).id, id);
        assert_eq!(lanes.permits.available_permits(), EXCHANGE_LANES_MAX);
    }

    #[tokio::test]
    async fn pinned_lanes_never_reuse_an_id_and_write_to_one_collection() {
        let lanes = Lanes::new();
        lanes.pin(0x100..0x200, KEY.collection);
        for id in 0x100..0x200 {
            let mut lane = lanes.take().await.unwrap();
            assert_eq!(lane.producer(KEY).id, id);
            lane.set_in_flight(true);
        }
        assert!(lanes.take().await.is_err());
        assert!(lanes.check_pin(KEY).is_ok());
        assert!(lanes.check_pin(PartitionKey { collection: 2, ..KEY }).is_err());
    }

    #[test]
    fn family_never_repeats_an_id_and_is_replaced_when_it_is_used_up() {
        let lanes = Lanes::new();
        lanes.use_family();
        let ids: std::collections::BTreeSet<u64> =
            (0..u16::MAX).map(|_| lanes.draw_id().unwrap()).collect();
        let family = ids.first().unwrap() >> 16;
        assert!(ids.len() == usize::from(u16::MAX) && ids.iter().all(|id| id >> 16 == family));
        let next = lanes.draw_id().unwrap();
        assert!(next >> 16 != family && next >> 56 == u64::from(FAMILY_MARK));
    }

    #[tokio::test(start_paused = true)]
    async fn the_lane_after_the_last_waits_for_one_to_come_back() {
        let lanes = Lanes::new();
        let mut held = Vec::new();
        for _ in 0..EXCHANGE_LANES_MAX {
            held.push(lanes.take().await.unwrap());
        }
        let mut waiting = Box::pin(lanes.take());
        let soon = std::time::Duration::from_millis(1);
        assert!(tokio::time::timeout(soon, &mut waiting).await.is_err());
        held.pop();
        waiting.await.unwrap();
    }

    #[test]
    fn single_producer_has_a_positive_id_without_the_mark_of_a_family() {
        for highest in 0..=u8::MAX {
            let id = producer_id_of(u64::from_be_bytes([highest, 1, 2, 3, 4, 5, 6, 7]));
            assert!(id <= PRODUCER_MASK && id >> 56 != u64::from(FAMILY_MARK), "{id:x}");
        }
    }
}
