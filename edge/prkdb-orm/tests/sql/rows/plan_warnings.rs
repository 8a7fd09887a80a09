//! A displayed plan lists the differences that lose or misread values.

use chrono::{DateTime, NaiveDate, Utc};
use prkdb_orm::{Plan, prelude::*};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::shop::fresh;

#[track_caller]
fn assert_warns(plan: &Plan, expected: &[&str]) {
    let text = plan.to_string();
    let warnings: Vec<_> = text.lines().filter(|line| line.starts_with("-- warning: ")).collect();
    assert_eq!(warnings.len(), expected.len(), "{text}");
    assert!(warnings.iter().zip(expected).all(|(line, words)| line.contains(words)), "{text}");
}

#[tokio::test]
async fn plan_warns_of_a_field_that_serde_skips_in_one_direction() -> anyhow::Result<()> {
    #[derive(Table, Serialize, Deserialize, Debug, Default, PartialEq)]
    struct User {
        id: u64,
        #[serde(skip_serializing)]
        secret: u8,
        #[serde(skip_deserializing)]
        rank: u8,
        #[serde(skip_serializing)]
        #[column(stored)]
        hash: u8,
        #[serde(skip_deserializing)]
        #[column(skip)]
        total: u8,
        #[serde(skip)]
        cache: u8,
        #[column(skip)]
        shown: u8,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    assert_warns(&sql.plan::<User>().await?, &["`secret`", "`rank`"]);
    sql.migrate::<User>().await?;
    assert!(sql.plan::<User>().await?.is_empty());
    sql.insert(&User { id: 1, secret: 1, rank: 1, hash: 1, total: 1, cache: 1, shown: 1 }).await?;
    assert_eq!(sql.get::<User>(&1).await?, Some(User { id: 1, hash: 1, ..User::default() }));
    Ok(())
}

#[tokio::test]
async fn plan_warns_of_a_possible_rename_and_of_a_default_that_varies() -> anyhow::Result<()> {
    fn token() -> String {
        use std::hash::{BuildHasher as _, RandomState};
        RandomState::new().hash_one(0).to_string()
    }
    #[derive(Table)]
    #[table(name = "contacts")]
    struct Renamed {
        id: i64,
        mobile: Option<i64>,
    }
    #[derive(Table)]
    #[table(name = "contacts")]
    struct Widened {
        id: i64,
        #[column(name = "phone")]
        mobile: Option<i64>,
        #[serde(default)]
        age: u8,
        #[serde(default = "token")]
        token: String,
    }
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    assert_warns(&sql.plan::<Widened>().await?, &[]);
    place.run("CREATE TABLE contacts (id BIGINT PRIMARY KEY, phone BIGINT)").await?;
    assert_warns(&sql.plan::<Renamed>().await?, &[r#"#[column(name = "phone")]"#]);
    assert_warns(&sql.plan::<Widened>().await?, &["column 'token': its default differs"]);
    sql.migrate::<Widened>().await?;
    assert_warns(&sql.plan::<Widened>().await?, &[]);
    Ok(())
}

#[tokio::test]
async fn plan_warns_of_sqlite_values_in_another_form() -> anyhow::Result<()> {
    #[derive(Table)]
    #[table(name = "logins")]
    struct Login {
        id: i64,
        at: Option<DateTime<Utc>>,
        day: Option<NaiveDate>,
        device: Option<Uuid>,
        is_new: Option<bool>,
    }
    let sql = SqlDb::connect("sqlite::memory:").await?;
    sql.migrate::<Login>().await?;
    let (at, day) = (Some(DateTime::UNIX_EPOCH), Some(NaiveDate::default()));
    sql.insert(&Login { id: 1, at, day, device: Some(Uuid::nil()), is_new: Some(true) }).await?;
    sql.insert(&Login { id: 2, at: None, day: None, device: None, is_new: None }).await?;
    assert_warns(&sql.plan::<Login>().await?, &[]);
    let other = "INSERT INTO logins VALUES (3, '2026-03-01 18:00:00', '2026-3-1', '00000000-0000-0000-0000-000000000007', 'true')";
    sql.raw(other).execute().await?;
    // In the order of this index, the row with the other form is not among the first 1,000.
    let more = "CREATE INDEX by_time ON logins (at); WITH RECURSIVE ids(id) AS (SELECT 4 UNION ALL SELECT id + 1 FROM ids WHERE id < 1100) INSERT INTO logins (id) SELECT id FROM ids";
    sql.raw(more).execute().await?;
    assert_warns(&sql.plan::<Login>().await?, &["'at'", "'day'", "'device'", "'is_new'"]);
    Ok(())
}
