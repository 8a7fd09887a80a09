//! The SQL database goes back to an earlier state, as when a replica that lags is promoted or a backup is restored.

use prkdb::prelude::*;
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};

use crate::shop::{Order, collections, fresh, until, written};

fn order(id: u64, total: u32) -> Order {
    Order { id, customer: 1, total: total.into() }
}

/// Makes the row of a transaction that publishes one order.
fn row(id: i64, order: Order) -> OutboxTable {
    let changes = serde_json::json!([{ "collection": "orders", "put": order }]).to_string();
    OutboxTable { id, changes }
}

/// Delivers each group of rows, then sets SQL back to some rows and to a number of deleted groups, and delivers again.
/// Returns the orders, and how many records were written.
async fn after_failover(
    groups: &[&[OutboxTable]],
    (rows, settled): (&[OutboxTable], i64),
) -> anyhow::Result<(Vec<Order>, usize)> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<OutboxTable>().await?;
    let mut outbox = Outbox::new(&sql, &db).collection::<Order>();
    for group in groups {
        sql.insert_batch(group).await?;
        assert_eq!(outbox.drain().await?, group.len());
    }
    sql.raw("UPDATE prkdb_outbox_state SET settled = ?").bind(settled).execute().await?;
    sql.insert_batch(rows).await?;
    outbox.drain().await?;
    assert_eq!(sql.count::<OutboxTable>().await?, 0);
    Ok((db.snapshot::<Order>().await?, written(&db, "orders")?))
}

#[tokio::test]
async fn new_rows_with_the_ids_of_lost_ones_are_delivered() -> anyhow::Result<()> {
    let lost = [row(1, order(1, 0)), row(2, order(2, 0)), row(3, order(3, 0))];
    // The replica has the first row. The second is new, and so is the third, which undoes the second.
    let replica = [lost[0].clone(), row(2, order(3, 9)), lost[2].clone(), row(4, order(4, 0))];
    let (orders, records) = after_failover(&[&lost], (&replica, 0)).await?;
    assert_eq!((orders, records), ((1..=4).map(|id| order(id, 0)).collect(), 6));
    Ok(())
}

#[tokio::test]
async fn a_replica_that_lacks_only_the_last_deletion_repeats_nothing() -> anyhow::Result<()> {
    let rows = [row(1, order(1, 0)), row(2, order(2, 0))];
    assert_eq!(after_failover(&[&rows], (&rows, 0)).await?.1, 2);
    Ok(())
}

#[tokio::test]
async fn rows_that_come_back_do_not_replace_later_versions() -> anyhow::Result<()> {
    let rows = [row(1, order(1, 10)), row(2, order(1, 20))];
    assert_eq!(after_failover(&[&rows[..1], &rows[1..]], (&rows, 0)).await?.0, [order(1, 20)]);
    Ok(())
}

#[tokio::test]
async fn state_and_receipt_of_an_older_version_still_count() -> anyhow::Result<()> {
    #[derive(Table)]
    #[table(name = "prkdb_outbox_state")]
    struct State {
        id: i32,
        identity: i64,
        sending: Option<String>,
    }
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "prkdb_outbox_receipts")]
    struct Receipt {
        id: i64,
        rows: Vec<i64>,
    }
    let (place, dir) = (fresh().await?, tempfile::tempdir()?);
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<(OutboxTable, State)>().await?;
    sql.insert(&State { id: 1, identity: 7, sending: None }).await?;
    sql.insert(&row(1, order(1, 0))).await?;
    let db = PrkDb::open(dir.path().join("data"))?;
    db.put(&Receipt { id: 7, rows: vec![1] }).await?;
    db.close()?;

    let db = PrkDb::open(dir.path().join("data"))?;
    let mut outbox = Outbox::new(&sql, &db).collection::<Order>();
    assert_eq!((outbox.drain().await?, sql.count::<OutboxTable>().await?), (0, 0));
    sql.insert(&row(1, order(2, 0))).await?;
    assert_eq!(outbox.drain().await?, 1);
    assert_eq!(db.snapshot::<Order>().await?, [order(2, 0)]);
    Ok(())
}

#[tokio::test]
async fn an_idle_sink_writes_again_what_the_tables_have_lost() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let mut sink = Sink::new("reports", &db, &sql).table::<Order>();
    sink.catch_up().await?;
    let (early,) = sql
        .raw("SELECT position FROM prkdb_sinks WHERE name = 'reports'")
        .fetch::<(String,)>()
        .await?
        .remove(0);
    db.put(&order(1, 0)).await?;
    sink.catch_up().await?;
    let set_back = async || {
        let tx = sql.begin().await?;
        tx.raw("UPDATE prkdb_sinks SET position = ? WHERE name = 'reports'")
            .bind(early.clone())
            .execute()
            .await?;
        tx.delete::<Order>(&1).await?;
        tx.commit().await
    };
    set_back().await?;
    assert_eq!(sink.catch_up().await?.rows, 1);

    let twice = async {
        for _ in 0..2 {
            set_back().await?;
            until("the row is back", async || Ok(sql.exists::<Order>(&1).await?)).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = sink.run() => anyhow::bail!("the sink has ended: {ended:?}"),
        done = twice => done,
    }
}
