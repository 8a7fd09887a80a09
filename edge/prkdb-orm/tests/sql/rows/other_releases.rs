//! Rows that another release or program has written keep their values, or cause a warning.

use prkdb::Collection;
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::{
    nested,
    nested_values::{LOSSES, Nested, Session, UPDATES, Wallet, last_names},
};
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
async fn update_keeps_a_json_column_only_for_the_members_that_the_type_ignores()
-> anyhow::Result<()> {
    #[derive(Table)]
    #[table(name = "records")]
    struct Any {
        id: u64,
        #[column(json)]
        value: Json,
    }
    #[derive(Table)]
    #[table(name = "records")]
    struct Record {
        id: u64,
        #[column(json)]
        value: Nested,
    }
    warnings::collect();
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Any>().await?;
    let updated = async |stored: &str| {
        sql.put(&Any { id: 1, value: stored.parse()? }).await?;
        sql.update::<Record, _>(&1, |_| {}).await?;
        anyhow::Ok(sql.get::<Any>(&1).await?.unwrap().value)
    };
    for (stored, expected) in UPDATES {
        assert_eq!(updated(stored).await?, expected.unwrap_or(stored).parse::<Json>()?);
        assert!(warnings::fields_of::<Record>().is_empty(), "{stored}");
    }
    for (stored, expected, name) in LOSSES {
        assert!(!last_names(&warnings::fields_of::<Record>()).contains(name), "{stored}");
        assert_eq!(updated(stored).await?, expected.parse::<Json>()?);
        assert!(last_names(&warnings::fields_of::<Record>()).contains(name), "{stored}");
    }
    assert_eq!(warnings::fields_of::<Record>().len(), LOSSES.len());
    Ok(())
}

/// Neither a default nor a field with `skip_serializing` changes the encoding, so these columns seemed to need no write.
#[tokio::test]
async fn update_stores_a_generated_default_and_pays_a_credit_once() -> anyhow::Result<()> {
    #[derive(Table)]
    #[table(name = "users")]
    struct User {
        id: u64,
        paid: u32,
        #[column(json)]
        session: Session,
        #[column(json)]
        wallet: Wallet,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<User>().await?;
    place.run(r#"INSERT INTO users VALUES (1, 0, '{}', '{"credit": 50}')"#).await?;
    let pay = |it: &mut User| it.paid += std::mem::take(&mut it.wallet.credit);
    let first = sql.update::<User, _>(&1, pay).await?.unwrap();
    let second = sql.update::<User, _>(&1, pay).await?.unwrap();
    assert_eq!((second.paid, second.session.token), (50, first.session.token));
    Ok(())
}

#[tokio::test]
async fn update_warns_of_a_variant_or_a_number_that_it_replaces() -> anyhow::Result<()> {
    #[derive(Serialize, Deserialize)]
    enum Status {
        Open,
        #[serde(other)]
        Unknown,
    }
    #[derive(Table)]
    #[table(name = "places")]
    struct Newer {
        id: u64,
        status: String,
        latitude: f64,
    }
    #[derive(Table)]
    #[table(name = "places")]
    struct Older {
        id: u64,
        #[column(text)]
        status: Status,
        latitude: f32,
    }
    warnings::collect();
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Newer>().await?;
    sql.put(&Older { id: 1, status: Status::Open, latitude: 0.1 }).await?;
    sql.update::<Older, _>(&1, |_| {}).await?;
    assert!(warnings::fields_of::<Older>().is_empty());
    sql.put(&Newer { id: 1, status: "Closed".into(), latitude: 0.1 }).await?;
    sql.update::<Older, _>(&1, |_| {}).await?;
    assert_eq!(warnings::fields_of::<Older>(), ["latitude", "status"]);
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
        #[serde(default)]
        active: bool,
        #[serde(default, skip_serializing_if = "String::is_empty")]
        note: String,
    }
    warnings::collect();
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<OutboxTable>().await?;
    let change = r#"{"collection":"people","put":{"id":1,"phone":"5","height":2,"full_name":"Ada","fax":null,"note":"","gold":false}}"#;
    place.run(&format!("INSERT INTO prkdb_outbox (changes) VALUES ('[{change}]')")).await?;
    assert_eq!(Outbox::new(&sql, &db).collection::<Person>().drain().await?, 1);
    assert_eq!(warnings::fields_of::<Person>(), ["full_name", "gold"]);
    Ok(())
}
