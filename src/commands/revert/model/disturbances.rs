//! Disturbs a revert of each drawn history with an open transaction, a failed request, another client or a change of the collection.

use std::{cell::Cell, ops::ControlFlow};

use prkdb_client::ErrorCode;
use prkdb_documents::failure::{Failure, Result};
use prkdb_testkit::{Rng, sweep};

use super::{
    Allowances, Bounds, Change, Connection, Ending, Entry, KEYS, Log, Record, Span, State, Store,
    Target, World, Writer, Written, draw_history, draw_selection, put, revert, send_singly,
};

/// The number of pauses until the timeout, as in [`Connection`].
const PAUSES_MAX: u32 = 3;
/// The ways in which a collection can stop being the collection that was planned for.
const CHANGES: [fn(&mut State); 5] = [
    |state| state.cluster_id.push(1),
    |state| state.collection.id += 1,
    |state| state.collection.version += 1,
    |state| state.last_recovery += 1,
    |state| state.bounds.push(Bounds::default()),
];

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    None,
    /// Before the first write, a transaction hides the newest records of each partition, until the revert has paused that many times.
    Transactions([u32; 2]),
    /// Only the request with this number fails.
    Failure(usize),
    /// The state with this number and all later states show a change.
    Change(usize, fn(&mut State)),
    /// A client writes the key of the first write just before that write, and each other key just after its write.
    Overwrites,
}

/// What a revert has done.
#[derive(Debug, Default)]
struct Counters {
    requests: Cell<usize>,
    states: Cell<usize>,
    pauses: Cell<u32>,
    writes: Cell<usize>,
    has_met_hidden_records: Cell<bool>,
    /// The writes that were sent after the failed request.
    late_writes: Cell<usize>,
    /// The puts and the deletions that have succeeded.
    applied: [Cell<u64>; 2],
}

struct Disturbed<'a> {
    connection: Connection<'a>,
    disturbance: Disturbance,
    counters: Counters,
}

impl Disturbed<'_> {
    fn request(&self) -> Result {
        let number = self.counters.requests.replace(self.counters.requests.get() + 1);
        if matches!(self.disturbance, Disturbance::Failure(failing) if failing == number) {
            return Err(Failure::of(ErrorCode::Unreachable, "killed").into());
        }
        Ok(())
    }

    async fn write(&self, change: &Change) -> Result<bool> {
        self.request()?;
        if let Disturbance::Change(first, _) = self.disturbance {
            assert!(self.counters.states.get() <= first, "a write follows a change");
        }
        if let Disturbance::Failure(failing) = self.disturbance
            && failing < self.counters.requests.get()
        {
            self.counters.late_writes.update(|count| count + 1);
        }
        let overwrite = || {
            if matches!(self.disturbance, Disturbance::Overwrites) {
                self.connection.world.log.borrow_mut().append(put(change.key[0], 9));
            }
        };
        if self.counters.writes.replace(self.counters.writes.get() + 1) == 0 {
            overwrite();
        }
        let holds = self.connection.write(change).await?;
        if holds {
            self.counters.applied[usize::from(change.value.is_none())].update(|count| count + 1);
            overwrite();
        }
        Ok(holds)
    }
}

impl Target for Disturbed<'_> {
    async fn state(&self) -> Result<State> {
        self.request()?;
        let mut state = self.connection.state().await?;
        let number = self.counters.states.replace(self.counters.states.get() + 1);
        match self.disturbance {
            Disturbance::Transactions(pauses) if self.counters.writes.get() == 0 => {
                let partitions = state.bounds.iter_mut().zip(pauses);
                for (bounds, _) in partitions.filter(|(_, it)| self.counters.pauses.get() < *it) {
                    bounds.held = (bounds.end - bounds.start) / 2;
                    bounds.end -= bounds.held;
                    self.counters.has_met_hidden_records.update(|it| it || bounds.held > 0);
                }
            }
            Disturbance::Change(first, change) if number >= first => change(&mut state),
            _ => {}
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
        assert!(earlier <= PAUSES_MAX, "the revert still waits after its timeout");
        // The plan waits only for transactions. Their records must not change meanwhile.
        if self.counters.writes.get() == 0 {
            self.counters.pauses.update(|count| count + 1);
            return earlier < PAUSES_MAX;
        }
        self.connection.pause(earlier).await
    }
}

impl<'a> Store for Disturbed<'a> {
    type Reader = <Connection<'a> as Store>::Reader;

    async fn open(&self, spans: &[Span], task: Option<&'static str>) -> Result<Self::Reader> {
        self.request()?;
        self.connection.open(spans, task).await
    }

    async fn next(
        &self,
        reader: &mut Self::Reader,
        visit: impl FnMut(&Entry<'_>) -> Result,
    ) -> Result<bool> {
        self.request()?;
        self.connection.next(reader, visit).await
    }

    async fn scan_lasting(&self, prefix: &[u8], visit: impl FnMut(&[u8], u64)) -> Result {
        self.request()?;
        self.connection.scan_lasting(prefix, visit).await
    }

    async fn greatest_age_ms(&self, records: &[(u32, u64)]) -> Result<Option<u64>> {
        self.request()?;
        self.connection.greatest_age_ms(records).await
    }

    fn now_ms(&self) -> i64 {
        self.connection.now_ms()
    }
}

/// How a revert has ended, and the value of each key afterwards.
type Outcome = (Ending, Vec<Option<[u8; 1]>>);

/// Reverts the history of a seed.
fn run(seed: u64, disturbance: Disturbance) -> (Outcome, Counters) {
    let mut rng = Rng::new(seed);
    run_on(draw_history(&mut rng), rng, disturbance)
}

/// Reverts the wrong records of a log, and checks the numbers of writes that the revert reports.
fn run_on(log: Log, mut rng: Rng, disturbance: Disturbance) -> (Outcome, Counters) {
    let selection = draw_selection(&log, &mut rng);
    let allowances =
        Allowances { restart_ttl: true, drop_headers: true, partial: rng.below(2) == 0 };
    let world = World { log: log.into(), rng: rng.into(), is_busy: false.into() };
    let writer = Writer::of_revert(1 << 8);
    let connection = Connection { world: &world, writer, requests_left: usize::MAX.into() };
    let store = Disturbed { connection, disturbance, counters: Counters::default() };
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let written = Written::default();
    let ending =
        runtime.block_on(Box::pin(revert(&store, writer, &selection, allowances, &written)));
    assert_eq!([written.restored, written.deleted], store.counters.applied, "{disturbance:?}");
    let log = world.log.borrow();
    let values = (0..).take(KEYS).map(|key| log.live(key).and_then(|it| it.value)).collect();
    ((ending, values), store.counters)
}

/// Returns the seeds whose undisturbed revert writes, each with the result of that revert.
fn writing_seeds() -> impl Iterator<Item = (u64, (Outcome, Counters))> {
    let first = Rng::from_env().next_u64() >> 1;
    let runs = (first..).map(|seed| (seed, run(seed, Disturbance::None)));
    let runs = runs.take(10_000).filter(|(_, (_, counters))| counters.writes.get() > 0);
    let runs: Vec<_> = runs.take(sweep(100)).collect();
    assert!(!runs.is_empty());
    runs.into_iter()
}

#[test]
fn open_transactions_delay_a_revert_and_refuse_it_after_the_timeout() {
    for (seed, (expected, _)) in writing_seeds() {
        for pauses in [[1, 0], [0, 2], [1, PAUSES_MAX], [PAUSES_MAX, 1]] {
            let (outcome, _) = run(seed, Disturbance::Transactions(pauses));
            assert_eq!(outcome, expected, "seed {seed}, {pauses:?}");
        }
        for pauses in [[u32::MAX, 0], [0, u32::MAX]] {
            let (outcome, counters) = run(seed, Disturbance::Transactions(pauses));
            if counters.has_met_hidden_records.get() {
                assert_eq!((outcome.0, counters.writes.get()), (Ending::Refused, 0), "seed {seed}");
            }
        }
    }
}

#[test]
fn failure_of_any_request_is_reported() {
    for (seed, (_, counters)) in writing_seeds() {
        for number in 0..counters.requests.get() {
            let ((ending, _), _) = run(seed, Disturbance::Failure(number));
            assert_eq!(ending, Ending::Killed, "seed {seed}, request {number}");
        }
    }
}

#[test]
fn revert_stops_as_soon_as_it_sees_a_change_of_the_collection() {
    for (seed, (_, counters)) in writing_seeds() {
        for first in 1..counters.states.get() {
            for (number, change) in CHANGES.into_iter().enumerate() {
                let ((ending, _), counters) = run(seed, Disturbance::Change(first, change));
                assert_eq!(
                    (ending, counters.states.get()),
                    (Ending::Refused, first + 1),
                    "seed {seed}, change {number} at state {first}"
                );
            }
        }
    }
}

#[test]
fn revert_stops_sending_writes_after_a_failure() {
    const WRITES: u8 = 200;
    let run = |disturbance| {
        let mut log = Log { bounds: vec![Bounds::default()], ..Log::default() };
        for key in 0..WRITES {
            log.append(Record { writer: Some(Writer::of(1)), is_wrong: true, ..put(key, 1) });
        }
        run_on(log, Rng::new(1), disturbance).1
    };
    let counters = run(Disturbance::None);
    assert_eq!(counters.writes.get(), usize::from(WRITES));
    for number in (0..counters.requests.get()).step_by(20) {
        let late = run(Disturbance::Failure(number)).late_writes.get();
        assert!(late < usize::from(WRITES / 2), "{late} writes after request {number}");
    }
}

#[test]
fn writes_of_a_client_during_a_revert_are_kept() {
    for (seed, ((_, expected), _)) in writing_seeds() {
        let ((_, values), _) = run(seed, Disturbance::Overwrites);
        let (overwritten, others): (Vec<_>, Vec<_>) =
            values.into_iter().zip(expected).partition(|(found, _)| *found == Some([9]));
        assert!(!overwritten.is_empty(), "seed {seed}");
        assert!(others.iter().all(|(found, expected)| found == expected), "seed {seed}");
    }
}
