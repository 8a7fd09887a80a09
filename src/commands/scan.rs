//! `prkdb scan`: prints keys in order.

use std::{ffi::OsString, ops::ControlFlow};

use prkdb_client::{Client, Listing, Scan, ScanStream};
use prkdb_documents::{
    failure::{Failure, Result},
    keys::{self, KEYS, ROWS},
};
use prkdb_proto::scan_page::RowView;
use prkdb_types::CollectionName;

use crate::{
    get::Level,
    support::{
        collection_arg::CollectionArg,
        input::{self, Encoding},
        output::Rows,
        session::Session,
        template::{Fields, Template, TemplatePrinter},
    },
};

const EXAMPLES: &str = "\
Examples:
  prkdb scan user: --limit 10
  prkdb scan --from a --to b --reverse
  prkdb scan --count -c flights
  prkdb scan -o ndjson > backup.jsonl
  prkdb scan user: -f '%k\\0' | xargs -0 -n 1 echo

FORMAT can contain C escapes such as \\0, and these codes: %k key, %v value, %V version, %c collection, %p partition, %T timestamp \
in milliseconds since 1970, %% a percent sign. Keys and values are printed unchanged, but escaped on a terminal.";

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
    /// Format of each key
    #[arg(short, long, value_name = "FORMAT", value_parser = Template::of_keys, conflicts_with = "count")]
    format: Option<Template>,
    /// Consistency level of the read
    #[arg(long, value_name = "LEVEL", default_value = "linearizable")]
    consistency: Level,
}

/// Runs `scan`.
///
/// # Errors
/// 3 if the collection does not exist.
pub async fn run(session: &mut Session, args: Args) -> Result {
    let printer = TemplatePrinter::of_option(args.format.as_ref(), session)?;
    if let Some(template) = args.format.as_ref().filter(|_| args.keys_only) {
        template.refuse("vT", "--keys-only")?;
    }
    session.output.refuse_special_formats()?;
    if session.output.options.sort.is_some() {
        let failure = Failure::usage("scan --sort: keys are always printed in order");
        return Err(failure.hint("--reverse reverses the order").into());
    }
    session.output.stop_when_closed();
    let collection = args.collection.name(session)?;
    let scan = request(session, &args, &collection)?;
    let listing = if args.keys_only { KEYS } else { ROWS };
    // Refuse unknown columns before asking the server. JSON output can be loaded again, so it includes the time to
    // live; lines of text do not.
    let columns = if session.output.options.format.is_json() { 5 } else { keys::ROWS_SHOWN };
    let form = match printer {
        Some(printer) => Form::Template(printer),
        None => Form::Rows(session.output.begin_first(listing, columns)?),
    };
    let client = session.client().await?;
    if args.collection.collection.is_none() {
        Box::pin(refuse_collection_name(&client, &args, &collection)).await?;
    }
    let mut stream = client.scan(scan).await?;
    match form {
        _ if args.count => print_count(session, &mut stream).await?,
        Form::Rows(rows) => print_rows(session, rows, &mut stream).await?,
        Form::Template(printer) => {
            print_formatted(session, printer, &collection, &mut stream).await?;
        }
    }
    if !args.count && stream.revisions().len() > 1 {
        session.stderr.hint(
            "each shard was read at its own revision, so the result is not a single snapshot",
        );
    }
    Ok(())
}

enum Form {
    Rows(Rows),
    Template(TemplatePrinter),
}

/// Refuses a prefix that no key has and that is the name of another collection, because `consume` takes a collection in
/// that place.
async fn refuse_collection_name(client: &Client, args: &Args, scanned: &str) -> Result {
    let prefix = args.prefix.as_ref().and_then(|it| it.to_str());
    let is_name =
        |it: &&str| it.parse::<CollectionName>().is_ok() && !it.eq_ignore_ascii_case(scanned);
    let Some(name) = prefix.filter(is_name).filter(|_| args.key_encoding.is_none()) else {
        return Ok(());
    };
    let first =
        Scan::new(scanned).consistency(args.consistency.into()).prefix(name.as_bytes().to_vec());
    if client.scan(first.keys_only().limit(1)).await?.next_row().await?.is_some() {
        return Ok(());
    }
    // A request for that name alone would be recorded as a refusal if the user may not see the collection.
    let Ok(all) = client.list_collections(Listing::Named).await else { return Ok(()) };
    let mut names = all.iter().filter_map(|it| it.collection.as_ref()).map(|it| &it.name);
    if !names.any(|it| it.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    let message = format!(
        "no key of collection '{scanned}' begins with '{name}', which is the name of another collection"
    );
    let hint = format!(
        "pass -c {name} to scan that collection, or add -c {scanned} to search for the prefix"
    );
    Err(Failure::usage(message).hint(hint).into())
}

fn request(session: &Session, args: &Args, collection: &str) -> Result<Scan> {
    let encoding = args.key_encoding.unwrap_or_default();
    let mut scan = Scan::new(collection).consistency(args.consistency.into());
    if let Some(prefix) = args.prefix.as_ref().filter(|prefix| !prefix.is_empty()) {
        scan = scan.prefix(input::key(prefix, encoding)?);
    }
    let from = args.from.as_ref().map(|key| input::key(key, encoding)).transpose()?;
    let to = args.to.as_ref().map(|key| input::key(key, encoding)).transpose()?;
    if args.reverse && to.is_some() && from > to {
        let failure =
            Failure::usage("scan --reverse: the range is empty, because --from is after --to");
        return Err(failure
            .hint("swap them: --from is the lower bound, also with --reverse")
            .into());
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

async fn print_formatted(
    session: &mut Session,
    mut printer: TemplatePrinter,
    collection: &str,
    stream: &mut ScanStream,
) -> Result {
    // The request has applied the limit.
    session.output.take_limit();
    print_each(stream, |row| {
        let fields = Fields {
            collection,
            partition: row.partition,
            offset: row.version,
            timestamp_ms: row.timestamp_ms,
            key: row.key,
            value: row.value,
            ..Fields::default()
        };
        printer.print(&mut session.output, &fields)
    })
    .await
}

async fn print_each(
    stream: &mut ScanStream,
    mut print: impl FnMut(&RowView<'_>) -> Result,
) -> Result {
    let visit =
        |row: &RowView<'_>| print(row).map_or_else(ControlFlow::Break, ControlFlow::Continue);
    stream.visit_rows(visit).await?.map_or(Ok(()), Err)
}

async fn print_rows(session: &mut Session, mut rows: Rows, stream: &mut ScanStream) -> Result {
    let output = &mut session.output;
    print_each(stream, |row| rows.row_of(output, |column| keys::cell(row, column))).await?;
    rows.end(&mut session.output, &session.stderr)?;
    Ok(())
}

async fn print_count(session: &mut Session, stream: &mut ScanStream) -> Result {
    let count = stream.finish().await?;
    if session.output.options.format.is_json() {
        session.output.document(&keys::count(count))?;
    } else {
        session.output.line(&count.to_string())?;
    }
    Ok(())
}
