//! Records of one value, wanted by many at once.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use prkdb::{prelude::*, typed::Store};
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh};

/// Who wants the same value.
const TASKS: u64 = 32;
/// How often, with another value each time.
const ROUNDS: u64 = 2000;

#[derive(Collection, Serialize, Deserialize, Clone)]
struct Person {
    id: u64,
    #[index(unique)]
    email: String,
    visits: u64,
}

/// In each round, 32 tasks insert a record with the same value. One of them wins.
async fn one_of_many_wins(store: &Store) {
    for round in 0..ROUNDS {
        let tasks: Vec<_> = (0..TASKS)
            .map(|task| {
                let (id, email) = (round * TASKS + task, format!("{round}@example.com"));
                let store = store.clone();
                tokio::spawn(async move {
                    store.insert(&Person { id, email, visits: 0 }).await.map_err(|error| {
                        assert_eq!(error.code().name(), "unique_violation", "{error}");
                    })
                })
            })
            .collect();
        let mut won = 0;
        for task in tasks {
            won += usize::from(task.await.unwrap().is_ok());
        }
        assert_eq!(won, 1, "round {round}");
    }
    assert_eq!(store.count::<Person>().await.unwrap() as u64, ROUNDS);
    assert_clean(store);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_unique_value_is_given_once_in_a_database() {
    let (_dir, db) = fresh();
    one_of_many_wins(&db).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_unique_value_is_given_once_in_memory() {
    one_of_many_wins(&IndexedStorage::new(MemoryStorage::new())).await;
}

/// Two records exchange a value again and again. Whoever looks for it finds one that has it.
#[test]
#[ignore = "slow"]
fn a_value_that_changes_hands_is_found_at_every_moment() {
    const VALUE: &str = "wanted@example.com";
    let (_dir, db) = fresh();
    let people = [(1, VALUE), (2, "other@example.com")].map(|(id, email)| Person {
        id,
        email: email.to_owned(),
        visits: 0,
    });
    db.insert_batch(&people).wait().unwrap();
    let is_done = AtomicBool::new(false);
    let seen = [AtomicUsize::new(0), AtomicUsize::new(0)];
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let found: Option<Person> = db.query_unique_by("email", VALUE).wait().unwrap();
                let found = found.expect("one of the two has the value");
                assert_eq!(found.email, VALUE);
                seen[usize::from(found.id == 2)].fetch_add(1, Ordering::Relaxed);
            }
        });
        let [mut one, mut other] = people;
        // On a busy machine the reader may need more swaps to see both records.
        let has_seen_both = || seen.iter().all(|count| count.load(Ordering::Relaxed) > 10);
        for _ in
            (0..).take_while(|swaps| (*swaps < 2000 || !has_seen_both()) && !reader.is_finished())
        {
            std::mem::swap(&mut one.email, &mut other.email);
            db.upsert_batch(&[one.clone(), other.clone()]).wait().unwrap();
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn every_task_that_adds_one_adds_one() {
    const TASKS: usize = 300;
    let (_dir, db) = fresh();
    db.insert(&Person { id: 1, email: String::new(), visits: 0 }).await.unwrap();
    let runs = std::sync::Arc::new(AtomicUsize::new(0));
    let tasks: Vec<_> = (0..TASKS)
        .map(|_| {
            let (db, runs) = (db.clone(), std::sync::Arc::clone(&runs));
            tokio::spawn(async move {
                let updated = db.update::<Person, _>(&1, move |person| {
                    runs.fetch_add(1, Ordering::Relaxed);
                    person.visits += 1;
                });
                updated.await.unwrap().unwrap();
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let person = db.get::<Person>(&1).await.unwrap().unwrap();
    assert_eq!(person.visits, TASKS as u64);
    assert!(runs.load(Ordering::Relaxed) >= TASKS);
}

#[test]
fn second_process_never_leaves_an_index_that_misses_records() {
    #[derive(Collection, serde::Serialize, serde::Deserialize, Debug)]
    #[collection(name = "pages")]
    struct Page {
        id: u64,
        #[index(unique)]
        text: String,
    }
    #[derive(Collection, serde::Serialize, serde::Deserialize)]
    #[collection(name = "pages")]
    struct Unindexed {
        id: u64,
    }
    let storage = std::sync::Arc::new(MemoryStorage::new());
    let process = || IndexedStorage::new(std::sync::Arc::clone(&storage));
    let index = |store: &IndexedStorage, name| {
        store.create_text_index::<Page, _>(name, |page| &page.text).wait().unwrap();
    };
    let [first, second] = [process(), process()];
    index(&first, "shared");
    index(&second, "own");
    index(&second, "shared");
    first.put(&Page { id: 1, text: "word".into() }).wait().unwrap();
    assert_eq!(second.search::<Page>("shared", "word").wait().unwrap().len(), 1);
    assert_eq!(
        second.search::<Page>("own", "word").wait().unwrap_err().code().name(),
        "no_such_index"
    );

    process().open_collection::<Unindexed>().wait().unwrap();
    first.query_unique_by::<Page>("text", "word").wait().unwrap_err();
    assert_eq!(first.delete::<Page>(&1).wait().unwrap_err().code().name(), "collection_exists");
}
