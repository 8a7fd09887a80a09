//! The size of SQLite's log, and a file that several programs open at once.

use std::{
    path::Path,
    sync::{Arc, Barrier},
};

use prkdb::prelude::*;
use prkdb_types::adapter::WriteBatch;

use crate::each::{Note, open};

const MIB: u64 = 1 << 20;

fn log_bytes(dir: &Path) -> u64 {
    dir.join("sqlite-wal").metadata().map_or(0, |file| file.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_stays_small_under_typed_writes() -> anyhow::Result<()> {
    for writers in [1, 16] {
        let dir = Arc::new(tempfile::tempdir()?);
        let db = Arc::new(IndexedStorage::new(open("sqlite", dir.path())?));
        let mut tasks = tokio::task::JoinSet::new();
        for writer in 0..writers {
            let (db, dir) = (Arc::clone(&db), Arc::clone(&dir));
            tasks.spawn(async move {
                let mut largest = 0;
                for round in 0..480 / writers {
                    let text = format!("{round:04}").repeat(25_000);
                    db.put(&Note { text, ..Note::new(writer, 0) }).await?;
                    largest = largest.max(log_bytes(dir.path()));
                }
                anyhow::Ok(largest)
            });
        }
        for largest in tasks.join_all().await {
            // The writers have stored 48 MB.
            assert!(largest? < 16 * MIB, "{writers} writers");
        }
    }
    Ok(())
}

#[tokio::test]
async fn an_old_snapshot_keeps_its_log_only_while_it_is_open() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let storage = open("sqlite", dir.path())?;
    let put = |byte| storage.apply(WriteBatch::new().put("k", vec![byte; 900_000]));
    put(0).await?;
    let old = storage.snapshot()?;
    for byte in 1..8 {
        put(byte).await?;
    }
    assert!(log_bytes(dir.path()) > 6 * MIB);
    assert_eq!(old.get(b"k")?, Some(vec![0; 900_000].into()));
    drop(old);
    for byte in 8..11 {
        put(byte).await?;
    }
    assert!(log_bytes(dir.path()) <= 4 * MIB);
    Ok(())
}

#[test]
fn several_programs_open_a_new_file_at_once() -> anyhow::Result<()> {
    for _ in 0..40 {
        let (dir, start) = (tempfile::tempdir()?, Barrier::new(3));
        let opening = || {
            start.wait();
            open("sqlite", dir.path()).map(drop)
        };
        std::thread::scope(|scope| {
            let threads = [(); 3].map(|()| scope.spawn(opening));
            threads.into_iter().try_for_each(|thread| thread.join().expect("no panic"))
        })?;
    }
    Ok(())
}
