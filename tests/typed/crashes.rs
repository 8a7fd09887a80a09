//! Programs that are killed and machines that lose their power while indexed records are written: records and indexes
//! fit together afterwards.

use std::{
    collections::BTreeSet,
    env,
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use prkdb::{
    PrkDb,
    prelude::*,
    storage::disk::{
        Disk as _,
        sim::{Loss, SimDisk},
    },
};
use serde::{Deserialize, Serialize};

use super::assert_clean;

const WRITERS: u64 = 4;

#[derive(Collection, Serialize, Deserialize, Debug)]
#[collection(name = "books", index(fields(author, year)))]
struct Book {
    id: u64,
    #[index(unique)]
    isbn: String,
    author: String,
    year: u64,
}

/// The same records with one index more.
#[derive(Collection, Serialize, Deserialize, Debug)]
#[collection(name = "books", index(fields(author, year)))]
struct BookByYear {
    id: u64,
    #[index(unique)]
    isbn: String,
    author: String,
    #[index]
    year: u64,
}

fn book(writer: u64, number: u64) -> Book {
    Book {
        id: number * WRITERS + writer,
        isbn: format!("{writer}-{number}"),
        author: format!("author {}", number % 3),
        year: 1900 + number,
    }
}

/// Inserts, changes, replaces and deletes records, and says so after each turn.
fn write(db: &PrkDb, writer: u64, turns: std::ops::Range<u64>, mut told: impl FnMut(u64)) {
    let first = turns.start;
    for number in turns {
        db.put(&book(writer, number)).wait().unwrap();
        let id = number * WRITERS + writer;
        db.update::<Book, _>(&id, |book| book.isbn.push('x')).wait().unwrap();
        if number >= first + 2 {
            // A record goes, and another takes its unique value in the same commit.
            let mut tx = db.transaction();
            let gone: Book = tx.get(&(id - 2 * WRITERS)).unwrap().unwrap();
            tx.delete(&gone).unwrap();
            tx.put(&Book { isbn: gone.isbn, ..book(writer, number - 1) }).unwrap();
            tx.commit().wait().unwrap();
        }
        told(number);
    }
}

fn open(disk: &SimDisk) -> PrkDb {
    let builder = PrkDb::builder().with_data_dir("/data").with_segment_bytes(4 << 20);
    let builder = builder.on_disk(Arc::new(disk.clone()));
    builder.register_collection::<Book>().build().unwrap()
}

#[test]
#[ignore = "slow"]
fn records_and_indexes_fit_after_each_power_cut() {
    let disk = SimDisk::new();
    disk.sync_dir(Path::new("/")).unwrap();
    let db = open(&disk);
    let done = AtomicUsize::new(0);
    // The disk as it is in the middle of the writes.
    let (images, taken) = std::sync::mpsc::channel();
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let (db, done, disk, images) = (&db, &done, &disk, images.clone());
            scope.spawn(move || {
                write(db, writer, 0..40, |_| {
                    if done.fetch_add(1, Ordering::Relaxed) % 39 == 0 {
                        images.send(disk.clone_image()).unwrap();
                    }
                });
            });
        }
    });
    drop(db);
    let mut last = BTreeSet::new();
    for image in taken.try_iter() {
        for seed in 0..12 {
            let db = open(&image.crash_image(Loss::Coins(seed)));
            assert_clean(&db);
            last.insert(db.query::<Book>().last().wait().unwrap().map(|book| book.id));
        }
    }
    assert!(last.len() > 2, "the power cuts left the same each time: {last:?}");
}

#[test]
#[ignore = "slow"]
fn an_index_that_a_power_cut_left_half_built_is_built() {
    let disk = SimDisk::new();
    disk.sync_dir(Path::new("/")).unwrap();
    let db = open(&disk);
    // More entries than one step builds.
    for writer in 0..WRITERS {
        let books: Vec<_> = (0..1500).map(|number| book(writer, number)).collect();
        db.insert_batch(&books).wait().unwrap();
    }
    drop(db);
    let open_with_more = |disk: &SimDisk| {
        let builder = PrkDb::builder().with_data_dir("/data").on_disk(Arc::new(disk.clone()));
        builder.register_collection::<BookByYear>().build().unwrap()
    };
    let before = disk.clone_image();
    drop(open_with_more(&disk));
    let after = disk.clone_image();
    for image in [before, after] {
        for seed in 0..prkdb_testkit::sweep(6) {
            let db = open_with_more(&image.crash_image(Loss::Coins(seed)));
            assert_clean(&db);
            assert_eq!(db.query_by::<BookByYear>("year", &1900).wait().unwrap().len(), 4);
        }
    }
}

/// Set for the process that is killed: the directory.
const DIR: &str = "TYPED_KILL_DIR";

/// Not a test of its own: what the process does that is killed.
#[test]
fn writes_until_it_is_killed() {
    let Some(dir) = env::var_os(DIR) else { return };
    let db = PrkDb::builder().with_data_dir(dir).register_collection::<Book>().build().unwrap();
    let begin = db.query::<Book>().last().wait().unwrap().map_or(0, |last| last.id / WRITERS + 1);
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            let db = &db;
            scope.spawn(move || {
                write(db, writer, begin..u64::MAX, |number| {
                    let mut out = std::io::stdout().lock();
                    writeln!(out, "acknowledged {writer} {number}").unwrap();
                    out.flush().unwrap();
                });
            });
        }
    });
}

#[test]
fn records_and_indexes_fit_after_each_kill() {
    let dir = tempfile::tempdir().unwrap();
    let mut written = 0;
    for lines in [1, 30, 9, 60] {
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "crashes::writes_until_it_is_killed", "--nocapture"])
            .env(DIR, dir.path().join("data"))
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let said = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        written += said.filter(|line| line.contains("acknowledged")).take(lines).count();
        child.kill().unwrap();
        child.wait().unwrap();
        let db = super::open(&dir);
        assert_eq!(db.verify().wait().unwrap().records, 0, "no type is in use yet");
        let count = db.count::<Book>().wait().unwrap();
        assert!(count > 0, "nothing is there after {written} turns");
        db.query_by::<Book>("isbn", "").wait().unwrap();
        db.delete::<Book>(&u64::MAX).wait().unwrap();
        assert_eq!(db.verify().wait().unwrap().records, count);
        assert_clean(&db);
    }
    assert_eq!(written, 100);
}
