//! Finds where `consume` stops in each partition.

use std::collections::BTreeMap;

use prkdb_client::{Client, ErrorCode, wire};
use prkdb_documents::failure::{Failure, Result};

use super::{args::Args, start_at::At};
use crate::{support::stderr::Stderr, transaction::warn_open};

/// Returns the offset before which to stop in each partition; empty if they are followed.
pub(super) async fn ends(
    client: &Client,
    args: &Args,
    (from, wanted): (At, Option<At>),
    stderr: Stderr,
) -> Result<BTreeMap<u32, u64>> {
    let mut until: BTreeMap<u32, u64> = BTreeMap::new();
    if wanted.is_none() && !args.exit_at_end {
        return Ok(until);
    }
    let bounds = client.list_offsets(&args.collection, Vec::new()).await?;
    check_start(args, from, &bounds)?;
    let is_at_end = args.exit_at_end || wanted == Some(At::Latest);
    for bound in &bounds {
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
    for bound in bounds.iter().filter(|bound| args.reads(bound.partition)) {
        if let Some(id) = &bound.open_transaction
            && until.get(&bound.partition) == Some(&bound.log_end)
            && wanted != Some(At::Offset(bound.log_end))
        {
            warn_open(stderr, (&args.collection, bound.partition), bound.log_end, id);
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
