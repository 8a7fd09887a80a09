//! Programs that share the sessions of a pooler never run each other's statements.

use prkdb_orm::prelude::*;

use crate::shop::{Order, fresh};

#[tokio::test(flavor = "multi_thread")]
async fn a_program_that_reads_deletes_nothing() -> anyhow::Result<()> {
    const ROWS: u64 = 150;
    let place = fresh().await?;
    let (reader, cleaner) = (SqlDb::connect(&place.url).await?, SqlDb::connect(&place.url).await?);
    let orders: Vec<_> = (0..=ROWS).map(|id| Order { id, customer: 1, total: 0.0 }).collect();
    SqlDb::connect(&place.direct_url).await?.migrate::<Order>().await?;
    cleaner.insert_batch(&orders).await?;

    // `is_in` is prepared for each call, and `get` and `delete` once for a connection.
    let reads = async {
        for (id, pair) in (0..).zip(orders.windows(2)) {
            let query = reader.query::<Order>().filter(Order::ID.is_in([id, id + 1]));
            assert_eq!(query.collect().await?, pair);
            assert_eq!(reader.get::<Order>(&id).await?.as_ref(), pair.first());
        }
        anyhow::Ok(())
    };
    let deletes = async {
        for id in 2 * ROWS..3 * ROWS {
            let query = cleaner.query::<Order>().filter(Order::ID.is_in([id, id + 1]));
            assert_eq!((query.delete().await?, cleaner.delete::<Order>(&id).await?), (0, false));
        }
        anyhow::Ok(())
    };
    tokio::try_join!(reads, deletes)?;
    assert_eq!(place.number("SELECT COUNT(*) FROM orders").await?, orders.len() as i64);
    Ok(())
}

#[tokio::test]
async fn statements_stay_prepared_only_without_a_pooler() -> anyhow::Result<()> {
    let place = fresh().await?;
    if !place.is_postgres() {
        return Ok(());
    }
    for (options, is_kept) in [
        ("?statement-cache-capacity=0", false),
        ("", place.url == place.direct_url),
        ("?application_name=shop", place.url == place.direct_url),
    ] {
        let sql = SqlDb::connect(&format!("{}{options}", place.url)).await?;
        sql.migrate::<Order>().await?;
        let tx = sql.begin().await?;
        tx.get::<Order>(&1).await?;
        let kept = tx.raw("SELECT count(*) > 0 FROM pg_prepared_statements").fetch::<(bool,)>();
        assert_eq!(kept.await?, [(is_kept,)], "{options}");
    }
    Ok(())
}
