//! Sinks and outboxes meet unusual keys, lost tables, bad rows and each other.

use std::time::Duration;

use chrono::{DateTime, Utc};
use prkdb::prelude::*;
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::shop::{Customer, Order, collections, fresh, six, written};

#[derive(Key, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Side {
    Left,
    Right,
}

#[derive(Collection, Table, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[collection(key(side, at, sensor, label))]
struct Reading {
    #[column(text)]
    side: Side,
    at: DateTime<Utc>,
    sensor: Uuid,
    label: String,
    bytes: Option<Vec<u8>>,
}

#[tokio::test]
async fn a_sink_deletes_by_any_key_without_a_new_copy() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let reading = |n: u8| Reading {
        side: if n < 3 { Side::Left } else { Side::Right },
        at: DateTime::from_timestamp_nanos(1000 * (i64::from(n) - 4)),
        sensor: Uuid::from_u128(n.into()),
        label: "\\N\t\r\n\\.".into(),
        bytes: (n > 0).then(|| vec![0, b'\\', n]),
    };
    let mut sink = Sink::new("readings", &db, &sql).table::<Reading>();
    sink.catch_up().await?;
    db.insert_batch(&(0..7).map(reading).collect::<Vec<_>>()).await?;
    assert_eq!(sink.catch_up().await?.rows, 7);
    db.delete_batch(&[reading(1), reading(5)]).await?;
    db.soft_delete::<Reading>(&reading(3).id()).await?;
    assert_eq!(sink.catch_up().await?.rows, 3);
    assert_eq!(sql.snapshot::<Reading>().await?, [0, 2, 4, 6].map(reading));
    Ok(())
}

#[tokio::test]
async fn a_sink_fills_a_table_that_is_new_or_was_dropped() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    db.insert_batch(&six()).await?;
    sql.migrate::<Customer>().await?;
    Sink::new("reports", &db, &sql).table::<Order>().catch_up().await?;
    for _ in 0..2 {
        Sink::new("reports", &db, &sql).table::<Order>().table::<Customer>().catch_up().await?;
        assert_eq!(sql.snapshot::<Customer>().await?, six());
        place.run("DROP TABLE customers").await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_sink_stops_at_a_refused_record_until_it_is_mended() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let mut sink = Sink::new("reports", &db, &sql).table::<Customer>().table::<Order>();
    sink.catch_up().await?;
    db.insert_batch(&six()).await?;
    db.put(&Order { id: 77, customer: u64::MAX, total: f64::NAN }).await?;
    let error = sink.run().await.unwrap_err();
    assert!(error.to_string().contains("table 'orders': row '77'"), "{error}");
    db.delete::<Order>(&77).await?;
    sink.catch_up().await?;
    assert_eq!(sql.snapshot::<Customer>().await?, six());
    Ok(())
}

#[tokio::test]
async fn an_outbox_delivers_up_to_a_bad_row_and_nothing_that_was_undone() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<OutboxTable>().await?;
    let tx = sql.begin().await?;
    tx.publish(&six()[0])?;
    tx.savepoint("it's").await?;
    tx.publish(&six()[5])?;
    tx.rollback_to_savepoint("it's").await?;
    tx.commit().await?;
    place.run("INSERT INTO prkdb_outbox (changes) VALUES ('[{}]')").await?;
    sql.publish(&six()[1]).await?;

    let mut outbox = Outbox::new(&sql, &db).collection::<Customer>();
    let error = outbox.run().await.unwrap_err();
    assert!(error.to_string().contains("row 2 of prkdb_outbox"), "{error}");
    assert_eq!(db.snapshot::<Customer>().await?, six()[..1]);
    sql.delete::<OutboxTable>(&2).await?;
    outbox.drain().await?;
    assert_eq!(db.snapshot::<Customer>().await?, six()[..2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn several_outboxes_deliver_each_version_once() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<OutboxTable>().await?;
    for total in 0..40_u32 {
        sql.publish(&Order { id: (total % 2).into(), customer: 1, total: total.into() }).await?;
    }
    let mut outboxes = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let mut outbox = Outbox::new(&sql, &db).collection::<Order>();
        outboxes.spawn(async move { outbox.drain().await });
    }
    assert_eq!(outboxes.join_all().await.into_iter().sum::<Result<usize, _>>()?, 40);
    assert_eq!(written(&db, "orders")?, 40);
    assert_eq!(db.get::<Order>(&1).await?.map(|order| order.total), Some(39.0));
    Ok(())
}

#[tokio::test]
async fn a_sink_copies_again_after_the_log_was_cleaned() -> anyhow::Result<()> {
    let (place, dir) = (fresh().await?, tempfile::tempdir()?);
    let sql = SqlDb::connect(&place.url).await?;
    let db = PrkDb::builder()
        .with_data_dir(dir.path().join("data"))
        .with_segment_bytes(1 << 20)
        .build()?;
    db.insert_batch(&six()).await?;
    let mut sink = Sink::new("reports", &db, &sql).table::<Customer>();
    sink.catch_up().await?;
    let (position, begun) = (db.stats().revision, tokio::time::Instant::now());
    db.delete::<Customer>(&2).await?;
    while db.feed(&[db.collection("customers")?], position)?.read().is_ok() {
        assert!(begun.elapsed() < Duration::from_secs(120), "the log is not cleaned");
        db.put(&Customer { name: "x".repeat(200_000), ..six().remove(0) }).await?;
        db.checkpoint().await?;
    }
    assert_eq!(sink.catch_up().await?.rows, 5);
    assert_eq!(sql.snapshot::<Customer>().await?, db.snapshot::<Customer>().await?);
    Ok(())
}

#[tokio::test]
async fn a_sink_waits_for_sql_with_a_limit_and_not_for_a_closed_database() -> anyhow::Result<()> {
    let ((_dir, db), mut options) = (collections()?, SqlOptions::default());
    options.connect_timeout = Duration::from_secs(2);
    let sql = SqlDb::connect_with("sqlite::memory:", options).await?;
    let only_connection = sql.begin().await?;
    let sink = || Sink::new("reports", &db, &sql).table::<Order>();
    let error = sink().reconnect_timeout(Duration::from_millis(1)).run().await.unwrap_err();
    assert!(
        error.code().name() == "unreachable" && error.to_string().contains("reconnect_timeout"),
        "{error}"
    );
    only_connection.rollback().await?;
    db.clone().close()?;
    assert!(tokio::time::timeout(Duration::from_secs(60), sink().run()).await?.is_err());
    Ok(())
}
