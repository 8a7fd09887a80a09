//! The stages of `prkdb clean` on one node.

use std::{
    collections::BTreeMap,
    hash::BuildHasher as _,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_proto::v1::{
    CleanReport, CleanStage,
    clean_report::{Kept, kept::Cause},
};
use prkdb_storage::{Rewritten, Shard, SweepScope, bug::bug, kv::role::Phase};
use prkdb_types::{Cleanup, KeyIndex};

use super::{
    Step, patiently,
    replica::{Begun, catch_up},
    stopped,
};
use crate::{
    Node, archive, janitor,
    outcome::Failure,
    reshape::lineage::{self, Settling},
    shards::{ShardHandle, files},
    threads::off_runtime,
};

/// One request of the command.
#[derive(Debug)]
pub struct Cleaning {
    node: Arc<Node>,
    /// The IDs of the named collections.
    named: Vec<u32>,
    read_bytes: AtomicU64,
}

/// What a stage has found in one replica.
#[derive(Debug, Default)]
struct Found {
    rewritten: Rewritten,
    /// The collections that keep values, each with the cause and the time of its end.
    kept: Vec<(u32, Cause, Option<i64>)>,
    is_prepared: bool,
}

impl Cleaning {
    /// Looks up the named collections.
    ///
    /// # Errors
    /// A collection does not exist, or the node cannot confirm that its catalogue is current.
    pub async fn new(node: &Arc<Node>, names: &[String]) -> Result<Self, Failure> {
        if !bug!(SweepWithoutBarrier) {
            node.catch_up_catalog().await?;
        }
        let named = names.iter().map(|name| Ok(node.route(name)?.collection.id));
        let named = named.collect::<Result<_, Failure>>()?;
        Ok(Self { node: Arc::clone(node), named, read_bytes: AtomicU64::new(0) })
    }

    /// Returns the bytes of the segments that are replaced so far.
    pub fn read_bytes(&self) -> u64 {
        self.read_bytes.load(Ordering::Relaxed)
    }

    /// Runs a stage in all replicas. They wait for their obstacles at the same time, and use the disk in turn.
    pub async fn run(&self, stage: CleanStage) -> CleanReport {
        let (node, mut report) = (&self.node, CleanReport::default());
        let mut handles: Vec<_> = node.shards().local().collect();
        if node.config().pauses_retention {
            report.obstacles.push("the node runs with --pause-retention".to_owned());
            handles.clear();
        }
        let mut kept: Vec<_> =
            self.without_compaction().map(|id| (id, Cause::History, None)).collect();
        let results =
            join_all(handles.iter().map(|handle| Box::pin(self.run_in(handle, stage)))).await;
        for (handle, (found, result)) in handles.iter().zip(results) {
            let Rewritten { segments, read_bytes, written_bytes } = found.rewritten;
            report.segments += segments;
            report.rewritten_bytes += written_bytes;
            report.removed_bytes += read_bytes.saturating_sub(written_bytes);
            report.prepared_shards.extend(found.is_prepared.then_some(handle.number));
            report
                .obstacles
                .extend(result.err().map(|it| format!("shard {}: {it}", handle.number)));
            kept.extend(found.kept);
        }
        if stage == CleanStage::Sweep && !node.config().pauses_retention {
            report.obstacles.extend(self.check_directory(&handles).await.err());
            for handle in handles.iter().filter(|_| report.obstacles.is_empty()) {
                *lock(&handle.incomplete_sweep) = None;
            }
        }
        let window_ms = archive::window(node).map_or(0, |window| window.as_millis());
        CleanReport {
            kept: self.by_name(kept),
            state: self.state(),
            shards: node.shards().numbers().end,
            archive_window_ms: u64::try_from(window_ms).unwrap_or(u64::MAX),
            ..report
        }
    }

    async fn run_in(&self, handle: &ShardHandle, stage: CleanStage) -> (Found, Step) {
        let mut found = Found::default();
        let result = match stage {
            CleanStage::Unspecified => {
                let estimate = handle.sweeper.run(Shard::sweep_estimate).await.map_err(stopped);
                estimate.map(|estimate| found.rewritten = estimate)
            }
            CleanStage::Prepare => Box::pin(self.prepare(handle, &mut found)).await,
            CleanStage::Sweep => Box::pin(self.sweep(handle, &mut found)).await,
        };
        (found, result)
    }

    /// Returns the named collections that keep every value of a key.
    fn without_compaction(&self) -> impl Iterator<Item = u32> {
        let catalog = self.node.catalog();
        self.named.iter().copied().filter(move |id| {
            let settings = catalog.collections.get(id).map(|row| &row.settings);
            settings
                .is_some_and(|it| it.key_index == KeyIndex::On && it.cleanup != Cleanup::Compact)
        })
    }

    /// Waits until the replica follows the catalogue. A leader then writes what makes further records removable.
    async fn prepare(&self, handle: &ShardHandle, found: &mut Found) -> Step {
        let (node, shard) = (&*self.node, &handle.shard);
        let follows = || async {
            catch_up(node, handle).await?;
            self.check_partitions(handle)
        };
        patiently(handle, follows).await?;
        if !handle.is_leading() {
            return Ok(());
        }
        let began_ms = handle.now_ms();
        let is_behind = || !shard.expired(began_ms, 1, usize::MAX).is_empty();
        let expires = || {
            let has_named =
                shard.collections_with_expired(began_ms).iter().any(|it| self.named.contains(it));
            let reason = "expired keys are still being deleted".to_owned();
            std::future::ready(if has_named || is_behind() { Err(reason) } else { Ok(()) })
        };
        patiently(handle, expires)
            .await
            .or_else(|reason| if is_behind() { Err(reason) } else { Ok(()) })?;
        let expired = shard.collections_with_expired(began_ms);
        found.kept.extend(expired.into_iter().map(|id| (id, Cause::Expiry, None)));
        janitor::trim_due(node, handle).await;
        let tend = || async {
            let tended = Box::pin(lineage::tend(node, handle, Settling::Now)).await;
            tended.map_err(|failure| failure.to_string())
        };
        let unsettled = patiently(handle, tend).await?;
        found.kept.extend(unsettled.into_iter().map(|(id, ms)| (id, Cause::Split, Some(ms))));
        found.is_prepared = true;
        Ok(())
    }

    /// Returns the named streams without compaction that have a tombstone. Whoever wrote it may expect it to erase a value.
    async fn with_idle_tombstones(&self, handle: &ShardHandle) -> Step<Vec<u32>> {
        let (hosted, mut found) = (handle.shard.catalog(), Vec::new());
        let streams = hosted.partitions.values().filter(|put| !put.compact && !put.key_index);
        let named = streams.filter(|put| self.named.contains(&put.collection));
        for (partition, collection) in
            named.map(|put| (put.partition, put.collection)).collect::<Vec<_>>()
        {
            let (mut from, end) = (0, handle.shard.stream_bounds(partition).high_watermark);
            while from < end && !found.contains(&collection) {
                let _turn = self.node.sweeps.turn.lock().await;
                let search =
                    handle.sweeper.run(move |shard| shard.find_tombstone(partition, from..end));
                match search.await.map_err(stopped)?.map_err(|error| error.to_string())? {
                    ControlFlow::Break(()) => found.push(collection),
                    ControlFlow::Continue(next) => from = next,
                }
            }
        }
        Ok(found)
    }

    /// Checks that no partition is being copied or waits for its removal, and that the named ones have their current settings.
    fn check_partitions(&self, handle: &ShardHandle) -> Step {
        let (hosted, catalog) = (handle.shard.catalog(), self.node.catalog());
        for put in hosted.partitions.values() {
            let row = catalog.collections.get(&put.collection);
            let name = || row.map_or_default(|row| row.name.to_string());
            if catalog.is_dropped(put.collection) {
                return Err("a dropped collection is not removed yet".to_owned());
            }
            if hosted.phase(put.partition) != Phase::Serving {
                return Err(format!("a partition of '{}' is being split or moved", name()));
            }
            let is_behind =
                row.is_some_and(|row| hosted.partition_version(put.partition) < row.version);
            if is_behind && self.named.contains(&put.collection) {
                return Err(format!("a change of '{}' is not complete", name()));
            }
        }
        Ok(())
    }

    async fn sweep(&self, handle: &ShardHandle, found: &mut Found) -> Step {
        let sweep = Begun::new(&self.node, handle, SweepScope::WholeLog).await?;
        let counted = AtomicU64::new(0);
        let progress = |now: Rewritten| {
            let before = counted.swap(now.read_bytes, Ordering::Relaxed);
            self.read_bytes.fetch_add(now.read_bytes.saturating_sub(before), Ordering::Relaxed);
        };
        let finished = sweep.finish(progress).await;
        found.rewritten = sweep.rewritten();
        let hosted = handle.shard.catalog();
        for (partition, ends_ms) in sweep.within_lag() {
            let collection = hosted.partitions.get(&partition).map(|put| put.collection);
            found.kept.extend(collection.map(|id| (id, Cause::Lag, Some(ends_ms))));
        }
        let with_history =
            handle.sweeper.run(Shard::collections_with_history).await.map_err(stopped)?;
        found.kept.extend(with_history.into_iter().map(|id| (id, Cause::History, None)));
        finished?;
        // Only now have the transactions ended that may have hidden a tombstone.
        let with_tombstones = Box::pin(self.with_idle_tombstones(handle)).await?;
        found.kept.extend(with_tombstones.into_iter().map(|id| (id, Cause::Tombstones, None)));
        sweep.verify().await?;
        sweep.await_copies().await
    }

    /// Checks that the data directory has no records outside the logs that were swept.
    async fn check_directory(&self, swept: &[Arc<ShardHandle>]) -> Step {
        let (node, swept) =
            (Arc::clone(&self.node), swept.iter().map(|it| it.dir.path().to_owned()));
        let swept: Vec<_> = swept.collect();
        let list = move || files::with_other_records(node.disk(), &node.config().data_dir, &swept);
        let found = off_runtime("list", list).await.flatten().map_err(|error| error.to_string())?;
        let paths: Vec<_> = found.iter().map(|path| path.display().to_string()).collect();
        if paths.is_empty() {
            return Ok(());
        }
        Err(format!("the data directory has other records, in {}", paths.join(", ")))
    }

    /// Returns one entry for each collection of a user and each cause, with the latest time.
    fn by_name(&self, kept: Vec<(u32, Cause, Option<i64>)>) -> Vec<Kept> {
        let (catalog, mut latest) = (self.node.catalog(), BTreeMap::new());
        for (id, cause, retry_ms) in kept {
            let row = catalog.collections.get(&id).filter(|row| !row.is_dropped);
            if let Some(row) = row.filter(|row| !row.name.is_system() || self.named.contains(&id)) {
                let known = latest.entry((row.name.to_string(), cause, id)).or_insert(retry_ms);
                *known = retry_ms.max(*known);
            }
        }
        let entry = |((collection, cause, id), retry_ms): ((String, Cause, u32), _)| Kept {
            collection,
            cause: cause.into(),
            retry_ms,
            is_named: self.named.contains(&id),
        };
        latest.into_iter().map(entry).collect()
    }

    /// Returns a hash of everything whose change may bring erased records back, or protect them.
    fn state(&self) -> u64 {
        let (shards, catalog) = (self.node.shards(), self.node.catalog());
        let replica = |handle: Arc<ShardHandle>| {
            let hosted = handle.shard.catalog();
            let copies = hosted.partitions.keys().filter(|it| hosted.has_copies(**it));
            let copies: Vec<_> = copies.map(|it| (*it, hosted.phase(*it) as i32)).collect();
            (handle.number, handle.group.replica(), handle.shard.installs(), copies)
        };
        let replicas: Vec<_> =
            shards.numbers().flat_map(|it| shards.both(it)).map(replica).collect();
        let version = |id: &u32| (*id, catalog.collections.get(id).map(|row| row.version));
        let versions: Vec<_> = self.named.iter().map(version).collect();
        self.node.sweeps.hasher.hash_one((replicas, versions))
    }
}
