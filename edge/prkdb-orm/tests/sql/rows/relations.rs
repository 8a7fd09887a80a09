//! Rows that belong together are read by two statements, however many there are.

use prkdb_orm::prelude::*;

use crate::shop::{Customer, Order, fresh, six};

#[tokio::test]
async fn relations() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<(Customer, Order)>().await?;
    db.insert_batch(&six()).await?;
    // Ada has two orders, Chiara one; the last one is of a customer who is gone.
    let orders = [(10, 1), (11, 3), (12, 1), (13, 99)];
    let orders = orders.map(|(id, customer)| Order { id, customer, total: 5.0 });
    db.insert_batch(&orders).await?;

    let before = db.stats().statements;
    let found = db.query::<Customer>().take(3).collect_with(Order::CUSTOMER).await?;
    assert_eq!(db.stats().statements - before, 2);
    let found: Vec<(&str, Vec<u64>)> = found
        .iter()
        .map(|(customer, orders)| {
            (customer.name.as_str(), orders.iter().map(|order| order.id).collect())
        })
        .collect();
    assert_eq!(
        found,
        [("Ada Lind", vec![10, 12]), ("Bob Okafor", vec![]), ("Chiara Rossi", vec![11])]
    );

    let found = db.query::<Order>().collect_with_one::<Customer>(Order::CUSTOMER).await?;
    let found: Vec<(u64, Option<&str>)> = found
        .iter()
        .map(|(order, customer)| (order.id, customer.as_ref().map(|it| it.country.as_str())))
        .collect();
    assert_eq!(found, [(10, Some("SE")), (11, Some("IT")), (12, Some("SE")), (13, None)]);
    Ok(())
}

#[tokio::test]
async fn a_relation_may_have_more_keys_than_a_statement_has_values() -> anyhow::Result<()> {
    let place = fresh().await?;
    let db = SqlDb::connect(&place.url).await?;
    db.migrate::<(Customer, Order)>().await?;
    db.insert_batch(&six()).await?;
    let orders: Vec<_> = (0..66_000).map(|id| Order { id, customer: id, total: 0.0 }).collect();
    db.insert_batch(&orders).await?;
    let found = db.query::<Order>().skip(3).collect_with_one::<Customer>(Order::CUSTOMER).await?;
    assert_eq!(
        found.into_iter().filter_map(|(_, customer)| customer).collect::<Vec<_>>(),
        six()[2..]
    );
    Ok(())
}
