//! Results of queries and sums at the edges of their types.

use prkdb::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Collection, Serialize, Deserialize)]
struct Reading {
    id: String,
    #[index]
    celsius: f64,
    count: u8,
}

fn readings() -> IndexedStorage {
    let store = IndexedStorage::new(MemoryStorage::new());
    let reading = |(id, celsius): (&str, f64)| Reading { id: id.into(), celsius, count: 100 };
    let all = [("a-x", 20.0), ("b-y", f64::NAN), ("c-x", 120.0)].map(reading);
    store.insert_batch(&all).wait().unwrap();
    store
}

#[test]
fn nan_is_neither_above_nor_below_a_limit() {
    let store = readings();
    assert_eq!(store.query::<Reading>().where_celsius_gt(100.0).count().wait().unwrap(), 1);
    assert_eq!(store.query_range_bounds::<Reading, _>("celsius", 100.0..).wait().unwrap().len(), 1);
    assert_eq!(store.max(|it: &Reading| it.celsius).wait().unwrap(), Some(120.0));
    assert_eq!(store.query::<Reading>().where_celsius_eq(f64::NAN).count().wait().unwrap(), 1);
}

#[test]
fn cursor_is_refused_by_a_query_with_another_text_or_excluded_value() {
    let store = readings();
    let containing = |text| store.query::<Reading>().where_id_contains(text);
    let without = |count| store.query::<Reading>().where_count_ne(count);
    for (first, second) in [(containing("x"), containing("y")), (without(1), without(2))] {
        let (_, cursor) = first.paginate(1, None).wait().unwrap();
        assert_eq!(
            second.paginate(1, cursor).wait().err().unwrap().code().name(),
            "invalid_argument"
        );
    }
}

#[test]
fn integer_sum_that_overflows_is_an_error() {
    let store = readings();
    let total = store.sum(|it: &Reading| it.count).wait().map(drop);
    let grouped = store.query::<Reading>().sum_by(|_| (), |it| it.count).wait().map(drop);
    for overflowed in [total, grouped] {
        assert!(overflowed.unwrap_err().to_string().contains("does not fit into u8"));
    }
    assert_eq!(store.sum(|it: &Reading| u16::from(it.count)).wait().unwrap(), 300);
}
