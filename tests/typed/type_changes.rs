//! Changes of a type that the stored schema does not show, and upgrades that fail.

use std::sync::Arc;

use chrono::{DateTime, Utc};
use prkdb::{
    Key,
    prelude::*,
    typed::planted::{Defect, plant},
};
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh};

/// Returns a function that opens the same storage, as each release of a program does.
fn releases() -> impl Fn() -> IndexedStorage {
    let storage = Arc::new(MemoryStorage::new());
    move || IndexedStorage::new(Arc::clone(&storage))
}

macro_rules! seats {
    ($name:ident { $first:ident, $second:ident }) => {
        mod $name {
            use super::*;

            #[derive(Key, Serialize, Deserialize, Clone)]
            pub(super) struct Seat {
                pub $first: u32,
                pub $second: u32,
            }

            #[derive(Collection, Serialize, Deserialize)]
            pub(super) struct Ticket {
                pub id: Seat,
            }

            #[derive(Collection, Serialize, Deserialize)]
            pub(super) struct Booking {
                pub id: u64,
                #[index]
                pub seat: Seat,
            }

            #[derive(Collection, Serialize, Deserialize)]
            pub(super) struct Guest {
                pub id: u64,
                #[index]
                pub seat: Option<Seat>,
            }
        }
    };
}

seats!(old { row, number });
seats!(new { number, row });

#[test]
fn reordered_struct_is_indexed_again_if_only_late_records_have_it() {
    let open = releases();
    let guest =
        |id| old::Guest { id, seat: (id > 1000).then_some(old::Seat { row: 1, number: 2 }) };
    open().insert_batch(&(0..=1001).map(guest).collect::<Vec<_>>()).wait().unwrap();
    let seat = new::Seat { row: 1, number: 2 };
    assert_eq!(open().query::<new::Guest>().where_seat_eq(seat).count().wait().unwrap(), 1);
}

#[test]
fn reordered_struct_is_refused_as_a_key_and_indexed_again_as_a_value() {
    let (open, seat) = (releases(), old::Seat { row: 1, number: 2 });
    open().insert(&old::Ticket { id: seat.clone() }).wait().unwrap();
    open().insert(&old::Booking { id: 1, seat }).wait().unwrap();
    let (store, seat) = (open(), new::Seat { row: 1, number: 2 });
    assert_eq!(store.query_by::<new::Booking>("seat", &seat).wait().unwrap().len(), 1);
    assert_clean(&store);
    let refused = store.get::<new::Ticket>(&seat).wait().err().unwrap();
    assert_eq!(refused.code().name(), "collection_exists");
}

#[derive(Collection, Serialize, Deserialize)]
struct Login {
    #[serde(with = "chrono::serde::ts_seconds")]
    id: DateTime<Utc>,
    #[index]
    #[serde(with = "chrono::serde::ts_seconds")]
    at: DateTime<Utc>,
}

fn login(id_ms: i64, at_ms: i64) -> Login {
    let [id, at] = [id_ms, at_ms].map(|ms| DateTime::from_timestamp_millis(ms).unwrap());
    Login { id, at }
}

#[test]
fn key_that_serde_would_change_is_refused() {
    let refused = releases()().put(&login(1500, 0)).wait().unwrap_err();
    assert!(refused.to_string().contains("serde reads its key back as"), "{refused}");
}

#[test]
fn index_of_the_callers_values_is_built_again() {
    let open = releases();
    // Older releases indexed the value before serde rounded it.
    let planted = plant(Defect::CallersValueIndexed);
    let older = open();
    older.open_collection::<Login>().wait().unwrap();
    older.insert_batch(&[login(0, 0), login(1000, 1250)]).wait().unwrap();
    drop((older, planted));
    let store = open();
    assert_eq!(store.query::<Login>().order_by_at().take(9).collect().wait().unwrap().len(), 2);
    assert_clean(&store);
}

macro_rules! user {
    ($name:ident, $version:literal, $(#[$role:meta])* $email:ident) => {
        #[derive(Collection, Serialize, Deserialize)]
        #[collection(name = "users")]
        struct $name {
            id: String,
            $(#[$role])*
            $email: String,
        }

        impl Versioned for $name {
            const VERSION: u32 = $version;
            type PreviousVersion = UserV1;

            fn migrate(old: UserV1) -> Self {
                Self { id: old.id.to_lowercase(), $email: old.email.to_lowercase() }
            }
        }
    };
}

user!(UserV1, 1, email);
user!(
    UserV2,
    2,
    #[index(unique)]
    email
);
user!(
    UniqueV1,
    1,
    #[index(unique)]
    email
);

fn user(id: &str, email: &str) -> UserV1 {
    UserV1 { id: id.into(), email: email.into() }
}

#[test]
fn migration_that_changes_a_key_is_refused() {
    let open = releases();
    open().insert(&user("Ada", "")).wait().unwrap();
    assert_eq!(open().count::<UserV2>().wait().unwrap_err().code().name(), "collection_exists");
    assert!(open().delete::<UserV1>("Ada").wait().unwrap());
}

// The new version was stored before its index was built, so neither release could open the collection afterwards.
#[test]
fn failed_upgrade_leaves_the_collection_to_the_old_release() {
    let open = releases();
    open().insert_batch(&[user("a", "ada@x"), user("b", "Ada@x")]).wait().unwrap();
    let refused = open().open_collection::<UserV2>().wait().unwrap_err();
    assert_eq!(refused.code().name(), "unique_violation");
    assert!(open().delete::<UserV1>("b").wait().unwrap());
    assert!(open().query_unique_by::<UserV2>("email", "ada@x").wait().unwrap().is_some());
}

// The check skipped unreadable records, so the new release could not read them, and the old release could not write.
#[test]
fn upgrade_is_refused_if_it_cannot_read_a_record() {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "users")]
    struct Released {
        id: String,
        email: i64,
    }
    let open = releases();
    open().put(&Released { id: "a".into(), email: -1 }).wait().unwrap();
    let refused = open().open_collection::<UserV2>().wait().unwrap_err();
    assert!(refused.to_string().contains("was not upgraded"), "{refused}");
    open().put(&UserV2 { id: "b".into(), email: String::new() }).wait().unwrap_err();
    assert!(open().delete::<Released>("a").wait().unwrap());
    open().open_collection::<UserV2>().wait().unwrap();
}

// The query was refused with `index_type_mismatch`, although the value had the type of the field.
#[test]
fn optional_tuple_is_found_in_its_index() {
    #[derive(Collection, Serialize, Deserialize)]
    struct Seat {
        id: u8,
        #[index]
        place: Option<(u8, u8)>,
    }
    let store = releases()();
    for (id, place) in [(1, Some((1, 2))), (2, Some((1, 3))), (3, None)] {
        store.put(&Seat { id, place }).wait().unwrap();
        let found = store.query_by::<Seat>("place", &place).wait().unwrap();
        assert_eq!(found.iter().map(|seat| seat.id).collect::<Vec<_>>(), [id]);
    }
}

#[test]
fn duplicates_in_a_new_unique_index_can_be_deleted() {
    let open = releases();
    let running = open();
    running.insert_batch(&[user("a", "same"), user("b", "same")]).wait().unwrap();
    let (store, other) = (open(), UniqueV1 { id: "c".into(), email: "other".into() });
    assert_eq!(store.put(&other).wait().unwrap_err().code().name(), "unique_violation");
    store.open_collection::<UniqueV1>().wait().unwrap_err();
    // The refused index was stored, which stopped the writes of the running release.
    running.put(&user("d", "same")).wait().unwrap();
    for id in ["b", "d"] {
        assert_eq!(store.put(&other).wait().unwrap_err().code().name(), "unique_violation");
        assert!(store.delete::<UniqueV1>(id).wait().unwrap());
    }
    store.put(&other).wait().unwrap();
    assert_clean(&store);
}

#[test]
fn lookup_reports_that_another_process_has_removed_its_index() {
    let open = releases();
    let newer = open();
    newer.open_collection::<UniqueV1>().wait().unwrap();
    open().put(&user("a", "x")).wait().unwrap();
    let refused = newer.query_by::<UniqueV1>("email", "x").wait().err().unwrap();
    assert!(refused.to_string().contains("another process"), "{refused}");
}

#[test]
fn names_that_differ_in_case_collide_only_in_the_engine() {
    #[derive(Collection, Serialize, Deserialize)]
    struct Users {
        id: String,
    }
    let ((_dir, db), adapter) = (fresh(), releases()());
    for (store, expected) in [(&*db, Err("collection_exists")), (&*adapter, Ok(()))] {
        store.put(&user("a", "")).wait().unwrap();
        let other = store.put(&Users { id: "a".into() }).wait();
        assert_eq!(other.map_err(|error| error.code().name()), expected);
    }
}

/// Only the first 64 records were read back, unless an indexed field had a serde attribute.
#[test]
fn unreadable_value_of_a_custom_field_is_refused_after_many_writes() {
    #[derive(Serialize, Deserialize)]
    enum State {
        Open,
        #[serde(skip_deserializing)]
        Legacy,
    }
    // The name was also that of a generated type parameter.
    #[derive(Collection, Serialize, Deserialize)]
    struct V {
        id: u64,
        state: State,
    }
    let store = releases()();
    (0..100).for_each(|id| store.put(&V { id, state: State::Open }).wait().unwrap());
    let refused = store.put(&V { id: 0, state: State::Legacy }).wait().unwrap_err();
    assert_eq!(refused.code().name(), "invalid_argument");
}

#[test]
fn failed_index_build_keeps_the_previous_variants_of_the_key() {
    #[derive(Key, Serialize, Deserialize, Clone)]
    enum Two {
        A,
        B,
    }
    #[derive(Key, Serialize, Deserialize, Clone)]
    enum Three {
        A,
        B,
        C,
    }
    #[derive(Collection, Serialize, Deserialize)]
    struct Old {
        id: Two,
        rank: u8,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "Old")]
    struct New {
        id: Three,
        #[index(unique)]
        rank: u8,
    }
    let release = releases();
    release().insert_batch(&[Two::A, Two::B].map(|id| Old { id, rank: 1 })).wait().unwrap();
    let refused = release().open_collection::<New>().wait().unwrap_err();
    assert_eq!(refused.code().name(), "unique_violation");
    release().put(&Old { id: Two::B, rank: 2 }).wait().unwrap();
}

#[test]
fn previous_version_needs_the_same_collection_but_no_implementation_of_versioned() {
    #[derive(Collection, Serialize, Deserialize)]
    struct First {
        id: u8,
    }
    macro_rules! second {
        ($name:ident, $collection:literal) => {
            #[derive(Collection, Serialize, Deserialize)]
            #[collection(name = $collection)]
            struct $name {
                id: u8,
            }
            impl Versioned for $name {
                const VERSION: u32 = 2;
                type PreviousVersion = First;

                fn migrate(old: First) -> Self {
                    Self { id: old.id }
                }
            }
        };
    }
    second!(Same, "First");
    second!(Other, "Other");
    let open = releases();
    open().put(&First { id: 1 }).wait().unwrap();
    assert!(open().get::<Same>(&1).wait().unwrap().is_some());
    let error = open().count::<Other>().wait().unwrap_err();
    assert!(error.to_string().contains("#[collection(name"), "{error}");
}
