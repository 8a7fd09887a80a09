//! `prkdb clean`: erases removable records from the data directories of all members.

pub mod stages;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use prkdb_client::{
    Endpoint, ErrorCode,
    wire::{
        CleanReport,
        clean_report::{Kept, kept::Cause},
    },
};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_types::{CollectionName, shell::quoted};

use self::stages::{Cleaning, Member, is_clean};
use crate::support::{
    complete,
    moment::time_text,
    output::{Cell, Column, Kind, Listing, Object, readable_duration},
    progress::Progress,
    session::Session,
};

const EXAMPLES: &str = "\
The command always cleans all collections, on every member and standby. It exits with code 0 only if every removable record is
erased, and with it every value of the named collections that was deleted, overwritten, expired or trimmed before it began.
Otherwise it exits with code 8, and can be repeated.

Examples:
  prkdb clean --removable --dry-run
  prkdb clean --removable
  prkdb clean customers";

const NODES: Listing = Listing {
    schema: "prkdb.clean/1",
    columns: &[
        Column::new("NODE", "node", Kind::Number),
        Column::new("SEGMENTS", "segments", Kind::Number),
        Column::new("REWRITTEN", "rewritten", Kind::Size),
        Column::new("REMOVED", "removed", Kind::Size),
        Column::new("STATE", "state", Kind::Text),
    ],
    empty: "(no nodes)",
};

/// Deleted data leaves the archive within so many of its windows.
const ARCHIVE_WINDOWS: u64 = 2;

/// Arguments of `clean`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("what").required(true))]
pub struct Args {
    /// Collections whose old values must be erased
    #[arg(value_name = "COLLECTION", group = "what", value_parser = name, add = complete::collections())]
    collections: Vec<String>,
    /// Require only that the removable records are erased, as after a drop or a truncation, and warn of collections that keep
    /// old values
    #[arg(long, group = "what")]
    removable: bool,
    /// Print the most that each node would rewrite, and change nothing
    #[arg(long)]
    dry_run: bool,
}

fn name(text: &str) -> std::result::Result<String, String> {
    CollectionName::parse(text).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// Runs `clean`.
///
/// # Errors
/// Before any work: 3 for an unknown collection, 4 if a member does not respond, 7 if a named collection keeps its history, and
/// 14 if a member is too old. Afterwards, 8 if something is left.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.begin(NODES)?;
    session.ignore_limit();
    let members = connect(session).await?;
    let cleaning =
        Cleaning { members: &members, collections: &args.collections, timeout: session.timeout };
    let estimates = members.iter().zip(cleaning.estimate().await);
    let estimates =
        estimates.map(|(member, estimate)| estimate.map_err(|it| at(member.id, it.into())));
    let estimates = estimates.collect::<Result<Vec<_>>>()?;
    if let Some(kept) = estimates.iter().map(|it| &it.kept).find(|kept| !kept.is_empty()) {
        return Err(keeps_history(session, kept).into());
    }
    if args.dry_run {
        return show(session, &members, &estimates, true);
    }
    session.confirmation.routine("rewrite the logs of all nodes")?;
    let sizes: Vec<u64> = estimates.iter().map(|estimate| estimate.rewritten_bytes).collect();
    let bar = Progress::of_task(session.stderr.has_progress, "cleaning", sizes.iter().sum());
    let progress = |position, bytes: u64| {
        let own = sizes.get(position).map_or(0, |size| bytes.min(*size));
        bar.reach(sizes.iter().take(position).sum::<u64>() + own);
    };
    let reports = cleaning.run(progress).await;
    drop(bar);
    show(session, &members, &reports, false)?;
    session.output.flush()?;
    if args.removable {
        warn_of_kept(session, &reports);
    }
    conclude(session, &members, &reports)
}

/// Connects to every member and standby.
async fn connect(session: &Session) -> Result<Vec<Member>> {
    let first = session.client().await?;
    let nodes = first.status().await?.nodes;
    if let [only] = nodes.as_slice() {
        // The address that the user has given may be the only one that works from here.
        return Ok(vec![Member { id: only.id, address: String::new(), client: first }]);
    }
    let connected = nodes.iter().map(async |node| {
        let options = session.options.for_server(&Endpoint::parse(&node.address)?);
        let client = session.client_of(&options).await.map_err(|stop| at(node.id, stop))?;
        if client.cluster_id() != first.cluster_id() {
            let message = format!("a node of another cluster responds at {}", node.address);
            return Err(at(node.id, Failure::of(ErrorCode::Unreachable, message).into()));
        }
        Ok(Member { id: node.id, address: node.address.clone(), client })
    });
    join_all(connected).await.into_iter().collect()
}

/// Says at which node the command has failed before any work.
fn at(node: u64, stop: Stop) -> Stop {
    let Stop::Failed(failure) = stop else { return stop };
    let hint = match failure.code() {
        code if code == ErrorCode::Unsupported.name() => {
            let message =
                format!("cannot clean node {node}: its version does not have this command");
            let hint = "upgrade every member and standby first";
            return Failure::of(ErrorCode::Unsupported, message).hint(hint).into();
        }
        code if code == ErrorCode::Unreachable.name() => {
            "every member and standby must respond: start the node, or remove it from the cluster"
        }
        code if code == ErrorCode::CollectionNotFound.name() => {
            return failure
                .hint("to erase a dropped collection, use --removable instead of its name")
                .into();
        }
        _ => return failure.context(format!("cannot clean node {node}")).into(),
    };
    failure.context(format!("cannot clean node {node}")).hint(hint).asking_nodes(false).into()
}

fn keeps_history(session: &Session, kept: &[Kept]) -> Failure {
    let reasons: Vec<String> = kept.iter().map(|kept| describe(session, kept)).collect();
    Failure::unsuitable(reasons.join("; ")).hint(remedy(session, kept.first()))
}

/// Returns the hint for a collection that keeps old values, or for any other obstacle.
fn remedy(session: &Session, kept: Option<&Kept>) -> String {
    let name = kept.map_or_default(|kept| quoted(kept.collection.as_ref()));
    let alter = |option| session.settings.command(format!("collection alter {name} {option}"));
    match kept.map(Kept::cause) {
        Some(Cause::History | Cause::Tombstones) => format!(
            "to erase only truncated records, pass --removable instead of the name. To keep only the last record of each key, \
             enable compaction first, for a mirror at its source: {}",
            alter("--cleanup compact")
        ),
        Some(Cause::Lag | Cause::Split) => format!(
            "each further write postpones that time. For a busy collection, remove the lag, repeat the command, and set the lag again: {}",
            alter("--compaction-lag 0")
        ),
        _ => "fix the cause in STATE, and repeat the command".to_owned(),
    }
}

/// Says why a collection keeps old values.
fn describe(session: &Session, kept: &Kept) -> String {
    let cause = match kept.cause() {
        Cause::History => "has no compaction, so it keeps deleted and overwritten values",
        Cause::Lag => {
            "has records within its compaction lag, and keeps the values that they replace"
        }
        Cause::Split => "may have replaced values in the parent of a split",
        Cause::Expiry => {
            "has expired values that wait for its mirror's source or for an open transaction"
        }
        Cause::Tombstones => "has no compaction, so its tombstones erase nothing",
        Cause::Unspecified => "keeps old values",
    };
    let retry =
        kept.retry_ms.map_or_default(|ms| format!("; retry after {}", time_text(session, ms)));
    format!("collection '{}' {cause}{retry}", kept.collection)
}

fn show(
    session: &mut Session,
    members: &[Member],
    reports: &[CleanReport],
    is_dry_run: bool,
) -> Result {
    let row = |(member, report): (&Member, &CleanReport)| {
        let kept =
            report.kept.iter().filter(|kept| kept.is_named).map(|kept| describe(session, kept));
        let reasons: Vec<String> = report.obstacles.iter().cloned().chain(kept).collect();
        let state = match (reasons.is_empty(), is_dry_run) {
            (true, false) => "clean".to_owned(),
            (true, true) => "dry run".to_owned(),
            (false, _) => reasons.join("; "),
        };
        vec![
            Cell::Number(member.id),
            Cell::Number(report.segments),
            Cell::Size(report.rewritten_bytes),
            if is_dry_run { Cell::Absent } else { Cell::Size(report.removed_bytes) },
            Cell::Text(state),
        ]
    };
    let rows = members.iter().zip(reports).map(row).collect();
    let mut fields = Object::default();
    fields.add("dry_run", is_dry_run).add("complete", !is_dry_run && reports.iter().all(is_clean));
    session.output.list_with(NODES, rows, &fields, &session.stderr)
}

/// Warns once of each collection and cause, with the latest time that a node has reported.
fn warn_of_kept(session: &Session, reports: &[CleanReport]) {
    let mut all: Vec<&Kept> = reports.iter().flat_map(|report| &report.kept).collect();
    all.sort_by_key(|kept| kept.retry_ms);
    let latest: BTreeMap<_, _> =
        all.into_iter().map(|it| ((&it.collection, it.cause), it)).collect();
    for kept in latest.values() {
        session.stderr.warning(&describe(session, kept));
    }
}

fn conclude(session: &Session, members: &[Member], reports: &[CleanReport]) -> Result {
    let unclean = members.iter().zip(reports).filter(|(_, report)| !is_clean(report));
    let unclean: Vec<String> = unclean.map(|(member, _)| member.id.to_string()).collect();
    if !unclean.is_empty() {
        let nodes = if unclean.len() == 1 { "node" } else { "nodes" };
        let message = format!("old values may remain on {nodes} {}", unclean.join(", "));
        let kept = reports.iter().flat_map(|report| &report.kept).find(|kept| kept.is_named);
        let kept = kept.filter(|_| reports.iter().all(|report| report.obstacles.is_empty()));
        return Err(Failure::partial(message).hint(remedy(session, kept)).into());
    }
    let window_ms =
        reports.iter().map(|report| report.archive_window_ms).max().filter(|ms| *ms > 0);
    let archive = window_ms.map_or_default(|ms| {
        format!(
            ", and the archive has them for up to {}",
            readable_duration(ms.saturating_mul(ARCHIVE_WINDOWS))
        )
    });
    session.stderr.notice(&format!("earlier backups still have the removed records{archive}"));
    Ok(())
}
