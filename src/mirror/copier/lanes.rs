//! Copies the records during a round.
//!
//! The partitions of one broker form a *lane*. A lane fetches their next batches while it appends the previous ones, so each
//! partition has one append in flight, and the memory does not depend on the number of partitions.

use std::{
    cell::Cell,
    collections::{BTreeMap, VecDeque},
    rc::Rc,
    time::Duration,
};

use futures_util::{
    StreamExt as _,
    future::{join, join_all},
    stream,
};
use prkdb_client::wire;
use prkdb_documents::failure::Failure;
use prkdb_storage::bug::bug;
use prkdb_types::{ErrorCode, batch::mirrored};
use tokio::time::{Instant, sleep_until};

use super::{
    Connections,
    fetch_sizes::FetchSizes,
    state::{Clock, Compaction, Copy, Partition, Trouble},
};
use crate::{
    Observer, REQUESTS_AT_ONCE, Result, Source, Target,
    errors::{Severity, broken, invalid_response, outdated, severity, unstorable},
    source::{FetchLimits, Fetched, Piece, Place, Topic},
    target::MirrorId,
};

/// The longest wait of a fetch for new records.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// Counts what the process has appended.
#[derive(Debug, Default)]
pub(super) struct Progress {
    records: Cell<u64>,
    /// The offsets of the first copy that were appended, and all of them.
    first_copy: Cell<Option<(u64, u64)>>,
}

impl Progress {
    pub(super) fn records(&self) -> u64 {
        self.records.get()
    }

    pub(super) fn has_begun(&self) -> bool {
        self.first_copy.get().is_some()
    }

    fn add_offsets(&self, offsets: u64, observer: &dyn Observer) {
        let Some((copied, total)) = self.first_copy.get().filter(|(copied, total)| copied < total)
        else {
            return;
        };
        let copied = copied.saturating_add(offsets).min(total);
        self.first_copy.set(Some((copied, total)));
        observer.progress(copied, total);
    }
}

/// What the lanes of one round share.
pub(super) struct Round<'a> {
    pub(super) source: &'a dyn Source,
    pub(super) target: &'a dyn Target,
    pub(super) observer: &'a dyn Observer,
    pub(super) clock: Clock,
    pub(super) connections: Connections,
    pub(super) progress: &'a Progress,
    pub(super) sizes: &'a FetchSizes,
    /// An error brings it forward.
    pub(super) ends_at: Cell<Instant>,
    /// The lanes continue after `ends_at` while the groups are being copied.
    pub(super) is_extended: Cell<bool>,
    /// A partition is read only up to its goal.
    pub(super) stops_at_goals: bool,
}

/// What the partitions of one collection share during a round.
struct Shared {
    id: MirrorId,
    is_keyed: bool,
    compactions: Vec<Compaction>,
    synced_ms: i64,
    /// The pause after an error.
    pause: Duration,
    failure: Cell<Option<Failure>>,
    is_stopped: Cell<bool>,
    /// A cluster has not served one of its requests.
    is_unavailable: Cell<bool>,
    has_advanced: Cell<bool>,
}

/// A partition in its lane.
struct Cursor<'c> {
    place: Place,
    shared: Rc<Shared>,
    partition: &'c mut Partition,
    /// The offset of the next fetch. It is beyond the partition's end while an append is in flight.
    next: u64,
    /// The next append.
    fetched: Option<wire::MirrorAppend>,
}

impl Shared {
    fn of(copy: &Copy) -> Option<Self> {
        let collection = copy.collection().filter(|_| copy.is_ready && copy.is_compared)?;
        Some(Self {
            id: copy.stored.as_ref()?.id.clone(),
            is_keyed: collection.settings?.key_index() == wire::KeyIndex::On,
            compactions: copy.compactions(),
            synced_ms: copy.synced.as_ref()?.at_ms,
            pause: Trouble::next_pause(copy.trouble.as_ref()),
            failure: Cell::new(None),
            is_stopped: Cell::new(false),
            is_unavailable: Cell::new(false),
            has_advanced: Cell::new(false),
        })
    }
}

impl Round<'_> {
    /// Copies the ready collections until the round ends, and then notes their errors.
    pub(super) async fn copy(&self, copies: &mut BTreeMap<String, Copy>) {
        let mut ready: Vec<_> = copies
            .values_mut()
            .filter_map(|copy| Some((Rc::new(Shared::of(copy)?), copy)))
            .collect();
        let mut lanes = BTreeMap::<i32, VecDeque<Cursor<'_>>>::new();
        for (shared, copy) in &mut ready {
            let places = copy.topic.iter().flat_map(Topic::places);
            for (place, partition) in places.zip(&mut copy.partitions) {
                let cursor = self.open(place, shared, partition);
                lanes.entry(cursor.place.leader().broker).or_default().push_back(cursor);
            }
        }
        if !self.progress.has_begun() && !lanes.is_empty() {
            let missing = |cursor: &Cursor<'_>| {
                cursor.partition.source.stable_end.saturating_sub(cursor.next)
            };
            self.progress
                .first_copy
                .set(Some((0, lanes.values().flatten().map(missing).fold(0, u64::saturating_add))));
        }
        let count = lanes.len();
        join_all(lanes.into_iter().map(|(broker, cursors)| self.run_lane(broker, cursors, count)))
            .await;
        for (shared, copy) in ready {
            let failure = shared.failure.take();
            if failure.is_none() || shared.has_advanced.get() {
                copy.trouble = None;
            }
            if let Some(failure) = failure {
                copy.fail(failure);
            }
        }
        if !self.stops_at_goals {
            sleep_until(self.ends_at.get()).await;
        }
    }

    /// Returns the cursor of a partition. Its first append follows the source's log start, if that has moved.
    fn open<'c>(
        &self,
        place: Place,
        shared: &Rc<Shared>,
        partition: &'c mut Partition,
    ) -> Cursor<'c> {
        let (from, end, log_start) = (partition.end, partition.next(), partition.source.log_start);
        if from == partition.log_start {
            // Without records, the partition cannot miss a deletion.
            partition.caught_up = Some((self.clock.now_ms(), from));
        }
        let trim = wire::MirrorAppend {
            partition: place.number,
            from,
            end,
            log_start,
            ..Default::default()
        };
        let fetched = (log_start > partition.log_start).then_some(trim);
        Cursor { place, shared: Rc::clone(shared), partition, next: end, fetched }
    }

    async fn run_lane(&self, broker: i32, mut cursors: VecDeque<Cursor<'_>>, lanes: usize) {
        // Every round fetches at least once, even if its start was slow.
        let mut is_over = false;
        loop {
            cursors.retain(|cursor| !cursor.shared.is_stopped.get());
            let is_read = |cursor: &Cursor<'_>| {
                !is_over && (!self.stops_at_goals || Some(cursor.next) < cursor.partition.goal)
            };
            cursors.retain(|cursor| is_read(cursor) || cursor.fetched.is_some());
            if cursors.is_empty() {
                return;
            }
            let read: Vec<_> = cursors
                .iter()
                .filter(|it| is_read(it))
                .map(|it| (it.place.clone(), it.next))
                .collect();
            let is_asked: Vec<bool> = cursors.iter().map(is_read).collect();
            let left = self.ends_at.get().saturating_duration_since(Instant::now());
            let limits = FetchLimits {
                bytes: self.sizes.next(broker, lanes),
                wait: if self.is_extended.get() { WAIT_MAX } else { left.min(WAIT_MAX) },
            };
            let asked_ms = self.clock.now_ms();
            let fetching = async {
                if read.is_empty() {
                    return Vec::new();
                }
                self.connections.check(self.source, self.source.fetch(&read, limits).await)
            };
            let (fetched, ()) = join(fetching, self.append(&mut cursors)).await;
            let asked = cursors
                .iter_mut()
                .zip(is_asked)
                .filter_map(|(cursor, is_asked)| is_asked.then_some(cursor));
            for (cursor, fetched) in asked.zip(fetched) {
                if let Err(failure) =
                    fetched.and_then(|fetched| cursor.take(fetched, asked_ms, self.clock.now_ms()))
                {
                    self.stop(&cursor.shared, failure);
                }
            }
            if cursors.iter().any(|cursor| cursor.shared.is_unavailable.get()) {
                self.sizes.note_timeout(broker);
            }
            // The source serves the first partitions first, so those that have got records go last.
            cursors.make_contiguous().sort_by_key(|cursor| cursor.fetched.is_some());
            is_over = Instant::now() >= self.ends_at.get() && !self.is_extended.get();
        }
    }

    /// Stops a collection for the rest of the round. A permanent error takes precedence over the first one.
    fn stop(&self, shared: &Shared, failure: Failure) {
        shared.is_unavailable.update(|was| was || severity(&failure) == Severity::Transient);
        let first = shared.failure.take().filter(|_| severity(&failure) != Severity::Permanent);
        shared.failure.set(first.or(Some(failure)));
        shared.is_stopped.set(true);
        self.ends_at.set(self.ends_at.get().min(Instant::now() + shared.pause));
    }

    async fn append(&self, cursors: &mut VecDeque<Cursor<'_>>) {
        let mut by_mirror = BTreeMap::<u32, Vec<&mut Cursor<'_>>>::new();
        for cursor in cursors.iter_mut().filter(|cursor| cursor.fetched.is_some()) {
            by_mirror.entry(cursor.shared.id.id).or_default().push(cursor);
        }
        let append = async |cursors: Vec<&mut Cursor<'_>>| {
            let Some(shared) = cursors.first().map(|cursor| Rc::clone(&cursor.shared)) else {
                return;
            };
            if let Err(failure) = self.append_to(&shared, cursors).await {
                self.stop(&shared, failure);
            }
        };
        stream::iter(by_mirror.into_values()).for_each_concurrent(REQUESTS_AT_ONCE, append).await;
    }

    async fn append_to(&self, shared: &Shared, mut cursors: Vec<&mut Cursor<'_>>) -> Result<()> {
        let (mut appends, mut counts) = (Vec::new(), Vec::new());
        for cursor in &mut cursors {
            let mut append = cursor.fetched.take().unwrap_or_default();
            if shared.is_keyed
                && let Some(expiries) = self.source.expiries(&cursor.place, &append.batches).await?
            {
                (append.keys_expire, append.expiries) = (true, expiries);
            }
            let headers = append.batches.iter().filter_map(|batch| mirrored::peek(batch).ok());
            let records: u64 = headers.map(|(header, _)| u64::from(header.record_count())).sum();
            counts.push((records, append.log_start));
            appends.push(append);
        }
        let ends = self.target.append(&shared.id, appends).await;
        for ((cursor, end), (records, log_start)) in cursors.into_iter().zip(ends).zip(counts) {
            let advanced = end.and_then(|end| {
                self.advance(cursor, &end, records, log_start);
                cursor.check_no_key_is_purged(&end, log_start)
            });
            if let Err(failure) = advanced {
                self.stop(shared, failure);
            }
        }
        Ok(())
    }

    fn advance(
        &self,
        cursor: &mut Cursor<'_>,
        now: &wire::MirrorEnd,
        records: u64,
        log_start: u64,
    ) {
        let from = std::mem::replace(&mut cursor.partition.end, now.end);
        cursor.partition.log_start = now.log_start;
        if now.end > from {
            cursor.shared.has_advanced.set(true);
        }
        if from > 0 && log_start > from {
            self.observer.warning(&format!(
                "{}/{}: the source has removed records before they were copied; the mirror ended at offset {from}, and continues at {log_start}",
                cursor.shared.id.name, cursor.place.number
            ));
        }
        self.progress.records.set(self.progress.records.get() + records);
        self.progress.add_offsets(now.end.saturating_sub(from.max(log_start)), self.observer);
    }
}

impl Cursor<'_> {
    /// Turns the response to a fetch into the next append. `asked_ms` is the time of the request.
    fn take(&mut self, fetched: Fetched, asked_ms: i64, now_ms: i64) -> Result<()> {
        let (number, from) = (self.place.number, self.next);
        let piece = match fetched {
            Fetched::Piece(piece) => piece,
            Fetched::Unread => return Ok(()),
            Fetched::OutOfRange => {
                return Err(outdated(format!(
                    "partition {number} of the source does not have offset {from}"
                )));
            }
        };
        self.check_no_deletion_is_lost(&piece, now_ms)?;
        let Piece { mut batches, end, log_start, stable_end, .. } = piece;
        if end == stable_end {
            self.partition.caught_up = Some((asked_ms, end));
        }
        if end <= from {
            return Ok(());
        }
        if let Some(first) = batches.first_mut()
            && let (_, offsets) = mirrored::peek(first).map_err(invalid_response)?
            && offsets.start < from
        {
            let rest =
                mirrored::readable(first).and_then(|batch| mirrored::starting_at(&batch, from));
            let unreadable = |error| {
                let message =
                    format!("partition {number}: the batch before offset {}: {error}", offsets.end);
                unstorable(Failure::of(ErrorCode::BatchInvalid, message))
            };
            match rest.map_err(unreadable)? {
                Some(rest) => *first = rest.to_bytes(),
                None => drop(batches.remove(0)),
            }
        }
        let log_start = log_start.min(from);
        self.fetched = Some(wire::MirrorAppend {
            partition: number,
            from,
            batches,
            end,
            log_start,
            ..Default::default()
        });
        self.next = end;
        Ok(())
    }

    /// Refuses a hole in which the source may have removed the tombstone of a key that the target has.
    fn check_no_deletion_is_lost(&self, piece: &Piece, now_ms: i64) -> Result<()> {
        if !piece.is_thinned || self.next == self.partition.log_start {
            return Ok(());
        }
        let caught_up = self.partition.caught_up.filter(|(_, end)| *end <= self.next);
        let synced_ms = caught_up.map_or(i64::MIN, |(at_ms, _)| at_ms).max(self.shared.synced_ms);
        for &Compaction { tombstone_retention_ms, until_ms } in &self.shared.compactions {
            let age_ms = u64::try_from(now_ms.min(until_ms).saturating_sub(synced_ms)).unwrap_or(0);
            if age_ms > tombstone_retention_ms {
                return Err(broken(format!(
                    "deletions may be lost: the source has compacted partition {} after offset {}, and the mirror was behind \
                     for {} s while the source kept tombstones for only {} s",
                    self.place.number,
                    self.next,
                    age_ms.div_ceil(1000),
                    tombstone_retention_ms / 1000
                )));
            }
        }
        Ok(())
    }

    /// Refuses a key before the log start of an append, if the copy has every record that could have deleted that key.
    fn check_no_key_is_purged(&self, now: &wire::MirrorEnd, log_start: u64) -> Result<()> {
        let source = self.partition.source;
        let is_complete = log_start <= source.log_start && source.end <= now.end;
        if !now.is_held_by_key || !is_complete || bug!(MirrorKeepsPurgedKeys) {
            return Ok(());
        }
        Err(broken(format!(
            "deletions may be lost: the source has removed the records before offset {log_start} of partition {} without \
             tombstones, and the mirror still has their keys",
            self.place.number
        )))
    }
}
