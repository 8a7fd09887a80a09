//! Several statements as one: with a commit, without one, and back to a mark.

use prkdb_orm::prelude::*;

use crate::shop::{Customer, fresh, ids, six};

#[tokio::test]
async fn transactions() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;
    let people = six();

    let tx = db.begin().await?;
    tx.insert(&people[0]).await?;
    tx.insert(&people[1]).await?;
    assert_eq!(tx.count::<Customer>().await?, 2, "it sees its own writes");
    assert_eq!(place.number("SELECT COUNT(*) FROM customers").await?, 0, "nobody else does");
    tx.commit().await?;
    assert_eq!(ids(&db.snapshot::<Customer>().await?), [1, 2]);

    let tx = db.begin().await?;
    tx.delete::<Customer>(&1).await?;
    tx.rollback().await?;
    let tx = db.begin().await?;
    tx.delete::<Customer>(&2).await?;
    drop(tx);
    assert_eq!(ids(&db.snapshot::<Customer>().await?), [1, 2]);

    let tx = db.begin().await?;
    tx.insert(&people[2]).await?;
    tx.savepoint("payment").await?;
    tx.insert(&people[3]).await?;
    // A statement that fails is undone by going back to the mark, on every server.
    let error = tx.insert(&people[0]).await.expect_err("the key is taken");
    assert_eq!(error.code().name(), "already_exists");
    tx.rollback_to_savepoint("payment").await?;
    tx.insert(&people[4]).await?;
    tx.commit().await?;
    assert_eq!(ids(&db.snapshot::<Customer>().await?), [1, 2, 3, 5]);
    Ok(())
}

#[tokio::test]
async fn transact_succeeds_if_its_closure_commits() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    Ok(sql.transact(IsolationLevel::Serializable, async |tx| tx.commit().await).await?)
}
