//! `prkdb demo`: shows a node at work with real data, in a temporary directory.
//!
//! The node is a child process. The demo kills it, and starts it again with the same data.

mod events;

use std::{path::Path, time::Duration};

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
        &format!(
            "A node has started at {}, with its data in {}.",
            node.address,
            dir.path().display()
        ),
    )?;
    let client = node.connect(session).await?;
    load(session, &client, &mut report).await?;
    single(session, &client, &mut report).await?;
    let before = count(&client, COLLECTION).await?;
    step(session, &format!("A scan of the collection {COLLECTION} counts {before} keys."))?;
    report.add("keys", before);
    let produced = events::produce(session, &client, &mut report).await?;
    events::consume_from_date(session, &client, &mut report).await?;

    node.kill()?;
    let begun = Instant::now();
    let mut node = Node::start(dir.path())?;
    let recovery = begun.elapsed();
    let client = node.connect(session).await?;
    let (after, puts) = (count(&client, COLLECTION).await?, count(&client, "default").await?);
    step(
        session,
        &format!(
            "The node was killed with SIGKILL, and was ready again{}. It has {after} keys of flights.",
            within(recovery)
        ),
    )?;
    report.add("recovery_ms", milliseconds(recovery)).add("keys_after", after);
    let consumed = events::consume_all(session, &client, &mut report).await?;
    let (acknowledged, survived) = (before + u64::from(PUTS) + produced, after + puts + consumed);
    if (after, puts, consumed) != (before, PUTS.into(), produced) {
        let message =
            format!("the node had {acknowledged} records before the kill, and {survived} after it");
        return Err(Failure::of(ErrorCode::Internal, message).into());
    }
    report.add("optimised", IS_OPTIMISED);
    if !IS_OPTIMISED {
        step(
            session,
            "This build is not optimised. To load the whole year and see the rates, run: cargo run --release -- demo",
        )?;
    }
    if args.keep {
        keep(session, &mut node, &dir.keep(), &mut report)?;
    }
    step(session, &format!("All {survived} acknowledged records have survived the kill."))?;
    if session.output.options.format.is_json() {
        session.output.document(&report)?;
    }
    session.output.flush()
}

/// Leaves the node running, and says how to use it and stop it.
fn keep(session: &mut Session, node: &mut Node, path: &Path, report: &mut Object) -> Result {
    node.is_kept = true;
    step(
        session,
        &format!(
            "The node keeps running. To read from it, run: prkdb -s {} scan -c {COLLECTION} --limit 3",
            node.address
        ),
    )?;
    step(
        session,
        &format!("Its data is in {}. To stop it, run: kill {}", path.display(), node.child.id()),
    )?;
    report.add("server", node.address.as_str()).add("pid", node.child.id());
    Ok(())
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
            "It has stored all flights from New York City in {PERIOD}: {} records with {}{}. Each was synced before its response.",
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
    step(session, &format!("The key {KEY} has the value {}", value.unwrap_or_default()))?;
    let begun = Instant::now();
    for number in 0..PUTS {
        let put = Put::new("default", format!("user:{number}"), "{\"name\": \"Alice\"}");
        client.put(put).await?;
    }
    let taken = begun.elapsed() / PUTS;
    let each =
        if IS_OPTIMISED { format!(", in {} µs each", taken.as_micros()) } else { String::new() };
    step(
        session,
        &format!("It has stored and synced {PUTS} single values, one after the other{each}."),
    )?;
    report.add("put_us", u64::try_from(taken.as_micros()).unwrap_or(u64::MAX));
    Ok(())
}

async fn count(client: &Client, collection: &str) -> Result<u64> {
    let mut scan = client.scan(Scan::new(collection).count_only()).await?;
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
    if IS_OPTIMISED { format!("{} ({rate} records/s)", within(taken)) } else { String::new() }
}
