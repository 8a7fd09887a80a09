//! What a query reads: what it returns, and at most one record more.

use std::{
    cmp::Reverse,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use prkdb::{prelude::*, typed::Store};
use serde::{Deserialize, Serialize};

use super::fresh;

#[derive(Collection, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[collection(key(day, name), index(fields(carrier, delay)))]
struct Flight {
    day: u32,
    name: String,
    #[index]
    carrier: String,
    #[index]
    delay: i64,
    #[index(unique)]
    number: u32,
}

const DAYS: u32 = 40;
const EACH_DAY: u32 = 50;

fn flights() -> Vec<Flight> {
    (0..DAYS * EACH_DAY)
        .map(|number| Flight {
            day: number / EACH_DAY,
            // Names that begin with each other, and an empty one.
            name: "x".repeat(usize::try_from(number % EACH_DAY).unwrap()),
            carrier: ["AA", "DL", "UA"][usize::try_from(number % 3).unwrap()].into(),
            delay: i64::from(number * 7 % 100) - 20,
            number,
        })
        .collect()
}

type Ask = fn(&Store) -> <Flight as Collection>::Query<'_>;

/// Asserts that a query returns what a look at every flight finds, and reads no more than one flight too many. Pages read
/// the same.
fn assert_reads_little(
    db: &Store,
    ask: Ask,
    is_meant: fn(&Flight) -> bool,
    place: fn(&Flight) -> Vec<i64>,
) {
    let mut expected: Vec<Flight> = flights().into_iter().filter(is_meant).collect();
    expected.sort_by_key(place);
    let read = Arc::new(AtomicUsize::new(0));
    let counted = || {
        let read = Arc::clone(&read);
        move |_: &Flight| {
            read.fetch_add(1, Ordering::Relaxed);
            true
        }
    };
    let plan = ask(db).take(10).explain().to_string();
    let found = ask(db).filter(counted()).take(10).collect().wait().unwrap();
    assert_eq!(found, expected[..expected.len().min(10)], "{plan}");
    let count = read.swap(0, Ordering::Relaxed);
    assert!(count <= found.len() + 1, "{count} flights were read for {}:\n{plan}", found.len());

    let (mut paged, mut cursor) = (Vec::new(), None);
    loop {
        let (page, next) = ask(db).filter(counted()).paginate(7, cursor).wait().unwrap();
        let count = read.swap(0, Ordering::Relaxed);
        assert!(count <= page.len() + 1, "{count} were read for a page of {}:\n{plan}", page.len());
        paged.extend(page);
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    assert_eq!(paged, expected, "{plan}");
}

#[test]
fn a_query_reads_what_it_returns() {
    let (_dir, db) = fresh();
    db.insert_batch(&flights()).wait().unwrap();
    let by_key: fn(&Flight) -> Vec<i64> = |flight| vec![flight.number.into()];

    assert_reads_little(&db, |db| db.query::<Flight>(), |_| true, by_key);
    assert_reads_little(&db, |db| db.query::<Flight>().where_day_eq(7), |it| it.day == 7, by_key);
    assert_reads_little(
        &db,
        |db| db.query::<Flight>().where_day_between(3, 5),
        |it| (3..=5).contains(&it.day),
        by_key,
    );
    assert_reads_little(&db, |db| db.query::<Flight>().where_day_gt(37), |it| it.day > 37, by_key);
    assert_reads_little(&db, |db| db.query::<Flight>().where_day_lt(2), |it| it.day < 2, by_key);
    assert_reads_little(
        &db,
        |db| db.query::<Flight>().where_day_in([9_u32, 2]),
        |it| [2, 9].contains(&it.day),
        by_key,
    );
    let one: Ask = |db| db.query::<Flight>().where_day_eq(7).where_name_eq("xx");
    assert_reads_little(&db, one, |it| it.day == 7 && it.name == "xx", by_key);
    let longer: Ask = |db| db.query::<Flight>().where_day_eq(7).where_name_starts_with("xxx");
    assert_reads_little(&db, longer, |it| it.day == 7 && it.name.len() >= 3, by_key);
    let empty: Ask = |db| db.query::<Flight>().where_day_eq(7).where_name_eq("");
    assert_reads_little(&db, empty, |it| it.day == 7 && it.name.is_empty(), by_key);

    assert_reads_little(
        &db,
        |db| db.query::<Flight>().where_carrier_eq("UA"),
        |it| it.carrier == "UA",
        by_key,
    );
    assert_reads_little(
        &db,
        |db| db.query::<Flight>().where_number_eq(77),
        |it| it.number == 77,
        by_key,
    );
}

#[test]
#[ignore = "slow"]
fn a_query_reads_in_the_order_that_it_asks_for() {
    let (_dir, db) = fresh();
    db.insert_batch(&flights()).wait().unwrap();
    let all: fn(&Flight) -> bool = |_| true;
    let up: fn(&Flight) -> Vec<i64> = |it| vec![it.delay, it.number.into()];
    let down: fn(&Flight) -> Vec<i64> = |it| vec![-it.delay, it.number.into()];

    assert_reads_little(&db, |db| db.query::<Flight>().order_by_delay(), all, up);
    assert_reads_little(&db, |db| db.query::<Flight>().order_by_delay_desc(), all, down);
    assert_reads_little(
        &db,
        |db| db.query::<Flight>().order_by_number_desc(),
        all,
        |it| vec![-i64::from(it.number)],
    );
    let late: Ask = |db| db.query::<Flight>().where_delay_gt(60).order_by_delay();
    assert_reads_little(&db, late, |it| it.delay > 60, up);
    let early: Ask = |db| db.query::<Flight>().where_delay_lte(-3).order_by_delay_desc();
    assert_reads_little(&db, early, |it| it.delay <= -3, down);
    let of_one: Ask = |db| db.query::<Flight>().where_carrier_eq("DL").order_by_delay_desc();
    assert_reads_little(&db, of_one, |it| it.carrier == "DL", down);
    let days: Ask = |db| db.query::<Flight>().order_by_day_desc();
    assert_reads_little(&db, days, all, |it| vec![-i64::from(it.day), it.number.into()]);
    let last: Ask = |db| db.query::<Flight>().order_by_day_desc().order_by_name_desc();
    assert_reads_little(&db, last, all, |it| vec![-i64::from(it.number)]);
    let of_day: Ask = |db| db.query::<Flight>().where_day_lt(30).order_by_day_desc();
    let place: fn(&Flight) -> Vec<i64> = |it| vec![-i64::from(it.day), it.number.into()];
    assert_reads_little(&db, of_day, |it| it.day < 30, place);
}

#[test]
fn an_order_that_no_index_has_is_sorted() {
    let (_dir, db) = fresh();
    db.insert_batch(&flights()).wait().unwrap();
    let query = || db.query::<Flight>().order_by_carrier_desc().order_by_delay().take(5);
    assert!(query().explain().to_string().contains("Sort"));
    let mut expected = flights();
    expected.sort_by_key(|it| (Reverse(it.carrier.clone()), it.delay, it.number));
    assert_eq!(query().collect().wait().unwrap(), expected[..5]);
}

#[test]
fn a_plan_says_what_is_read() {
    let (_dir, db) = fresh();
    db.insert_batch(&flights()).wait().unwrap();
    let plan = |ask: Ask| ask(&db).take(10).explain().to_string();
    let by_key = plan(|db| db.query::<Flight>().where_day_eq(7));
    for part in ["found by key", "Read keys", "Stop after 10 results"] {
        assert!(by_key.contains(part), "no '{part}' in:\n{by_key}");
    }
    let by_index = plan(|db| db.query::<Flight>().order_by_delay_desc());
    for part in ["Yes (delay)", "Read index delay", "Stop after 10 results"] {
        assert!(by_index.contains(part), "no '{part}' in:\n{by_index}");
    }
    assert!(plan(|db| db.query::<Flight>().where_name_eq("x")).contains("Full scan"));
}
