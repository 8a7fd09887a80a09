//! The first use of a type, reading or writing, looks whether its keys are those that are stored.

use chrono::{DateTime, NaiveDate, TimeDelta, Utc};
use prkdb::{Key, prelude::*};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{assert_clean, fresh, open};

/// Declares `Ticket`, whose key has an enum with these variants.
macro_rules! ticket {
    ($name:ident { $($state:ident),+ }) => {
        mod $name {
            use super::*;

            #[derive(Key, Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
            pub(super) enum State { $($state),+ }

            #[derive(Collection, Serialize, Deserialize, Debug, PartialEq)]
            #[collection(key(state, number))]
            pub(super) struct Ticket {
                pub state: State,
                pub number: u64,
            }
        }
    };
}

ticket!(first { Open, Closed });
ticket!(longer { Open, Closed, Waiting });
ticket!(mixed { Open, Waiting, Closed });

#[test]
fn a_read_never_returns_the_record_of_another_key() {
    let (dir, db) = fresh();
    db.insert(&first::Ticket { state: first::State::Closed, number: 2 }).wait().unwrap();
    drop(db);

    let db = open(&dir);
    let waiting = (mixed::State::Waiting, 2_u64);
    let errors = [
        db.get::<mixed::Ticket>(&waiting).wait().map(drop),
        db.get_many::<mixed::Ticket>(&[waiting]).wait().map(drop),
        db.exists::<mixed::Ticket>(&waiting).wait().map(drop),
        db.ttl::<mixed::Ticket>(&waiting).wait().map(drop),
        db.count::<mixed::Ticket>().wait().map(drop),
        db.snapshot::<mixed::Ticket>().wait().map(drop),
        db.query::<mixed::Ticket>().where_number_eq(2).count().wait().map(drop),
        db.delete::<mixed::Ticket>(&waiting).wait().map(drop),
    ];
    for error in errors {
        let error = error.unwrap_err();
        assert_eq!(error.code().name(), "collection_exists");
        assert!(error.to_string().contains("enum(Open, Closed)"), "{error}");
    }
    drop(db);

    // A variant at the end changes no key.
    let db = open(&dir);
    let closed = db.get::<longer::Ticket>(&(longer::State::Closed, 2_u64)).wait().unwrap();
    assert_eq!(closed, Some(longer::Ticket { state: longer::State::Closed, number: 2 }));
    db.insert(&longer::Ticket { state: longer::State::Waiting, number: 2 }).wait().unwrap();
    assert_clean(&db);
}

/// Declares `Customer` with another field as its key.
macro_rules! customer {
    ($name:ident { $($(#[$role:meta])* $field:ident),+ }) => {
        mod $name {
            use super::*;

            #[derive(Collection, Serialize, Deserialize, Debug)]
            pub(super) struct Customer {
                $($(#[$role])* pub $field: u64),+
            }
        }
    };
}

customer!(by_id { id, number });
customer!(by_number {
    id,
    #[key]
    number
});
customer!(renamed {
    #[key]
    #[serde(rename = "id")]
    customer,
    number
});

#[test]
fn another_field_of_the_same_kind_is_no_key_of_old_records() {
    let (dir, db) = fresh();
    // The first two would be found by both.
    for (id, number) in [(1, 1), (2, 2), (3, 4711)] {
        db.insert(&by_id::Customer { id, number }).wait().unwrap();
    }
    drop(db);

    let db = open(&dir);
    let errors = [
        db.insert(&by_number::Customer { id: 3, number: 4711 }).wait().map(drop),
        db.get::<by_number::Customer>(&3).wait().map(drop),
    ];
    for error in errors {
        let error = error.unwrap_err();
        assert_eq!(error.code().name(), "collection_exists");
        for part in ["`id`", "`number`", "record '3'"] {
            assert!(error.to_string().contains(part), "no '{part}' in: {error}");
        }
    }
    drop(db);

    // A field may get another name: its values say that it is the same.
    let db = open(&dir);
    assert_eq!(db.get::<renamed::Customer>(&3).wait().unwrap().unwrap().number, 4711);
    db.put(&renamed::Customer { customer: 3, number: 0 }).wait().unwrap();
    assert_eq!(db.count::<renamed::Customer>().wait().unwrap(), 3);
    assert_clean(&db);
}

/// Other parts of a program may have the name that a query would be given.
#[expect(dead_code, reason = "that it compiles is the point")]
struct CustomerQuery;

#[derive(Collection, Serialize, Deserialize, Clone, Debug, PartialEq)]
struct Visit {
    id: Uuid,
    #[index]
    at: DateTime<Utc>,
    #[index]
    day: NaiveDate,
    #[index(unique)]
    ticket: Option<Uuid>,
}

#[test]
fn ids_and_dates_are_keys_and_are_indexed() {
    let (_dir, db) = fresh();
    let begin = DateTime::from_timestamp(1_700_000_000, 5).unwrap();
    let visit = |number: u32| {
        let at = begin + TimeDelta::hours(number.into());
        let ticket = (number < 2).then(|| Uuid::from_u128(u128::from(number) << 120));
        Visit { id: Uuid::from_u128(number.into()), at, day: at.date_naive(), ticket }
    };
    let visits: Vec<Visit> = (0..48).map(visit).collect();
    db.insert_batch(&visits[..2]).wait().unwrap();
    let error = db.insert(&Visit { id: Uuid::max(), ..visits[1].clone() }).wait().unwrap_err();
    assert_eq!(error.code().name(), "unique_violation");
    assert_eq!(db.get(&visits[1].id).wait().unwrap().as_ref(), Some(&visits[1]));
    let found = db.query_range::<Visit, _>("at", &visits[1].at, &visits[2].at).wait().unwrap();
    assert_eq!(found, visits[1..2]);
    let found = db.query::<Visit>().where_day_eq(visits[0].day).where_at_gt(begin).collect();
    assert_eq!(found.wait().unwrap(), visits[1..2]);
    let found = db.query_unique_by::<Visit>("ticket", &visits[1].ticket).wait().unwrap();
    assert_eq!(found.as_ref(), Some(&visits[1]));
    assert_clean(&db);
}
