//! Sink and outbox with the node that `PRKDB_SERVER` names.

use prkdb_client::{Client, ClientOptions, Get, Put, wire};
use prkdb_orm::prelude::*;
use serde::{Deserialize, Serialize};

use crate::shop::{Order, fresh};

#[derive(Table, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[table(name = "clicks")]
struct Click {
    id: u64,
    page: String,
}

#[tokio::test]
async fn node() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let client = Client::connect(ClientOptions::from_env()?).await?;
    // This program runs more than once on one node.
    let clicks = format!("clicks-{}", std::process::id());
    client.ensure_collection(&clicks, 3).await?;
    client.ensure_collection("orders", 3).await?;

    // From the node to SQL: a closure says which row a record is.
    for (id, page) in [(1, "/"), (2, "/shop"), (3, "/")] {
        let click = serde_json::to_vec(&Click { id, page: page.into() })?;
        client.put(Put::new(&clicks, format!("click:{id}"), click)).await?;
    }
    let mut sink = Sink::new("clicks", &client, &sql).rows(&clicks, |record| {
        let value = record.value.as_deref().unwrap_or_default();
        Ok(RowChange::Put(serde_json::from_slice::<Click>(value)?))
    });
    assert_eq!(sink.catch_up().await?.rows, 3);
    client.put(Put::new(&clicks, "click:4", r#"{"id":4,"page":"/cart"}"#)).await?;
    assert_eq!(sink.catch_up().await?.rows, 1);
    assert_eq!(sql.query::<Click>().where_page_eq("/").count().await?, 2);
    assert_eq!(sql.count::<Click>().await?, 4);

    // From SQL to the node: the key is that of the record, as text, and the value its JSON.
    sql.migrate::<OutboxTable>().await?;
    let order = Order { id: 7, customer: 1, total: 2.5 };
    sql.publish(&order).await?;
    let mut outbox = Outbox::new(&sql, &client);
    assert_eq!((outbox.drain().await?, outbox.drain().await?), (1, 0));
    let read = client.get(Get::new("orders", "7")).await?;
    let value = read.value.expect("it has arrived").value;
    assert_eq!(serde_json::from_slice::<Order>(&value)?, order);
    Ok(())
}

#[tokio::test]
async fn a_sink_keeps_the_last_value_of_each_key_across_a_split() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let client = Client::connect(ClientOptions::from_env()?).await?;
    let clicks = format!("ranged-clicks-{}", std::process::id());
    client.create_range_collection(&clicks, wire::CollectionSettings::default(), ["9"]).await?;
    let put_all = async |page: &str| {
        for id in 1..=8 {
            let click = serde_json::to_vec(&Click { id, page: page.into() })?;
            client.put(Put::new(&clicks, id.to_string(), click)).await?;
        }
        anyhow::Ok(())
    };
    let mut sink = Sink::new("clicks", &client, &sql).rows(&clicks, |record| {
        let value = record.value.as_deref().unwrap_or_default();
        Ok(RowChange::Put(serde_json::from_slice::<Click>(value)?))
    });
    put_all("/first").await?;
    assert_eq!(sink.catch_up().await?.rows, 8);

    // The sink finds older values in the old partition, and newer ones in a partition that it has not seen.
    put_all("/before").await?;
    client.split_partition(&clicks, 0, Some(b"5")).await?;
    put_all("/after").await?;
    sink.catch_up().await?;
    assert_eq!(sql.query::<Click>().where_page_eq("/after").count().await?, 8);
    Ok(())
}
