//! Ships each order once, although the worker stops without warning and starts again.
//!
//! `cargo run --release --example exactly_once`

#![expect(clippy::print_stdout, reason = "it shows what it found")]

#[path = "support/node.rs"]
mod node;

use std::{process::ExitCode, time::Duration};

use prkdb_client::{
    Client, Consumer, ErrorCode, Get, Isolation, Producer, ProducerOptions, Record, wire,
};

const ORDERS: u32 = 200;

fn number(value: Option<&[u8]>) -> u32 {
    value.and_then(|bytes| bytes.try_into().ok()).map_or(0, u32::from_be_bytes)
}

/// For each order, counts the sale and emits a shipment.
async fn work(client: Client) -> anyhow::Result<()> {
    let member = Consumer::builder().group("shop").topics([node::EVENTS]);
    let mut orders = member.join(&client).await?;
    while let Some(batch) = orders.next_batch().await? {
        let shipped = client.run_transaction(Isolation::Serializable, async |mut tx| {
            tx.consumed(&batch)?;
            for order in batch.records() {
                let sold = number(tx.get("sales", "books").await?.as_deref()) + 1;
                tx.put("sales", "books", sold.to_be_bytes().to_vec())?;
                tx.append("shipments", Record::new(order?.value.unwrap_or_default()))?;
            }
            Ok(())
        });
        match shipped.await {
            Err(error) if error.code() != ErrorCode::NotOwner => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

fn main() -> anyhow::Result<ExitCode> {
    node::run(async |client| {
        let placement = wire::Placement::Colocated.into();
        for name in ["sales", "shipments"] {
            let settings =
                wire::CollectionSettings { partitions: 1, placement, ..Default::default() };
            client.create_collection(name, settings).await?;
        }
        let orders = Producer::open(&client, node::EVENTS, ProducerOptions::default()).await?;
        for order in 0..ORDERS {
            orders.send(Record::new(format!("order {order}").as_bytes())).await?;
        }
        let (mut sold, mut lives) = (0, 0);
        while sold < ORDERS {
            // The timeout drops the worker wherever it is, also in the middle of a commit.
            lives += 1;
            let life = Duration::from_millis(10 * lives);
            tokio::time::timeout(life, work(client.clone())).await.unwrap_or(Ok(()))?;
            let sales = client.get(Get::new("sales", "books")).await?.value;
            sold = number(sales.as_ref().map(|found| found.value.as_ref()));
        }
        println!("{ORDERS} orders, {sold} sold, by a worker that was stopped {lives} times");
        Ok(())
    })
}
