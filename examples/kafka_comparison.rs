//! Produces and consumes on a temporary node: one partition, records of 100 bytes, every batch synced.
//!
//! `cargo run --release --example kafka_comparison [RECORDS]`

#![expect(clippy::print_stdout, reason = "it shows what it measured")]
#![expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]

#[path = "support/node.rs"]
mod node;
mod support;

use std::{process::ExitCode, time::Instant};

use anyhow::Context as _;
use node::EVENTS;
use prkdb_client::{Client, Consumer, ConsumerOptions, Producer, ProducerOptions, Record};
use support::{VALUE_BYTES, report};

/// The number of records that are sent one at a time.
const SINGLES: u32 = 1_000;

fn main() -> anyhow::Result<ExitCode> {
    node::run(measure)
}

async fn measure(client: Client) -> anyhow::Result<()> {
    let records = support::records(10_000_000)?;
    let value = [7; VALUE_BYTES];
    let producer = Producer::open(&client, EVENTS, ProducerOptions::default()).await?;

    let begun = Instant::now();
    for _ in 0..records {
        let _delivery = producer.enqueue(Record::new(&value)).await?;
    }
    producer.flush().await?;
    report("produce, synced", records, begun.elapsed());

    let (begun, mut read) = (Instant::now(), 0);
    let mut consumer = Consumer::open(&client, EVENTS, ConsumerOptions::default()).await?;
    while read < records {
        let batch = consumer.next_batch().await?.context("the stream ended early")?;
        for record in batch.records() {
            anyhow::ensure!(record?.value == Some(&value[..]), "record {read} has another value");
            read += 1;
        }
    }
    report("consume", records, begun.elapsed());

    let (begun, singles) = (Instant::now(), SINGLES.min(records));
    for _ in 0..singles {
        producer.send(Record::new(&value)).await?;
    }
    report("produce one at a time, synced", singles, begun.elapsed());

    println!("To measure Apache Kafka beside PrkDB, run benches/figures/compare.py.");
    Ok(())
}
