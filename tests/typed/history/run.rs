//! Runs one random history against a store and against a plain map.

use std::{sync::Arc, time::Duration};

use prkdb::{
    db::{DbError, Reply},
    prelude::*,
    storage::clock::{Clock as _, ManualClock},
    typed::Store,
};
use prkdb_testkit::Rng;

use super::{
    rows::{Question, Release, Rows, Write, random_id},
    shapes::{
        LaterBytes, LaterUuid, PlainBytes, PlainUuid, Shape, UniqueBytes, UniqueUuid, WideBytes,
        WideUuid,
    },
};

const RELEASES: usize = 7;
const STEPS_PER_RELEASE: usize = 5;

/// A kind of store, with its data.
pub(crate) trait Place {
    /// Opens the store again. The previous handle was dropped before, unless the store [is shared](Place::is_shared).
    fn open(&mut self, clock: &Arc<ManualClock>) -> Store;

    /// Opens the store so that it fails after at most this many commits, if it can.
    fn open_failing(&mut self, clock: &Arc<ManualClock>, _commits: usize) -> Store {
        self.open(clock)
    }

    /// Whether two processes can have the store open.
    fn is_shared(&self) -> bool {
        false
    }

    /// Runs calls, and keeps their commits pending meanwhile if it can.
    fn with_pending_commits(&self, calls: &mut dyn FnMut()) {
        calls();
    }

    /// Whether a step of the machine's clock leaves the expiry of records unchanged.
    fn ignores_clock_steps(&self) -> bool {
        false
    }
}

/// A record that is written after the clock has advanced. The time of the engine is that of its last write.
#[derive(Collection, serde::Serialize, serde::Deserialize)]
struct Tick {
    id: u8,
}

type Waiting = Box<dyn FnOnce() -> Result<usize, DbError>>;

fn waiting<R: 'static>(reply: Reply<R>, count: fn(R) -> usize) -> Waiting {
    Box::new(move || reply.wait().map(count))
}

fn call<T: Shape>(store: &Store, write: Write) -> Waiting {
    match write {
        Write::Put(row) => waiting(store.put(&T::of(&row)), |()| 0),
        Write::PutWithTtl(row, seconds) => {
            waiting(store.put_with_ttl(&T::of(&row), Duration::from_secs(seconds.into())), |()| 0)
        }
        Write::Insert(row) => waiting(store.insert(&T::of(&row)), |()| 0),
        Write::Update(row) => {
            let updated = store.update::<T, _>(&T::key(row.id), move |it| *it = T::of(&row));
            waiting(updated, |found| found.iter().count())
        }
        Write::Delete(id) => waiting(store.delete::<T>(&T::key(id)), usize::from),
        Write::Hide(id, true) => waiting(store.soft_delete::<T>(&T::key(id)), usize::from),
        Write::Hide(id, false) => waiting(store.restore::<T>(&T::key(id)), usize::from),
        Write::DeleteRoom(room) => {
            waiting(store.delete_where(move |it: &T| it.row().id.0 == room), |count| count)
        }
        Write::Replace(row, id) => {
            let mut transaction = store.transaction();
            transaction.put(&T::of(&row)).unwrap();
            transaction.delete_key::<T>(&T::key(id)).unwrap();
            waiting(transaction.commit(), |()| 0)
        }
    }
}

fn same<V: PartialEq + std::fmt::Debug>(
    what: impl std::fmt::Debug,
    found: &V,
    expected: &V,
) -> Result<(), String> {
    if found == expected {
        Ok(())
    } else {
        Err(format!("{what:?}: {found:?}, expected {expected:?}"))
    }
}

struct History<'a> {
    place: &'a mut dyn Place,
    clock: Arc<ManualClock>,
    random: Rng,
    rows: Rows,
    /// A process that is still running when the next one starts.
    previous: Option<Process>,
}

struct Process {
    store: Store,
    release: Release,
    call: fn(&Store, Write) -> Waiting,
}

impl History<'_> {
    /// Calls several writes at once, and awaits some of their replies later, in any order.
    fn burst<T: Shape>(&mut self, store: &Store, awaits: bool) -> Result<(), String> {
        let hot = random_id(&mut self.random);
        let writes: Vec<_> =
            (0..=self.random.below(9)).map(|_| Write::random(&mut self.random, hot)).collect();
        let mut pending = Vec::new();
        self.place.with_pending_commits(&mut || {
            for write in &writes {
                let (reply, expected) =
                    (call::<T>(store, *write), self.rows.apply(*write, T::RELEASE));
                if awaits && self.random.below(3) > 0 {
                    pending.push((*write, reply, expected));
                }
            }
        });
        while !pending.is_empty() {
            let (write, reply, expected) = pending.swap_remove(self.random.below(pending.len()));
            same((write, &writes), &reply().map_err(|error| error.code().name()), &expected)?;
        }
        Ok(())
    }

    /// A transaction conflicts exactly if the record that it read has changed.
    fn read_and_write<T: Shape>(&mut self, store: &Store) -> Result<(), String> {
        let [read, deleted, other] = [(); 3].map(|()| random_id(&mut self.random));
        let mut transaction = store.transaction();
        let found = transaction.get::<T>(&T::key(read)).unwrap().map(|it| it.row());
        same(
            "the read of a transaction",
            &found,
            &self.rows.kept.get(&read).filter(|it| !it.is_hidden).map(|it| it.row),
        )?;
        let is_absent = !self.rows.kept.contains_key(&read);
        let write = Write::random(&mut self.random, other);
        let written =
            matches!(write, Write::Put(row) | Write::Insert(row) if row.id != read || is_absent);
        if written {
            drop(call::<T>(store, write));
            let _refused = self.rows.apply(write, T::RELEASE);
        }
        let conflicts = is_absent && self.rows.kept.contains_key(&read);
        transaction.delete_key::<T>(&T::key(deleted)).unwrap();
        let outcome = transaction.commit().wait().map_err(|error| error.is_conflict());
        if !conflicts {
            self.rows.kept.remove(&deleted);
        }
        same(("a transaction beside", write), &outcome, &if conflicts { Err(true) } else { Ok(()) })
    }

    /// Returns how far the store's time may have drifted. The engine follows a clock that was set by one part in a thousand.
    fn slew(&self) -> Duration {
        let elapsed = Duration::from_millis(self.rows.now_ms.unsigned_abs());
        if self.place.ignores_clock_steps() { elapsed / 1000 } else { Duration::ZERO }
    }

    fn compare<T: Shape>(&mut self, store: &Store) -> Result<(), String> {
        let rows = |records: Vec<T>| records.iter().map(T::row).collect::<Vec<_>>();
        let all = self.rows.kept.values().map(|it| it.row).collect();
        same("all records", &rows(store.snapshot().wait().unwrap()), &all)?;
        let active = self.rows.kept.values().filter(|it| !it.is_hidden).count();
        same("the count", &store.count::<T>().wait().unwrap(), &active)?;
        for (id, kept) in &self.rows.kept {
            same(
                ("the existence of", id),
                &store.exists::<T>(&T::key(*id)).wait().unwrap(),
                &!kept.is_hidden,
            )?;
            if kept.is_hidden {
                continue;
            }
            let note = store.get::<T>(&T::key(*id)).wait().unwrap().and_then(|it| it.note());
            same(("the note of", id), &note, &kept.note(T::RELEASE))?;
            let left = kept
                .expires_ms
                .map(|at| Duration::from_millis((at - self.rows.now_ms).unsigned_abs()));
            let found = store.ttl::<T>(&T::key(*id)).wait().unwrap();
            let error = found.zip(left).map(|(found, left)| found.abs_diff(left));
            if error.is_none_or(|error| error > self.slew()) {
                same(("the time to live of", id), &found, &left)?;
            }
        }
        for _ in 0..6 {
            let question = Question::random(&mut self.random);
            let (mut found, mut cursor) = (Vec::new(), None);
            while let Some(count) = question.page.filter(|_| found.len() <= all.len()) {
                let (page, next) =
                    T::query(store, &question).paginate(count, cursor).wait().unwrap();
                found.extend(page);
                let Some(next) = next else { break };
                cursor = Some(next);
            }
            if question.page.is_none() {
                found = T::query(store, &question).collect().wait().unwrap();
            }
            same(&question, &rows(found), &question.answer(&self.rows))?;
        }
        same("verify", &store.verify().wait().unwrap().problems, &Vec::new())
    }

    /// Writes with a process that opened the collection before a process of the release `current` did.
    fn write_with(&mut self, previous: &Process, current: Release) -> Result<(), String> {
        for _ in 0..4 {
            let id = random_id(&mut self.random);
            let write = Write::random(&mut self.random, id);
            let outcome = (previous.call)(&previous.store, write)().map_err(|it| it.code().name());
            if previous.release == current || outcome != Err("collection_exists") {
                same(
                    ("a second process", write),
                    &outcome,
                    &self.rows.apply(write, previous.release),
                )?;
            }
        }
        Ok(())
    }

    /// Updates about half of the records that earlier releases have written.
    fn update_inherited<T: Shape>(&mut self, store: &Store) -> Result<(), String> {
        self.compare::<T>(store)?;
        for kept in self.rows.kept.clone().into_values() {
            if self.random.below(2) == 0 {
                let write = Write::Update(kept.row);
                let outcome = call::<T>(store, write)().map_err(|it| it.code().name());
                same(write, &outcome, &self.rows.apply(write, T::RELEASE))?;
            }
        }
        Ok(())
    }

    /// Runs one release of the program. It fails during its start, exits with writes that it never awaited, or keeps running.
    fn release<T: Shape>(&mut self) -> Result<(), String> {
        let previous = self.previous.take();
        // After the first record of version 2, no other release can run.
        if self.random.below(6) < if T::RELEASE == Release::Later { 4 } else { 1 } {
            drop(previous);
            let store = self.place.open_failing(&self.clock, self.random.below(4));
            let _may_fail = store.open_collection::<T>().wait();
            return Ok(());
        }
        let store = self.place.open(&self.clock);
        let opened = store.open_collection::<T>().wait().map_err(|error| error.code().name());
        if T::RELEASE != Release::Later && self.rows.kept.values().any(|it| it.is_upgraded) {
            return same("the opening", &opened, &Err("future_version"));
        }
        if T::RELEASE == Release::Unique && self.rows.kept.values().any(|it| it.is_renamed) {
            return same("the opening after a rename", &opened, &Err("future_version"));
        }
        if T::RELEASE.has_unique_label() && self.rows.has_duplicate_labels() {
            same("the opening", &opened, &Err("unique_violation"))?;
            // The refused release has changed nothing, so the running release can still write.
            return previous.map_or(Ok(()), |it| self.write_with(&it, it.release));
        }
        same("the opening", &opened, &Ok(()))?;
        if let Some(previous) = previous {
            self.write_with(&previous, T::RELEASE)?;
        }
        self.update_inherited::<T>(&store)?;
        for _ in 0..STEPS_PER_RELEASE {
            self.compare::<T>(&store)?;
            let wall_ms = self.clock.wall_ms();
            if self.place.ignores_clock_steps() {
                self.clock.set_wall_ms(wall_ms + self.random.pick(&[0, 0, 3_600_000, -3_600_000]));
            }
            if self.random.below(4) == 0 {
                self.read_and_write::<T>(&store)?;
            }
            self.burst::<T>(&store, true)?;
            // This write depends on all records, so it follows the writes whose replies were dropped.
            store.delete_where(|_: &T| false).wait().unwrap();
            self.clock.set_wall_ms(wall_ms);
            let seconds = self.random.pick(&[0, 0, 37, 101]);
            self.clock.advance(Duration::from_secs(seconds));
            self.rows.advance(1000 * seconds.cast_signed());
            store.put(&Tick { id: 0 }).wait().unwrap();
        }
        self.compare::<T>(&store)?;
        if self.place.is_shared() && self.random.below(2) == 0 {
            self.previous = Some(Process { store, release: T::RELEASE, call: call::<T> });
            return Ok(());
        }
        self.burst::<T>(&store, false)
    }
}

/// Runs the history of a seed. Returns the first difference between the store and the map.
pub(crate) fn run(place: &mut dyn Place, seed: u64) -> Result<(), String> {
    let clock = Arc::new(ManualClock::new(1_800_000_000_000));
    let mut history =
        History { place, clock, random: Rng::new(seed), rows: Rows::default(), previous: None };
    for release in 0..RELEASES {
        let compared = match (seed % 2, history.random.below(4)) {
            (0, 0) => history.release::<PlainUuid>(),
            (0, 1) => history.release::<UniqueUuid>(),
            (0, 2) => history.release::<LaterUuid>(),
            (0, _) => history.release::<WideUuid>(),
            (_, 0) => history.release::<PlainBytes>(),
            (_, 1) => history.release::<UniqueBytes>(),
            (_, 2) => history.release::<LaterBytes>(),
            (_, _) => history.release::<WideBytes>(),
        };
        compared.map_err(|difference| format!("seed {seed}, release {release}: {difference}"))?;
    }
    Ok(())
}
