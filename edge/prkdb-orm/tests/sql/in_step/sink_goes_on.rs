//! A sink knows in SQL how far it is: after any end it goes on there, and no change is written twice or left out.

use prkdb::prelude::*;
use prkdb_orm::prelude::*;

use crate::shop::{Customer, Order, fresh, six};

#[tokio::test]
async fn sink_goes_on() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let place = fresh().await?;
    let open = || PrkDb::open(dir.path().join("data"));

    let db = open()?;
    let sql = SqlDb::connect(&place.url).await?;
    db.insert_batch(&six()).await?;
    let mut sink = Sink::new("reports", &db, &sql).table::<Customer>().table::<Order>();
    assert_eq!(sink.catch_up().await?.rows, 6);
    assert_eq!(sink.catch_up().await?.rows, 0);
    drop((sink, sql, db));

    // Both begin anew: only what has changed is written.
    let db = open()?;
    let sql = SqlDb::connect(&place.url).await?;
    db.delete::<Customer>(&3).await?;
    for total in [1.0, 2.0, 3.0] {
        db.put(&Order { id: 1, customer: 1, total }).await?;
    }
    let mut sink = Sink::new("reports", &db, &sql).table::<Customer>().table::<Order>();
    assert_eq!(
        sink.catch_up().await?.rows,
        2,
        "one is gone, and of three versions the last counts"
    );
    assert_eq!(sql.snapshot::<Customer>().await?, db.snapshot::<Customer>().await?);
    assert_eq!(sql.get::<Order>(&1).await?.map(|order| order.total), Some(3.0));

    // A second one of the same name takes over, and the first one ends instead of writing beside it.
    let mut second = Sink::new("reports", &db, &sql).table::<Customer>().table::<Order>();
    db.put(&Order { id: 2, customer: 1, total: 4.0 }).await?;
    second.catch_up().await?;
    db.put(&Order { id: 3, customer: 1, total: 5.0 }).await?;
    let error = sink.catch_up().await.expect_err("another one goes on");
    assert_eq!(error.code().name(), "conflict_detected");
    second.catch_up().await?;
    assert_eq!(sql.count::<Order>().await?, 3);

    // Another database would replace the rows by its own: it is refused.
    let other = PrkDb::open(dir.path().join("other"))?;
    let error = Sink::new("reports", &other, &sql).table::<Order>().catch_up().await.err();
    assert_eq!(error.expect("not its rows").code().name(), "identity_mismatch");
    assert_eq!(sql.count::<Order>().await?, 3);
    Ok(())
}
