//! A change of the data itself runs once, whoever starts first.

use prkdb_orm::prelude::*;

use crate::shop::{Customer, fresh, six};

#[tokio::test(flavor = "multi_thread")]
async fn run_once() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;
    db.insert_batch(&six()).await?;

    let mut starts = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let db = SqlDb::connect(&place.url).await?;
        starts.spawn(async move {
            db.run_once("2026-12 a present for all", async |tx| {
                // MySQL commits here, and the other processes must still wait.
                tx.raw("CREATE TABLE presents (id BIGINT)").execute().await?;
                tx.query::<Customer>().update([Customer::BALANCE.add(5.0)]).await.map(drop)
            })
            .await
        });
    }
    let mut runs = 0;
    for has_run in starts.join_all().await {
        runs += usize::from(has_run?);
    }
    assert_eq!(runs, 1);
    assert_eq!(db.get::<Customer>(&6).await?.expect("there").balance, 17.0);

    // One that fails leaves nothing, and runs again.
    let failed = db.run_once("later", async |tx| {
        tx.query::<Customer>().delete().await?;
        tx.insert(&six()[0]).await?;
        tx.insert(&six()[0]).await
    });
    assert_eq!(failed.await.expect_err("the key is taken").code().name(), "already_exists");
    assert_eq!(db.count::<Customer>().await?, 6);
    assert!(db.run_once("later", async |_| Ok(())).await?);
    Ok(())
}

// The script failed only after it had committed the name, so the next start skipped the remaining steps.
#[tokio::test]
async fn script_with_commit_is_refused_before_it_changes_anything() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;
    db.insert_batch(&six()).await?;
    for script in ["BEGIN; DELETE FROM customers; COMMIT", "DELETE FROM customers; commit; BEGIN"] {
        let refused = db.run_once("clean", async |tx| tx.raw(script).execute().await.map(drop));
        assert_eq!(refused.await.unwrap_err().code().name(), "invalid_argument");
        assert_eq!(db.count::<Customer>().await?, 6, "{script}");
    }
    assert!(db.run_once("clean", async |_| Ok(())).await?);
    Ok(())
}

// MySQL commits before it changes a table. The next start then reported that the failed change had run.
#[tokio::test]
async fn change_that_fails_after_an_implicit_commit_does_not_count_as_done() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    let archive = async || {
        db.run_once("archive", async |tx| {
            tx.raw("CREATE TABLE IF NOT EXISTS archive (id BIGINT)").execute().await?;
            tx.raw("INSERT INTO archive SELECT id FROM customers").execute().await.map(drop)
        })
        .await
    };
    archive().await.unwrap_err();
    db.migrate::<Customer>().await?;
    if !place.is_sqlite() && !place.is_postgres() {
        let error = archive().await.unwrap_err();
        assert!(error.to_string().contains("delete its row in prkdb_migrations"), "{error}");
        place.run("DELETE FROM prkdb_migrations WHERE name = 'archive'").await?;
    }
    assert!(archive().await?);
    assert!(!archive().await?);
    Ok(())
}

// Only a program that survived could mark its change as failed.
#[tokio::test]
async fn change_that_is_interrupted_after_an_implicit_commit_does_not_count_as_done()
-> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    let created = tokio::sync::Notify::new();
    let interrupted = db.run_once("archive", async |tx| {
        tx.raw("CREATE TABLE archive (id BIGINT)").execute().await?;
        created.notify_one();
        std::future::pending().await
    });
    tokio::select! {
        ended = interrupted => panic!("{ended:?}"),
        () = created.notified() => {}
    }
    let again = db.run_once("archive", async |_| Ok(())).await.map_err(|it| it.code().name());
    let is_atomic = place.is_sqlite() || place.is_postgres();
    assert_eq!(again, if is_atomic { Ok(true) } else { Err("table_mismatch") });
    for is_first in [true, false] {
        assert_eq!(db.run_once("commits itself", SqlTransaction::commit).await?, is_first);
    }
    Ok(())
}
