//! Produces the flights as events, and consumes them from a date on.

use std::time::Duration;

use prkdb_client::{Client, Consumer, ConsumerOptions, StartAt, wire};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use super::{IS_OPTIMISED, flights, milliseconds, per_second, speed, step, within};
use crate::{
    produce,
    support::{
        output::{Object, readable_size},
        session::Session,
    },
};

const COLLECTION: &str = "departures";
/// A time in the middle of the flights: as text, in milliseconds, and the name of its count in JSON.
const FROM: (&str, i64, &str) = if IS_OPTIMISED {
    ("2013-06-01T00:00:00Z", 1_370_044_800_000, "events_from_june")
} else {
    ("2013-01-15T00:00:00Z", 1_358_208_000_000, "events_from_mid_january")
};

/// Produces every flight, with the aircraft as the key and the hour of departure as the timestamp. Returns their number.
pub(super) async fn produce(
    session: &mut Session,
    client: &Client,
    report: &mut Object,
) -> Result<u64> {
    let settings = wire::CollectionSettings {
        partitions: 3,
        key_index: wire::KeyIndex::Off.into(),
        ..Default::default()
    };
    client.create_collection(COLLECTION, settings).await?;
    let words = [
        "produce",
        COLLECTION,
        "flights.csv",
        "--key-column",
        "tailnum",
        "--timestamp-column",
        "time_hour",
    ];
    let parsed = <produce::Args as clap::Args>::augment_args(clap::Command::new("produce"))
        .try_get_matches_from(words)
        .and_then(|matches| <produce::Args as clap::FromArgMatches>::from_arg_matches(&matches));
    let args = parsed.map_err(|error| Failure::of(ErrorCode::Internal, error.to_string()))?;
    let csv = flights()?;
    let begun = Instant::now();
    let tally = produce::from_memory(session, client, csv, &args).await?;
    let taken = begun.elapsed();
    let rate = per_second(tally.written, taken);
    step(
        session,
        &format!(
            "It has appended the same flights to the stream {COLLECTION}: {} events with {}{}.",
            tally.written,
            readable_size(tally.bytes),
            speed(taken, rate)
        ),
    )?;
    report.add("events", tally.written).add("events_per_second", rate);
    Ok(tally.written)
}

/// Reads the events from a date on.
pub(super) async fn consume_from_date(
    session: &mut Session,
    client: &Client,
    report: &mut Object,
) -> Result {
    let (date, date_ms, name) = FROM;
    let (records, taken) = consume(client, StartAt::TimestampMs(date_ms)).await?;
    let rate = per_second(records, taken);
    step(
        session,
        &format!("A consumer has read the {records} events from {date} on{}.", speed(taken, rate)),
    )?;
    report.add(name, records).add("consumed_per_second", rate);
    Ok(())
}

/// Reads all events, and returns their number.
pub(super) async fn consume_all(
    session: &mut Session,
    client: &Client,
    report: &mut Object,
) -> Result<u64> {
    let (records, taken) = consume(client, StartAt::Earliest).await?;
    step(session, &format!("A consumer has read all {records} events{}.", within(taken)))?;
    report.add("events_after", records).add("consume_ms", milliseconds(taken));
    Ok(records)
}

/// Reads up to the current ends of the partitions; returns the number of records and the duration.
async fn consume(client: &Client, start: StartAt) -> Result<(u64, Duration)> {
    let begun = Instant::now();
    let items = client.list_offsets(COLLECTION, Vec::new()).await?;
    let until = items.iter().map(|item| (item.partition, item.log_end)).collect();
    let options = ConsumerOptions { start, until, ..ConsumerOptions::default() };
    let mut consumer = Consumer::open(client, COLLECTION, options).await?;
    let mut records = 0;
    while let Some(batch) = consumer.next_batch().await? {
        for record in batch.records() {
            let _record = record?;
            records += 1;
        }
    }
    Ok((records, begun.elapsed()))
}
