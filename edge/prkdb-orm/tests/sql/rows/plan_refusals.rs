//! A plan refuses the differences that lose or misread values.

use chrono::{DateTime, NaiveDate, Utc};
use prkdb_orm::{ErrorCode, Plan, prelude::*};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::shop::fresh;

#[track_caller]
fn assert_refused(plan: Result<Plan, SqlError>, words: &str) {
    let error = plan.unwrap_err();
    assert!(
        error.code() == ErrorCode::TableMismatch && error.to_string().contains(words),
        "{error}"
    );
}

#[tokio::test]
async fn plan_refuses_a_field_that_serde_skips_in_one_direction() -> anyhow::Result<()> {
    #[derive(Table, Serialize, Deserialize, Debug, Default, PartialEq)]
    struct Undecided {
        id: u64,
        #[serde(skip_serializing)]
        secret: u8,
    }
    #[derive(Table, Serialize, Deserialize, Debug, Default, PartialEq)]
    struct User {
        id: u64,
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
    assert_refused(sql.plan::<Undecided>().await, "`secret`");
    sql.migrate::<User>().await?;
    assert!(sql.plan::<User>().await?.is_empty());
    sql.insert(&User { id: 1, hash: 1, total: 1, cache: 1, shown: 1 }).await?;
    assert_eq!(sql.get::<User>(&1).await?, Some(User { id: 1, hash: 1, ..User::default() }));
    Ok(())
}

#[tokio::test]
async fn plan_refuses_a_rename_and_a_default_that_varies() -> anyhow::Result<()> {
    fn token() -> String {
        use std::hash::{BuildHasher as _, RandomState};
        RandomState::new().hash_one(0).to_string()
    }
    #[derive(Table)]
    #[table(name = "contacts")]
    struct Replaced {
        id: i64,
        fax: Option<i64>,
    }
    #[derive(Table, Deserialize)]
    #[table(name = "contacts")]
    struct Renamed {
        id: i64,
        #[serde(alias = "phone")]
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
    place.run("CREATE TABLE contacts (id BIGINT PRIMARY KEY, phone BIGINT)").await?;
    assert!(!sql.plan::<Widened>().await?.is_empty() && !sql.plan::<Replaced>().await?.is_empty());
    assert_refused(sql.plan::<Renamed>().await, r#"#[column(name = "phone")]"#);
    place.run("INSERT INTO contacts VALUES (1, 555)").await?;
    assert_refused(sql.plan::<Widened>().await, "column 'token': its default differs");
    Ok(())
}

#[tokio::test]
async fn plan_refuses_sqlite_values_in_another_form() -> anyhow::Result<()> {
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
    assert!(sql.plan::<Login>().await?.is_empty());
    let other = "INSERT INTO logins VALUES (3, '2026-03-01 18:00:00', '2026-3-1', '00000000-0000-0000-0000-000000000007', 'true')";
    sql.raw(other).execute().await?;
    // In the order of this index, the row with the other form is not among the first 1,000.
    let more = "CREATE INDEX by_time ON logins (at); WITH RECURSIVE ids(id) AS (SELECT 4 UNION ALL SELECT id + 1 FROM ids WHERE id < 1100) INSERT INTO logins (id) SELECT id FROM ids";
    sql.raw(more).execute().await?;
    for (column, remedy) in [
        ("'at'", "UPDATE logins SET at = strftime('%Y-%m-%dT%H:%M:%f000Z', at)"),
        ("'day'", "UPDATE logins SET day = NULL"),
        ("'device'", "UPDATE logins SET device = NULL"),
        ("'is_new'", "UPDATE logins SET is_new = 1"),
    ] {
        assert_refused(sql.plan::<Login>().await, column);
        sql.raw(remedy).execute().await?;
    }
    sql.migrate::<Login>().await?;
    Ok(())
}
