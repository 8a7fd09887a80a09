//! The outbox, when the partitions of its collection change after it has planned a group.

use std::collections::BTreeMap;

use prkdb_client::{Client, ClientOptions, Consumer, ConsumerOptions, wire};
use prkdb_orm::prelude::*;
use serde_json::{Value, json};

use crate::shop::fresh;

const KEYS: [&str; 5] = ["a", "g", "n", "t", "z"];

/// Publishes one transaction that writes each key once for each version. A partition needs several batches for it.
async fn publish(
    sql: &SqlDb,
    collection: &str,
    keys: &[&str],
    versions: std::ops::Range<u64>,
) -> anyhow::Result<()> {
    let put = |key, version| json!({"collection": collection, "put": {"id": key, "version": version, "text": "x".repeat(100_000)}});
    let changes: Vec<_> =
        keys.iter().flat_map(|key| versions.clone().map(move |it| put(key, it))).collect();
    sql.raw("INSERT INTO prkdb_outbox (changes) VALUES (?)")
        .bind(json!(changes).to_string())
        .execute()
        .await?;
    Ok(())
}

/// Asserts that the log has each of these versions of each key once, and in order.
async fn assert_delivered(
    client: &Client,
    collection: &str,
    versions: &[u64],
) -> anyhow::Result<()> {
    let ends = client.list_offsets(collection, Vec::new()).await?;
    let until = ends.iter().map(|it| (it.partition, it.log_end)).collect();
    let mut consumer =
        Consumer::open(client, collection, ConsumerOptions { until, ..Default::default() }).await?;
    let mut found = BTreeMap::<String, Vec<u64>>::new();
    while let Some(record) = consumer.next().await.transpose()? {
        let value: Value = serde_json::from_slice(&record.value.unwrap())?;
        found
            .entry(value["id"].as_str().unwrap().into())
            .or_default()
            .push(value["version"].as_u64().unwrap());
    }
    assert_eq!(found, KEYS.map(|key| (key.to_owned(), versions.to_vec())).into());
    Ok(())
}

/// The outbox stored the partitions that its client had cached, and retried them forever after a split.
#[tokio::test]
async fn outboxes_deliver_each_record_once_after_a_split() -> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let operator = Client::connect(ClientOptions::from_env()?).await?;
    let client = Client::connect(ClientOptions::from_env()?).await?;
    let name = format!("split-outbox-{}", std::process::id());
    operator.create_range_collection(&name, wire::CollectionSettings::default(), ["p"]).await?;
    sql.migrate::<OutboxTable>().await?;
    publish(&sql, &name, &KEYS, 0..1).await?;
    let mut first = Outbox::new(&sql, &client);
    let mut second = Outbox::new(&sql, &client);
    first.drain().await?;

    // The first round is stored. In the second round, one batch is stored and the other is refused.
    operator.split_partition(&name, 0, Some(b"m")).await?;
    publish(&sql, &name, &KEYS, 1..5).await?;
    let delivered = tokio::try_join!(first.drain(), second.drain())?;
    assert_eq!(delivered.0 + delivered.1, 1);
    assert_delivered(&operator, &name, &[0, 1, 2, 3, 4]).await
}

#[tokio::test]
async fn outbox_continues_when_its_collection_is_recreated_with_other_partitions()
-> anyhow::Result<()> {
    let place = fresh().await?;
    let sql = SqlDb::connect(&place.url).await?;
    let operator = Client::connect(ClientOptions::from_env()?).await?;
    let client = Client::connect(ClientOptions::from_env()?).await?;
    let name = format!("recreated-outbox-{}", std::process::id());
    sql.migrate::<OutboxTable>().await?;
    for partitions in [8, 2, 5] {
        operator.ensure_collection(&name, partitions).await?;
        publish(&sql, &name, &KEYS, 0..1).await?;
        Outbox::new(&sql, &client).drain().await?;
        assert_delivered(&operator, &name, &[0]).await?;
        operator.drop_collection(&name).await?;
    }
    Ok(())
}
