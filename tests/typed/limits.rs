//! What is too much is refused by name, and by the memory store as by a directory.

use prkdb::{db::DbError, prelude::*, typed::Store};
use serde::{Deserialize, Serialize};

use super::{assert_clean, fresh};

#[derive(Collection, Serialize, Deserialize, Clone)]
struct Note {
    id: String,
    #[index(name = "by_title")]
    title: String,
    text: String,
}

fn note(id: &str, title: usize, text: usize) -> Note {
    Note { id: id.into(), title: "t".repeat(title), text: "x".repeat(text) }
}

/// Asserts that an error has a code, and a message with these parts.
fn assert_told<T>(outcome: Result<T, DbError>, code: &str, parts: &[&str]) {
    let Err(error) = outcome else { panic!("it is taken, and not {code}") };
    assert_eq!(error.code().name(), code, "{error}");
    let message = error.to_string();
    for part in parts {
        assert!(message.contains(part), "no '{part}' in: {message}");
    }
}

fn refuse_what_is_too_much(db: &Store) {
    db.insert(&note("fits", 60_000, 1 << 20)).wait().unwrap();
    let long_key = note(&"k".repeat(70_000), 1, 1);
    assert_told(db.insert(&long_key).wait(), "key_too_large", &["'Note'", "70000 bytes"]);
    let long_title = db.insert(&note("long", 70_000, 1)).wait();
    assert_told(long_title, "key_too_large", &["record 'long'", "index 'by_title'", "`title`"]);
    let long_text = db.put(&note("long", 1, 17 << 20)).wait();
    assert_told(long_text, "value_too_large", &["record 'long'", "limit 16777216 bytes"]);

    // A record and its entry are two keys.
    let notes: Vec<Note> = (0..33_000).map(|id| note(&id.to_string(), 1, 1)).collect();
    let too_many = db.insert_batch(&notes).wait();
    assert_told(too_many, "message_too_large", &["at most 65536 keys", "fewer records"]);
    let large: Vec<Note> = (0..5).map(|id| note(&id.to_string(), 1, 15 << 20)).collect();
    let too_large = db.insert_batch(&large).wait();
    assert_told(too_large, "message_too_large", &["at most 67108864 bytes", "fewer records"]);
    assert_eq!(db.count::<Note>().wait().unwrap(), 1);
    assert_clean(db);
}

#[test]
#[ignore = "slow"]
fn the_memory_store_refuses_what_a_directory_refuses() {
    let (_dir, db) = fresh();
    refuse_what_is_too_much(&db);
    refuse_what_is_too_much(&IndexedStorage::new(MemoryStorage::new()));
}

#[test]
fn pieces_of_nothing_are_refused() {
    let (_dir, db) = fresh();
    db.insert(&note("a", 1, 1)).wait().unwrap();
    assert_told(db.query::<Note>().chunks(0).wait(), "invalid_argument", &["'Note'"]);
    assert_told(db.query::<Note>().paginate(0, None).wait(), "invalid_argument", &["'Note'"]);
    assert_eq!(db.query::<Note>().chunks(2).wait().unwrap().len(), 1);
}
