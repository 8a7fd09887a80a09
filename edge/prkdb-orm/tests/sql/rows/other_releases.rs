//! Rows that another release or program has written keep their values, or cause a warning.

use prkdb::Collection;
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};

use super::nested;
use crate::{
    shop::{collections, fresh},
    warnings,
};

nested::releases!(Table, SqlDb, [#[column(json)]], [#[column(json)]], is_flattened: false);

/// `PRKDB_SEEDS` sets the number of seeds, and `PRKDB_SEED` the first.
#[tokio::test]
async fn history_keeps_the_newer_fields_of_json_columns_across_rollbacks() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Newer>().await?;
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = number("PRKDB_SEED", 0);
    for seed in first..first + number("PRKDB_SEEDS", 8) {
        sql.query::<Newer>().delete().await?;
        run(|| sql.clone(), seed).await.map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

#[tokio::test]
async fn update_warns_only_if_it_replaces_a_json_column_with_unknown_fields() -> anyhow::Result<()>
{
    #[derive(Serialize, Deserialize)]
    struct Address {
        city: String,
    }
    #[derive(Table)]
    #[table(name = "people")]
    struct Person {
        id: u64,
        visits: u32,
        #[column(json)]
        address: Address,
    }
    warnings::collect();
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Person>().await?;
    place.run(r#"INSERT INTO people VALUES (1, 0, '{"city": "Oslo", "zip": 150}')"#).await?;
    if place.is_sqlite() {
        let count = "CREATE TABLE fired (n); CREATE TRIGGER t AFTER UPDATE OF address ON people BEGIN INSERT INTO fired VALUES (1); END";
        place.run(count).await?;
    }
    sql.update::<Person, _>(&1, |it| it.visits += 1).await?;
    assert!(warnings::fields_of::<Person>().is_empty());
    assert!(!place.is_sqlite() || place.number("SELECT COUNT(*) FROM fired").await? == 1);
    sql.update::<Person, _>(&1, |it| it.address.city = "Bergen".into()).await?;
    assert_eq!(warnings::fields_of::<Person>(), ["zip"]);
    Ok(())
}

#[tokio::test]
async fn json_column_and_publish_warn_of_a_name_that_is_not_read() -> anyhow::Result<()> {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all(serialize = "camelCase"))]
    struct Theme {
        font_size: Option<u32>,
    }
    #[derive(Table, Serialize, Deserialize)]
    struct Profile {
        id: u64,
        #[column(json)]
        theme: Theme,
        #[serde(skip_deserializing)]
        #[column(skip)]
        rank: u8,
    }
    warnings::collect();
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<(Profile, OutboxTable)>().await?;
    let profile = Profile { id: 1, theme: Theme { font_size: Some(12) }, rank: 1 };
    for _ in 0..2 {
        sql.put(&profile).await?;
        sql.publish(&profile).await?;
    }
    assert_eq!(warnings::fields_of::<Theme>(), ["fontSize"]);
    assert_eq!(warnings::fields_of::<Profile>(), ["theme.fontSize"]);
    Ok(())
}

#[tokio::test]
async fn embedded_outbox_warns_of_the_published_fields_that_it_drops() -> anyhow::Result<()> {
    #[derive(Collection, Serialize, Deserialize)]
    #[collection(name = "people")]
    struct Person {
        id: u64,
        #[serde(alias = "phone")]
        mobile: Option<String>,
        height: f64,
    }
    warnings::collect();
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<OutboxTable>().await?;
    let change = r#"{"collection":"people","put":{"id":1,"phone":"5","height":2,"full_name":"Ada","fax":null}}"#;
    place.run(&format!("INSERT INTO prkdb_outbox (changes) VALUES ('[{change}]')")).await?;
    assert_eq!(Outbox::new(&sql, &db).collection::<Person>().drain().await?, 1);
    assert_eq!(warnings::fields_of::<Person>(), ["full_name"]);
    Ok(())
}
