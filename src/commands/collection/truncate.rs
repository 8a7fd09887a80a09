//! `prkdb collection truncate`: deletes the oldest records of a collection.

use prkdb_client::{
    Client, ErrorKind, Scan,
    latest::wire::{Position, list_offsets_request::Item, position::Place},
    wire::{TruncateCollectionRequest, truncate_collection_request::Before},
};
use prkdb_documents::failure::{Failure, Result};

use crate::{
    consume::{At, PositionArg},
    support::{
        complete,
        output::{Cell, Column, Format, Kind, Listing, Object},
        session::{self, Session},
        unix_time,
        warnings::Warned,
    },
    transaction::warn_open,
};

const LISTING: Listing = Listing {
    schema: "prkdb.collection-truncate/1",
    columns: &[
        Column::new("PARTITION", "partition", Kind::Number),
        Column::new("LOG-START", "log_start", Kind::Number),
        Column::new("TRIMMED", "trimmed", Kind::Number),
    ],
    empty: "(no partitions)",
};

/// Arguments of `collection truncate`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb collection truncate events --before 100 --partition 0 --yes\n  prkdb collection truncate events --before @2013-06-01T00:00:00Z --yes\n\nThis also deletes the keys whose latest record is removed."
)]
pub(super) struct Args {
    /// Name of the collection
    #[arg(add = complete::collections())]
    name: String,
    /// First offset to keep, or @TIME to keep everything from the first record at or after that time
    #[arg(long, value_name = "latest|OFFSET|@TIME", value_parser = Warned(PositionArg::end))]
    before: PositionArg,
    /// Truncate only this partition
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
}

/// Runs `collection truncate`.
///
/// # Errors
/// 2 for a time without `@`, 3 if the collection or the partition does not exist, 9 if it is not confirmed.
pub(super) async fn run(session: &mut Session, args: &Args) -> Result {
    session.output.begin(LISTING)?;
    let position = args.before.at(session, "--before")?;
    let before = match position {
        At::Time(time_ms) => Before::TimestampMs(time_ms),
        At::Offset(offset) => Before::Offset(offset),
        At::Earliest => Before::Offset(0),
        // The server reads an offset after the end as the end.
        At::Latest => Before::Offset(u64::MAX),
    };
    let of = match args.partition {
        Some(partition) => format!("partition {partition} of "),
        None => String::new(),
    };
    let what = format!("delete the oldest records of {of}collection '{}'", args.name);
    session.confirmation.destructive(&what)?;
    let client = session.client().await?;
    if let At::Offset(offset) = position {
        check_offset(session, &client, args, offset).await?;
    }
    let (client, point) = crate::archive::point_before(session, &client, &args.name).await;
    let keys_before = range_keys(&client, &args.name).await;
    let client = client.with_deadline(session.deadline());
    let request = TruncateCollectionRequest {
        name: args.name.clone(),
        partition: args.partition,
        before: Some(before),
    };
    let truncated = session.writing(client.truncate_collection(request)).await;
    let reply = truncated.map_err(|error| session::failure(&error))?;
    let row = |partition: &prkdb_client::wire::truncate_collection_reply::Partition| {
        vec![
            Cell::Number(partition.number.into()),
            Cell::Number(partition.log_start),
            Cell::Number(partition.trimmed),
        ]
    };
    let rows: Vec<_> = reply.partitions.iter().map(row).collect();
    match point.map(|point| point.announce(session, &args.name)) {
        Some(time) if session.output.options.format == Format::Json => {
            let items: Vec<_> =
                rows.iter().map(|row| LISTING.item(row, session.output.options.time)).collect();
            let mut document = Object::document(LISTING.schema);
            session.output.document(document.add("items", items).add("restore_at", time))?;
        }
        _ => session.output.list(LISTING, rows, &session.stderr)?,
    }
    if let Some(before) = keys_before
        && let Some(after) = range_keys(&client, &args.name).await.filter(|after| *after < before)
    {
        session.stderr.notice(&format!("the collection now has {} fewer keys", before - after));
    }
    // The truncation is done, also if this call fails.
    for end in client.latest().list_offsets(&args.name, Vec::new()).await.unwrap_or_default() {
        if let Some(id) = &end.open_transaction
            && !matches!(before, Before::Offset(offset) if offset <= end.log_end)
            && reply
                .partitions
                .iter()
                .any(|cut| (cut.number, cut.log_start) == (end.partition, end.log_end))
        {
            warn_open(session.stderr, (&args.name, end.partition), end.log_end, id);
        }
    }
    Ok(())
}

/// Warns of an offset that deletes all records, and refuses one that is probably a time.
async fn check_offset(session: &Session, client: &Client, args: &Args, offset: u64) -> Result {
    let is_time = unix_time::is_meant(client, &args.name, args.partition.as_slice(), offset).await;
    if is_time.map_err(|error| session::failure(&error))? {
        let message =
            format!("--before {offset}: no record has this offset, which looks like a Unix time");
        let hint = format!("write @{offset} for a time, or latest to delete all records");
        return Err(Failure::usage(message).hint(hint).into());
    }
    let position = Some(Position { place: Some(Place::Latest(true)) });
    let wanted = args.partition.map(|partition| Item { partition, position });
    let ends = match client.latest().list_offsets(&args.name, wanted.into_iter().collect()).await {
        Ok(ends) => ends,
        // The truncation reports a missing collection or partition.
        Err(error) if error.code().kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            let message = format!("cannot check whether --before {offset} deletes all records");
            session.stderr.warning(&format!("{message}: {error}"));
            return Ok(());
        }
    };
    if ends
        .iter()
        .map(|end| end.log_end.saturating_add(end.held))
        .max()
        .is_none_or(|end| offset <= end)
    {
        return Ok(());
    }
    session.stderr.warning(&format!(
        "--before {offset}: this offset is after the last record, so all records are deleted"
    ));
    Ok(())
}

/// Counts the keys of a collection with ranges. The child of a split inherits keys that have no offset in it, so the
/// number of trimmed offsets does not show their removal. `None` for other collections, and if the scan fails.
async fn range_keys(client: &Client, name: &str) -> Option<u64> {
    client.partitions(name).await.ok().filter(|partitions| partitions.has_ranges())?;
    client.scan(Scan::new(name).count_only()).await.ok()?.finish().await.ok()
}
