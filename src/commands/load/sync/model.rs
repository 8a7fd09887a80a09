//! Runs the real reader, plan and execution on a log in memory, with random files, cuts, other writers, outages and kills.
//!
//! [`expected`] predicts the result of an undisturbed run from the specification. [`check_records`] holds for every run.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io::{BufReader, Cursor},
    ops::ControlFlow,
    pin::pin,
    task::{Context, Poll, Waker},
};

use prkdb_client::{Change, Condition, ErrorCode, Row, wire};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_testkit::Rng;

use super::{
    args::{Limit, Rules},
    bugs::{Bug, INJECTED},
    execution::{Execution, Written},
    input::{Input, Part},
    plan::{Action, Collection, Counts, Plan},
    refusal::check_plan,
    writes::Writes,
};
use crate::{
    load::read::{Delimited, InputPosition, Item, Reader as _, Scanner},
    support::{
        conditional::{Target, send_singly},
        log::{Bounds, State},
        writer::Writer,
    },
};

const KEYS: [&str; 9] = ["a/1", "a/2", "a/3", "a/4", "a/b:5", "a/b:6", "ab", "c|7", "c|8"];
/// The last one exceeds the limit of the node.
const VALUES: [&str; 5] = ["", "x", "xy", "z", "long"];
const PARTITIONS: usize = 2;
const KILLED: u8 = 143;

type Verdict<T = ()> = std::result::Result<T, String>;
type Pairs = BTreeMap<String, String>;

#[derive(Clone, Debug)]
struct Record {
    key: String,
    value: Option<String>,
    expires: bool,
    offset: u64,
    /// The load has written it.
    is_own: bool,
}

fn partition(key: &str) -> usize {
    usize::from(key.as_bytes()[key.len() - 1]) % PARTITIONS
}

/// Returns the newest record of each key that has a value.
fn live(log: &[Record]) -> BTreeMap<&str, &Record> {
    let mut newest: BTreeMap<_, _> = log.iter().map(|it| (it.key.as_str(), it)).collect();
    newest.retain(|_, it| it.value.is_some());
    newest
}

struct World {
    rng: RefCell<Rng>,
    log: RefCell<Vec<Record>>,
    file: RefCell<String>,
    /// The text that the first reading has read.
    first_read: RefCell<String>,
    is_stamp_changed: Cell<bool>,
    /// The collection, without its offsets.
    definition: RefCell<State>,
    /// One in this many requests meets a disturbance; 0 for none.
    calm: Cell<usize>,
}

impl World {
    fn below(&self, end: usize) -> usize {
        self.rng.borrow_mut().below(end)
    }

    fn pick<T: Copy>(&self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn is_disturbed(&self, rarity: usize) -> bool {
        self.calm.get() > 0 && self.below(self.calm.get() * rarity) == 0
    }

    fn end(&self, number: usize) -> u64 {
        self.log.borrow().iter().filter(|it| partition(&it.key) == number).count() as u64
    }

    fn append(&self, key: &str, value: Option<&str>, expires: bool, is_own: bool) {
        let (offset, value) = (self.end(partition(key)), value.map(str::to_owned));
        self.log.borrow_mut().push(Record { key: key.to_owned(), value, expires, offset, is_own });
    }

    fn write_as_other(&self) {
        let value = (self.below(6) > 0).then(|| self.pick(&VALUES[..4]));
        self.append(self.pick(&KEYS), value, self.below(12) == 0, false);
    }

    /// Draws a file that resembles the collection, and that may have a fault.
    fn draw_file(&self, prefix: &str) -> String {
        let scope = if self.below(5) == 0 { self.pick(&["a/", "a/b:", "c|"]) } else { prefix };
        let log = self.log.borrow();
        let mut lines = Vec::new();
        for key in KEYS.into_iter().filter(|key| key.starts_with(scope) && self.below(5) > 0) {
            let stored = live(&log)
                .get(key)
                .and_then(|it| it.value.as_deref())
                .filter(|_| self.below(3) > 0);
            let line = format!("{key},{}\n", stored.unwrap_or_else(|| self.pick(&VALUES[..4])));
            lines.insert(self.below(lines.len() + 1), line);
        }
        let extra = match self.below(20) {
            0..3 => format!("{},{}\n", self.pick(&KEYS), self.pick(&VALUES)),
            3 => "no separator\n".to_owned(),
            4 => lines.first().cloned().unwrap_or_default(),
            _ => String::new(),
        };
        lines.insert(self.below(lines.len() + 1), extra);
        let mut text = lines.concat();
        if self.below(10) == 0 {
            text.truncate(self.below(text.len() + 1));
        }
        text
    }

    /// Lets other work happen before a request.
    async fn request(&self) -> Result {
        for _ in 0..self.below(3) {
            let mut has_waited = false;
            std::future::poll_fn(|context| {
                context.waker().wake_by_ref();
                if std::mem::replace(&mut has_waited, true) {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            })
            .await;
        }
        if self.is_disturbed(1) {
            self.write_as_other();
        }
        if self.is_disturbed(8) {
            // A file system may not show the change in the size or the time.
            *self.file.borrow_mut() = self.draw_file("");
            self.is_stamp_changed.update(|it| it || self.below(3) == 0);
        }
        if self.is_disturbed(15) {
            let collection = &mut self.definition.borrow_mut().collection;
            collection.version += 1;
            collection.settings.get_or_insert_default().ttl_ms = self.pick(&[0, 1]);
        }
        if self.is_disturbed(15) {
            return Err(Failure::of(ErrorCode::Unreachable, "outage").into());
        }
        Ok(())
    }
}

impl World {
    async fn write(&self, change: &Change) -> Result<bool> {
        self.request().await?;
        let key = str::from_utf8(&change.key).unwrap();
        let found = live(&self.log.borrow())
            .get(key)
            .map_or(Condition::Absent, |it| Condition::Version(it.offset));
        let holds = change.condition.is_none_or(|it| it == found);
        if holds {
            self.append(
                key,
                change.value.as_ref().map(|it| str::from_utf8(it).unwrap()),
                false,
                true,
            );
        }
        let lost = Failure::of(ErrorCode::UnknownOutcome, "the response was lost");
        self.request().await.map(|()| holds).map_err(|_| lost.into())
    }
}

impl Target for World {
    async fn state(&self) -> Result<State> {
        self.request().await?;
        let bounds = (0..PARTITIONS).map(|it| Bounds { end: self.end(it), ..Bounds::default() });
        Ok(State { bounds: bounds.collect(), ..self.definition.borrow().clone() })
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

    async fn pause(&self, _: u32) -> bool {
        false
    }
}

impl Collection for World {
    /// Each group of rows has its own snapshot, as after a cancelled scan.
    async fn scan(
        &self,
        prefix: &[u8],
        _: Option<u64>,
        mut visit: impl FnMut(&[Row]) -> Result,
    ) -> Result {
        for keys in KEYS.chunks(1 + self.below(KEYS.len())) {
            self.request().await?;
            let log = self.log.borrow();
            let wanted = |it: &&Record| {
                keys.contains(&it.key.as_str()) && it.key.as_bytes().starts_with(prefix)
            };
            let row = |it: &Record| Row {
                key: it.key.clone().into(),
                value: it.value.clone().unwrap().into(),
                version: it.offset,
                partition: u32::try_from(partition(&it.key)).unwrap(),
                expires_at_ms: it.expires.then_some(1),
                ..Row::default()
            };
            visit(&live(&log).into_values().filter(wanted).map(row).collect::<Vec<_>>())?;
        }
        Ok(())
    }
}

impl Input for World {
    type Reading = Delimited;

    fn name(&self) -> String {
        "file".to_owned()
    }

    async fn open(&self, is_first: bool) -> Result<Delimited> {
        self.request().await?;
        let text = self.file.borrow().clone();
        if is_first {
            self.first_read.borrow_mut().clone_from(&text);
        }
        let scanner = Scanner::new(
            BufReader::with_capacity(8, Box::new(Cursor::new(text))),
            InputPosition::default(),
        );
        Ok(Delimited::new(scanner.unwrap(), b",".to_vec(), b'\n'))
    }

    async fn next(&self, reading: &mut Delimited) -> Result<Part> {
        let items: Vec<_> =
            std::iter::from_fn(|| reading.next().unwrap()).take(1 + self.below(4)).collect();
        Ok(if items.is_empty() {
            Part::End { cut_line: reading.cut_line() }
        } else {
            Part::Items(items)
        })
    }

    fn save_rejected(&self, _: &Delimited, _: &Item, _: &str) -> Result {
        Ok(())
    }

    fn check_unchanged(&self) -> Result {
        if self.is_stamp_changed.get() { Err(self.changed()) } else { Ok(()) }
    }
}

/// Runs a load as the command does, and kills it after some polls. Returns the counts or the exit code.
fn load(world: &World, rules: &Rules, polls: usize) -> Verdict<std::result::Result<Counts, u8>> {
    let written = Written::default();
    let start = world.log.borrow().len();
    let run = async {
        let limits =
            wire::Limits { max_key_bytes: 5, max_value_bytes: 3, ..wire::Limits::default() };
        let plan = Plan::make(world, world, rules, &limits, None).await?;
        check_plan(&plan, rules, false)?;
        let (counts, before) = (plan.counts, plan.before.clone());
        let writes = Writes::open(plan, world, rules, 1 + world.below(5)).await?;
        let execution = Execution {
            target: world,
            before: &before,
            written: &written,
            concurrency: 1 + world.below(3),
            rate: None,
            before_group: &|| written.writer.set(Some(Writer::of(1))),
            after_write: &|| (),
        };
        execution.run(writes).await?;
        let is_intact = world.definition.borrow().collection.version == before.collection.version;
        assert!(
            is_intact || counts.writes() == 0,
            "the load has succeeded, but its writes may be lost"
        );
        Ok(counts)
    };
    let mut run = pin!(run);
    let ended =
        (0..polls).find_map(|_| match run.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ended) => Some(ended),
            Poll::Pending => None,
        });
    let ended =
        ended.unwrap_or(Err(Stop::Quiet(KILLED))).map_err(|stop| match written.explain(stop) {
            Stop::Failed(failure) => failure.exit(),
            Stop::Quiet(code) => code,
        });
    let log = world.log.borrow();
    let own = log[start..].iter().filter(|it| it.is_own).count() as u64;
    let reported = written.counts.get().writes();
    let is_reported = match ended {
        Ok(counts) => own == counts.writes() && own == reported,
        Err(8 | KILLED) => (reported..=reported + written.in_doubt.get()).contains(&own),
        Err(_) => own == 0,
    };
    if !is_reported {
        return Err(format!(
            "{own} records were written, but the result is {ended:?} with {written:?}"
        ));
    }
    if own > 0 || ended.is_ok() {
        let file =
            parse(&world.first_read.borrow(), rules).ok_or("an invalid file was accepted")?;
        check_records(&log, start, &file, rules, ended.is_ok())?;
    }
    Ok(ended)
}

/// Returns the keys and values of a valid file.
fn parse(text: &str, rules: &Rules) -> Option<Pairs> {
    let mut pairs = Pairs::new();
    for line in text.split_inclusive('\n') {
        let (key, value) = line.strip_suffix('\n')?.split_once(',')?;
        let is_repeated =
            pairs.insert(key.to_owned(), value.to_owned()).is_some_and(|it| it != value);
        if is_repeated && !rules.keeps_last
            || value.len() > 3
            || !key.as_bytes().starts_with(&rules.prefix)
        {
            return None;
        }
    }
    (rules.allows_empty || !pairs.is_empty()).then_some(pairs)
}

/// Checks the records of a run that began at `start`, whatever has disturbed it.
fn check_records(
    log: &[Record],
    start: usize,
    file: &Pairs,
    rules: &Rules,
    is_complete: bool,
) -> Verdict {
    // The first request of a run may be preceded by one write of another client.
    let concurrent = start + usize::from(log.get(start).is_some_and(|it| !it.is_own));
    // Another client may overwrite a key as soon as it is right.
    let were_all_stored = |end: usize| {
        file.iter().all(|(key, value)| {
            let earlier = log[..start].iter().rfind(|it| it.key == *key);
            earlier
                .into_iter()
                .chain(&log[start..end])
                .any(|it| it.key == *key && it.value.as_ref() == Some(value))
        })
    };
    for (at, record) in log.iter().enumerate().skip(start).filter(|(_, it)| it.is_own) {
        let replaced = log[..at].iter().enumerate().rfind(|(_, it)| it.key == record.key);
        let replaced = replaced.filter(|(_, it)| it.value.is_some());
        let fault = if record.value.as_ref() != file.get(&record.key) {
            "is not in the file that was checked"
        } else if !record.key.as_bytes().starts_with(&rules.prefix) {
            "is outside the prefix"
        } else if replaced.is_some_and(|(at, it)| at >= concurrent || it.expires) {
            "replaces a concurrent write or an expiring value"
        } else if replaced.and_then(|(_, it)| it.value.as_ref()) == record.value.as_ref() {
            "is not a difference"
        } else if record.value.is_none() && !were_all_stored(at) {
            "deletes a key before all puts"
        } else {
            continue;
        };
        return Err(format!("{record:?} {fault}"));
    }
    if is_complete && !were_all_stored(log.len()) {
        return Err("a complete run has left out a key".to_owned());
    }
    Ok(())
}

/// Returns the counts or the exit code of an undisturbed run.
fn expected(log: &[Record], text: &str, rules: &Rules) -> std::result::Result<Counts, u8> {
    let file = parse(text, rules).ok_or(1)?;
    let mut stored = live(log);
    stored.retain(|key, _| key.as_bytes().starts_with(&rules.prefix));
    let (mut counts, mut has_deletion_elsewhere) = (Counts::default(), false);
    for key in KEYS {
        let action = match (stored.get(key), file.get(key)) {
            (None, None) => continue,
            (None, Some(_)) => Action::Insert,
            (Some(it), Some(_)) if it.expires => return Err(7),
            (Some(it), None) if it.expires => Action::Kept,
            (Some(it), Some(value)) if it.value.as_ref() == Some(value) => Action::Unchanged,
            (Some(_), Some(_)) => Action::Update,
            (Some(_), None) => Action::Delete,
        };
        counts.add(action, 1);
        let excludes = |prefix: &&str| {
            !key.starts_with(prefix) && file.keys().all(|it| it.starts_with(prefix))
        };
        has_deletion_elsewhere |= action == Action::Delete
            && !file.is_empty()
            && ["a/", "a/b:", "c|"].iter().any(excludes);
    }
    let lasting = stored.values().filter(|it| !it.expires).count() as u64;
    let exceeds = |action, limit| match limit {
        Limit::Keys(keys) => {
            counts.of(action) > keys || action == Action::Delete && counts.of(action) * 2 > lasting
        }
        Limit::Share(share) => counts.of(action) * 100_000_000 > lasting * share,
    };
    let is_refused = exceeds(Action::Delete, rules.max_delete)
        || exceeds(Action::Update, rules.max_update)
        || has_deletion_elsewhere && rules.max_delete != Limit::percent(100);
    if is_refused { Err(7) } else { Ok(counts) }
}

/// Returns the exit code of the first run.
fn run_seed(seed: u64) -> Verdict<u8> {
    let world = World {
        rng: Rng::new(seed).into(),
        log: RefCell::default(),
        file: RefCell::default(),
        first_read: RefCell::default(),
        is_stamp_changed: false.into(),
        definition: RefCell::default(),
        calm: 0.into(),
    };
    (0..world.below(24)).for_each(|_| world.write_as_other());
    let prefix = world.pick(&["", "", "", "a", "a/"]);
    let limit = || match world.below(5) {
        0 => Limit::Keys(world.below(6) as u64),
        1 => Limit::percent(world.pick(&[0, 25, 50, 99])),
        _ => Limit::ALL,
    };
    let rules = Rules {
        max_delete: limit(),
        max_update: limit(),
        prefix: prefix.into(),
        never_expires: false,
        keeps_last: world.below(3) == 0,
        allows_empty: world.below(2) == 0,
    };
    let text = world.draw_file(prefix);
    let run = |calm, polls| {
        world.file.borrow_mut().clone_from(&text);
        world.is_stamp_changed.set(false);
        world.definition.take();
        world.calm.set(calm);
        let wanted = expected(&world.log.borrow(), &text, &rules);
        match load(&world, &rules, polls)? {
            ended if calm > 0 || ended == wanted || ended == Err(KILLED) && polls < usize::MAX => {
                Ok(ended)
            }
            ended => {
                Err(format!("the result is {ended:?}, not {wanted:?}, for {text:?} and {rules:?}"))
            }
        }
    };
    let start = world.log.borrow().len();
    let was_allowed = expected(&world.log.borrow(), &text, &rules).is_ok();
    let calm = world.pick(&[0, 2, 6]);
    let first = run(calm, world.pick(&[usize::MAX, usize::MAX, 4 + world.below(16)]))?;
    let repeated = run(0, usize::MAX)?;
    if calm == 0 {
        let log = world.log.borrow();
        let keys: BTreeSet<_> = log[start..].iter().map(|it| &it.key).collect();
        if was_allowed != repeated.is_ok() || keys.len() != log.len() - start {
            return Err(format!(
                "a repetition has ended with {repeated:?}, or has written a key twice"
            ));
        }
    }
    // The prediction for a further run has no writes only if the collection equals the file.
    if repeated.is_ok() && !run(0, usize::MAX)?.is_ok_and(|counts| counts.writes() == 0) {
        return Err("a second run has written records".to_owned());
    }
    Ok(first.err().unwrap_or(0))
}

/// Returns how many first runs had each exit code, or the first violation.
fn run_seeds() -> Verdict<BTreeMap<u8, u64>> {
    let first = Rng::from_env().next_u64() >> 1;
    let mut codes = BTreeMap::new();
    for seed in first..first + prkdb_testkit::sweep(10_000_u64) {
        *codes.entry(run_seed(seed).map_err(|why| format!("seed {seed}: {why}"))?).or_default() +=
            1;
    }
    Ok(codes)
}

#[test]
fn sync_writes_only_checked_differences() {
    let codes = run_seeds().unwrap_or_else(|why| panic!("{why}"));
    let total: u64 = codes.values().sum();
    assert!(codes.keys().eq(&[0, 1, 4, 7, 8, KILLED]), "{codes:?}");
    assert!(codes.values().all(|count| *count > total / 100), "{codes:?}");
}

#[test]
fn injected_bugs_are_detected() {
    for (bug, faults) in [
        (
            Bug::DeletionWithoutCondition,
            &["replaces a concurrent write", "is not a difference"][..],
        ),
        (Bug::DeletionsBeforePuts, &["deletes a key before all puts"]),
        (
            Bug::UncheckedSecondReading,
            &["is not in the file", "before all puts", "records were written"],
        ),
    ] {
        INJECTED.set(Some(bug));
        let found = run_seeds().expect_err("the model has missed the bug");
        assert!(faults.iter().any(|fault| found.contains(fault)), "{bug:?}: {found}");
    }
    INJECTED.set(None);
}
