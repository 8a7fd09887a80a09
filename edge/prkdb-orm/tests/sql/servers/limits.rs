//! What only one of the servers does: its own sequences, its own JSON, and limits of indexes.

use prkdb::prelude::*;
use prkdb_orm::{ErrorCode, prelude::*};
use serde::{Deserialize, Serialize};

use crate::shop::{Order, collections, fresh};

/// Returns numbers without a pattern, the same in every run.
fn noise() -> impl Iterator<Item = u64> {
    (1..).map(|n: u64| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 29).wrapping_pow(3) >> 11)
}

#[derive(Table)]
#[table(name = "Ticket's")]
struct Ticket {
    #[column(auto, name = "Seq")]
    id: i64,
    text: String,
}

fn ticket(id: i64) -> Ticket {
    Ticket { id, text: "late".into() }
}

async fn next_key(sql: &prkdb_orm::Session) -> Result<i64, SqlError> {
    let mut new = ticket(0);
    sql.insert_new(&mut new).await.map(|()| new.id)
}

#[tokio::test]
async fn the_next_key_is_above_those_that_were_inserted() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Ticket>().await?;
    assert_eq!(sql.insert_batch(&[1, 2, 3].map(ticket)).await?, 3);
    assert_eq!(next_key(&sql).await?, 4);
    sql.put(&ticket(20)).await?;
    sql.put(&ticket(2)).await?;
    sql.delete::<Ticket>(&20).await?;
    assert_eq!(next_key(&sql).await?, 21);
    if !place.is_postgres() {
        return Ok(());
    }

    place.run(r#"INSERT INTO "Ticket's" SELECT generate_series(22, 50), 'imported'"#).await?;
    assert_eq!(next_key(&sql).await?, 51);

    // A user without rights for the sequence still inserts, and learns what is missing.
    let role = place.name();
    place.run(&format!(r#"CREATE ROLE {role}; GRANT ALL ON "Ticket's" TO {role}"#)).await?;
    let tx = sql.begin().await?;
    tx.raw("SELECT set_config('role', ?, true)").bind(role).execute().await?;
    tx.insert_batch(&(52..70).map(ticket).collect::<Vec<_>>()).await?;
    let error = next_key(&tx).await.unwrap_err();
    assert!(error.to_string().contains("grant USAGE and UPDATE"), "{error}");
    Ok(())
}

#[tokio::test]
async fn large_json_is_sorted_and_keeps_every_digit() -> anyhow::Result<()> {
    #[derive(Table, Debug, PartialEq)]
    struct Track {
        id: u64,
        place: u64,
        #[column(json)]
        points: Vec<f64>,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let plan = sql.plan::<Track>().await?;
    // On MariaDB, `JSON` would pass this test too. On MySQL it does not.
    assert_eq!(plan.to_string().contains("`points` LONGTEXT"), place.url.starts_with("mysql"));
    sql.apply(&plan).await?;
    let points: Vec<_> = noise().take(17_000).map(|n| n as f64 / 9e13).collect();
    let tracks = [3, 2, 1].map(|id| Track { id, place: 9 - id, points: points.clone() });
    sql.insert_batch(&tracks).await?;
    assert!(sql.query::<Track>().order_by(Track::PLACE).collect().await? == tracks);
    Ok(())
}

#[tokio::test]
async fn a_sink_names_the_record_that_is_too_long_for_an_index() -> anyhow::Result<()> {
    #[derive(Collection, Table, Serialize, Deserialize)]
    #[collection(name = "links")]
    struct Link {
        id: u64,
        #[index]
        url: String,
    }
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let long = noise().take(3000).map(|n| char::from(b'a' + ((n >> 20) % 26) as u8)).collect();
    db.insert_batch(&(0..40).map(|id| Link { id, url: "/".into() }).collect::<Vec<_>>()).await?;
    db.put(&Link { id: 27, url: long }).await?;
    match Sink::new("links", &db, &sql).table::<Link>().catch_up().await {
        Ok(done) => assert!(place.is_sqlite() && done.rows == 40),
        Err(error) => {
            assert!(error.to_string().contains("table 'links': row '27'"), "{error}");
            assert_eq!(sql.count::<Link>().await?, 0);
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_sink_names_the_record_that_breaks_a_constraint() -> anyhow::Result<()> {
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    let columns = "id BIGINT PRIMARY KEY, customer BIGINT, total DOUBLE PRECISION";
    place.run(&format!("CREATE TABLE orders ({columns}, CHECK (total <> 13))")).await?;
    let orders: Vec<_> = (0..40).map(|id| Order { id, customer: 1, total: id as f64 }).collect();
    let mut sink = Sink::new("reports", &db, &sql).table::<Order>();
    db.insert_batch(&orders[..10]).await?;
    sink.catch_up().await?;
    db.insert_batch(&orders[10..]).await?;
    let error = sink.catch_up().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::InvalidArgument);
    assert!(error.to_string().contains("table 'orders': row '13'"), "{error}");
    assert_eq!(sql.snapshot::<Order>().await?, orders[..10]);
    db.delete::<Order>(&13).await?;
    assert_eq!(sink.catch_up().await?.rows, 30);
    Ok(())
}
