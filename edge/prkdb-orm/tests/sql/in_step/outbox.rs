//! What a service does in SQL reaches a collection: exactly what was committed, each transaction as a whole, and once.

use prkdb_orm::prelude::*;

use crate::shop::{Customer, Order, collections, fresh, six};

#[tokio::test]
async fn outbox() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (_dir, db) = collections()?;
    // The outbox is a table beside the others.
    sql.migrate::<(Customer, Order, OutboxTable)>().await?;
    let order = |id, total| Order { id, customer: 1, total };

    let tx = sql.begin().await?;
    tx.insert(&six()[0]).await?;
    tx.insert(&order(1, 20.0)).await?;
    tx.publish(&six()[0])?;
    // A raw rollback kept the changes that were published since its savepoint.
    tx.raw("SAVEPOINT Own").execute().await?;
    tx.publish(&order(8, 1.0))?;
    tx.savepoint("own").await?;
    tx.publish(&order(9, 1.0))?;
    tx.raw("ROLLBACK TO own; RELEASE SAVEPOINT own").execute().await?;
    tx.publish(&order(1, 20.0))?;
    tx.commit().await?;

    let tx = sql.begin().await?;
    tx.insert(&order(2, 5.0)).await?;
    tx.publish(&order(2, 5.0))?;
    tx.rollback().await?;

    let mut outbox = Outbox::new(&sql, &db).collection::<Customer>().collection::<Order>();
    assert_eq!(outbox.drain().await?, 1, "one transaction");
    assert_eq!(db.snapshot::<Customer>().await?, six()[..1]);
    assert_eq!(db.snapshot::<Order>().await?, [order(1, 20.0)]);
    assert_eq!(outbox.drain().await?, 0);

    // The last of two changes counts, and what is deleted is told as well.
    let tx = sql.begin().await?;
    tx.publish(&order(1, 30.0))?;
    tx.publish(&order(3, 1.0))?;
    tx.publish_delete::<Customer>(&1)?;
    tx.commit().await?;
    sql.publish(&order(1, 40.0)).await?;
    assert_eq!(outbox.drain().await?, 2);
    assert_eq!(db.snapshot::<Order>().await?, [order(1, 40.0), order(3, 1.0)]);
    assert_eq!(db.count::<Customer>().await?, 0);

    // Programs in other languages write the same rows.
    place
        .run(r#"INSERT INTO prkdb_outbox (changes) VALUES
                ('[{"collection":"orders","put":{"id":4,"customer":1,"total":2.5}},{"collection":"orders","delete":3}]')"#)
        .await?;
    outbox.drain().await?;
    assert_eq!(db.snapshot::<Order>().await?, [order(1, 40.0), order(4, 2.5)]);
    Ok(())
}
