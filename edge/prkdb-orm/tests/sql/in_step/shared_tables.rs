//! Tables and collections that several closures, sinks or programs use.

use prkdb_client::{Client, ClientOptions, ErrorCode, Get, Put, wire};
use prkdb_orm::prelude::*;

use crate::shop::{Order, collections, fresh};

fn order(id: u64) -> Order {
    Order { id, customer: 1, total: 2.5 }
}

/// Returns a client, and the name of a new collection with one record.
async fn collection(prefix: &str) -> anyhow::Result<(Client, String)> {
    let client = Client::connect(ClientOptions::from_env()?).await?;
    let name = format!("{prefix}-{}", std::process::id());
    client.ensure_collection(&name, 1).await?;
    client.put(Put::new(&name, "key", "value")).await?;
    Ok((client, name))
}

#[tokio::test]
async fn sink_notices_that_its_table_was_recreated_or_emptied() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (client, name) = collection("transfers").await?;
    let recreate = async || {
        place.run("DROP TABLE orders").await?;
        anyhow::Ok(sql.migrate::<Order>().await?)
    };
    let mut first = Sink::new("first", &client, &sql)
        .rows(&name, |_| Ok(RowChange::Put(order(1))))
        .rows(&name, |_| Ok(RowChange::Put(order(2))));
    assert_eq!(first.catch_up().await?.rows, 2);
    recreate().await?;
    assert_eq!(first.catch_up().await?.rows, 2);

    // Restored rows are the only copy of truncated records.
    let before = Some(wire::truncate_collection_request::Before::Offset(1));
    client
        .truncate_collection(wire::TruncateCollectionRequest {
            drop_unread: true,
            name: name.clone(),
            partition: None,
            before,
            ..Default::default()
        })
        .await?;
    recreate().await?;
    sql.insert(&order(9)).await?;
    first.catch_up().await?;
    assert_eq!(sql.get::<Order>(&9).await?, Some(order(9)));

    let (_dir, db) = collections()?;
    db.put(&order(3)).await?;
    place.run("DELETE FROM orders").await?;
    let mut second = Sink::new("second", &db, &sql).table::<Order>();
    second.catch_up().await?;
    assert_eq!(first.catch_up().await.unwrap_err().code(), ErrorCode::ConflictDetected);
    let mut restarted =
        Sink::new("first", &client, &sql).rows(&name, |_| Ok(RowChange::Put(order(1))));
    assert_eq!(restarted.run().await.unwrap_err().code(), ErrorCode::ConflictDetected);
    recreate().await?;
    second.catch_up().await?;
    assert_eq!(sql.snapshot::<Order>().await?, [order(3)]);
    Ok(())
}

// The first sink did not fail if a second PostgreSQL schema had a table with the same name. It also left a table empty
// that was created again with plain SQL.
#[tokio::test]
async fn embedded_sink_notices_a_new_table_and_a_second_sink_beside_another_schema()
-> anyhow::Result<()> {
    #[derive(prkdb::Collection, Table, serde::Serialize, serde::Deserialize)]
    #[collection(name = "tags")]
    struct Tag {
        id: i64,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    if place.is_postgres() {
        place.run("CREATE SCHEMA archive; CREATE TABLE archive.tags (id TEXT)").await?;
    }
    let (_dir, db) = collections()?;
    db.put(&Tag { id: 1 }).await?;
    let mut first = Sink::new("first", &db, &sql).table::<Tag>();
    first.catch_up().await?;
    let column = if place.is_sqlite() { "INTEGER" } else { "BIGINT" };
    place.run("DROP TABLE tags").await?;
    place.run(&format!("CREATE TABLE tags (id {column} NOT NULL PRIMARY KEY)")).await?;
    first.catch_up().await?;
    assert_eq!(place.number("SELECT COUNT(*) FROM tags").await?, 1);

    let (_other_dir, other) = collections()?;
    other.put(&Tag { id: 2 }).await?;
    place.run("DELETE FROM tags").await?;
    let mut second = Sink::new("second", &other, &sql).table::<Tag>();
    second.catch_up().await?;
    assert_eq!(first.catch_up().await.unwrap_err().code(), ErrorCode::ConflictDetected);
    Ok(())
}

#[tokio::test]
async fn sink_refuses_a_table_whose_deletions_cascade() -> anyhow::Result<()> {
    #[derive(Table)]
    #[table(name = "topics")]
    struct Topic {
        id: i64,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (client, name) = collection("topics").await?;
    sql.migrate::<Topic>().await?;
    let key = "FOREIGN KEY (topic) REFERENCES topics (id) ON DELETE CASCADE";
    place.run(&format!("CREATE TABLE notes (topic BIGINT, {key})")).await?;
    let mut sink = Sink::new("s", &client, &sql).rows(&name, |_| Ok(RowChange::<Topic>::Skip));
    let error = sink.catch_up().await.unwrap_err();
    assert!(error.to_string().contains("table 'notes' references"), "{error}");
    Ok(())
}

#[tokio::test]
async fn outbox_keeps_long_numbers_and_the_order_of_two_spellings() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (client, name) = collection("cards").await?;
    sql.migrate::<OutboxTable>().await?;
    let id = r#"["de",89014103211118510721,{"n":9007199254740993.0}]"#;
    let card = |version: u8| format!(r#"{{"id":{id},"version":{version}}}"#);
    for (name, card) in [(name.clone(), card(1)), (name.to_uppercase(), card(2))] {
        let changes = format!(r#"[{{"collection":"{name}","put":{card}}}]"#);
        place.run(&format!("INSERT INTO prkdb_outbox (changes) VALUES ('{changes}')")).await?;
    }
    assert_eq!(Outbox::new(&sql, &client).drain().await?, 2);
    assert_eq!(client.get(Get::new(&name, id)).await?.value.unwrap().value, card(2));
    Ok(())
}

#[tokio::test]
async fn keys_that_collide_under_the_collation_of_the_table_stop_the_sink() -> anyhow::Result<()> {
    #[derive(prkdb::Collection, Table, serde::Serialize, serde::Deserialize)]
    #[collection(name = "words")]
    struct Word {
        id: String,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let column = if place.is_sqlite() {
        "TEXT COLLATE NOCASE"
    } else if place.is_postgres() {
        place.run("CREATE COLLATION nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)").await?;
        "TEXT COLLATE nocase"
    } else {
        "VARCHAR(255) COLLATE utf8mb4_general_ci"
    };
    place.run(&format!("CREATE TABLE words (id {column} NOT NULL PRIMARY KEY)")).await?;
    let (_dir, db) = collections()?;
    let mut sink = Sink::new("words", &db, &sql).table::<Word>();
    db.put(&Word { id: "ab".into() }).await?;
    sink.catch_up().await?;
    db.put(&Word { id: "aB".into() }).await?;
    let error = sink.catch_up().await.unwrap_err();
    assert!(error.to_string().contains("collation"), "{error}");
    db.delete::<Word>("aB").await?;
    sink.catch_up().await?;
    assert_eq!(place.texts("SELECT id FROM words").await?, ["ab"]);
    Ok(())
}

#[tokio::test]
async fn outbox_refuses_an_id_that_shares_its_key_with_other_ids() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let (client, name) = collection("ids").await?;
    sql.migrate::<OutboxTable>().await?;
    let refused = ["null", "1.000000000000000001", r#"[{"n":1e-999}]"#];
    for id in ["2.50", "-1E3", "0.0", "[null,0.1]"].into_iter().chain(refused) {
        let changes = format!(r#"[{{"collection":"{name}","put":{{"id":{id}}}}}]"#);
        place
            .run(&format!(
                "DELETE FROM prkdb_outbox; INSERT INTO prkdb_outbox (changes) VALUES ('{changes}')"
            ))
            .await?;
        let drained = Outbox::new(&sql, &client).drain().await.map_err(|error| error.code());
        let expected = if refused.contains(&id) { Err(ErrorCode::InvalidArgument) } else { Ok(1) };
        assert_eq!(drained, expected, "{id}");
    }
    Ok(())
}
