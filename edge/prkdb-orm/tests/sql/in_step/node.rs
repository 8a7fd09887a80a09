//! Sink and outbox with the node that `PRKDB_SERVER` names.

use prkdb_client::{Client, ClientOptions, Get, Producer, ProducerOptions, Put, Record, wire};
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

#[derive(Table, Serialize, Deserialize)]
#[table(name = "badges")]
struct Badge {
    id: u64,
    #[index(unique)]
    number: u64,
}

/// The sink failed permanently, even after a new copy, if a rejected row and its correction were in different steps.
#[tokio::test]
async fn sink_continues_when_a_rejected_row_is_corrected_many_records_later() -> anyhow::Result<()>
{
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let client = Client::connect(ClientOptions::from_env()?).await?;
    let name = format!("badges-{}", std::process::id());
    client.ensure_collection(&name, 1).await?;
    let producer = Producer::open(&client, &name, ProducerOptions::default()).await?;
    let send = async |badge: Badge, times: usize| {
        let value = serde_json::to_vec(&badge)?;
        let key = badge.id.to_string();
        let mut last = None;
        for _ in 0..times {
            last = Some(producer.enqueue(Record::new(&value).key(key.as_bytes())).await?);
        }
        last.unwrap().await?;
        anyhow::Ok(())
    };
    let mut sink = Sink::new("badges", &client, &sql).rows(&name, |record| {
        let value = record.value.as_deref().unwrap_or_default();
        Ok(RowChange::Put(serde_json::from_slice::<Badge>(value)?))
    });
    for (number, remedy) in [(u64::MAX, "RowChange::Skip"), (2, "correct the duplicate")] {
        // Only MySQL has unsigned columns.
        if number == u64::MAX && place.url.starts_with("mysql") {
            continue;
        }
        send(Badge { id: 1, number }, 1).await?;
        send(Badge { id: 2, number: 2 }, 21_000).await?;
        let error = sink.catch_up().await.unwrap_err();
        assert!(error.to_string().contains(remedy), "{error}");

        send(Badge { id: 1, number: 1 }, 1).await?;
        sink.catch_up().await?;
        assert_eq!(sql.query::<Badge>().where_number_eq(1_u64).count().await?, 1);
        assert_eq!(sql.count::<Badge>().await?, 2);
    }
    Ok(())
}
