//! `prkdb diff`: compares two collections.
//!
//! Exit code 0 means that two different collections were read completely, did not change meanwhile, and are equal. Exit code 7
//! always means a difference. The output never decides the exit code.

mod keys;
mod records;
mod report;

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
};
use prkdb_types::ErrorCode;

use self::report::Report;
use crate::support::{
    complete,
    log::{Entry, Reader, State},
    output::Output,
    remote::Remote,
    runtime::block_on_with_output,
    session::Session,
    side::Side,
};

const EXAMPLES: &str = "\
Examples:
  prkdb diff prices prices-restored
  prkdb diff prices prices-restored --records
  prkdb diff prices --target-profile dr

The usual settings select the cluster of SOURCE. TARGET is in the same cluster, unless you pass --target-profile or \
--target-server. A key or a record is 'missing' if only SOURCE has it, and 'extra' if only TARGET has it.

Without --keys or --records, the records are compared if a collection has no key index, and otherwise the keys. If a record has \
headers or no key, or if only the lengths of the logs differ, pass --keys or --records.

The exit code is 0 if the collections are equal, and 7 if they differ, unlike the 1 of diff(1). It is 8 if a collection has changed \
during the comparison, so stop its writers first.";

/// Arguments of `diff`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The original collection
    #[arg(value_parser = NonEmptyStringValueParser::new(), add = complete::collections())]
    source: String,
    /// The collection to compare it with [default: the same name in the other cluster]
    #[arg(value_parser = NonEmptyStringValueParser::new(), add = complete::collections())]
    target: Option<String>,
    /// Profile with the servers and the credentials of the target's cluster
    #[arg(long, value_name = "NAME", conflicts_with_all = ["target_server", "target_token_file"])]
    target_profile: Option<String>,
    /// Addresses of nodes of the target's cluster, separated by commas
    #[arg(long, value_name = "ADDR")]
    target_server: Option<String>,
    /// File with your token for --target-server
    #[arg(long, value_name = "FILE", requires = "target_server")]
    target_token_file: Option<PathBuf>,
    /// Compare the current value and the time to live of each key
    #[arg(long, conflicts_with = "records")]
    keys: bool,
    /// Compare the records of each partition in order, and also the keys if both collections have a key index
    #[arg(long)]
    records: bool,
}

/// What is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Keys,
    Records,
}

/// Runs `diff`.
///
/// # Errors
/// 7 for a difference, 8 if a collection changes meanwhile, 2 if both are the same collection.
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    if session.output.options.sort.is_some() {
        return Err(Failure::usage("diff --sort: differences are printed as they are found").into());
    }
    let remote = Remote {
        role: "target",
        profile: args.target_profile.as_deref(),
        servers: args.target_server.as_deref(),
        token_file: args.target_token_file.as_deref(),
    }
    .options(session)?;
    if args.target.is_none() && remote.is_none() {
        let hint = "pass a second collection, --target-profile or --target-server";
        return Err(Failure::usage("diff: the target is missing").hint(hint).into());
    }
    let source = Side::new("source", &args.source, session.options.clone(), false);
    let name = args.target.as_ref().unwrap_or(&args.source);
    let is_remote = remote.is_some();
    let target =
        Side::new("target", name, remote.unwrap_or_else(|| session.options.clone()), is_remote);
    let ended = block_on_with_output(session, async |session, output| {
        Box::pin(compare(session, output, args, [&source, &target])).await
    });
    if target.has_failed() {
        // The session asks its cluster for the cause of an error, so it must use the target's cluster now.
        session.options = target.into_options();
    }
    ended
}

async fn compare(
    session: &Session,
    output: &mut Output,
    args: &Args,
    sides: [&Side<'_>; 2],
) -> Result {
    let [source, target] = sides;
    let before = [source.state(session).await?, target.state(session).await?];
    if before[0].is_same_collection(&before[1]) {
        let message = format!("{source} and {target} are the same collection of the same cluster");
        return Err(Failure::usage(message)
            .hint("compare it with a copy; a standby is a part of its cluster")
            .into());
    }
    let mut report = None;
    let compared = async {
        let (mode, lengths) = mode(session, args, sides, &before).await?;
        let report = report.insert(Report::begin(output, mode)?);
        report::warn_of_settings(session, &before);
        if mode == Mode::Records {
            records::compare(session, sides, &before, report).await?;
        }
        if before.iter().all(State::has_key_index) {
            keys::compare(session, sides, report).await?;
        }
        if let Some([first, second]) = lengths.filter(|_| report.is_equal()) {
            let message = format!(
                "the current keys and values are equal, but the logs have {first} and {second} records"
            );
            let hint = "pass --records to compare all records, or --keys to compare only the current keys and values";
            return Err(Failure::usage(message).hint(hint).into());
        }
        Ok(())
    };
    let compared = Box::pin(compared).await;
    let verdict = check_unchanged(session, sides, &before, compared).await;
    let Some(report) = report else { return verdict };
    let ended = report.end(session, sides, &before, verdict.is_ok());
    verdict.and(ended)
}

/// Returns what to compare, and the lengths of the logs if equal keys would not show that the collections are equal.
async fn mode(
    session: &Session,
    args: &Args,
    sides: [&Side<'_>; 2],
    states: &[State; 2],
) -> Result<(Mode, Option<[u64; 2]>)> {
    let unindexed = sides.into_iter().zip(states).find(|(_, state)| !state.has_key_index());
    match unindexed {
        Some((side, _)) if args.keys => {
            return Err(Failure::usage(format!("--keys: {side} has no key index"))
                .hint("pass --records")
                .into());
        }
        None if args.keys => return Ok((Mode::Keys, None)),
        None if !args.records => {}
        _ => return Ok((Mode::Records, None)),
    }
    let mut counts = [0_u64; 2];
    for ((side, state), count) in sides.into_iter().zip(states).zip(&mut counts) {
        let checked = async {
            let client = side.client(session).await?;
            let mut reader =
                Reader::open(session, client, side.name, &state.spans(), Some("inspecting"))
                    .await?;
            let mut visit = |entry: &Entry<'_>| {
                *count += u64::from(entry.operation.is_none());
                refuse_unless_keyed(entry)
            };
            while reader.next(&mut visit).await? {}
            Ok(())
        };
        checked.await.map_err(|stop| side.blame(stop))?;
    }
    // The length of a compacted log depends on the progress of compaction.
    let has_same_length = counts[0] == counts[1] || states.iter().all(State::is_compacted);
    Ok((Mode::Keys, (!has_same_length).then_some(counts)))
}

/// Refuses a record with data that a comparison of the keys would ignore.
fn refuse_unless_keyed(entry: &Entry<'_>) -> Result {
    let what = if entry.key.is_empty() {
        "no key"
    } else if entry.key.len() > prkdb_types::limits::MAX_KEY_CEILING {
        "a key that is too long for the key index"
    } else if entry.headers.iter().any(|(name, _)| !name.starts_with("prkdb.")) {
        "a header"
    } else {
        return Ok(());
    };
    let message = format!(
        "the record at offset {} of partition {} has {what}",
        entry.offset, entry.partition
    );
    let hint = "pass --records to compare all records, or --keys to compare only the current keys and values";
    Err(Failure::usage(message).hint(hint).into())
}

/// Returns the result of a comparison only if both collections are as they were before it.
async fn check_unchanged(
    session: &Session,
    sides: [&Side<'_>; 2],
    before: &[State; 2],
    compared: Result,
) -> Result {
    let no_verdict = |failure: Failure| {
        failure.into_partial("there is no verdict, and printed differences may be wrong").hint(
            "stop the writers, and run the command again; expiry and retention change a collection too",
        )
    };
    let keeps_code = |code: u8| {
        let codes = [ErrorCode::PermissionDenied, ErrorCode::Corrupt].map(ErrorCode::exit_code);
        codes.contains(&code)
            || [exit::USAGE, exit::NOT_FOUND, exit::UNAVAILABLE, exit::TIMEOUT, exit::IO]
                .contains(&code)
    };
    let unless_difference = |stop| match stop {
        Stop::Failed(failure) if [report::DIFFERENT, exit::PARTIAL].contains(&failure.exit()) => {
            no_verdict(*failure).into()
        }
        stop => stop,
    };
    if matches!(&compared, Err(Stop::Failed(failure)) if keeps_code(failure.exit())) {
        return compared;
    }
    for (side, before) in sides.into_iter().zip(before) {
        let after = if prkdb_storage::bug!(DiffReadsBoundsOnce) {
            before.clone()
        } else {
            side.state(session).await.map_err(unless_difference)?
        };
        let what = if [before, &after].iter().any(|state| state.bounds.iter().any(|it| it.held > 0))
        {
            "has an open transaction"
        } else if !before.has_same_definition(&after) || before.bounds != after.bounds {
            "has changed during the comparison"
        } else {
            continue;
        };
        return Err(no_verdict(Failure::partial(format!("{side} {what}"))).into());
    }
    compared.map_err(unless_difference)
}
