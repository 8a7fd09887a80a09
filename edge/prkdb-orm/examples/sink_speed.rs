//! Measures a sink that catches up, beside plain batches of inserts through sqlx and, on PostgreSQL, `COPY`.
//!
//! Usage: `sink_speed URL`, with a database for experiments. It replaces the table `speed_orders`.
#![expect(clippy::print_stdout, reason = "the figures are the output")]

use std::fmt::Write as _;

use anyhow::{Context as _, Result, ensure};
use prkdb::prelude::*;
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};
use sqlx::{Connection as _, MySqlConnection, PgConnection, QueryBuilder, SqliteConnection};
use tokio::time::Instant;

const ROWS: u32 = 200_000;

#[derive(Collection, Table, Serialize, Deserialize)]
#[collection(name = "speed_orders")]
struct Order {
    id: i64,
    #[index]
    customer: i64,
    item: String,
    total: f64,
}

/// Inserts 1,000 rows with each prepared statement, all in one transaction.
macro_rules! insert {
    ($connection:ty, $url:expr, $orders:expr) => {{
        let mut connection = <$connection>::connect($url).await?;
        let mut transaction = connection.begin().await?;
        for orders in $orders.chunks(1000) {
            let mut insert = QueryBuilder::new("INSERT INTO speed_orders ");
            insert.push_values(orders, |mut row, it| {
                row.push_bind(it.id).push_bind(it.customer).push_bind(&it.item).push_bind(it.total);
            });
            insert.build().execute(&mut *transaction).await?;
        }
        transaction.commit().await?;
    }};
}

async fn copy(url: &str, orders: &[Order]) -> Result<()> {
    let mut connection = PgConnection::connect(url).await?;
    let mut copy = connection.copy_in_raw("COPY speed_orders FROM STDIN").await?;
    for orders in orders.chunks(1000) {
        let mut text = String::new();
        for Order { id, customer, item, total } in orders {
            writeln!(text, "{id}\t{customer}\t{item}\t{total}")?;
        }
        copy.send(text.as_bytes()).await?;
    }
    Ok(copy.finish().await.map(drop)?)
}

/// Fills an empty table in one way, and returns the rows a second.
async fn measure(way: &str, url: &str, orders: &[Order]) -> Result<f64> {
    let (dir, sql) = (tempfile::tempdir()?, SqlDb::connect(url).await?);
    sql.raw("DROP TABLE IF EXISTS speed_orders").execute().await?;
    sql.migrate::<Order>().await?;
    let db = PrkDb::open(dir.path().join("data"))?;
    let mut sink = Sink::new(&db.id(), &db, &sql).table::<Order>();
    if way == "sink, from the log" {
        sink.catch_up().await?;
    }
    for orders in orders.chunks(1000) {
        db.insert_batch(orders).await?;
    }
    let begun = Instant::now();
    match way {
        "inserts" if url.starts_with("sqlite") => insert!(SqliteConnection, url, orders),
        "inserts" if url.starts_with("postgres") => insert!(PgConnection, url, orders),
        "inserts" => insert!(MySqlConnection, url, orders),
        "COPY" => copy(url, orders).await?,
        _ => _ = sink.catch_up().await?,
    }
    let seconds = begun.elapsed().as_secs_f64();
    ensure!(sql.count::<Order>().await? == orders.len(), "{way}: rows are missing");
    Ok(f64::from(ROWS) / seconds)
}

#[tokio::main]
async fn main() -> Result<()> {
    let url = std::env::args().nth(1).context("usage: sink_speed URL")?;
    let order = |id: u32| Order {
        id: id.into(),
        customer: i64::from(id) * 7919 % 10_007,
        item: format!("item number {id} of the catalogue"),
        total: f64::from(id) / 4.0,
    };
    let orders: Vec<Order> = (0..ROWS).map(order).collect();
    for way in ["inserts", "COPY", "sink, first copy", "sink, from the log"] {
        if way != "COPY" || url.starts_with("postgres") {
            let mut rates = [0.0; 3];
            for rate in &mut rates {
                *rate = measure(way, &url, &orders).await?;
            }
            rates.sort_by(f64::total_cmp);
            let [least, median, most] = rates;
            println!("{way:20} {median:8.0} rows/s ({least:.0}-{most:.0})");
        }
    }
    Ok(())
}
