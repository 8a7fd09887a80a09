//! Backups of a database that is in use.

use std::sync::atomic::{AtomicBool, Ordering};

use prkdb::prelude::*;
use serde::{Deserialize, Serialize};

use crate::{fresh, open_relaxed};

#[derive(Collection, Serialize, Deserialize)]
struct Account {
    id: u64,
    #[index]
    balance: i64,
}

#[test]
fn backup_during_writes_has_whole_commits_and_all_acknowledged_ones() {
    let dir = tempfile::tempdir().unwrap();
    let (db, is_done) = (open_relaxed(&dir), AtomicBool::new(false));
    let transfer = |amount: i64| {
        let accounts = [Account { id: 1, balance: amount }, Account { id: 2, balance: -amount }];
        db.upsert_batch(&accounts).wait().unwrap();
    };
    transfer(0);
    let revisions: Vec<_> = std::thread::scope(|scope| {
        scope.spawn(|| {
            (1..i64::MAX).take_while(|_| !is_done.load(Ordering::Relaxed)).for_each(transfer);
        });
        let back_up = |number: u8| {
            db.kv().put("last", vec![number]).wait()?;
            db.backup(dir.path().join(format!("backups/{number}"))).wait()
        };
        let revisions = (0..3).map(back_up).collect();
        is_done.store(true, Ordering::Relaxed);
        revisions
    });
    for (number, revision) in (0_u8..).zip(revisions) {
        let copy = PrkDb::open(dir.path().join(format!("backups/{number}"))).unwrap();
        assert_eq!(copy.stats().revision, revision.unwrap());
        assert_eq!(copy.kv().get("last").wait().unwrap().unwrap().value, [number].as_slice());
        assert_eq!(copy.sum(|it: &Account| it.balance).wait().unwrap(), 0);
        copy.put(&Account { id: 3, balance: 0 }).wait().unwrap();
        assert_eq!(copy.count::<Account>().wait().unwrap(), 3);
        assert!(copy.verify().wait().unwrap().is_clean());
        assert_ne!(copy.id(), db.id());
    }
}

#[test]
fn backup_never_replaces_an_existing_path() {
    let (dir, db) = fresh();
    std::fs::create_dir(dir.path().join("left.partial")).unwrap();
    for name in ["data", "left"] {
        let refused = db.backup(dir.path().join(name)).wait().unwrap_err();
        assert_eq!(refused.code().name(), "already_exists", "{name}");
    }
    assert!(dir.path().join("left.partial").exists());
}
