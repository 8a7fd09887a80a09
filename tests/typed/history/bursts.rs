//! Bursts of raw and typed calls that are not awaited. The log must have their changes in the order of the calls.
//!
//! The test counts how often each kind of raw call is next to each kind of typed call, and fails if its seeds miss a pair.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::mpsc,
    time::Duration,
};

use prkdb::{
    db::{DbError, Event, Reply},
    prelude::*,
    typed::planted::{Defect, plant},
};
use prkdb_testkit::Rng;
use serde::{Deserialize, Serialize};

use crate::{assert_clean, fresh};

const SEEDS: u64 = 8;
const LENGTHS: [u8; 6] = [2, 3, 10, 30, 100, 200];

#[derive(Collection, Serialize, Deserialize)]
struct Item {
    id: u8,
    #[index]
    value: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    Put,
    Append,
    Delete,
    Expire,
    Truncate,
    Commit,
    TypedPut,
    TypedUpdate,
    TypedDelete,
    TypedUpdateWhere,
    TypedCommit,
}

const RAW: &[Call] =
    &[Call::Put, Call::Append, Call::Delete, Call::Expire, Call::Truncate, Call::Commit];
const TYPED: &[Call] = &[
    Call::TypedPut,
    Call::TypedUpdate,
    Call::TypedDelete,
    Call::TypedUpdateWhere,
    Call::TypedCommit,
];

/// Whether the collection is the typed one, the key, and its new value.
type Change = (bool, Vec<u8>, Option<u8>);
type Waiting = Box<dyn FnOnce() -> Result<(), DbError>>;

fn waiting<R: 'static>(reply: Reply<R>) -> Waiting {
    Box::new(move || reply.wait().map(drop))
}

impl Call {
    fn is_typed(self) -> bool {
        TYPED.contains(&self)
    }

    fn start(self, db: &PrkDb, id: u8, value: u8) -> Waiting {
        let key = id.record_key();
        let set = move |item: &mut Item| item.value = value;
        match self {
            Self::Put => waiting(db.kv().put(key, vec![value])),
            Self::Append => {
                waiting(db.stream().append(0, &[Event::new(vec![value]).with_key(key)]))
            }
            Self::Delete => waiting(db.kv().delete(key)),
            Self::Expire => waiting(db.kv().expire(key, Duration::from_hours(1))),
            Self::Truncate => waiting(db.stream().truncate(0, u64::MAX)),
            Self::Commit => {
                let mut transaction = db.begin();
                transaction.put(key, vec![value]).unwrap();
                waiting(transaction.commit())
            }
            Self::TypedPut => waiting(db.put(&Item { id, value })),
            Self::TypedUpdate => waiting(db.update(&id, set)),
            Self::TypedDelete => waiting(db.delete::<Item>(&id)),
            Self::TypedUpdateWhere => waiting(db.update_where(move |it: &Item| it.id == id, set)),
            Self::TypedCommit => {
                let mut transaction = db.transaction();
                transaction.put(&Item { id, value }).unwrap();
                waiting(transaction.commit())
            }
        }
    }

    /// Changes the model of the call's collection, and returns the changes that the log must have.
    fn apply(self, keys: &mut BTreeMap<u8, u8>, id: u8, value: u8) -> BTreeSet<Change> {
        let old = keys.get(&id).copied();
        let changes: Vec<_> = match self {
            Self::Put | Self::Append | Self::Commit | Self::TypedPut | Self::TypedCommit => {
                vec![(id, Some(value))]
            }
            Self::Truncate => keys.keys().map(|id| (*id, None)).collect(),
            _ if old.is_none() => Vec::new(),
            Self::Delete | Self::TypedDelete => vec![(id, None)],
            Self::Expire => vec![(id, old)],
            Self::TypedUpdate | Self::TypedUpdateWhere => vec![(id, Some(value))],
        };
        for (id, value) in &changes {
            keys.remove(id);
            keys.extend(value.map(|value| (*id, value)));
        }
        let change = |(id, value): (u8, _)| (self.is_typed(), id.record_key(), value);
        changes.into_iter().map(change).collect()
    }
}

#[derive(Default)]
struct Coverage {
    /// Bursts with raw and typed changes, by their length and by whether they were queued.
    mixed: BTreeMap<(u8, bool), usize>,
    /// Consecutive calls among those that changed something.
    pairs: BTreeMap<(Call, Call), usize>,
}

#[derive(Collection, Serialize, Deserialize)]
struct Gate {
    id: u8,
}

/// Makes later calls queue behind a typed write, until the result is dropped.
fn hold_queue(db: &PrkDb) -> mpsc::Sender<()> {
    let caller = std::thread::current().id();
    loop {
        let (release, released) = mpsc::channel();
        let (report, reported) = mpsc::channel();
        drop(db.put(&Gate { id: 0 }));
        // The closure runs on the calling thread if the put has already finished.
        drop(db.update(&0_u8, move |_: &mut Gate| {
            let is_queued = std::thread::current().id() != caller;
            if report.send(is_queued).is_ok() && is_queued {
                released.recv().unwrap_err();
            }
        }));
        // The channel closes when the update finishes.
        if reported.iter().any(|is_queued| is_queued) {
            return release;
        }
    }
}

fn changes_after(db: &PrkDb, revision: u64) -> Vec<Change> {
    let collections = ["default", "Item"].map(|name| db.collection(name).unwrap());
    let mut feed = db.feed(&collections, revision).unwrap();
    let parts = std::iter::repeat_with(|| feed.read().unwrap()).take_while(|it| !it.is_empty());
    let mut changes = Vec::new();
    for change in parts.flatten().flat_map(|commit| commit.changes) {
        let is_typed = change.collection == 1;
        let item = |bytes: &[u8]| db.decode_record::<Item>(change.key.clone(), bytes).unwrap();
        let value = change.value.map(|it| if is_typed { item(&it).unwrap().value } else { it[0] });
        changes.push((is_typed, change.key.to_vec(), value));
    }
    changes
}

fn run(seed: u64, coverage: &mut Coverage) -> Result<(), String> {
    let mut random = Rng::new(seed);
    let (_dir, db) = fresh();
    db.open_collection::<Item>().wait().unwrap();
    let mut models = [BTreeMap::new(), BTreeMap::new()];
    for (length, is_queued) in LENGTHS.into_iter().flat_map(|it| [(it, true), (it, false)]) {
        let revision = db.stats().revision;
        let held = is_queued.then(|| hold_queue(&db));
        let mut pending = Vec::new();
        for value in 0..length {
            let calls = random.pick(&[RAW, TYPED]);
            let call = random.pick(calls);
            // A raw transaction would conflict with a pending write of its key.
            let is_free = |id: &u8| {
                !models[0].contains_key(id) && pending.iter().all(|(_, used, _, _)| used != id)
            };
            let id = match call {
                Call::Commit => (3..=u8::MAX).find(is_free).unwrap(),
                _ => random.pick(&[0, 1, 2]),
            };
            pending.push((call, id, value, call.start(&db, id, value)));
        }
        drop(held);

        let mut expected = Vec::new();
        for (call, id, value, reply) in pending {
            reply().map_err(|error| format!("seed {seed}: {call:?}: {error}"))?;
            expected.push((call, call.apply(&mut models[usize::from(call.is_typed())], id, value)));
        }
        expected.retain(|(_, changes)| !changes.is_empty());
        let mut log = changes_after(&db, revision).into_iter();
        for (call, changes) in &expected {
            let found: BTreeSet<_> = log.by_ref().take(changes.len()).collect();
            if found != *changes {
                return Err(format!(
                    "seed {seed}: {call:?} makes {changes:?}, but the log has {found:?}"
                ));
            }
        }
        if let Some(change) = log.next() {
            return Err(format!("seed {seed}: no call makes {change:?}"));
        }

        for pair in expected.windows(2) {
            *coverage.pairs.entry((pair[0].0, pair[1].0)).or_default() += 1;
        }
        let is_mixed = expected.windows(2).any(|it| it[0].0.is_typed() != it[1].0.is_typed());
        *coverage.mixed.entry((length, is_queued)).or_default() += usize::from(is_mixed);
    }
    assert_clean(&db);
    Ok(())
}

fn run_seeds(mut seeds: Range<u64>) -> Result<Coverage, String> {
    let mut coverage = Coverage::default();
    seeds.try_for_each(|seed| run(seed, &mut coverage)).map(|()| coverage)
}

#[test]
#[expect(clippy::print_stderr, reason = "--nocapture shows the counts")]
fn log_has_raw_and_typed_changes_in_the_order_of_their_calls() {
    let seeds = super::seeds(SEEDS);
    let Coverage { mixed, pairs } = run_seeds(seeds.clone()).unwrap();
    let both_orders = |raw: Call| TYPED.iter().flat_map(move |it| [(raw, *it), (*it, raw)]);
    let count = |pair| (pair, pairs.get(&pair).copied().unwrap_or(0));
    let pairs: BTreeMap<_, _> = RAW.iter().copied().flat_map(both_orders).map(count).collect();
    eprintln!("mixed bursts: {mixed:?}\nmixed pairs: {pairs:?}");
    // A run that repeats one seed cannot reach everything.
    if seeds == (0..SEEDS) {
        assert!(mixed.values().chain(pairs.values()).all(|count| *count > 0), "a count is 0");
    }
}

#[test]
fn write_that_overtakes_the_queue_is_detected() {
    for defect in [Defect::RawWriteOvertakes, Defect::QueueOvertaken] {
        let _planted = plant(defect);
        let finding = run_seeds(0..1).err().unwrap();
        assert!(finding.contains("but the log has"), "{defect:?}: {finding}");
    }
}
