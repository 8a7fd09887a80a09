//! Random records and queries over several schemas. Every answer is that of a look at each record of a `Vec`.
//!
//! The schemas have the same fields and other indexes, so that a query reads another index in each, or none. Planted
//! defects of the planner, and a type whose bytes are in the wrong order, show that the comparison sees them.

mod question;
mod schema;

use prkdb::{
    prelude::*,
    typed::{
        Store,
        planted::{Defect, plant},
    },
};
use prkdb_testkit::Rng;

use self::{
    question::{Level, Question, Row},
    schema::{Indexed, Misordered, Model, Plain, Several, SeveralUnique, Sparse, Unique},
};
use super::{fresh, open};

/// Writes to a store and to rows alike. Returns the error if only one of the two refuses.
fn write<T: Model>(store: &Store, rows: &mut Vec<Row>, random: &mut Rng) -> Result<(), String> {
    let row = Row::random(random);
    let known = rows.iter().position(|known| known.id == row.id);
    let clashes =
        |rows: &[Row], row: &Row| rows.iter().any(|it| it.id != row.id && T::excludes(it, row));
    let is_refused = clashes(rows, &row);
    let action = random.below(8);
    let (refused, expected) = match action {
        0 | 1 => (store.put(&T::of(&row)).wait().is_err(), is_refused),
        2 | 3 => (store.insert(&T::of(&row)).wait().is_err(), is_refused || known.is_some()),
        4 => (!store.delete::<T>(&row.id).wait().unwrap(), known.is_none()),
        5 => (!store.soft_delete::<T>(&row.id).wait().unwrap(), known.is_none()),
        6 => (!store.restore::<T>(&row.id).wait().unwrap(), known.is_none()),
        _ => {
            let new = row.clone();
            let change = move |record: &mut T| *record = T::of(&new);
            (
                store.update(&row.id, change).wait().is_err(),
                is_refused && known.is_some_and(|at| !rows[at].is_hidden),
            )
        }
    };
    if refused != expected {
        return Err(format!("action {action} of {row:?} was answered with {refused}"));
    }
    match (action, known) {
        (0 | 1, _) if is_refused => {}
        (0 | 1, Some(at)) => rows[at] = row,
        (0 | 1, None) => rows.push(row),
        (2 | 3, None) if !is_refused => rows.push(row),
        (4, Some(at)) => drop(rows.remove(at)),
        (5 | 6, Some(at)) => rows[at].is_hidden = action == 5,
        (7, Some(at)) if !is_refused && !rows[at].is_hidden => rows[at] = row,
        _ => {}
    }
    Ok(())
}

/// Returns the results of a query: at once, or page by page.
fn ask<T: Model>(store: &Store, question: &Question) -> Vec<T> {
    let query = || T::query(store, question);
    let Some(count) = question.page else { return query().collect().wait().unwrap() };
    let (mut found, mut cursor) = (Vec::new(), None);
    loop {
        let (page, next) = query().paginate(count, cursor).wait().unwrap();
        found.extend(page);
        match next {
            Some(next) => cursor = Some(next),
            None => return found,
        }
    }
}

/// Returns the key of the first result and of the last one, and how many there are.
fn ends<T: Model>(store: &Store, question: &Question) -> (Option<T::Id>, Option<T::Id>, usize) {
    let query = || T::query(store, question);
    let (first, last) = (query().first().wait().unwrap(), query().last().wait().unwrap());
    (first.map(|it| it.id()), last.map(|it| it.id()), query().count().wait().unwrap())
}

/// Compares a store with rows, after each of some writes.
fn run<T: Model>(store: &Store, seed: u64) -> Result<(), String> {
    let (mut random, mut rows) = (Rng::new(seed), Vec::new());
    for _ in 0..12 {
        for _ in 0..6 {
            write::<T>(store, &mut rows, &mut random)?;
        }
        for _ in 0..6 {
            let question = Question::random(&mut random);
            let found: Vec<_> = ask::<T>(store, &question).iter().map(T::id).collect();
            let expected = question.answer(&rows);
            let ends = ends::<T>(store, &question);
            let expected_ends =
                (expected.first().cloned(), expected.last().cloned(), expected.len());
            if found != expected || ends != expected_ends {
                return Err(format!(
                    "{} answers {found:?} and {ends:?} instead of {expected:?} to {question:?}, seed {seed}",
                    T::DESCRIPTOR.name
                ));
            }
        }
    }
    let found = store.verify().wait().unwrap();
    if found.is_clean() { Ok(()) } else { Err(format!("seed {seed}: {:?}", found.problems)) }
}

fn in_memory<T: Model>(seeds: std::ops::Range<u64>) -> Result<(), String> {
    for seed in seeds {
        run::<T>(&IndexedStorage::new(MemoryStorage::new()), seed)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn every_plan_answers_like_a_look_at_each_record() {
    in_memory::<Plain>(0..40).unwrap();
    in_memory::<Indexed>(0..80).unwrap();
    in_memory::<Sparse>(0..80).unwrap();
    in_memory::<Unique>(0..80).unwrap();
    in_memory::<Several>(0..80).unwrap();
    in_memory::<SeveralUnique>(0..80).unwrap();
}

#[test]
fn a_database_answers_like_a_look_at_each_record() {
    let (dir, db) = fresh();
    run::<Indexed>(&db, 1).unwrap();
    run::<Unique>(&db, 2).unwrap();
    run::<Several>(&db, 3).unwrap();
    run::<SeveralUnique>(&db, 4).unwrap();
    drop(db);
    let db = open(&dir);
    let before = db.count::<Several>().wait().unwrap();
    assert_eq!(db.query::<Several>().where_level_gte(Level::Low).count().wait().unwrap(), before);
    super::assert_clean(&db);
}

#[test]
fn a_log_as_storage_answers_like_a_look_at_each_record() {
    let dir = tempfile::tempdir().unwrap();
    let storage = || WalStorage::open(dir.path().join("data")).unwrap();
    run::<Indexed>(&IndexedStorage::new(storage()), 5).unwrap();
    // Opened again, it finds by its indexes what was there.
    let store = IndexedStorage::new(storage());
    let all = store.count::<Indexed>().wait().unwrap();
    let found = store.query::<Indexed>().where_level_gte(Level::Low).count();
    assert!(all > 0 && found.wait().unwrap() == all);
}

/// Asserts that some schema answers wrongly while a defect is planted.
fn assert_caught(defect: Defect) {
    let _planted = plant(defect);
    let outcomes = [
        in_memory::<Indexed>(0..20),
        in_memory::<Sparse>(0..20),
        in_memory::<Several>(0..20),
        in_memory::<SeveralUnique>(0..20),
    ];
    assert!(outcomes.iter().any(Result::is_err), "{defect:?} is not seen");
}

#[test]
#[ignore = "slow"]
fn a_planted_trust_in_sparse_indexes_is_caught() {
    assert_caught(Defect::SparseIndexTrusted);
}

#[test]
fn a_planted_range_without_its_end_is_caught() {
    assert_caught(Defect::RangeEndMissing);
}

#[test]
fn planted_forgotten_filters_are_caught() {
    assert_caught(Defect::FiltersForgotten);
}

#[test]
fn planted_unsorted_results_are_caught() {
    assert_caught(Defect::ResultsNotSorted);
}

#[test]
fn planted_old_entries_are_caught() {
    assert_caught(Defect::OldEntriesKept);
}

#[test]
fn a_codec_in_the_wrong_order_is_caught() {
    assert!(in_memory::<Misordered>(0..20).is_err());
}
