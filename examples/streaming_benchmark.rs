//! The delay from a producer to a consumer that follows it, on a temporary node, at a steady rate and at full speed.
//!
//! `cargo run --release --example streaming_benchmark [RECORDS]`

#![expect(clippy::print_stdout, reason = "it shows what it measured")]
#![expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]

#[path = "support/node.rs"]
mod node;
mod support;

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use node::EVENTS;
use prkdb_client::{Client, Consumer, ConsumerOptions, Producer, ProducerOptions, Record};
use support::{VALUE_BYTES, report};

/// The steady rate, in records a second.
const RATE: u32 = 100_000;

fn main() -> anyhow::Result<ExitCode> {
    node::run(measure)
}

async fn measure(client: Client) -> anyhow::Result<()> {
    let records = support::records(5_000_000)?;
    let producer = Producer::open(&client, EVENTS, ProducerOptions::default()).await?;
    let mut consumer = Consumer::open(&client, EVENTS, ConsumerOptions::default()).await?;
    let steady =
        (format!("at {RATE} records/s"), records.div_ceil(10), Duration::from_secs(1) / RATE);
    for (name, records, gap) in [steady, ("at full speed".to_owned(), records, Duration::ZERO)] {
        let begun = Instant::now();
        let producing = tokio::spawn(produce(producer.clone(), records, gap, begun));
        let producing = async { producing.await? };
        let ((), mut delays) = tokio::try_join!(producing, consume(&mut consumer, records, begun))?;
        report(&format!("end to end, {name}"), records, begun.elapsed());
        delays.sort_unstable();
        let at = |percent: usize| delays.get(delays.len() * percent / 100).context("no records");
        println!("  delay: p50 {:.1?}, p99 {:.1?}", at(50)?, at(99)?);
    }
    Ok(())
}

/// Sends a record every `gap`. Each carries the time at which it was due, so a stall counts for all that it delays.
async fn produce(
    producer: Producer,
    records: u32,
    gap: Duration,
    begun: Instant,
) -> anyhow::Result<()> {
    let mut value = [7; VALUE_BYTES];
    for number in 0..records {
        let now = begun.elapsed();
        let due = if gap.is_zero() { now } else { gap * number };
        if due > now {
            tokio::time::sleep_until((begun + due).into()).await;
        }
        value[..8].copy_from_slice(&u64::try_from(due.as_nanos())?.to_le_bytes());
        let _delivery = producer.enqueue(Record::new(&value)).await?;
    }
    Ok(producer.flush().await?)
}

/// Reads records, and returns the delay of each.
async fn consume(
    consumer: &mut Consumer,
    records: u32,
    begun: Instant,
) -> anyhow::Result<Vec<Duration>> {
    let mut delays = Vec::with_capacity(records as usize);
    while delays.len() < records as usize {
        let batch = consumer.next_batch().await?.context("the stream ended early")?;
        let now = begun.elapsed();
        for record in batch.records() {
            let due =
                record?.value.and_then(<[u8]>::first_chunk).context("a record has no time")?;
            delays.push(now.saturating_sub(Duration::from_nanos(u64::from_le_bytes(*due))));
        }
    }
    Ok(delays)
}
