//! `prkdb collection truncate`: deletes the oldest records of a collection.

use prkdb_client::{
    Client, ErrorCode, ErrorKind, Scan,
    wire::KeyIndex,
    wire::{
        Position, TruncateCollectionRequest, list_offsets_request::Item, position::Place,
        truncate_collection_reply::Partition, truncate_collection_request::Before,
    },
};
use prkdb_documents::failure::{Failure, Outcome, Result};
use prkdb_types::shell::quoted;

use super::unread::{self, Cut};
use crate::{
    archive::point_before,
    consume::{At, PositionArg},
    support::{
        complete,
        output::{Cell, Column, Format, Kind, Listing, Object},
        session::{self, Session},
        unix_time,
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
    after_help = "Examples:\n  prkdb collection truncate events --before latest --partition 0 --drop-unread --yes\n  prkdb collection truncate events --before @2013-06-01T00:00:00Z --yes\n  prkdb collection truncate flights --before latest --keep-unread --dry-run\n\nThis also deletes the keys whose latest record is removed. The exit code is 7 if a consumer group has not read the records, unless you pass --keep-unread or --drop-unread.\n\n--keep-unread considers each group that has an offset in the collection, or a member that reads it. A group keeps the whole of a partition in which it has no valid offset. A group that starts or is reset during the command is not protected. The exit code is 7 if there is no such group, or if the collection has key ranges."
)]
pub(super) struct Args {
    /// Name of the collection
    #[arg(add = complete::collections())]
    name: String,
    /// First offset to keep, or @TIME to keep everything from the first record at or after that time
    #[arg(long, value_name = "latest|OFFSET|@TIME", value_parser = PositionArg::end)]
    before: PositionArg,
    /// Truncate only this partition
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
    /// Keep the records that a consumer group has not committed. Also needs the role monitor or admin
    #[arg(long)]
    keep_unread: bool,
    /// Also delete the records that a consumer group has not read. The groups are not checked, so this works on a full disk
    #[arg(long, conflicts_with = "keep_unread")]
    drop_unread: bool,
    /// Show what would be deleted, without deleting it
    #[arg(long)]
    dry_run: bool,
}

/// Runs `collection truncate`.
///
/// # Errors
/// 2 for a time without `@` and an offset after the end, 3 if the collection or the partition does not exist, 9 if it is not confirmed; 7 if a
/// group has not read the records; 6 or 7 if `--keep-unread` cannot protect the groups.
pub(super) async fn run(session: &mut Session, args: &Args) -> Result {
    session.output.begin(LISTING)?;
    let position = args.before.at(session, "--before")?;
    let client = session.client().await?;
    if let At::Offset(offset) = position {
        check_offset(&client, args, offset).await?;
    }
    let plan = if args.keep_unread {
        Some(plan_keeping_unread(session, &client, args, position).await?)
    } else {
        None
    };
    if args.dry_run || args.keep_unread {
        warn_of_keys(session, &client, &args.name).await;
    }
    // The node refuses a mirror for a better reason.
    if !args.keep_unread
        && !args.drop_unread
        && !client.partitions(&args.name).await?.collection().is_mirror
    {
        let cuts = unread::cuts(&client, &args.name, args.partition, position).await?;
        unread::check(&client, &args.name, &cuts).await?;
    }
    if args.dry_run {
        return dry_run(session, &client, args, position, plan).await;
    }
    let of = args.partition.map_or_default(|number| format!("partition {number} of "));
    let what = format!("delete the oldest records of {of}collection '{}'", args.name);
    session.confirmation.destructive(&what)?;
    let (client, point) = point_before(session, &client, &args.name).await;
    let keys_before = range_keys(&client, &args.name).await;
    let client = client.with_deadline(session.deadline());
    let partitions = match &plan {
        Some(plan) => truncate_each(session, &client, &args.name, plan).await?,
        None => truncate_all(session, &client, args, position).await?,
    };
    let rows: Vec<_> = partitions.iter().map(row).collect();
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
    for end in client.list_offsets(&args.name, Vec::new()).await.unwrap_or_default() {
        if let Some(id) = &end.open_transaction
            && !matches!(position, At::Offset(offset) if offset <= end.log_end)
            && partitions
                .iter()
                .any(|cut| (cut.number, cut.log_start) == (end.partition, end.log_end))
        {
            warn_open(session.stderr, (&args.name, end.partition), end.log_end, id);
        }
    }
    Ok(())
}

fn row(partition: &Partition) -> Vec<Cell> {
    [partition.number.into(), partition.log_start, partition.trimmed].map(Cell::Number).into()
}

/// What `--keep-unread` deletes. The offsets are valid only in the collection with this ID.
struct Plan {
    collection_id: u32,
    cuts: Vec<Cut>,
}

/// Plans a truncation of the records that all groups have read.
async fn plan_keeping_unread(
    session: &Session,
    client: &Client,
    args: &Args,
    position: At,
) -> Result<Plan> {
    let refusal = |why: &str| {
        let message = format!("--keep-unread: cannot truncate collection '{}': {why}", args.name);
        Failure::unsuitable(message)
    };
    let partitions = client.partitions(&args.name).await?;
    let cuts = unread::cuts(client, &args.name, args.partition, position).await;
    let readers = unread::readers(client, &args.name).await;
    // Check the role after the groups were listed, because the list omits groups if the role was revoked meanwhile.
    let user = client.who_am_i().await?;
    if !user.roles.iter().any(|role| role == "admin" || role == "monitor") {
        let message = format!(
            "--keep-unread: user '{}' needs the role monitor to see all consumer groups",
            user.name
        );
        let hint =
            format!("an admin can run: prkdb user grant {} monitor", quoted(user.name.as_ref()));
        return Err(Failure::of(ErrorCode::PermissionDenied, message).hint(hint).into());
    }
    if partitions.has_ranges() {
        let why =
            "it has key ranges, and truncating a partition can also remove records of its parent";
        let hint = "check the groups with prkdb consumer lag, and omit --keep-unread";
        return Err(refusal(why).hint(hint).into());
    }
    let (mut cuts, readers) = (cuts?, readers?);
    if readers.is_empty() {
        let why = "no consumer group has an offset in it, or a member that reads it";
        let hint =
            "start the group first; to delete records that no group has read, omit --keep-unread";
        return Err(refusal(why).hint(hint).into());
    }
    if let Some(notice) = unread::keep(&readers, &mut cuts) {
        session.stderr.notice(&notice);
    }
    Ok(Plan { collection_id: partitions.collection().id, cuts })
}

async fn dry_run(
    session: &mut Session,
    client: &Client,
    args: &Args,
    position: At,
    plan: Option<Plan>,
) -> Result {
    let cuts = match plan {
        Some(plan) => plan.cuts,
        None => unread::cuts(client, &args.name, args.partition, position).await?,
    };
    let planned = |cut: &Cut| {
        row(&Partition { number: cut.partition, log_start: cut.end, trimmed: cut.end - cut.start })
    };
    session.stderr.notice("dry run: no records are deleted");
    session.output.list(LISTING, cuts.iter().map(planned).collect(), &session.stderr)
}

/// Truncates all selected partitions with one call.
async fn truncate_all(
    session: &Session,
    client: &Client,
    args: &Args,
    position: At,
) -> Result<Vec<Partition>> {
    use prkdb_client::wire::{TruncateCollectionRequest, truncate_collection_request::Before};
    let before = match position {
        At::Time(time_ms) => Before::TimestampMs(time_ms),
        At::Offset(offset) => Before::Offset(offset),
        At::Earliest => Before::Offset(0),
        // The server reads an offset after the end as the end.
        At::Latest => Before::Offset(u64::MAX),
    };
    let request = TruncateCollectionRequest {
        name: args.name.clone(),
        partition: args.partition,
        before: Some(before),
        collection_id: 0,
        drop_unread: args.drop_unread,
    };
    Ok(session.writing(client.truncate_collection(request)).await?.partitions)
}

/// Truncates each partition at its own offset.
async fn truncate_each(
    session: &Session,
    client: &Client,
    name: &str,
    plan: &Plan,
) -> Result<Vec<Partition>> {
    let mut done: Vec<Partition> = Vec::new();
    for cut in &plan.cuts {
        let request = TruncateCollectionRequest {
            name: name.to_owned(),
            partition: Some(cut.partition),
            before: Some(Before::Offset(cut.end)),
            collection_id: plan.collection_id,
            // The plan has checked the groups, and the node would describe them all again for each partition.
            drop_unread: true,
        };
        match session.writing(client.truncate_collection(request)).await {
            Ok(reply) => done.extend(reply.partitions),
            Err(error) if done.is_empty() => return Err(session::failure(&error).into()),
            Err(error) => {
                let progress = format!(
                    "the partitions before partition {} are truncated, and the command can be repeated",
                    cut.partition
                );
                return Err(session::failure(&error)
                    .after(progress)
                    .outcome(Outcome::Unknown)
                    .into());
            }
        }
    }
    Ok(done)
}

/// Refuses an offset that is probably a time, or that is after the last record.
async fn check_offset(client: &Client, args: &Args, offset: u64) -> Result {
    if unix_time::is_meant(client, &args.name, args.partition.as_slice(), offset).await? {
        return Err(unix_time::refusal("--before", offset, "--before").into());
    }
    if args.keep_unread {
        return Ok(());
    }
    let position = Some(Position { place: Some(Place::Latest(true)) });
    let wanted = args.partition.map(|partition| Item { partition, position });
    let ends = match client.list_offsets(&args.name, wanted.into_iter().collect()).await {
        Ok(ends) => ends,
        // The truncation reports a missing collection or partition.
        Err(error) if error.code().kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    if ends
        .iter()
        .map(|end| end.log_end.saturating_add(end.held))
        .max()
        .is_none_or(|end| offset <= end)
    {
        return Ok(());
    }
    let message = format!("--before {offset}: this offset is after the last record");
    Err(Failure::usage(message).hint("pass --before latest to delete all records").into())
}

/// Warns that a collection has keys, which neither a dry run's table nor a group's offsets show.
async fn warn_of_keys(session: &Session, client: &Client, name: &str) {
    let Ok(partitions) = client.partitions(name).await else { return };
    if partitions.collection().settings.unwrap_or_default().key_index() != KeyIndex::Off {
        session.stderr.warning(&format!(
            "collection '{name}' has a key index: the truncation also deletes each key whose latest record is removed"
        ));
    }
}

/// Counts the keys of a collection with ranges. The child of a split inherits keys that have no offset in it, so the
/// number of trimmed offsets does not show their removal. `None` for other collections, and if the scan fails.
async fn range_keys(client: &Client, name: &str) -> Option<u64> {
    client.partitions(name).await.ok().filter(|partitions| partitions.has_ranges())?;
    client.scan(Scan::new(name).count_only()).await.ok()?.finish().await.ok()
}
