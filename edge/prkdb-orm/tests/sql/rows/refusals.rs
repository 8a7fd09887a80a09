//! Values that a server would change, failed transactions, and servers that do not answer.

use std::time::Duration;

use chrono::{DateTime, Utc};
use prkdb_orm::{ErrorCode, prelude::*};
use rust_decimal::Decimal;

use crate::shop::{Customer, fresh, six};

#[derive(Table, Clone, Debug, Default, PartialEq)]
struct Edge {
    id: u64,
    small: u8,
    float: f64,
    #[index]
    text: String,
    at: DateTime<Utc>,
    #[column(json)]
    json: Vec<Option<f64>>,
}

async fn assert_kept_or_refused<T: Table + PartialEq + std::fmt::Debug>(
    db: &SqlDb,
    row: T,
) -> anyhow::Result<()> {
    match db.insert(&row).await {
        Ok(()) => assert_eq!(db.snapshot::<T>().await?, [row]),
        Err(error) => assert_eq!(
            (error.code(), db.count::<T>().await?),
            (ErrorCode::InvalidArgument, 0),
            "{error}"
        ),
    }
    Ok(db.query::<T>().delete().await.map(drop)?)
}

#[tokio::test]
async fn a_value_comes_back_or_is_refused() -> anyhow::Result<()> {
    #[derive(Table, Debug, PartialEq)]
    struct Amount {
        id: Decimal,
    }
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Edge>().await?;
    for row in [
        Edge { id: u64::MAX, ..Edge::default() },
        Edge { float: f64::NEG_INFINITY, ..Edge::default() },
        Edge { float: 5e-324, json: vec![Some(1e300), None, Some(0.1 + 0.2)], ..Edge::default() },
        Edge { text: "a\0b".into(), ..Edge::default() },
        Edge { text: " ".repeat(300), ..Edge::default() },
        Edge { at: DateTime::from_timestamp_nanos(1), ..Edge::default() },
        Edge { at: DateTime::<Utc>::MAX_UTC, ..Edge::default() },
        Edge { at: "0001-01-01T00:00:00Z".parse()?, ..Edge::default() },
        Edge { json: vec![Some(f64::NAN)], ..Edge::default() },
    ] {
        assert_kept_or_refused(&db, row).await?;
    }
    if !place.is_sqlite() {
        db.migrate::<Amount>().await?;
        for id in [
            Decimal::MAX,
            Decimal::ZERO,
            Decimal::new(-1, 28),
            Decimal::new(5, 9),
            100_000_000.into(),
        ] {
            assert_kept_or_refused(&db, Amount { id }).await?;
        }
    }

    db.insert(&Edge { small: 200, ..Edge::default() }).await?;
    for change in [Edge::SMALL.add(56), Edge::SMALL.sub(201)] {
        assert_eq!(
            db.query::<Edge>().update([change]).await.unwrap_err().code(),
            ErrorCode::InvalidArgument
        );
    }
    let just_after = DateTime::from_timestamp_nanos(1);
    assert_eq!(db.query::<Edge>().where_at_lt(just_after).update([Edge::SMALL.add(55)]).await?, 1);
    assert_eq!(db.query::<Edge>().sum(Edge::SMALL).await?, Some(255));
    Ok(())
}

#[tokio::test]
async fn a_failed_or_cancelled_transaction_stores_nothing() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(if place.is_sqlite() { "sqlite::memory:" } else { &place.url }).await?;
    db.migrate::<Customer>().await?;
    let tx = db.begin().await?;
    tx.insert(&six()[0]).await?;
    assert!(tx.insert_batch(&six()).await.is_err());
    assert!(tx.insert(&six()[1]).await.is_err());
    assert_eq!(tx.commit().await.unwrap_err().code(), ErrorCode::AlreadyExists);
    for millis in 0..12 {
        let work = db.transact(IsolationLevel::Snapshot, async |tx| {
            tx.insert_batch(&six()).await?;
            std::future::pending::<Result<(), SqlError>>().await
        });
        assert!(tokio::time::timeout(Duration::from_millis(millis), work).await.is_err());
        assert_eq!(db.count::<Customer>().await?, 0);
    }
    Ok(())
}

#[tokio::test]
async fn a_silent_server_is_named_without_its_password() -> anyhow::Result<()> {
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let (address, mut options) = (silent.local_addr()?.to_string(), SqlOptions::default());
    options.connect_timeout = Duration::from_millis(100);
    let url = format!("postgres://ada:secret@{address}/shop?password=secret");
    let error = SqlDb::connect_with(&url, options).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Unreachable);
    assert!(
        error.to_string().contains(&address) && !error.to_string().contains("secret"),
        "{error}"
    );
    Ok(())
}

#[tokio::test]
async fn a_plan_keeps_defaults_as_text_and_names_equal_values() -> anyhow::Result<()> {
    fn motto() -> String {
        "it's \\' 🦀".into()
    }
    #[derive(Table)]
    #[table(name = "customers")]
    struct Wider {
        id: u64,
        #[serde(default = "motto")]
        motto: String,
        #[serde(default)]
        at: DateTime<Utc>,
        #[serde(default)]
        bytes: Vec<u8>,
    }
    #[derive(Table)]
    #[table(name = "customers")]
    struct Stricter {
        id: u64,
        #[index(unique)]
        country: String,
    }
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;
    db.insert_batch(&six()).await?;
    let error = db.migrate::<Stricter>().await.unwrap_err();
    assert!(
        error.code() == ErrorCode::UniqueViolation && error.to_string().contains("SE"),
        "{error}"
    );
    db.apply(&db.plan::<Wider>().await?.with_drops()).await?;
    let ada = db.get::<Wider>(&1).await?.expect("inserted");
    assert_eq!((ada.motto, ada.at, ada.bytes), (motto(), DateTime::UNIX_EPOCH, vec![]));
    assert_eq!(db.migrate::<Customer>().await.unwrap_err().code(), ErrorCode::TableMismatch);
    Ok(())
}
