//! Lets no transaction stay open: timeouts, ends that were interrupted, and records that no row knows.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{StreamExt as _, stream};
use prkdb_proto::v1;
use prkdb_types::command::{BeginTransaction, EndTransaction};
use tracing::{debug, info, warn};

use super::{
    Phase, Refusal, Row,
    coordinator::{change, cluster, end_here, new_producer, now_ms},
    memory, store,
};
use crate::{
    Node,
    outcome::Failure,
    tasks::{Next, Step, Task, Tasks},
};

/// Interval of the checks.
const INTERVAL: Duration = Duration::from_millis(500);

/// Number of ids that are changed at once, so that a shard without a leader delays few others.
const IDS_AT_ONCE: usize = 256;

/// `status` reports a transaction that has outlived its timeout by this much.
const STUCK_MS: i64 = 5000;

/// Starts the checks.
pub(crate) fn keep(tasks: &mut Tasks) {
    let task = |name| Task::new(name, INTERVAL).cancellable();
    tasks.repeat(task("finish transactions"), (), |node, ()| Box::pin(finish_due(node)));
    tasks.repeat(task("check open transactions"), (), |node, ()| Box::pin(check_open(node)));
    tasks.repeat(task("remove idle transactional ids"), None, |node, warned| {
        Box::pin(async move {
            memory::make_room(node, node.config().transactional_id_memory, warned).await?;
            Ok(Next::Pause)
        })
    });
}

async fn check_open(node: &Node) -> Step {
    let mut result = Ok(());
    for handle in node.shards().local().filter(|handle| handle.is_leading()) {
        node.transactions.requests.lead((handle.number, handle.term()));
        result = result.and(abort_unknown(node, handle.number).await);
    }
    result?;
    Ok(Next::Pause)
}

/// Aborts the transactions that have timed out or were restored, and completes those that are decided.
async fn finish_due(node: &Node) -> Step {
    if !node.shard(0)?.is_leading() {
        node.transactions.resign();
        return Ok(Next::Pause);
    }
    let now_ms = now_ms(node)?;
    let is_due =
        |row: &Row| row.is_decided() || row.overdue_ms(now_ms) >= 0 || row.cluster != cluster(node);
    let due: Vec<String> = store::all(node, true)?
        .into_iter()
        .filter(|(_, row)| is_due(row))
        .map(|(id, _)| id)
        .collect();
    let finish = |id: String| async move {
        let step = |row: Option<Row>, _| match row.ok_or(Refusal::UnknownProducer)? {
            row if row.phase() == Phase::Open && row.overdue_ms(now_ms) >= 0 => {
                info!(
                    id,
                    timeout_ms = row.timeout_ms,
                    "a transaction has timed out, and is aborted"
                );
                Ok(row.timed_out(new_producer()?))
            }
            row => Ok(row),
        };
        if let Err(refusal) = change(node, &id, step).await {
            debug!(id, ?refusal, "cannot finish a transaction; will retry");
        }
    };
    stream::iter(due).for_each_concurrent(IDS_AT_ONCE, finish).await;
    Ok(Next::Pause)
}

/// Aborts the open transactions of a shard that no coordinator would end, such as those of a shard that was restored
/// from a later snapshot than the metadata shard.
async fn abort_unknown(node: &Node, shard: u32) -> Result<(), Failure> {
    let is_known = |begin: &BeginTransaction| {
        let is_it = |row: &Row| {
            row.is_unfinished()
                && (row.writer.producer, row.number) == (begin.producer, begin.number)
        };
        Ok::<_, Failure>(store::read(node, &begin.id)?.is_some_and(|(row, _)| is_it(&row)))
    };
    let (handle, mut seen) = (node.shard(shard)?, BTreeSet::new());
    for begin in handle.shard.open_transactions().into_iter().map(|open| open.begin) {
        let BeginTransaction { producer, number, partition, .. } = begin;
        // The copy of a move learns late of an end, and a source that has left never does.
        if !handle.shard.hosts(partition) || !seen.insert((producer, number)) || is_known(&begin)? {
            continue;
        }
        node.catch_up_catalog().await?;
        // A row moves on only after its end is applied, so this is still open only if no end will come.
        let is_open = || handle.shard.open_transactions().iter().any(|open| open.begin == begin);
        if !is_known(&begin)? && is_open() && handle.shard.hosts(partition) {
            warn!(
                shard,
                id = begin.id,
                "aborting a transaction that its coordinator does not know"
            );
            end_here(node, shard, EndTransaction { producer, number, is_commit: false }).await?;
        }
    }
    Ok(())
}

/// Returns the unfinished transactions and the time, if this node coordinates.
fn coordinated(node: &Node) -> Option<(Vec<(String, Row)>, i64)> {
    node.check_leads(0).ok()?;
    let mut rows = store::all(node, true).ok()?;
    rows.retain(|(id, row)| {
        node.transactions.waits_for(id, row).is_none_or(|shards| !shards.is_empty())
    });
    Some((rows, now_ms(node).ok()?))
}

/// Returns the age of the oldest unfinished transaction, if this node coordinates; zero without one.
pub(crate) fn oldest_age(node: &Node) -> Option<Duration> {
    let (rows, now_ms) = coordinated(node)?;
    let age_ms = rows.iter().map(|(_, row)| now_ms - row.began_ms).max().unwrap_or(0);
    Some(Duration::from_millis(age_ms.try_into().unwrap_or(0)))
}

/// Returns the reason for `status` if transactions have outlived their timeouts.
pub(crate) fn stuck(node: &Node) -> Option<v1::Reason> {
    let (mut rows, now_ms) = coordinated(node)?;
    rows.retain(|(_, row)| row.overdue_ms(now_ms) >= STUCK_MS);
    let (id, row) = rows.iter().max_by_key(|(_, row)| row.overdue_ms(now_ms))?;
    let shard = node
        .transactions
        .waits_for(id, row)
        .and_then(|shards| shards.first().copied())
        .unwrap_or(0);
    let others = match rows.len() - 1 {
        0 => String::new(),
        count => format!("; {count} more are overdue"),
    };
    let (id, seconds) = (id.escape_debug(), row.overdue_ms(now_ms) / 1000);
    let message = format!(
        "transaction '{id}' has exceeded its timeout by {seconds} s, and waits for shard {shard}{others}"
    );
    let hint =
        format!("it ends when shard {shard} accepts writes again: prkdb shard describe {shard}");
    Some(node.reason(v1::Severity::Degraded, "transaction_stuck", Some(shard), message, &hint))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use prkdb_storage::{
        kv::catalog::CollectionEntry,
        sequencer::{PendingBatch, WriteRequest},
    };
    use prkdb_testkit::wait_until_async;
    use prkdb_types::{Batch, CollectionSettings, ProducerStamp, batch::CheckedBatch};
    use tokio::time::Instant;

    use super::*;
    use crate::{catalog, testing::Running, transactions::Partition};

    async fn create(node: &Arc<Node>) -> CollectionEntry {
        let (name, settings) =
            (catalog::parse_name("t").unwrap(), CollectionSettings::with_partitions(1));
        catalog::create(node, name, settings).await.unwrap().0
    }

    #[test]
    fn a_transaction_that_waits_for_a_shard_is_reported_and_ends_with_its_return() {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path());
        let node = &running.node;
        running.runtime.block_on(async {
            store::prepare(node).await.unwrap();
            let partition = Partition { collection: create(node).await.id, number: 0 };
            let long_ago = now_ms(node).unwrap() - 60_000;
            let row = Row::new(1)
                .init(None, 1000, 2)
                .unwrap()
                .add(&[partition], long_ago, cluster(node))
                .unwrap();
            node.shards().stop(1).await.unwrap();
            let within = (node.check_leads(0).unwrap(), Instant::now() + Duration::from_mins(2));
            store::write(node, ("late", None), &row, within).await.unwrap();
            wait_until_async("the shard is named", async || stuck(node).unwrap().shard == Some(1))
                .await;
            assert!(oldest_age(node) >= Some(Duration::from_mins(1)));
            node.shards().start(node, 1).await.unwrap();
            wait_until_async("the transaction ends", async || stuck(node).is_none()).await;
            assert_eq!(oldest_age(node), Some(Duration::ZERO));
        });
        running.stop();
    }

    #[test]
    fn records_that_no_row_knows_are_aborted() {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path());
        let node = &running.node;
        running.runtime.block_on(async {
            let row = create(node).await;
            let (partition, collection) = (row.partitions[0].partition, row.id);
            let stamp = ProducerStamp { id: 1, epoch: 0, base_sequence: 0 };
            let bytes =
                Batch::single(stamp, 0, Some(b"key"), Some(b"value"), &[]).unwrap().to_bytes();
            let batch = CheckedBatch::check(bytes, None).unwrap().in_transaction().unwrap();
            let pending = PendingBatch {
                partition,
                collection,
                batch,
                id: "unknown".to_owned(),
                number: 1,
                versions: None,
            };
            node.write(1, WriteRequest::Pending(Box::new(pending)), None).await.unwrap();
            let shard = Arc::clone(&node.shard(1).unwrap().shard);
            wait_until_async("readers pass it", async || {
                shard.stream_bounds(partition).high_watermark == 1
            })
            .await;
            assert_eq!(
                (shard.records_from(partition, 0), shard.get(collection, b"key").unwrap()),
                (0, None)
            );
        });
        running.stop();
    }
}
