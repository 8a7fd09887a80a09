//! Rows that another release or program has written keep their values, or the write is refused.

use prkdb::Collection;
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::{
    nested,
    nested_values::{Nested, STORED, Wallet},
};
use crate::shop::{collections, fresh};

macro_rules! update {
    ($sql:ident, $type:ty, $id:ident, $change:ident, $in_transaction:ident) => {
        if $in_transaction {
            let transaction = $sql.begin().await.unwrap();
            let outcome = transaction.update::<$type, _>(&$id, $change).await.map(drop);
            transaction.commit().await.and(outcome)
        } else {
            $sql.update::<$type, _>(&$id, $change).await.map(drop)
        }
    };
}

nested::releases!(Table, SqlDb, [#[column(json)]], [#[column(json)]], is_flattened: false);

/// `PRKDB_SEEDS` sets the number of seeds, and `PRKDB_SEED` the first.
#[tokio::test]
async fn history_keeps_the_newer_fields_of_json_columns_across_rollbacks() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Newer>().await?;
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = number("PRKDB_SEED", 0);
    for seed in first..first + number("PRKDB_SEEDS", 20) {
        sql.query::<Newer>().delete().await?;
        run(|| sql.clone(), seed).await.map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

#[tokio::test]
async fn update_is_refused_only_if_it_changes_a_json_column_with_unknown_fields()
-> anyhow::Result<()> {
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
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Person>().await?;
    place.run(r#"INSERT INTO people VALUES (1, 0, '{"city": "Oslo", "zip": 150}')"#).await?;
    if place.is_sqlite() {
        let count = "CREATE TABLE fired (n); CREATE TRIGGER t AFTER UPDATE OF address ON people BEGIN INSERT INTO fired VALUES (1); END";
        place.run(count).await?;
    }
    sql.update::<Person, _>(&1, |it| it.visits += 1).await?;
    assert!(!place.is_sqlite() || place.number("SELECT COUNT(*) FROM fired").await? == 1);
    let error = sql
        .update::<Person, _>(&1, |it| it.address.city = "Bergen".into())
        .await
        .err()
        .unwrap()
        .to_string();
    assert!(
        ["row '1'", "column 'address'", "`zip`"].iter().all(|it| error.contains(it)),
        "{error}"
    );
    Ok(())
}

// JavaScript and Python write a time with other digits than chrono, which was taken for a lost value.
#[tokio::test]
async fn update_accepts_another_spelling_of_a_time_in_a_json_column() -> anyhow::Result<()> {
    #[derive(Serialize, Deserialize)]
    struct Visit {
        at: chrono::DateTime<chrono::Utc>,
        pages: u32,
    }
    #[derive(Table)]
    #[table(name = "guests")]
    struct Guest {
        id: u64,
        #[column(json)]
        visit: Visit,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Guest>().await?;
    for (id, end, is_accepted) in [(1, ".000Z", true), (2, "+00:00", true), (3, "+01:00", false)] {
        let visit = format!(r#"{{"at": "2026-01-01T10:00:00{end}", "pages": 1}}"#);
        place.run(&format!("INSERT INTO guests VALUES ({id}, '{visit}')")).await?;
        let updated = sql.update::<Guest, _>(&id, |it| it.visit.pages += 1).await;
        assert_eq!(updated.is_ok(), is_accepted, "{end}");
    }
    Ok(())
}

#[tokio::test]
async fn json_column_is_kept_and_can_be_changed_only_if_it_round_trips() -> anyhow::Result<()> {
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
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Any>().await?;
    for (stored, lost) in STORED {
        sql.put(&Any { id: 1, value: stored.parse()? }).await?;
        sql.update::<Record, _>(&1, |_| {}).await?;
        assert_eq!(sql.get::<Any>(&1).await?.unwrap().value, stored.parse::<Json>()?);
        let error = sql.update::<Record, _>(&1, |it| it.value = Nested::Replaced).await.err();
        assert_eq!(
            error.map(|it| lost.is_some_and(|path| it.to_string().contains(path))),
            lost.map(|_| true),
            "{stored}"
        );
    }
    Ok(())
}

/// A change of a field with `skip_serializing` does not change the encoding.
#[tokio::test]
async fn update_returns_the_row_as_it_is_stored() -> anyhow::Result<()> {
    #[derive(Table)]
    #[table(name = "users")]
    struct User {
        id: u64,
        #[column(json)]
        wallet: Wallet,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<User>().await?;
    place.run(r#"INSERT INTO users VALUES (1, '{"credit": 50}')"#).await?;
    let returned = sql.update::<User, _>(&1, |it| it.wallet.credit = 0).await?.unwrap();
    assert_eq!(returned.wallet.credit, sql.get::<User>(&1).await?.unwrap().wallet.credit);
    Ok(())
}

#[tokio::test]
async fn update_neither_replaces_an_unknown_variant_nor_rounds_a_number() -> anyhow::Result<()> {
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
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Newer>().await?;
    sql.put(&Older { id: 1, status: Status::Open, latitude: 0.1 }).await?;
    sql.update::<Older, _>(&1, |it| (it.status, it.latitude) = (Status::Unknown, 0.2)).await?;
    sql.put(&Newer { id: 1, status: "Closed".into(), latitude: 0.1 }).await?;
    sql.update::<Older, _>(&1, |_| {}).await?;
    assert!(sql.update::<Older, _>(&1, |it| it.status = Status::Open).await.is_err());
    assert!(sql.update::<Older, _>(&1, |it| it.latitude = 0.2).await.is_err());
    let Newer { status, latitude, .. } = sql.get(&1).await?.unwrap();
    assert_eq!((status.as_str(), latitude), ("Closed", 0.1));
    Ok(())
}

#[tokio::test]
async fn json_column_and_publish_refuse_a_name_that_is_not_read() -> anyhow::Result<()> {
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
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<(Profile, OutboxTable)>().await?;
    let profile = Profile { id: 1, theme: Theme { font_size: Some(12) }, rank: 1 };
    assert!(sql.put(&profile).await.unwrap_err().to_string().contains("`fontSize`"));
    assert!(sql.publish(&profile).await.unwrap_err().to_string().contains("`theme.fontSize`"));
    sql.publish(&Profile { theme: Theme { font_size: None }, ..profile }).await?;
    Ok(())
}

#[tokio::test]
async fn embedded_outbox_stops_at_a_member_that_its_type_drops() -> anyhow::Result<()> {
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
    let (place, (_dir, db)) = (fresh().await?, collections()?);
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<OutboxTable>().await?;
    let known = r#""id":1,"phone":"5","height":2,"fax":null,"note":"""#;
    for members in [known.to_owned(), format!(r#"{known},"gold":false"#)] {
        let change = format!(r#"{{"collection":"people","put":{{{members}}}}}"#);
        place.run(&format!("INSERT INTO prkdb_outbox (changes) VALUES ('[{change}]')")).await?;
    }
    let error =
        Outbox::new(&sql, &db).collection::<Person>().drain().await.unwrap_err().to_string();
    assert!(error.contains("row 2") && error.contains("`gold`"), "{error}");
    assert_eq!(db.get::<Person>(&1).await?.unwrap().mobile.as_deref(), Some("5"));
    Ok(())
}
