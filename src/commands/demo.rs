//! `prkdb demo`: shows a node at work with real data, in a temporary directory.
//!
//! The node is a child process. The demo kills it, and starts it again with the same data.

mod events;

use std::time::Duration;

use prkdb_client::{Client, Get, Put, Scan, wire};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use crate::{
    batch_put,
    support::{
        child_node::Node,
        output::{Object, escape_bytes, readable_size},
        runtime::block_on,
        session::Session,
    },
};

const EXAMPLES: &str = "\
Examples:
  prkdb demo
  prkdb demo --keep
  prkdb demo -o json";

/// All flights that left New York City in 2013 (nycflights13, CC0).
const FLIGHTS: &[u8] = include_bytes!("../../examples/data/flights.csv.zst");
const COLLECTION: &str = "flights";
const KEY_COLUMNS: &str = "year,month,day,carrier,flight,origin,sched_dep_time";
const KEY: &str = "2013|1|1|UA|1545|EWR|515";
/// Number of single puts that are measured.
const PUTS: u32 = 200;

/// An unoptimised build loads only January, and shows no rates: they would mislead.
const IS_OPTIMISED: bool = !cfg!(debug_assertions);
const PERIOD: &str = if IS_OPTIMISED { "2013" } else { "January 2013" };

/// Arguments of `demo`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Leave the node running at the end
    #[arg(long)]
    keep: bool,
}

/// Runs `demo`.
///
/// # Errors
/// As the table of exit codes says.
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    block_on(session, async |session| tour(session, args).await)
}

async fn tour(session: &mut Session, args: &Args) -> Result {
    let dir = tempfile::Builder::new()
        .prefix("prkdb-demo-")
        .tempdir()
        .map_err(|error| crate::support::child_node::no_directory(&error))?;
    let mut report = Object::document("prkdb.demo/1");
    let mut node = Node::start(dir.path())?;
    step(
        session,
        &format!("a node serves at {}, its data is in {}", node.address, dir.path().display()),
    )?;
    let client = node.connect(session).await?;
    load(session, &client, &mut report).await?;
    single(session, &client, &mut report).await?;
    let before = count(&client).await?;
    step(session, &format!("scan --count -c {COLLECTION}: {before} keys"))?;
    report.add("keys", before);
    events::produce(session, &client, &mut report).await?;
    events::consume_from_date(session, &client, &mut report).await?;

    node.kill()?;
    let begun = Instant::now();
    let mut node = Node::start(dir.path())?;
    let recovery = begun.elapsed();
    let client = node.connect(session).await?;
    let after = count(&client).await?;
    step(session, &format!("kill -9, and started again: ready{}, {after} keys", within(recovery)))?;
    report.add("recovery_ms", milliseconds(recovery)).add("keys_after", after);
    events::consume_all(session, &client, &mut report).await?;
    if before != after {
        let message = format!("{before} keys before the kill, {after} after it");
        return Err(Failure::of(ErrorCode::Internal, message).into());
    }
    report.add("optimised", IS_OPTIMISED);
    if !IS_OPTIMISED {
        step(
            session,
            "this build is not optimised; for the whole year, with rates: cargo run --release -- demo",
        )?;
    }
    if args.keep {
        node.is_kept = true;
        let path = dir.keep();
        step(
            session,
            &format!(
                "the node keeps running: prkdb -s {} scan -c {COLLECTION} --limit 3",
                node.address
            ),
        )?;
        step(
            session,
            &format!("end it with: kill {}; its data is in {}", node.child.id(), path.display()),
        )?;
        report.add("server", node.address.as_str()).add("pid", node.child.id());
    }
    if session.output.options.format.is_json() {
        session.output.document(&report)?;
    }
    session.output.flush()
}

/// Prints a line at once.
fn step(session: &mut Session, text: &str) -> Result {
    if session.output.options.format.is_json() {
        session.stderr.notice(text);
        return Ok(());
    }
    session.output.confirmation(text)?;
    session.output.flush()
}

async fn load(session: &mut Session, client: &Client, report: &mut Object) -> Result {
    let settings = wire::CollectionSettings { partitions: 3, ..Default::default() };
    client.create_collection(COLLECTION, settings).await?;
    let csv = flights()?;
    let parsed = <batch_put::Args as clap::Args>::augment_args(clap::Command::new("batch-put"))
        .try_get_matches_from(["batch-put", "flights.csv", "--key-column", KEY_COLUMNS])
        .and_then(|matches| <batch_put::Args as clap::FromArgMatches>::from_arg_matches(&matches));
    let load = parsed.map_err(|error| Failure::of(ErrorCode::Internal, error.to_string()))?;
    let begun = Instant::now();
    let tally = batch_put::from_memory(session, client, COLLECTION, csv, &load).await?;
    let taken = begun.elapsed();
    let rate = per_second(tally.written, taken);
    step(
        session,
        &format!(
            "batch-put of all flights from New York City in {PERIOD}: {} records, {}{}, each on the disk before its answer (sync)",
            tally.written,
            readable_size(tally.bytes),
            speed(taken, rate)
        ),
    )?;
    report
        .add("durability", "sync")
        .add("records", tally.written)
        .add("bytes", tally.bytes)
        .add("load_ms", milliseconds(taken))
        .add("records_per_second", rate);
    Ok(())
}

/// Returns the flights as CSV.
fn flights() -> Result<Vec<u8>> {
    let all =
        zstd::decode_all(FLIGHTS).map_err(|error| Failure::io("decompress the flights", &error))?;
    if IS_OPTIMISED {
        return Ok(all);
    }
    let is_wanted = |row: &&[u8]| row.starts_with(b"year,") || row.starts_with(b"2013,1,");
    Ok(all
        .split_inclusive(|byte| *byte == b'\n')
        .take_while(is_wanted)
        .collect::<Vec<_>>()
        .concat())
}

async fn single(session: &mut Session, client: &Client, report: &mut Object) -> Result {
    let read = client.get(Get::new(COLLECTION, KEY)).await?;
    let value = read.value.map(|found| escape_bytes(&found.value));
    step(session, &format!("get '{KEY}' -c {COLLECTION}: {}", value.unwrap_or_default()))?;
    let begun = Instant::now();
    for number in 0..PUTS {
        let put = Put::new("default", format!("user:{number}"), "{\"name\": \"Alice\"}");
        client.put(put).await?;
    }
    let taken = begun.elapsed() / PUTS;
    let each = if IS_OPTIMISED {
        format!("{} µs each", taken.as_micros())
    } else {
        format!("{PUTS} puts")
    };
    step(
        session,
        &format!(
            "put user:101 '{{\"name\": \"Alice\"}}': {each}, one after the other, on the disk (sync)"
        ),
    )?;
    report.add("put_us", u64::try_from(taken.as_micros()).unwrap_or(u64::MAX));
    Ok(())
}

async fn count(client: &Client) -> Result<u64> {
    let mut scan = client.scan(Scan::new(COLLECTION).count_only()).await?;
    Ok(scan.finish().await?)
}

fn per_second(count: u64, taken: Duration) -> u64 {
    let micros = taken.as_micros().max(1);
    u64::try_from(u128::from(count) * 1_000_000 / micros).unwrap_or(u64::MAX)
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn within(taken: Duration) -> String {
    if IS_OPTIMISED { format!(" in {:.2} s", taken.as_secs_f64()) } else { String::new() }
}

fn speed(taken: Duration, rate: u64) -> String {
    if IS_OPTIMISED { format!("{}: {rate} records/s", within(taken)) } else { String::new() }
}
