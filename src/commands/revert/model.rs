//! Runs the real plan and execution on a log in memory, with random histories, concurrent clients, kills and two reverts at once.
//!
//! The log remembers removed records, so the test knows the value that each key would have without the selected records.

mod disturbances;
mod holes;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    ops::ControlFlow,
};

use prkdb_client::{Change, Condition, ErrorCode, Ttl, wire};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_testkit::Rng;
use prkdb_types::headers::Operation;

use super::{
    execution::{Execution, Written},
    history::Allowances,
    plan::{Plan, Selection},
    review::Review,
    store::Store,
};
use crate::support::{
    conditional::{Target, send_singly},
    log::{Bounds, Entry, Span, State},
    writer::Writer,
};

const KEYS: usize = 6;
/// The keys from this one on belong to partition 1.
const SPLIT_KEY: u8 = 3;
const VALUES: [Option<u8>; 6] = [None, Some(1), Some(2), Some(3), Some(4), Some(5)];
/// The producer IDs of the wrong records: two writers with one lane each, or one writer with three lanes.
const WRONG: [&[i64]; 2] = [&[1, 2], &[FAMILY, FAMILY + 1, FAMILY + 2]];
const FAMILY: i64 = (prkdb_client::FAMILY_MARK as i64) << 56;
/// The timestamps of all wrong records, and of no others. They are in the future, so they say nothing about a record's age.
const WRONG_MS: i64 = 1_000_000;

#[derive(Clone, Debug, Default)]
struct Record {
    partition: u32,
    offset: u64,
    key: [u8; 1],
    value: Option<[u8; 1]>,
    writer: Option<Writer>,
    lane: i64,
    is_first: bool,
    appended_ms: i64,
    operation: Option<Operation>,
    ttl: Option<Ttl>,
    has_header: bool,
    /// It is selected, or is the expiry of a selected record.
    is_wrong: bool,
    /// It only writes a wrong value again, as `persist` does.
    is_renewal: bool,
    /// Its value has expired, but the tombstone may not be written yet.
    has_expired: bool,
    is_removed: bool,
    /// The retention has removed it, and would also have done so without the wrong records.
    has_aged_out: bool,
}

impl Record {
    fn is_revert(&self) -> bool {
        self.writer.is_some_and(Writer::is_revert)
    }
}

/// What removes records regularly.
#[derive(Clone, Copy, Debug, Default)]
struct Settings {
    /// 0 without a retention.
    retention_ms: u64,
    is_compacted: bool,
    lag_ms: u64,
    /// The lag was 0 until just before the revert.
    is_lag_raised: bool,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        let is_compacted = rng.below(5) < 2;
        Self {
            retention_ms: if rng.below(if is_compacted { 6 } else { 3 }) < 2 {
                rng.pick(&[4, 8, 16])
            } else {
                0
            },
            is_compacted,
            lag_ms: if is_compacted { rng.pick(&[0, 8, 24, 40]) } else { 0 },
            is_lag_raised: rng.below(6) == 0,
        }
    }
}

#[derive(Debug, Default)]
struct Log {
    settings: Settings,
    now_ms: i64,
    wrong_lanes: &'static [i64],
    records: Vec<Record>,
    bounds: Vec<Bounds>,
    /// The offset at which partition 1 was split from partition 0.
    split: Option<u64>,
    next_client: u64,
}

impl Log {
    fn of_key(&self, key: u8) -> impl DoubleEndedIterator<Item = &Record> {
        self.records.iter().filter(move |it| it.key == [key])
    }

    fn live(&self, key: u8) -> Option<&Record> {
        self.of_key(key).next_back().filter(|it| it.value.is_some() && !it.has_expired)
    }

    fn append(&mut self, mut record: Record) {
        record.partition = u32::from(self.bounds.len() > 1 && record.key[0] >= SPLIT_KEY);
        let is_same = |it: &Record| {
            (it.writer, it.lane, it.partition) == (record.writer, record.lane, record.partition)
        };
        record.is_first = !self.records.iter().any(is_same);
        let bounds = &mut self.bounds[record.partition as usize];
        (record.offset, record.appended_ms) = (bounds.end, self.now_ms);
        bounds.end += 1;
        self.records.push(record);
    }

    fn write_by_client(&mut self, rng: &mut Rng, record: &Record) {
        self.next_client += 1;
        let writer = (rng.below(4) > 0).then_some(Writer::of(100 + self.next_client));
        if record.value.is_some() || self.live(record.key[0]).is_some() {
            self.append(Record { writer, ..record.clone() });
        }
    }

    fn write_tombstones(&mut self) {
        for key in (0..).take(KEYS) {
            let expired =
                self.of_key(key).next_back().filter(|it| it.has_expired).map(|it| it.is_wrong);
            if let Some(is_wrong) = expired {
                self.append(Record {
                    key: [key],
                    operation: Some(Operation::Expired),
                    is_wrong,
                    ..Record::default()
                });
            }
        }
    }

    fn expire(&mut self, key: u8, may_expire: impl Fn(&Record) -> bool) {
        let newest = self.records.iter_mut().rfind(|it| it.key == [key]);
        if let Some(record) = newest
            .filter(|it| matches!(it.ttl, Some(Ttl::Ms(_))) && it.value.is_some() && may_expire(it))
        {
            record.has_expired = true;
        }
    }

    fn of_partition(&self, partition: usize) -> impl DoubleEndedIterator<Item = &Record> {
        self.records.iter().filter(move |it| it.partition as usize == partition)
    }

    fn truncate(&mut self, rng: &mut Rng) {
        // A truncation of a child also removes records of its parent, which only adds holes there.
        let partition = if self.split.is_some() { 0 } else { rng.below(self.bounds.len()) };
        let bounds = self.bounds[partition];
        let start = bounds.end.min(bounds.start + 1 + rng.below(3) as u64);
        // Under a retention, the log cannot tell the two apart, and the truncation would have removed the values anyway.
        self.trim(partition, start, if self.settings.retention_ms > 0 { start } else { 0 });
    }

    /// Removes the records that are older than the retention, except for the newest record of each partition.
    fn retain(&mut self) {
        let oldest_ms = self.now_ms - self.settings.retention_ms.cast_signed();
        for partition in
            (0..self.bounds.len()).filter(|_| oldest_ms < self.now_ms).collect::<Vec<_>>()
        {
            let Some(newest) = self.of_partition(partition).next_back() else { continue };
            let young = self.of_partition(partition).find(|it| it.appended_ms >= oldest_ms);
            let start = young.unwrap_or(newest).offset;
            // Without the wrong records, the record before them would be the newest one, unless a client has written since.
            let first_wrong =
                self.of_partition(partition).find(|it| it.is_wrong).map(|it| it.offset);
            let is_followed = |first| {
                self.of_partition(partition)
                    .any(|it| it.offset > first && !it.is_wrong && it.operation.is_none())
            };
            let spared = first_wrong.filter(|first| *first >= start && !is_followed(*first));
            self.trim(
                partition,
                start,
                spared.map_or(start, |first| start.min(first.saturating_sub(1))),
            );
        }
    }

    /// Removes the records before `start`, and deletes the keys whose value was among them.
    fn trim(&mut self, partition: usize, start: u64, aged_out_before: u64) {
        self.bounds[partition].start = start.max(self.bounds[partition].start);
        for record in self.records.iter_mut().filter(|it| it.partition as usize == partition) {
            record.is_removed |= record.offset < start;
            record.has_aged_out |= record.offset < aged_out_before;
        }
        for key in (0..).take(KEYS) {
            if self.live(key).is_some_and(|it| it.is_removed) {
                self.append(Record {
                    key: [key],
                    operation: Some(Operation::Trimmed),
                    ..Record::default()
                });
            }
        }
    }

    /// Removes some records of a key that a record older than the lag has replaced. A collection that is not compacted may have
    /// been compacted earlier.
    fn compact(&mut self, rng: &mut Rng, key: u8, lag_ms: u64) {
        let oldest_ms = self.now_ms - lag_ms.cast_signed();
        let old =
            self.records.iter_mut().filter(|it| it.key == [key] && it.appended_ms <= oldest_ms);
        old.rev().skip(1).for_each(|record| record.is_removed |= rng.below(2) == 0);
    }

    /// Draws an event before the reverts.
    fn step(&mut self, rng: &mut Rng, may_be_wrong: bool) {
        let key = draw_key(rng);
        let record = Record {
            key: [key],
            value: rng.pick(&VALUES).map(|it| [it]),
            ttl: rng.pick(&[None, None, None, None, Some(Ttl::Never), Some(Ttl::Ms(1))]),
            has_header: rng.below(12) == 0,
            ..Record::default()
        };
        self.now_ms += rng.pick(&[0, 1, 1, 1, 1, 1, 1, 9]);
        let Settings { is_compacted, lag_ms, is_lag_raised, .. } = self.settings;
        if rng.below(3) == 0 {
            self.retain();
        }
        if rng.below(if is_compacted { 2 } else { 30 }) == 0 {
            let other = draw_key(rng);
            self.compact(rng, other, if is_lag_raised { 0 } else { lag_ms });
        }
        match rng.below(60) {
            0 => self.truncate(rng),
            3 if self.bounds.len() == 1 && self.bounds[0].end > 0 => {
                let end = self.bounds[0].end;
                self.split = Some(end);
                self.bounds.push(Bounds { start: end, end, held: 0 });
            }
            4..8 => self.expire(key, |_| true),
            8..11 => self.write_tombstones(),
            11 => {
                // The renewal of a right value is a right record, which outlasts its original under a retention.
                let live = self.live(key).map(|it| (it.value, it.is_wrong || it.is_renewal));
                if let Some((value, is_renewal)) = live {
                    self.append(Record { key: [key], value, is_renewal, ..Record::default() });
                }
            }
            12..44 if may_be_wrong => {
                let lane = rng.pick(self.wrong_lanes);
                self.append(Record {
                    writer: Some(Writer::of(lane.cast_unsigned())),
                    lane,
                    is_wrong: true,
                    ..record
                });
            }
            _ => self.write_by_client(rng, &record),
        }
    }

    /// Returns the value of a key in a replay without the wrong records and the reverts.
    fn right_value(&self, key: u8) -> Option<[u8; 1]> {
        // The `trimmed` tombstone of a value that has not aged out is a consequence of the wrong records.
        let is_trimmed = |it: &Record| {
            it.operation == Some(Operation::Trimmed) && self.settings.retention_ms > 0
        };
        let mut right = self
            .of_key(key)
            .filter(|it| !it.is_wrong && !it.is_revert() && !it.is_renewal && !is_trimmed(it));
        right.next_back().filter(|it| !it.has_aged_out).and_then(|it| it.value)
    }

    /// Returns whether nothing in the log shows that this removed wrong record has existed, while a retention or a lag lets the
    /// plan accept its hole.
    fn is_traceless(&self, lost: &Record, selection: &Selection) -> bool {
        let mut left =
            self.of_partition(lost.partition as usize).filter(|it| !it.is_removed).peekable();
        let is_trimmed = lost.offset < self.bounds[lost.partition as usize].start;
        let is_accepted = if self.settings.is_compacted {
            let is_young =
                |it: &Record| self.now_ms - it.appended_ms < self.settings.lag_ms.cast_signed();
            let mut wrong = self
                .records
                .iter()
                .filter(|it| it.is_wrong && !it.is_removed && it.operation.is_none());
            !is_trimmed && !self.settings.is_lag_raised && wrong.all(is_young)
        } else {
            let begins_wrong = left.peek().is_some_and(|it| it.is_wrong && it.operation.is_none());
            is_trimmed && self.settings.retention_ms > 0 && !begins_wrong
        };
        let first_of_lane = left.find(|it| it.is_wrong && it.lane == lost.lane);
        is_accepted && (selection.between.is_some() || first_of_lane.is_none_or(|it| it.is_first))
    }
}

fn draw_key(rng: &mut Rng) -> u8 {
    u8::try_from(rng.below(KEYS)).unwrap()
}

struct World {
    log: RefCell<Log>,
    rng: RefCell<Rng>,
    /// Clients write and records disappear between the requests of a revert.
    is_busy: Cell<bool>,
}

/// The connection of one revert.
struct Connection<'a> {
    world: &'a World,
    writer: Writer,
    /// The number of requests until the revert is killed.
    requests_left: Cell<usize>,
}

impl Connection<'_> {
    async fn revert(&self, selection: &Selection, allowances: Allowances) -> Ending {
        revert(self, self.writer, selection, allowances, &Written::default()).await
    }

    async fn request(&self) -> Result {
        tokio::task::yield_now().await;
        let left = self.requests_left.get().checked_sub(1);
        self.requests_left.set(left.ok_or_else(|| Failure::of(ErrorCode::Unreachable, "killed"))?);
        let (log, rng) = (&mut *self.world.log.borrow_mut(), &mut *self.world.rng.borrow_mut());
        let key = draw_key(rng);
        let put = put(key, 9);
        let delete = Record { value: None, ..put };
        match rng.below(150) {
            _ if !self.world.is_busy.get() => {}
            0..3 => log.write_by_client(rng, &put),
            3 | 4 => log.write_by_client(rng, &delete),
            5..9 => [put, delete].iter().for_each(|it| log.write_by_client(rng, it)),
            9..13 => log.expire(key, |it| it.is_wrong),
            13 if rng.below(4) == 0 => log.compact(rng, key, log.settings.lag_ms),
            _ => {}
        }
        Ok(())
    }
}

impl Connection<'_> {
    async fn write(&self, change: &Change) -> Result<bool> {
        self.request().await?;
        let mut log = self.world.log.borrow_mut();
        let key = change.key[0];
        let current = log.live(key).map_or(Condition::Absent, |it| Condition::Version(it.offset));
        let holds = change.condition.is_none_or(|it| it == current);
        if holds {
            let value = change.value.as_ref().map(|it| [it[0]]);
            log.append(Record {
                key: [key],
                value,
                writer: Some(self.writer),
                ttl: change.ttl,
                ..Record::default()
            });
        }
        Ok(holds)
    }
}

impl Target for Connection<'_> {
    async fn state(&self) -> Result<State> {
        self.request().await?;
        let log = self.world.log.borrow();
        let mut state = State { bounds: log.bounds.clone(), ..State::default() };
        let Settings { retention_ms, is_compacted, lag_ms, is_lag_raised } = log.settings;
        let settings = state
            .collection
            .settings
            .insert(wire::CollectionSettings { retention_ms, ..Default::default() });
        if is_compacted {
            settings.set_cleanup(wire::Cleanup::Compact);
        }
        state.collection.compaction =
            Some(wire::Compaction { lag_ms: Some(lag_ms), ..Default::default() });
        state.collection.version = 1 + u64::from(is_lag_raised) + u64::from(log.split.is_some());
        if let Some(first_offset) = log.split {
            let child = wire::PartitionRange {
                from: vec![SPLIT_KEY].into(),
                parent: Some(0),
                first_offset,
                ..Default::default()
            };
            state.collection.ranges = vec![wire::PartitionRange::default(), child];
        }
        Ok(state)
    }

    async fn send(
        &self,
        changes: &[Change],
        requests: usize,
        answered: impl FnMut(usize, Result<bool>) -> ControlFlow<()>,
    ) {
        send_singly(changes, requests, async |change: &Change| self.write(change).await, answered)
            .await;
    }

    async fn pause(&self, earlier: u32) -> bool {
        self.world.log.borrow_mut().write_tombstones();
        earlier < 3
    }
}

impl Store for Connection<'_> {
    type Reader = VecDeque<usize>;

    async fn open(&self, spans: &[Span], _: Option<&'static str>) -> Result<Self::Reader> {
        let log = self.world.log.borrow();
        let is_wanted = |it: &Record| {
            spans.iter().any(|(partition, offsets)| {
                *partition == it.partition && offsets.contains(&it.offset)
            })
        };
        Ok((0..log.records.len()).filter(|at| is_wanted(&log.records[*at])).collect())
    }

    async fn next(
        &self,
        reader: &mut Self::Reader,
        mut visit: impl FnMut(&Entry<'_>) -> Result,
    ) -> Result<bool> {
        self.request().await?;
        let log = self.world.log.borrow();
        let batch: Vec<_> =
            reader.drain(..reader.len().min(8)).map(|at| &log.records[at]).collect();
        for record in batch.iter().filter(|it| !it.is_removed) {
            visit(&Entry {
                partition: record.partition,
                offset: record.offset,
                timestamp_ms: if record.is_wrong { WRONG_MS } else { WRONG_MS + 1 },
                key: &record.key,
                value: record.value.as_ref().map(<[u8; 1]>::as_slice),
                writer: record.writer,
                lane: record.lane,
                is_first_of_producer: record.is_first,
                operation: record.operation,
                ttl: record.ttl,
                headers: Vec::from_iter(record.has_header.then_some(("name", None))),
            })?;
        }
        Ok(!batch.is_empty())
    }

    async fn scan_lasting(&self, _: &[u8], mut visit: impl FnMut(&[u8], u64)) -> Result {
        self.request().await?;
        let log = self.world.log.borrow();
        let live = (0..).take(KEYS).filter_map(|key| log.live(key));
        live.filter(|it| !matches!(it.ttl, Some(Ttl::Ms(_))))
            .for_each(|it| visit(&it.key, it.offset));
        Ok(())
    }

    async fn greatest_age_ms(&self, records: &[(u32, u64)]) -> Result<Option<u64>> {
        self.request().await?;
        let log = self.world.log.borrow();
        let asked = log.records.iter().filter(|it| records.contains(&(it.partition, it.offset)));
        let age_ms = asked.map(|it| log.now_ms.abs_diff(it.appended_ms)).max();
        // A node does not know the ages from before its start. It does not restart between the last runs.
        let has_restarted = self.world.is_busy.get() && self.world.rng.borrow_mut().below(10) == 0;
        Ok(age_ms.filter(|_| !has_restarted))
    }

    fn now_ms(&self) -> i64 {
        self.world.log.borrow().now_ms
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ending {
    Complete,
    Partial,
    Refused,
    Killed,
}

/// Runs a revert as the command does.
async fn revert(
    store: &impl Store,
    writer: Writer,
    selection: &Selection,
    allowances: Allowances,
    written: &Written,
) -> Ending {
    let run = async {
        let mut plan = Plan::make(store, selection.clone(), allowances).await?;
        let mut review = Review::of(store, &mut plan, |_, _| Ok(())).await?;
        if plan.is_partial(&plan.counts()) && !allowances.partial {
            return Ok(Ending::Refused);
        }
        if plan.counts().writes() > 0 {
            Execution {
                store,
                plan: &mut plan,
                writer,
                kept: &mut review.kept,
                written,
                announce: &|| (),
            }
            .run()
            .await?;
        }
        Ok(if plan.is_partial(&plan.counts()) { Ending::Partial } else { Ending::Complete })
    };
    run.await.unwrap_or_else(|stop| match stop {
        Stop::Failed(failure) if failure.message() == "killed" => Ending::Killed,
        _ => Ending::Refused,
    })
}

type Verdict<T = ()> = std::result::Result<T, String>;

/// Checks that no revert has replaced an unselected record. Returns whether a kill has left a put that undoes a deletion.
fn check_writes(log: &Log, key: u8, endings: &BTreeMap<Writer, Ending>) -> Verdict<bool> {
    let records: Vec<_> = log.of_key(key).collect();
    let mut is_revived = false;
    for (at, pair) in records.windows(2).enumerate().filter(|(_, pair)| pair[1].is_revert()) {
        let (replaced, own) = (pair[0], pair[1]);
        let ending = endings[&own.writer.unwrap()];
        let is_correction = replaced.writer == own.writer && own.value.is_none();
        let is_last = at + 2 == records.len();
        let is_revival = !replaced.is_wrong && replaced.value.is_none();
        is_revived = is_revival && is_last;
        let is_allowed = replaced.is_wrong
            || is_correction
            || is_revival && (!is_last || ending == Ending::Killed);
        if ending == Ending::Refused || !is_allowed {
            return Err(format!(
                "{own:?} has replaced {replaced:?}, and its revert was {ending:?}"
            ));
        }
    }
    Ok(is_revived)
}

/// Selects the wrong records, by their time or by their writers.
fn draw_selection(log: &Log, rng: &mut Rng) -> Selection {
    if rng.below(4) == 0 {
        Selection { between: Some(WRONG_MS..WRONG_MS + 1), ..Selection::default() }
    } else {
        let writers =
            log.records.iter().filter(|it| it.is_wrong).filter_map(|it| it.writer).collect();
        Selection {
            writers,
            between: (!log.records.iter().any(|it| it.is_wrong)).then_some(WRONG_MS..WRONG_MS + 1),
            ..Selection::default()
        }
    }
}

fn put(key: u8, value: u8) -> Record {
    Record { key: [key], value: Some([value]), ..Record::default() }
}

/// What has removed records from the log of a seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Holes {
    OfRetention,
    OfCompaction,
    Other,
}

/// Draws the settings of a collection, and its records before the reverts.
fn draw_history(rng: &mut Rng) -> Log {
    let mut log = Log {
        bounds: vec![Bounds::default(); 1 + rng.below(2)],
        settings: Settings::draw(rng),
        wrong_lanes: rng.pick(&WRONG),
        ..Log::default()
    };
    for (steps, may_be_wrong) in [(24, false), (12, true), (12, false)] {
        (0..=rng.below(steps)).for_each(|_| log.step(rng, may_be_wrong));
    }
    log
}

async fn run_seed(seed: u64) -> Verdict<(Holes, Ending)> {
    let mut rng = Rng::new(seed);
    let log = draw_history(&mut rng);
    let selection = draw_selection(&log, &mut rng);
    let allowances = Allowances {
        restart_ttl: rng.below(4) > 0,
        drop_headers: rng.below(4) > 0,
        partial: rng.below(4) == 0,
    };
    let [first, second] = [usize::MAX, 0].map(|usual| {
        rng.pick(&[usual, usual, usize::MAX, 20 + usize::try_from(seed % 20).unwrap()])
    });
    let lost =
        log.records.iter().filter(|it| it.is_wrong && it.is_removed && it.operation.is_none());
    let (traceless, noticeable): (Vec<Record>, Vec<_>) =
        lost.cloned().partition(|it| log.is_traceless(it, &selection));
    let has_hole = log.records.iter().any(|it| it.is_removed);
    let kind = match log.settings {
        Settings { is_compacted: true, .. } if has_hole => Holes::OfCompaction,
        Settings { retention_ms: 1.., .. } if has_hole => Holes::OfRetention,
        _ => Holes::Other,
    };
    let world = World { log: log.into(), is_busy: (rng.below(4) > 0).into(), rng: rng.into() };
    let connections = [(1, first), (2, second), (3, usize::MAX), (4, usize::MAX)].map(
        |(number, left): (u64, _)| Connection {
            world: &world,
            writer: Writer::of_revert(number << 8),
            requests_left: left.into(),
        },
    );
    let run = |at: usize| connections[at].revert(&selection, allowances);
    let mut endings =
        Vec::from(<[Ending; 2]>::from(futures_util::future::join(run(0), run(1)).await));
    world.is_busy.set(false);
    let check = |endings: &[Ending]| -> Verdict {
        if !noticeable.is_empty() && endings.contains(&Ending::Complete) {
            return Err("a revert is complete, although a selected record was removed".to_owned());
        }
        let log = world.log.borrow();
        let by_writer =
            connections.iter().map(|it| it.writer).zip(endings.iter().copied()).collect();
        for key in (0..).take(KEYS) {
            let is_revived = check_writes(&log, key, &by_writer)?;
            let has_lapsed =
                log.of_key(key).next_back().is_some_and(|it| it.has_expired && !it.is_wrong);
            let (found, right) = (log.live(key).and_then(|it| it.value), log.right_value(key));
            let is_excepted =
                is_revived || has_lapsed || traceless.iter().any(|it| it.key == [key]);
            let is_selected = log.of_key(key).any(|it| it.is_wrong);
            if endings.contains(&Ending::Complete) && is_selected && !is_excepted && found != right
            {
                return Err(format!(
                    "key {key} is {found:?}, not {right:?}: {:#?}",
                    log.of_key(key).collect::<Vec<_>>()
                ));
            }
        }
        Ok(())
    };
    check(&endings)?;
    // An interrupted revert is run again, and then a further run has nothing to do.
    endings.push(run(2).await);
    check(&endings)?;
    endings.push(run(3).await);
    if world.log.borrow().records.iter().any(|it| it.writer == Some(connections[3].writer)) {
        return Err(format!("a second run has written records: {endings:?}"));
    }
    Ok((kind, endings[0]))
}

/// Returns how the first revert of each seed has ended, or the first violation.
fn run_seeds() -> Verdict<BTreeMap<(Holes, Ending), u64>> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let first = Rng::from_env().next_u64() >> 1;
    let mut endings = BTreeMap::new();
    for seed in first..first + prkdb_testkit::sweep(10_000_u64) {
        let ending = runtime
            .block_on(Box::pin(run_seed(seed)))
            .map_err(|why| format!("seed {seed}: {why}"))?;
        *endings.entry(ending).or_default() += 1;
    }
    Ok(endings)
}

#[test]
fn revert_equals_a_replay_without_the_selected_records() {
    let endings = run_seeds().unwrap_or_else(|why| panic!("{why}"));
    let total: u64 = endings.values().sum();
    assert_eq!(endings.len(), 12, "{endings:?}");
    for (holes, share) in
        [(Holes::Other, 10), (Holes::OfRetention, 100), (Holes::OfCompaction, 500)]
    {
        assert!(endings[&(holes, Ending::Complete)] > total / share, "{endings:?}");
    }
}

#[cfg(debug_assertions)]
#[test]
fn planted_trust_in_a_hole_and_put_without_its_condition_are_detected() {
    use prkdb_storage::bug::{Bug, plant};
    for bug in [
        Bug::RevertIgnoresHoles,
        Bug::RevertTrustsLogStart,
        Bug::RevertTrustsOldRecords,
        Bug::RevertTrustsAlteredLag,
        Bug::RevertTrustsOneLane,
        Bug::RevertPutsUnconditionally,
    ] {
        let _planted = plant(bug);
        assert!(run_seeds().is_err(), "{bug:?}");
    }
}
