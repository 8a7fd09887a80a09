//! Recognises a Unix time that was passed as an offset, without its `@`.

use std::{collections::BTreeMap, ops::Range};

use prkdb_client::{Client, ClientError, Consumer, ConsumerOptions, StartAt};
use prkdb_documents::failure::Failure;
use prkdb_storage::sequencer::RECOVERY_GAP;

/// The years 2008 to 2033, in seconds since 1970. Round numbers that scripts use for "everything" are outside.
const UNIX_TIMES: Range<u64> = 1_200_000_000..1_999_999_999;

/// A record that is this far after a Unix time has its offset from a gap, and not from the records before it.
const DISTANCE_MAX: u64 = RECOVERY_GAP / 2;

/// Returns the error for an option whose offset is a Unix time. `instead` is the way to write that time.
pub(crate) fn refusal(option: &str, offset: u64, instead: &str) -> Failure {
    let message =
        format!("{option} {offset}: no record has this offset, which looks like a Unix time");
    Failure::usage(message).hint(format!("for a time, write {instead} @{offset}"))
}

/// Returns whether a number looks like a time in seconds or milliseconds, and is not near any record of some partitions of a
/// collection. No partitions mean all. The end of a partition does not decide that, because a gap moves it beyond every such time.
pub(crate) async fn is_meant(
    client: &Client,
    collection: &str,
    partitions: &[u32],
    offset: u64,
) -> Result<bool, ClientError> {
    if !UNIX_TIMES.contains(&offset) && !UNIX_TIMES.contains(&(offset / 1000)) {
        return Ok(false);
    }
    let mut bounds = client.list_offsets(collection, Vec::new()).await?;
    bounds.retain(|bound| partitions.is_empty() || partitions.contains(&bound.partition));
    let (mut starts, mut until) = (BTreeMap::new(), BTreeMap::new());
    for bound in &bounds {
        if (bound.log_end..=bound.log_end.saturating_add(bound.held)).contains(&offset) {
            return Ok(false);
        }
        let window = offset.max(bound.log_start)..bound.log_end.min(offset + DISTANCE_MAX);
        if !window.is_empty() {
            starts.insert(bound.partition, StartAt::Offset(window.start));
            until.insert(bound.partition, window.end);
        }
    }
    if starts.is_empty() {
        // The command itself reports a partition that does not exist.
        return Ok(!bounds.is_empty());
    }
    let options = ConsumerOptions { partitions: starts, until, ..ConsumerOptions::default() };
    let mut consumer = Box::pin(Consumer::open(client, collection, options)).await?.skip_trimmed();
    Ok(consumer.next_batch().await?.is_none())
}
