//! What goes into a row comes out of it, whatever server it is.

use std::collections::BTreeMap;

use chrono::{DateTime, NaiveDate, Utc};
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::shop::fresh;

#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "lowercase")]
enum Level {
    Low,
    High,
}

#[derive(Table, Clone, Debug, PartialEq)]
#[table(name = "samples")]
struct Sample {
    id: i64,
    flag: bool,
    tiny: i8,
    byte: u8,
    short: u16,
    int: i32,
    long: u32,
    big: u64,
    single: f32,
    double: f64,
    letter: char,
    text: String,
    bytes: Vec<u8>,
    day: NaiveDate,
    at: DateTime<Utc>,
    uuid: Uuid,
    /// Whatever serde writes as text.
    #[column(text)]
    level: Level,
    /// Whatever else serde knows.
    #[column(json)]
    tags: BTreeMap<String, Vec<u32>>,
    missing: Option<i64>,
    missing_at: Option<DateTime<Utc>>,
    #[column(text)]
    missing_level: Option<Level>,
}

#[tokio::test]
async fn column_types() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Sample>().await?;
    let low = Sample {
        id: i64::MIN,
        flag: false,
        tiny: i8::MIN,
        byte: 0,
        short: 0,
        int: i32::MIN,
        long: 0,
        big: 0,
        single: -0.1,
        double: f64::MIN,
        letter: '0',
        text: String::new(),
        bytes: vec![],
        day: "1970-01-01".parse()?,
        at: "1999-12-31T23:59:59.999999Z".parse()?,
        uuid: Uuid::nil(),
        level: Level::Low,
        tags: BTreeMap::new(),
        missing: None,
        missing_at: None,
        missing_level: None,
    };
    let high = Sample {
        id: i64::MAX,
        flag: true,
        tiny: i8::MAX,
        byte: u8::MAX,
        short: u16::MAX,
        int: i32::MAX,
        long: u32::MAX,
        big: i64::MAX as u64,
        single: 0.1,
        double: 0.1 + 0.2,
        letter: '字',
        text: "It's \"100%\"\\ \n Ünï 🦀 ".into(),
        bytes: (0..=255).collect(),
        day: "2040-02-29".parse()?,
        at: "2038-01-19T03:14:08.000001Z".parse()?,
        uuid: Uuid::from_u128(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
        level: Level::High,
        tags: BTreeMap::from([("a \" b".into(), vec![1, 2]), (String::new(), vec![])]),
        missing: Some(0),
        missing_at: Some("2026-12-23T00:00:00Z".parse()?),
        missing_level: Some(Level::Low),
    };
    db.insert_batch(&[high.clone(), low.clone()]).await?;
    assert_eq!(db.get::<Sample>(&i64::MIN).await?, Some(low.clone()));
    assert_eq!(db.get::<Sample>(&i64::MAX).await?, Some(high.clone()));

    // They are found by their values, too.
    let late = db.query::<Sample>().where_at_gt("2038-01-19T03:14:08Z".parse()?).collect().await?;
    assert_eq!(late, std::slice::from_ref(&high));
    assert_eq!(db.query::<Sample>().where_uuid_eq(high.uuid).collect().await?, [high]);
    assert_eq!(db.query::<Sample>().where_missing_is_none().collect().await?, [low]);
    // Others read them as what they are.
    assert_eq!(place.texts("SELECT level FROM samples ORDER BY id").await?, ["low", "high"]);
    Ok(())
}
