//! Many rows at once: as few statements as the server's limits allow, and all of them or none.

use prkdb_orm::prelude::*;

use crate::shop::{Customer, fresh};

fn customer(id: u64) -> Customer {
    Customer {
        id,
        email: format!("{id}@example.com"),
        name: "Somebody".into(),
        country: "SE".into(),
        age: 30,
        balance: 0.5,
        is_active: id.is_multiple_of(2),
    }
}

#[tokio::test]
async fn batches() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<Customer>().await?;

    // More values than one statement takes.
    let many: Vec<Customer> = (0..20_000).map(customer).collect();
    let before = db.stats().statements;
    assert_eq!(db.insert_batch(&many).await?, 20_000);
    assert!(db.stats().statements - before < 100, "not a statement for each");
    assert_eq!(db.count::<Customer>().await?, 20_000);

    // The last of them is there already.
    let more: Vec<Customer> = (20_000..39_999).chain([5]).map(customer).collect();
    let error = db.insert_batch(&more).await.expect_err("5 is there");
    assert_eq!(error.code().name(), "already_exists");
    assert_eq!(db.count::<Customer>().await?, 20_000);

    assert_eq!(db.upsert_batch(&more).await?, 1, "one was replaced");
    assert_eq!(db.delete_batch(&many).await?, 20_000);
    assert_eq!(db.count::<Customer>().await?, 19_999);
    let none: [Customer; 0] = [];
    assert_eq!(db.insert_batch(&none).await?, 0);

    let ids: Vec<u64> = (0..70_000).collect();
    let found = db.get_many::<Customer>(&ids).await?;
    assert_eq!(found.len(), 70_000);
    assert!(found[19_999].is_none() && found[20_000].as_ref().is_some_and(|it| it.id == 20_000));
    Ok(())
}
