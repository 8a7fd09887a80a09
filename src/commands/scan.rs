//! `prkdb scan`: prints keys in order.

use std::ffi::OsString;

use prkdb_client::{Scan, ScanStream};
use prkdb_documents::{
    failure::{Failure, Result},
    keys::{self, KEYS, ROWS},
};

use crate::{
    get::Level,
    support::{
        collection_arg::CollectionArg,
        input::{self, Encoding},
        output::{Cell, Format, Rows},
        session::{self, Session},
    },
};

const EXAMPLES: &str = "\
Examples:
  prkdb scan user: --limit 10
  prkdb scan --from a --to b --reverse
  prkdb scan --count -c flights
  prkdb scan -o ndjson > backup.jsonl";

/// Arguments of `scan`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Only keys with this prefix
    prefix: Option<OsString>,
    #[command(flatten)]
    collection: CollectionArg,
    /// Encoding of PREFIX, --from and --to [default: raw bytes]
    #[arg(long, visible_alias = "encoding", value_name = "ENC", value_enum)]
    key_encoding: Option<Encoding>,
    /// First key, inclusive
    #[arg(long, value_name = "KEY")]
    from: Option<OsString>,
    /// End of the key range, exclusive
    #[arg(long, value_name = "KEY")]
    to: Option<OsString>,
    /// Print the keys in descending order
    #[arg(long)]
    reverse: bool,
    /// Print keys without values
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["keys_only", "reverse"])]
    count: bool,
    /// Consistency level of the read
    #[arg(long, value_name = "LEVEL", default_value = "linearizable")]
    consistency: Level,
}

/// Runs `scan`.
///
/// # Errors
/// 3 if the collection does not exist.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    if session.output.options.sort.is_some() {
        let failure = Failure::usage("scan --sort: keys are always printed in order");
        return Err(failure.hint("--reverse reverses the order").into());
    }
    session.output.stop_when_closed();
    let scan = request(session, &args)?;
    let listing = if args.keys_only { KEYS } else { ROWS };
    // Refuse unknown columns before asking the server. JSON output can be loaded again, so it includes the time to
    // live; lines of text do not.
    let columns = if session.output.options.format.is_json() { 5 } else { keys::ROWS_SHOWN };
    let rows = session.output.begin_first(listing, columns)?;
    let client = session.client().await?;
    let mut stream = client.scan(scan).await.map_err(|error| session::failure(&error))?;
    if args.count {
        let count = stream.finish().await.map_err(|error| session::failure(&error))?;
        return print_count(session, count);
    }
    print_rows(session, rows, &mut stream).await
}

fn request(session: &Session, args: &Args) -> Result<Scan> {
    let encoding = args.key_encoding.unwrap_or_default();
    let mut scan = Scan::new(args.collection.name(session)).consistency(args.consistency.into());
    if let Some(prefix) = args.prefix.as_ref().filter(|prefix| !prefix.is_empty()) {
        scan = scan.prefix(input::key(prefix, encoding)?);
    }
    let from = args.from.as_ref().map(|key| input::key(key, encoding)).transpose()?;
    let to = args.to.as_ref().map(|key| input::key(key, encoding)).transpose()?;
    if to.is_some() && from > to {
        session.stderr.warning(
            "the range is empty, because --from is after --to; --from is the lower bound, also with --reverse",
        );
    }
    if let Some(from) = from {
        scan = scan.from(from);
    }
    if let Some(to) = to {
        scan = scan.to(to);
    }
    if let Some(limit) = session.output.options.limit {
        scan = scan.limit(limit);
    }
    scan = if args.reverse { scan.reverse() } else { scan };
    scan = if args.keys_only { scan.keys_only() } else { scan };
    Ok(if args.count { scan.count_only() } else { scan })
}

async fn print_rows(session: &mut Session, mut rows: Rows, stream: &mut ScanStream) -> Result {
    let failed = |error| session::failure(&error);
    if matches!(session.output.options.format, Format::Plain | Format::Csv) {
        while let Some(row) = stream.next_row_view().await.map_err(failed)? {
            // The cells of `keys::row`, without its copies of the key and the value.
            rows.line(&mut session.output, |line, column| match column {
                0 => line.stored(row.key),
                1 => line.stored(row.value),
                2 => line.number(row.version),
                3 => line.number(row.partition.into()),
                _ => line.cell(&row.ttl_ms.map_or(Cell::Absent, Cell::Duration)),
            })?;
        }
    } else {
        while let Some(row) = stream.next_row().await.map_err(failed)? {
            rows.row(&mut session.output, &keys::row(&row))?;
        }
    }
    rows.end(&mut session.output, &session.stderr)?;
    if stream.revisions().len() > 1 {
        session.stderr.hint(
            "each shard was read at its own revision, so the result is not a single snapshot",
        );
    }
    Ok(())
}

fn print_count(session: &mut Session, count: u64) -> Result {
    if session.output.options.format.is_json() {
        let document = keys::count(count);
        return session.output.document(&document);
    }
    session.output.line(&count.to_string())
}
