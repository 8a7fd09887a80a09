//! Finds the last records of partitions. Compaction and aborted transactions leave offsets without a
//! record, so the records are counted, backwards in windows that grow.

use std::{collections::BTreeMap, ops::Range};

use prkdb_client::{Client, ClientError, Consumer, ConsumerOptions, StartAt};

use super::args::Args;

/// Each window has so many times the offsets of the one after it.
const GROWTH: u64 = 4;

/// The search in one partition.
struct Search {
    log_start: u64,
    window: Range<u64>,
    /// The records that are wanted from the window or before it.
    missing: u64,
}

/// Returns where the last `count` records of each partition begin.
pub(super) async fn starts(
    client: &Client,
    args: &Args,
    count: u64,
) -> Result<BTreeMap<u32, StartAt>, ClientError> {
    let mut searches = BTreeMap::new();
    let bounds = client.list_offsets(&args.collection, Vec::new()).await?;
    for bound in bounds.iter().filter(|bound| args.reads(bound.partition)) {
        let window = bound.log_end.saturating_sub(count).max(bound.log_start)..bound.log_end;
        searches
            .insert(bound.partition, Search { log_start: bound.log_start, window, missing: count });
    }
    let client = &client.with_deadline(None);
    let (mut starts, mut too_wide, mut surplus) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    while !searches.is_empty() {
        starts.extend(searches.iter().map(|(number, search)| (*number, search.window.start)));
        // If all remaining offsets are wanted, their records need no count.
        searches.retain(|_, search| {
            search.window.end.saturating_sub(search.log_start) > search.missing
        });
        let windows = searches.iter().map(|(number, search)| (*number, search.window.clone()));
        let mut counts = BTreeMap::<u32, u64>::new();
        read(client, args, windows.collect(), &mut |number, _| {
            *counts.entry(number).or_default() += 1;
        })
        .await?;
        searches.retain(|number, Search { log_start, window, missing }| {
            let found = counts.get(number).copied().unwrap_or(0);
            if found > *missing {
                too_wide.insert(*number, window.clone());
                surplus.insert(*number, found - *missing);
            }
            let width = (window.end - window.start).saturating_mul(GROWTH);
            *window = window.start.saturating_sub(width).max(*log_start)..window.start;
            *missing = missing.saturating_sub(found);
            *missing > 0
        });
    }
    let mut skip = |number, offset| {
        if let Some(left @ 1..) = surplus.get_mut(&number) {
            *left -= 1;
            starts.insert(number, offset + 1);
        }
    };
    read(client, args, too_wide, &mut skip).await?;
    Ok(starts.into_iter().map(|(number, offset)| (number, StartAt::Offset(offset))).collect())
}

/// Passes on the partition and the offset of each record in the windows.
async fn read(
    client: &Client,
    args: &Args,
    windows: BTreeMap<u32, Range<u64>>,
    each: &mut dyn FnMut(u32, u64),
) -> Result<(), ClientError> {
    if windows.is_empty() {
        return Ok(());
    }
    let options = ConsumerOptions {
        partitions: windows
            .iter()
            .map(|(number, it)| (*number, StartAt::Offset(it.start)))
            .collect(),
        until: windows.iter().map(|(number, it)| (*number, it.end)).collect(),
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::open(client, &args.collection, options).await?.skip_trimmed();
    while let Some(batch) = consumer.next_batch().await? {
        for record in batch.records() {
            each(batch.partition, record?.offset);
        }
    }
    Ok(())
}
