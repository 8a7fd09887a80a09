//! Transactions in tasks of a runtime, as a web service runs them.

use prkdb::{
    PrkDb,
    db::{DbError, Isolation},
};

use super::{fresh, open_relaxed};

/// Borrows what it is given, and so does its closure.
async fn sell(db: &PrkDb, item: &str) -> Result<usize, DbError> {
    let (sold, _revision) = db
        .run_transaction(Isolation::Serializable, async |mut tx| {
            let sold = tx.get(item)?.map_or(0, |value| value.len()) + 1;
            tx.put(item.to_owned(), vec![b'x'; sold])?;
            Ok(sold)
        })
        .await?;
    Ok(sold)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_borrows_runs_in_a_task() {
    let dir = tempfile::tempdir().unwrap();
    let db = open_relaxed(&dir);
    let tasks: Vec<_> = (0..20)
        .map(|_| {
            let db = db.clone();
            tokio::spawn(async move { sell(&db, "book").await })
        })
        .collect();
    let mut sold = Vec::new();
    for task in tasks {
        sold.push(task.await.unwrap().unwrap());
    }
    sold.sort_unstable();
    assert_eq!(sold, (1..=20).collect::<Vec<_>>(), "each sees the others");
}

#[tokio::test]
async fn a_transaction_that_is_kept_is_not_committed() {
    let (_dir, db) = fresh();
    let mut kept = None;
    let outcome = db.run_transaction(Isolation::Snapshot, |mut tx| {
        let written = tx.put("key", "value");
        kept = Some(tx);
        async move { written }
    });
    let error = outcome.await.unwrap_err();
    assert_eq!(error.code().name(), "invalid_argument");
    assert!(error.to_string().contains("still in use"), "{error}");
    drop(kept);
    assert_eq!(db.kv().get("key").await.unwrap(), None);
}
