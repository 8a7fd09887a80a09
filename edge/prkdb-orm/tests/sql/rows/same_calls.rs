//! One struct, a collection here and a table there: the calls are the same, and so are the answers.

use prkdb::prelude::*;
use prkdb_orm::prelude::*;

use crate::shop::{Customer, collections, fresh, six};

#[tokio::test]
async fn same_calls() -> anyhow::Result<()> {
    let (_dir, db) = collections()?;
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    sql.migrate::<Customer>().await?;
    assert_eq!(db.insert_batch(&six()).await?, 6);
    assert_eq!(sql.insert_batch(&six()).await?, 6);

    assert_eq!(db.snapshot::<Customer>().await?, sql.snapshot::<Customer>().await?);
    let here: Vec<Customer> = db.query_by("country", "SE").await?;
    let there: Vec<Customer> = sql.query_by("country", "SE").await?;
    assert_eq!(here, there);
    let here: Option<Customer> = db.query_unique_by("email", "emma@example.com").await?;
    let there: Option<Customer> = sql.query_unique_by("email", "emma@example.com").await?;
    assert_eq!(here, there);
    let here = db.query::<Customer>().where_age_gte(28).order_by_name_desc().take(3);
    let there = sql.query::<Customer>().where_age_gte(28).order_by_name_desc().take(3);
    assert_eq!(here.collect().await?, there.collect().await?);

    // Both say the same of what they refuse.
    let twin = Customer { id: 7, ..six()[0].clone() };
    let here = db.insert(&twin).await.expect_err("Ada's address is taken");
    let there = sql.insert(&twin).await.expect_err("Ada's address is taken");
    assert_eq!((here.code().name(), there.code().name()), ("unique_violation", "unique_violation"));
    Ok(())
}
