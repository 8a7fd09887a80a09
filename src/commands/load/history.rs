//! Finds out what an earlier run may have stored beyond its checkpoint.
//!
//! A partition recognises those batches as retries only while it remembers the producer. It refuses a forgotten producer,
//! except at sequence 0, where the producer looks like a new one. So a resumed run searches these partitions for its batches.

use std::{collections::BTreeSet, time::Duration};

use prkdb_client::{BatchWriter, Client, ClientError, Consumer, ConsumerOptions, StartAt};
use tokio::time::Instant;

use super::checkpoint::Producer;

/// A run begins without the ends of the partitions if they take longer. A resumed run then searches from the first record.
const LOG_ENDS_TIME_MAX: Duration = Duration::from_secs(2);

/// Returns the end of each partition, by its number; nothing if the ends are not available.
pub(super) async fn log_ends(client: &Client, collection: &str) -> Vec<u64> {
    let hasty = client.with_deadline(Some(Instant::now() + LOG_ENDS_TIME_MAX));
    let mut bounds = hasty.list_offsets(collection, Vec::new()).await.unwrap_or_default();
    bounds.sort_unstable_by_key(|bound| bound.partition);
    let numbered = (0..).zip(bounds).take_while(|(number, bound)| bound.partition == *number);
    numbered.map(|(_, bound)| bound.log_end).collect()
}

/// Tells the writer of a resumed run which partitions have no further batches of the earlier run, and which have some.
pub(super) async fn declare(
    client: &Client,
    collection: &str,
    producer: &Producer,
    writer: &BatchWriter,
) -> Result<(), ClientError> {
    if producer.is_settled {
        return producer.lanes.iter().try_for_each(|it| writer.declare_stored(it.partition, false));
    }
    let unbegun = producer.lanes.iter().filter(|lane| lane.sequence == 0);
    let unbegun: BTreeSet<u32> = unbegun.map(|lane| lane.partition).collect();
    if unbegun.is_empty() {
        return Ok(());
    }
    let bounds = client.list_offsets(collection, Vec::new()).await?;
    for bound in bounds.iter().filter(|bound| unbegun.contains(&bound.partition)) {
        let end_before = producer.log_ends.get(bound.partition as usize).copied().unwrap_or(0);
        let from = end_before.max(bound.log_start);
        if from >= bound.log_end {
            continue;
        }
        let options = ConsumerOptions {
            partitions: [(bound.partition, StartAt::Offset(from))].into(),
            until: [(bound.partition, bound.log_end)].into(),
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::open(&client.with_deadline(None), collection, options).await?;
        while let Some(fetched) = consumer.next_batch().await? {
            if u64::try_from(fetched.batch.header().producer_id) == Ok(producer.id) {
                writer.declare_stored(bound.partition, true)?;
                break;
            }
        }
    }
    Ok(())
}
