//! Decimal numbers stay exact, or are refused: SQLite has none.

use prkdb_orm::prelude::*;
use rust_decimal::Decimal;

use crate::shop::fresh;

#[derive(Table, Clone, Debug, PartialEq)]
#[table(name = "prices")]
struct Price {
    id: u64,
    amount: Decimal,
}

#[tokio::test]
async fn decimals() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    if place.is_sqlite() {
        let error = db.migrate::<Price>().await.expect_err("its numbers would be rounded");
        assert_eq!(error.code().name(), "unsupported");
        return Ok(());
    }
    db.migrate::<Price>().await?;
    let amounts = ["-0.01", "9.90", "10", "12345678901234.5678"];
    for (id, amount) in (1..).zip(amounts) {
        db.insert(&Price { id, amount: amount.parse()? }).await?;
    }
    let found = db.query::<Price>().order_by_amount_desc().collect().await?;
    assert_eq!(found.iter().map(|price| price.id).collect::<Vec<_>>(), [4, 3, 2, 1]);
    assert_eq!(found[0].amount, amounts[3].parse()?);
    let sum = db.query::<Price>().where_id_lt(4).sum(Price::AMOUNT).await?;
    assert_eq!(sum, Some("19.89".parse::<Decimal>()?));
    Ok(())
}
