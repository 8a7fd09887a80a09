//! Collections, followed into tables: reports ask SQL, and PrkDB stays where records are written.

use std::time::Duration;

use prkdb_orm::prelude::*;
use tokio::time::Instant;

use crate::shop::{Customer, Order, collections, fresh, six};

#[tokio::test(flavor = "multi_thread")]
async fn sink() -> anyhow::Result<()> {
    let (_dir, db) = collections()?;
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    db.insert_batch(&six()).await?;

    // It makes the tables, and copies what is there.
    let mut reports = Sink::new("reports", &db, &sql).table::<Customer>().table::<Order>();
    reports.catch_up().await?;
    assert_eq!(sql.snapshot::<Customer>().await?, six());

    // Then it follows. Two records exchange a unique value in one commit.
    db.update::<Customer, _>(&1, |ada| ada.age += 1).await?;
    db.delete::<Customer>(&2).await?;
    let mut tx = db.transaction();
    tx.put(&Customer { email: "emma@example.com".into(), ..six()[5].clone() })?;
    tx.put(&Customer { email: "farid@example.com".into(), ..six()[4].clone() })?;
    tx.insert(&Order { id: 1, customer: 5, total: 3.0 })?;
    tx.commit().await?;
    reports.catch_up().await?;
    assert_eq!(sql.snapshot::<Customer>().await?, db.snapshot::<Customer>().await?);
    assert_eq!(sql.count::<Customer>().await?, 5);
    assert_eq!(sql.count::<Order>().await?, 1);

    // In a service it runs beside the rest. A record that expires goes from the table, too.
    let running = tokio::spawn(async move { reports.run().await });
    let order = Order { id: 2, customer: 5, total: 4.0 };
    let begun = Instant::now();
    // The record gets its time to live once it is in the table: a slow sink could miss a short life.
    for is_there in [true, false] {
        if is_there {
            db.put(&order).await?;
        } else {
            db.put_with_ttl(&order, Duration::from_millis(200)).await?;
        }
        while sql.exists::<Order>(&2).await? != is_there {
            assert!(begun.elapsed() < Duration::from_secs(90), "waited for {is_there}");
            assert!(!running.is_finished(), "the sink has ended");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    running.abort();
    Ok(())
}

/// All copies of a backup have the same ID and reuse its revisions, so the sink skipped commits.
#[tokio::test]
async fn sink_copies_again_when_a_backup_is_restored_twice() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (dir, db) = collections()?;
    db.backup(dir.path().join("backup")).await?;
    for (name, ids) in [("first", 1..3), ("second", 5..9)] {
        let mut copy = std::process::Command::new("cp");
        assert!(copy.current_dir(&dir).args(["-r", "backup", name]).status()?.success());
        let restored = prkdb::PrkDb::open(dir.path().join(name))?;
        for id in ids {
            restored.put(&Order { id, customer: 1, total: 0.0 }).await?;
        }
        Sink::new("reports", &restored, &sql).table::<Order>().catch_up().await?;
        assert_eq!(sql.snapshot::<Order>().await?, restored.snapshot::<Order>().await?);
    }
    Ok(())
}
