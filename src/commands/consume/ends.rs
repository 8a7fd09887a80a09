//! Finds where `consume` stops in each partition.

use std::collections::BTreeMap;

use tokio::time::{Instant, sleep};

use prkdb_client::{Client, ErrorCode, wire};
use prkdb_documents::failure::{Failure, Result};

use super::{args::Args, source::PAUSE, start_at::At};
use crate::{support::session::Session, transaction::warn_open};

type Bound = wire::list_offsets_reply::Item;

/// Returns the offset before which to stop in each partition; empty if they are followed.
///
/// An open transaction hides all later records. A group reads them in its next run, but any other reader waits for them.
///
/// # Errors
/// 5 if the transaction is still open at the deadline.
pub(super) async fn ends(
    session: &Session,
    client: &Client,
    args: &Args,
    (from, wanted): (At, Option<At>),
) -> Result<BTreeMap<u32, u64>> {
    if wanted.is_none() && !args.exit_at_end {
        return Ok(BTreeMap::new());
    }
    let deadline = session.deadline();
    let mut bounds = client.list_offsets(&args.collection, Vec::new()).await?;
    check_start(args, from, &bounds)?;
    // Records that are appended during the wait do not prolong it.
    let appended: BTreeMap<u32, u64> =
        bounds.iter().map(|it| (it.partition, it.log_end.saturating_add(it.held))).collect();
    loop {
        let until = readable_ends(client, args, wanted, &bounds).await?;
        let mut blocked = bounds.iter().filter(|bound| {
            args.reads(bound.partition)
                && appended.get(&bound.partition).is_some_and(|end| bound.log_end < *end)
                && until.get(&bound.partition) == Some(&bound.log_end)
                && wanted != Some(At::Offset(bound.log_end))
        });
        if args.is_member() {
            for bound in blocked {
                let id = bound.open_transaction.as_deref().unwrap_or_default();
                warn_open(session.stderr, (&args.collection, bound.partition), bound.log_end, id);
            }
            return Ok(until);
        }
        let Some(Bound { partition, log_end, .. }) = blocked.next() else { return Ok(until) };
        if deadline.is_some_and(|deadline| Instant::now() + 2 * PAUSE >= deadline) {
            let message = format!(
                "an open transaction still hides the records of {}/{partition} from offset {log_end}",
                args.collection
            );
            let hint = format!(
                "raise --timeout, stop before them with --until {log_end}, or see: prkdb transaction list"
            );
            return Err(Failure::of(ErrorCode::Deadline, message)
                .hint(hint)
                .asking_nodes(false)
                .into());
        }
        sleep(PAUSE).await;
        bounds = client.list_offsets(&args.collection, Vec::new()).await?;
    }
}

/// Returns the ends that the options select among the records that are readable now.
async fn readable_ends(
    client: &Client,
    args: &Args,
    wanted: Option<At>,
    bounds: &[Bound],
) -> Result<BTreeMap<u32, u64>> {
    let mut until = BTreeMap::new();
    let is_at_end = args.exit_at_end || wanted == Some(At::Latest);
    for bound in bounds {
        let end = match wanted {
            Some(At::Offset(offset)) => offset,
            _ => u64::MAX,
        };
        let now = if is_at_end { bound.log_end } else { u64::MAX };
        until.insert(bound.partition, end.min(now));
    }
    if let Some(time @ At::Time(_)) = wanted {
        let ask = |bound: &wire::list_offsets_reply::Item| wire::list_offsets_request::Item {
            partition: bound.partition,
            position: Some(time.position()),
        };
        let items = bounds.iter().map(ask).collect();
        for found in client.list_offsets(&args.collection, items).await? {
            // No record has reached the time yet: stop at the current end.
            if let Some(end) = until.get_mut(&found.partition) {
                *end = (*end).min(found.offset);
            }
        }
    }
    Ok(until)
}

/// Refuses a start after the end of a partition. Such a partition is never requested, so the server
/// cannot refuse it.
fn check_start(args: &Args, from: At, bounds: &[wire::list_offsets_reply::Item]) -> Result {
    // The start of a group is checked when it is looked up.
    let (At::Offset(offset), None) = (from, &args.group) else { return Ok(()) };
    let is_outside = |bound: &&wire::list_offsets_reply::Item| {
        !(bound.log_start..=bound.log_end.saturating_add(bound.held)).contains(&offset)
    };
    match bounds.iter().filter(|bound| args.reads(bound.partition)).find(is_outside) {
        Some(bound) => {
            let wire::list_offsets_reply::Item { partition, log_start, log_end, .. } = bound;
            let message = format!(
                "offset {offset} of partition {partition}: the valid offsets are {log_start} to {log_end}"
            );
            Err(Failure::of(ErrorCode::OffsetOutOfRange, message).into())
        }
        None => Ok(()),
    }
}
