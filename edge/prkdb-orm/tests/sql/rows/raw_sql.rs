//! For what no method says there is SQL itself. Values stand beside the statement, never in it.

use prkdb_orm::prelude::*;

use crate::shop::{Customer, fresh, six};

#[tokio::test]
async fn raw_sql() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;
    db.insert_batch(&six()).await?;

    // A question mark stands for a value on every server, and is one in quotes.
    let counted: Vec<(String, i64)> = db
        .raw("SELECT country, COUNT(*) FROM customers WHERE age > ? AND name <> 'who?' GROUP BY country ORDER BY country")
        .bind(30)
        .fetch()
        .await?;
    assert_eq!(counted, [("BG".into(), 1), ("SE".into(), 2)]);

    let commented = "SELECT /* it's? */ 'a''?', -- what?\n COUNT(*) FROM customers WHERE age = ?";
    assert_eq!(db.raw(commented).bind(28).fetch::<(String, u8)>().await?, [("a'?".into(), 2)]);
    assert_eq!(db.raw(commented).execute().await.unwrap_err().code().name(), "invalid_argument");

    let evil = "x' OR 'a' = 'a";
    let changed =
        db.raw("UPDATE customers SET age = 0 WHERE name = ?").bind(evil).execute().await?;
    assert_eq!(changed, 0);
    let swedes: Vec<Customer> =
        db.raw("SELECT * FROM customers WHERE country = ? ORDER BY id").bind("SE").fetch().await?;
    assert_eq!(swedes, [six()[0].clone(), six()[4].clone()]);
    Ok(())
}
