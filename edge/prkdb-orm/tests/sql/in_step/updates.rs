//! How a sink finds and changes stored rows: with each type of key, with few privileges, and across releases.

use std::fmt::Debug;

use anyhow::Result;
use prkdb::prelude::*;
use prkdb_client::{Client, ClientOptions, Delete, Put};
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};

use crate::shop::{Customer, collections, fresh, six};

/// Returns a client, and the name of a new collection.
async fn collection(prefix: &str) -> Result<(Client, String)> {
    let client = Client::connect(ClientOptions::from_env()?).await?;
    let name = format!("{prefix}-{}", std::process::id());
    client.ensure_collection(&name, 1).await?;
    Ok((client, name))
}

// Version 0.1.6 only deleted and inserted rows, and its users failed with `permission_denied` at the first update in place.
#[tokio::test]
async fn sink_changes_rows_without_the_update_privilege() -> Result<()> {
    let place = fresh().await?;
    if place.is_sqlite() {
        return Ok(());
    }
    let (_dir, db) = collections()?;
    db.insert_batch(&six()).await?;
    let admin = SqlDb::connect(&place.url).await?;
    Sink::new("reports", &db, &admin).table::<Customer>().catch_up().await?;
    let name = place.name();
    let user = if place.is_postgres() { name.to_owned() } else { format!("'{name}'@'127.0.0.1'") };
    place.run(&format!("CREATE USER {user}")).await?;
    place.run(&format!("GRANT SELECT, INSERT, DELETE ON customers TO {user}")).await?;
    place.run(&format!("GRANT SELECT, INSERT, UPDATE ON prkdb_sinks TO {user}")).await?;

    let sql = SqlDb::connect(&place.direct_url.replace("prk:prk", name)).await?;
    let mut sink = Sink::new("reports", &db, &sql).table::<Customer>();
    for count in [1, 4] {
        db.update_where(move |it: &Customer| it.id <= count, |it| it.age += 1).await?;
        assert_eq!(sink.catch_up().await?.rows as u64, count);
        assert_eq!(admin.snapshot::<Customer>().await?, db.snapshot::<Customer>().await?);
    }
    Ok(())
}

async fn insert_update_and_delete<T>(sql: &SqlDb, name: &str, row: fn(u64) -> T) -> Result<()>
where
    T: Table + Debug + PartialEq,
{
    let (client, name) = collection(name).await?;
    let mut sink = Sink::new(&name, &client, sql).rows(&name, move |record| {
        Ok(match record.value {
            Some(_) => RowChange::Put(row(record.offset)),
            None => RowChange::Delete(row(0).row_key()),
        })
    });
    for offset in 0..2 {
        client.put(Put::new(&name, "key", "value")).await?;
        sink.catch_up().await?;
        assert_eq!(sql.snapshot::<T>().await?, [row(offset)]);
    }
    client.delete(Delete::new(&name, "key")).await?;
    sink.catch_up().await?;
    assert_eq!(sql.snapshot::<T>().await?, []);
    Ok(())
}

#[tokio::test]
async fn sink_finds_a_key_that_the_server_returns_in_another_form() -> Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    macro_rules! check {
        ($table:ident, $key:ty, $id:expr) => {
            #[derive(Table, Debug, PartialEq)]
            struct $table {
                id: $key,
                version: u64,
            }
            let row = |version| $table { id: $id, version };
            insert_update_and_delete(&sql, stringify!($table), row).await?;
        };
    }
    check!(ByFlag, bool, true);
    check!(ByText, String, "Zoë ".into());
    check!(ByBytes, Vec<u8>, vec![255, 0]);
    check!(ByUuid, uuid::Uuid, uuid::Uuid::max());
    check!(ByTime, chrono::DateTime<chrono::Utc>, "2026-03-01T10:00:00.5Z".parse().unwrap());
    check!(ByFloat, f32, 0.1);
    check!(ByZero, f64, -0.0);
    if !place.is_sqlite() {
        check!(ByDecimal, rust_decimal::Decimal, "1.50".parse().unwrap());
    }
    Ok(())
}

#[derive(Collection, Table, Serialize, Deserialize, Debug, PartialEq)]
#[collection(name = "items")]
struct ItemV1 {
    id: u64,
}

impl Versioned for ItemV1 {
    const VERSION: u32 = 1;
    type PreviousVersion = Self;

    fn migrate(old: Self) -> Self {
        old
    }
}

#[derive(Collection, Table, Serialize, Deserialize, Debug, PartialEq)]
#[collection(name = "items")]
struct Item {
    id: u64,
    stock: Option<u64>,
}

impl Versioned for Item {
    const VERSION: u32 = 2;
    type PreviousVersion = ItemV1;

    fn migrate(old: ItemV1) -> Self {
        Self { id: old.id, stock: None }
    }
}

#[tokio::test]
async fn column_of_a_newer_release_is_current_after_a_rollback_and_an_upgrade() -> Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (client, name) = collection("stock").await?;
    let item = |stock| Item { id: 1, stock: Some(stock) };
    let sink = || Sink::new("items", &client, &sql);
    let newer = || sink().rows(&name, move |record| Ok(RowChange::Put(item(record.offset))));
    client.put(Put::new(&name, "key", "first")).await?;
    newer().catch_up().await?;
    client.put(Put::new(&name, "key", "second")).await?;
    let older = || sink().rows(&name, |_| Ok(RowChange::Put(ItemV1 { id: 1 })));
    assert!(older().catch_up().await.unwrap_err().to_string().contains("drop the column"));
    place.run("ALTER TABLE items DROP COLUMN stock").await?;
    older().catch_up().await?;
    newer().catch_up().await?;
    assert_eq!(sql.snapshot::<Item>().await?, [item(1)]);
    Ok(())
}

// The sink failed with `future_version` at a record that only the log still had.
#[tokio::test]
async fn sink_continues_after_a_rollback_that_deleted_the_newer_records() -> Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let dir = tempfile::tempdir()?;
    let open = || PrkDb::open(dir.path().join("data"));
    Sink::new("items", &open()?, &sql).table::<ItemV1>().catch_up().await?;
    let db = open()?;
    db.put(&Item { id: 1, stock: None }).await?;
    db.delete::<Item>(&1).await?;
    db.close()?;

    let db = open()?;
    db.put(&ItemV1 { id: 2 }).await?;
    Sink::new("items", &db, &sql).table::<ItemV1>().catch_up().await?;
    assert_eq!(sql.snapshot::<ItemV1>().await?, [ItemV1 { id: 2 }]);
    Ok(())
}

// All updated rows were deleted and inserted again, which the foreign key refused.
#[tokio::test]
async fn sink_updates_a_referenced_row_while_other_rows_exchange_unique_values() -> Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (_dir, db) = collections()?;
    let mut customers = six();
    db.insert_batch(&customers).await?;
    let mut sink = Sink::new("reports", &db, &sql).table::<Customer>();
    sink.catch_up().await?;
    let id = if place.is_sqlite() || place.is_postgres() { "BIGINT" } else { "BIGINT UNSIGNED" };
    place
        .run(&format!("CREATE TABLE notes (id {id}, FOREIGN KEY (id) REFERENCES customers (id))"))
        .await?;
    place.run("INSERT INTO notes VALUES (1), (2), (3)").await?;
    for (to, from) in [(1, 0), (2, 1), (4, 5), (5, 4)] {
        customers[to].email.clone_from(&six()[from].email);
    }
    customers[0].email = "new@example.com".into();
    db.upsert_batch(&customers).await?;
    sink.catch_up().await?;
    assert_eq!(sql.snapshot::<Customer>().await?, customers);
    Ok(())
}

// An upsert fired `BEFORE INSERT`, and overrode the conflict policy of SQLite's triggers.
#[tokio::test]
async fn update_of_a_sink_fires_only_update_triggers() -> Result<()> {
    let place = fresh().await?;
    if !place.is_sqlite() {
        return Ok(());
    }
    let sql = SqlDb::connect(&place.url).await?;
    let (_dir, db) = collections()?;
    db.insert_batch(&six()).await?;
    let mut sink = Sink::new("reports", &db, &sql).table::<Customer>();
    sink.catch_up().await?;
    let triggers = "CREATE TABLE fired (name TEXT PRIMARY KEY);
        CREATE TRIGGER i BEFORE INSERT ON customers BEGIN INSERT OR REPLACE INTO fired VALUES ('insert'); END;
        CREATE TRIGGER u AFTER UPDATE ON customers BEGIN INSERT OR REPLACE INTO fired VALUES ('update'); END";
    place.run(triggers).await?;
    db.update_where(|it: &Customer| it.id <= 2, |it| it.age += 1).await?;
    assert_eq!(sink.catch_up().await?.rows, 2);
    assert_eq!(place.texts("SELECT name FROM fired").await?, ["update"]);
    Ok(())
}
