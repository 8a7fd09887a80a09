//! `prkdb delete`: deletes single keys, or all keys with a prefix.

use std::{ffi::OsString, ops::ControlFlow};

use prkdb_client::{BulkLimits, Change, Client, ClientError, Condition, Scan};
use prkdb_documents::{
    failure::{Failure, Result},
    keys,
};
use prkdb_types::ErrorCode;

use crate::archive::RestorePointArg;
use crate::get::{self, Level};
use crate::load;
use crate::support::{
    collection_arg::CollectionArg,
    input::{self, Encoding},
    output::{Cell, Column, Kind, Listing, Object, escape_bytes},
    runtime::{block_on, block_on_beside},
    session::{self, Session},
};

const EXAMPLES: &str = "\
Examples:
  prkdb delete user:101
  prkdb delete user:101 --must-exist
  prkdb delete --prefix session: --dry-run
  prkdb delete --prefix session: --yes";

/// Up to this number of keys are deleted one after the other, so that a failure leaves all later keys in place.
const SEQUENTIAL_KEYS: usize = 64;
/// Number of requests in flight for a longer list, which is deleted in bulk.
const CONCURRENT_REQUESTS: usize = 256;
/// The output for so many keys with so many bytes in total fits into a pipe, even if every byte is escaped.
const SMALL_OUTPUT_KEYS: usize = 64;
const SMALL_OUTPUT_KEY_BYTES: usize = 4096;

const LISTING: Listing = Listing {
    schema: "prkdb.delete/1",
    columns: &[
        Column::new("KEY", "key", Kind::Bytes),
        Column::new("VERSION", "version", Kind::Number),
        Column::new("PARTITION", "partition", Kind::Number),
    ],
    empty: "(no keys)",
};

/// Arguments of `delete`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Keys to delete
    #[arg(required_unless_present = "prefix", value_name = "KEY", conflicts_with = "prefix")]
    keys: Vec<OsString>,
    #[command(flatten)]
    collection: CollectionArg,
    /// Encoding of KEY and PREFIX [default: raw bytes]
    #[arg(long, visible_alias = "encoding", value_name = "ENC", value_enum)]
    key_encoding: Option<Encoding>,
    /// Delete all keys with this prefix, or the first N with --limit; requires a confirmation
    #[arg(long, value_name = "PREFIX", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Print the keys that would be deleted without deleting them
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    restore_point: RestorePointArg,
    /// Exit with code 3 if a key does not exist
    #[arg(long, conflicts_with = "prefix")]
    must_exist: bool,
    /// Delete only if the value has this version
    #[arg(long, value_name = "N", conflicts_with = "prefix")]
    if_version: Option<u64>,
}

/// Runs `delete`.
///
/// # Errors
/// 3 with `--must-exist`, 7 if the version is different, 8 if some keys were deleted and one was not, 9 if `--prefix`
/// is not confirmed.
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    if args.if_version.is_some() && args.keys.len() > 1 {
        return Err(Failure::usage("delete --if-version: accepts only one KEY").into());
    }
    if args.restore_point.is_set() && args.prefix.is_none() {
        return Err(Failure::usage("delete --restore-point: needs --prefix").into());
    }
    if session.output.options.sort.is_some() && session.output.options.limit.is_some() {
        let failure =
            Failure::usage("delete --sort: --limit always selects the first keys in key order");
        return Err(failure.hint("pass the keys to delete as arguments").into());
    }
    let encoding = args.key_encoding.unwrap_or_default();
    if let Some(prefix) = &args.prefix {
        return by_prefix(session, args, &input::key(prefix, encoding)?);
    }
    if session.output.take_limit().is_some_and(|limit| limit < args.keys.len() as u64) {
        let failure = Failure::usage("delete --limit: more keys are given than the limit allows");
        return Err(failure.hint("pass fewer keys, or a higher --limit").into());
    }
    let keys: Vec<_> =
        args.keys.iter().map(|key| input::key(key, encoding)).collect::<Result<_>>()?;
    let is_small = keys.len() <= SMALL_OUTPUT_KEYS
        && keys.iter().map(Vec::len).sum::<usize>() <= SMALL_OUTPUT_KEY_BYTES;
    let command = async |session: &mut Session| {
        if args.dry_run {
            Box::pin(preview(session, args, keys)).await
        } else {
            Box::pin(each(session, args, keys)).await
        }
    };
    // A second thread slows down the command, and is needed only if the reader of stdout can block the first.
    if is_small { block_on(session, command) } else { block_on_beside(session, command) }
}

/// Lists those of `keys` that exist, and fails where the deletion would fail.
async fn preview(session: &mut Session, args: &Args, keys: Vec<Vec<u8>>) -> Result {
    let collection = args.collection.name(session)?;
    let reads = get::read(session, &collection, &keys, Level::Linearizable).await?;
    let mut rows = Vec::new();
    let mut missing = Vec::new();
    for (key, read) in keys.into_iter().zip(reads) {
        let value = read.value;
        let version = value.as_ref().map(|value| value.version);
        if let Some(expected) = args.if_version.filter(|expected| version != Some(*expected)) {
            let message = format!("delete {}: its version is not {expected}", escape_bytes(&key));
            return Err(Failure::of(ErrorCode::VersionMismatch, message).into());
        }
        match value {
            Some(value) => rows.push(vec![
                Cell::Bytes(key),
                Cell::Number(value.version),
                Cell::Number(u64::from(value.partition)),
            ]),
            None => missing.push(key),
        }
    }
    session.output.list(LISTING, rows, &session.stderr)?;
    require_existence(args, &missing)
}

async fn each(session: &mut Session, args: &Args, keys: Vec<Vec<u8>>) -> Result {
    let collection = args.collection.name(session)?;
    let mut client = session.client_to_write(&collection).await?;
    let at_once = if keys.len() <= SEQUENTIAL_KEYS { 1 } else { keys.len() };
    if at_once > 1 {
        client.write_as_one_writer();
        // The time limit is for waiting for a node, not for the whole list.
        client = client.with_own_timeouts();
    }
    let condition = args.if_version.map(Condition::Version);
    let deletion = |key: Vec<u8>| Change { key: key.into(), condition, ..Change::default() };
    let deletions: Vec<Change> = keys.into_iter().map(deletion).collect();
    let mut missing = Vec::new();
    let mut deleted = 0;
    for deletions in deletions.chunks(at_once) {
        let results = session.writing(delete(&client, &collection, deletions)).await;
        let mut first_failure = None;
        for (Change { key, .. }, existed) in deletions.iter().zip(results) {
            match existed {
                Some(Ok(true)) => deleted += 1,
                Some(Ok(false)) => missing.push(key.to_vec()),
                Some(Err(error)) if first_failure.is_none() => {
                    let context = format!("delete {}", escape_bytes(key));
                    first_failure = Some(session::failure(&error).context(context));
                }
                Some(Err(_)) | None => {}
            }
        }
        if let Some(failure) = first_failure {
            return Err(midway(failure, deleted).into());
        }
        client = client.with_deadline(session.deadline());
    }
    report(session, deleted, &missing)?;
    require_existence(args, &missing)
}

fn require_existence(args: &Args, missing: &[Vec<u8>]) -> Result {
    if args.must_exist && !missing.is_empty() {
        let names: Vec<_> = missing.iter().map(|key| escape_bytes(key)).collect();
        let message = format!("key not found: {}", names.join(", "));
        return Err(Failure::of(ErrorCode::KeyNotFound, message).into());
    }
    Ok(())
}

/// Adds the number of keys that were deleted before the failure; if there are any, the exit code is that of a partial
/// success.
pub(crate) fn midway(failure: Failure, deleted: u64) -> Failure {
    if deleted == 0 {
        return failure;
    }
    let mut details = Object::default();
    details.add("deleted", deleted);
    failure.into_partial(format!("{deleted} deleted before the error")).details(details.into())
}

/// Returns for each key whether it had a value; `None` if its deletion was not sent, because another one has failed.
async fn delete(
    client: &Client,
    collection: &str,
    deletions: &[Change],
) -> Vec<Option<std::result::Result<bool, Box<ClientError>>>> {
    let mut results = vec![None; deletions.len()];
    let limits = BulkLimits::of_requests(CONCURRENT_REQUESTS);
    let deleting = client.write_all(collection, deletions, limits, |position, written| {
        let flow = if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(0) };
        if let Some(result) = results.get_mut(position) {
            *result = Some(written.map(|it| it.existed == Some(true)).map_err(Box::new));
        }
        flow
    });
    Box::pin(deleting).await;
    results
}

/// Counts the keys with the prefix, asks, and deletes them; keys that are added meanwhile are deleted too.
fn by_prefix(session: &mut Session, args: &Args, prefix: &[u8]) -> Result {
    let collection = args.collection.name(session)?;
    let mut scan = Scan::new(collection.clone()).prefix(prefix.to_vec());
    let limit = session.output.take_limit();
    if let Some(limit) = limit {
        scan = scan.limit(limit);
    }
    let counted = scan.clone().count_only();
    let mut count = 0;
    block_on_beside(session, async |session| {
        let client = session.streaming_client().await?;
        if args.dry_run {
            return list(session, &client, scan.clone().keys_only()).await;
        }
        let failed = |error: ClientError| session::failure(&error);
        let mut found = client.scan(counted.clone()).await.map_err(failed)?;
        count = found.finish().await.map_err(failed)?.min(limit.unwrap_or(u64::MAX));
        if count == 0 {
            return Ok(());
        }
        let keys = match limit {
            Some(limit) => format!("at most {limit} of the keys"),
            None => format!("all keys (currently {count})"),
        };
        session.confirmation.destructive(&format!(
            "delete {keys} of collection '{collection}' that begin with '{}'",
            escape_bytes(prefix)
        ))?;
        let announced = args.restore_point.announce(session, &client, &collection).await;
        announced.map_err(|failure| failure.after("no key was deleted"))?;
        Ok(())
    })?;
    if args.dry_run {
        return Ok(());
    }
    session.wait_for_restarts();
    let deleted = if count == 0 {
        load::Deleted::default()
    } else {
        load::delete_found(session, &collection, scan)?
    };
    let mut document = keys::deleted(deleted.count, &[]);
    session
        .output
        .done(document.add("writer", deleted.writer), &format!("deleted {}", deleted.count))?;
    if let Some(writer) = deleted.writer.filter(|_| deleted.is_revertible) {
        session.output.flush()?;
        writer.offer_undo(session, &collection);
    }
    Ok(())
}

async fn list(session: &mut Session, client: &Client, scan: Scan) -> Result {
    let failed = |error| session::failure(&error);
    let mut rows = client.scan(scan).await.map_err(failed)?;
    session.output.stop_when_closed();
    let mut listing = session.output.begin(LISTING)?;
    while let Some(row) = rows.next_row().await.map_err(failed)? {
        let cells = vec![
            Cell::Bytes(row.key.to_vec()),
            Cell::Number(row.version),
            Cell::Number(u64::from(row.partition)),
        ];
        listing.row(&mut session.output, &cells)?;
    }
    listing.end(&mut session.output, &session.stderr)
}

fn report(session: &mut Session, deleted: u64, missing: &[Vec<u8>]) -> Result {
    if !session.output.options.format.is_json() {
        return session.output.confirmation(&format!("deleted {deleted}"));
    }
    let document = keys::deleted(deleted, missing);
    session.output.document(&document)
}
