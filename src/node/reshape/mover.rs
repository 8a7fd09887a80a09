//! Takes the splits and moves that the catalogue names to their end, while this node leads the metadata shard.
//!
//! The rows are its only plan. A new leader reads them and continues, whatever the last one had done.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use prkdb_proto::v1::reshape_request::{Copy, Inherit, Step};
use prkdb_storage::{
    bug::bug,
    kv::catalog::{Catalog, CollectionEntry},
};
use prkdb_types::{ErrorCode, command::PartitionPlace};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{ask, backlog::Backlog, begin::begin_move, stuck::Cause};
use crate::{
    Node,
    catalog::{ShardChoice, Turn, shards},
    outcome::Failure,
};

/// Shortest time between two checks for a change of the catalogue.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Pause after a step that failed.
const PAUSE: Duration = Duration::from_millis(200);
/// Steps at once; all other jobs wait for their turn.
const STEPS_MAX: usize = 8;
/// How long clients wait for a sealed partition, before its source serves it again (`sealed-time`).
const SEALED_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a split waits for a leader of the shard that its child should move to, for example after a restart.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(4);
/// `status` reports a split or a move whose steps have failed for this long.
const STUCK_TIME: Duration = Duration::from_secs(5);
/// Elections of the source after its last answer that cannot make the leader epoch of a moved partition fall.
const TERMS_MARGIN: u64 = 16;

/// What a row has left to do: the id of its collection, and the number of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Split(u32, u32),
    Move(u32, u32),
    Leftovers(u32),
}

/// What a job remembers from one step to the next. It may be lost.
#[derive(Debug, Default)]
struct Progress {
    /// The last failure, which is logged once.
    failure: Option<Failure>,
    /// When its steps began to fail.
    failing_since: Option<Instant>,
    backlog: Backlog,
}

fn jobs_of(catalog: &Catalog) -> BTreeSet<Job> {
    let mut jobs = BTreeSet::new();
    for CollectionEntry { id, layout, .. } in
        catalog.collections.values().filter(|row| !row.is_dropped)
    {
        let children = (0..).zip(&layout.ranges).filter(|(_, range)| range.is_inheriting);
        jobs.extend(children.map(|(number, _)| Job::Split(*id, number)));
        jobs.extend(layout.moves.keys().map(|number| Job::Move(*id, *number)));
        jobs.extend(layout.leftovers.first().map(|_| Job::Leftovers(*id)));
    }
    jobs
}

/// Works on the jobs of the catalogue until `stop`.
pub(crate) async fn finish_splits_and_moves(node: Arc<Node>, stop: CancellationToken) {
    let working = async {
        let (mut seen, mut jobs, mut wakeups) =
            (Arc::default(), BTreeSet::new(), node.wake.subscribe());
        // A job that is waiting or running has its progress here, or with its step.
        let (mut known, mut waiting, mut running) =
            (BTreeMap::<Job, Progress>::new(), VecDeque::new(), FuturesUnordered::new());
        loop {
            let leads = node.shards().get(0).is_some_and(|metadata| metadata.is_leading())
                && !node.is_recovering();
            let catalog = node.catalog();
            if leads && !Arc::ptr_eq(&catalog, &seen) {
                (jobs, seen) = (jobs_of(&catalog), catalog);
            }
            for job in jobs.iter().filter(|_| leads) {
                known.entry(*job).or_insert_with(|| {
                    waiting.push_back(*job);
                    Progress::default()
                });
            }
            while running.len() < STEPS_MAX
                && let Some(job) = waiting.pop_front()
            {
                match known.get_mut(&job).filter(|_| leads && jobs.contains(&job)) {
                    Some(progress) => running.push(step(&node, job, std::mem::take(progress))),
                    None => {
                        known.remove(&job);
                        node.stuck_jobs.set(job, None);
                    }
                }
            }
            tokio::select! {
                Some((job, progress)) = running.next() => {
                    known.insert(job, progress);
                    waiting.push_back(job);
                }
                () = wakeups.wait(CHECK_INTERVAL) => {}
            }
        }
    };
    stop.run_until_cancelled(working).await;
}

async fn step(node: &Node, job: Job, mut progress: Progress) -> (Job, Progress) {
    let (Job::Split(id, _) | Job::Move(id, _) | Job::Leftovers(id)) = job;
    let Some(row) = stored(node, id) else { return (job, progress) };
    let began = Instant::now();
    let result = match job {
        Job::Split(_, child) => Box::pin(split(node, &row, child, progress.failing_since)).await,
        Job::Move(_, number) => Box::pin(copy(node, &row, number, &mut progress.backlog)).await,
        Job::Leftovers(_) => Box::pin(clear_leftovers(node, &row)).await,
    };
    if let Err(failure) = &result {
        if progress.failure.as_ref() != Some(failure) {
            warn!(collection = %row.name, ?job, %failure, "a split or a move has to wait; will retry");
        }
        sleep(PAUSE).await;
    }
    let failing_since = result.is_err().then(|| progress.failing_since.unwrap_or(began));
    let is_stuck = failing_since.is_some_and(|since| since.elapsed() >= STUCK_TIME);
    let failure = result.as_ref().err().filter(|_| is_stuck);
    let cause = failure.map(|failure| Cause::Failure(failure.message.to_string()));
    node.stuck_jobs.set(job, cause.or_else(|| progress.backlog.lasting().map(Cause::Backlog)));
    (job, Progress { failure: result.err(), failing_since, ..progress })
}

/// Returns the row of a collection, unless it is dropped.
pub(super) fn stored(node: &Node, id: u32) -> Option<CollectionEntry> {
    node.catalog().collections.get(&id).filter(|row| !row.is_dropped).cloned()
}

/// Writes the next version of a row.
async fn write(turn: &Turn<'_>, row: &mut CollectionEntry) -> Result<(), Failure> {
    row.version += 1;
    turn.write_row(row, None).await
}

async fn split(
    node: &Node,
    row: &CollectionEntry,
    number: u32,
    failing_since: Option<Instant>,
) -> Result<(), Failure> {
    let Some(child) = row.place(number) else { return Ok(()) };
    if row.layout.annex(child).is_none() {
        return add_annex(node, row.id, number).await;
    }
    shards::update_one(node, row, child.shard).await?;
    let reply =
        ask(node, (child.shard, child.partition), Step::Inherit(Inherit::default())).await?;
    if !reply.is_done {
        return Ok(());
    }
    let turn = Turn::take(node).await?;
    let is_open =
        |row: &CollectionEntry| row.layout.range(number).is_some_and(|range| range.is_inheriting);
    let Some(mut row) = stored(node, row.id).filter(is_open) else { return Ok(()) };
    row.end_split(number, reply.offset);
    // A partition that is moving counts where it is going.
    let others = row.partitions.iter().filter(|place| place.number != number);
    let others: Vec<_> = others.map(|place| row.target(place.number).unwrap_or(*place)).collect();
    let shard = ShardChoice::new(node, &others).take(Some(child.shard));
    if row.is_movable()
        && shard != child.shard
        && let Err(failure) = begin_move(node, &mut row, child, shard).await
    {
        let may_wait = failing_since.is_none_or(|since| since.elapsed() < ELECTION_WAIT_MAX);
        if may_wait && failure.code == ErrorCode::NoLeader {
            return Err(failure);
        }
        warn!(collection = %row.name, partition = number, shard, %failure, "the new partition stays in the shard of its parent");
    }
    write(&turn, &mut row).await?;
    drop(turn);
    info!(collection = %row.name, partition = number, "the split has ended");
    shards::update_one(node, &row, child.shard).await
}

/// Continues a split that a node of level 2 has begun: the keys that it has not written again go into an annex.
async fn add_annex(node: &Node, id: u32, number: u32) -> Result<(), Failure> {
    let turn = Turn::take(node).await?;
    let Some(mut row) = stored(node, id) else { return Ok(()) };
    match row.layout.ranges.get_mut(number as usize) {
        Some(range) if range.is_inheriting => range.has_annex = true,
        _ => return Ok(()),
    }
    write(&turn, &mut row).await
}

/// Lets the target copy for a while. Returns the source's term once the copy is near its end, or with a sealed source,
/// complete.
async fn copy_some(
    node: &Node,
    row: &CollectionEntry,
    (source, target): (PartitionPlace, PartitionPlace),
    is_sealed: bool,
    backlog: &mut Backlog,
) -> Result<Option<u64>, Failure> {
    let (at_source, at_target) = tokio::join!(
        shards::update_one(node, row, source.shard),
        shards::update_one(node, row, target.shard)
    );
    at_source.and(at_target)?;
    // The annex comes first: the partition's own records replace its keys.
    let (annexes, mut term) = (row.layout.annex(source).zip(row.layout.annex(target)), 0);
    for (source, target) in annexes.into_iter().chain([(source, target)]) {
        let copy = Copy {
            source_shard: source.shard,
            source_partition: source.partition,
            version: row.version,
            is_sealed,
        };
        let reply = ask(node, (target.shard, target.partition), Step::Copy(copy)).await?;
        if !reply.is_done {
            backlog.note(target.partition, reply.offset, Instant::now());
            return Ok(None);
        }
        term = reply.term;
    }
    *backlog = Backlog::default();
    Ok(Some(term))
}

/// Logs that a move has reached a step.
async fn reached(row: &CollectionEntry, partition: u32, step: &str) {
    info!(collection = %row.name, partition, "move: {step}");
    if bug!(MovePauses) {
        sleep(Duration::from_secs(1)).await;
    }
}

async fn copy(
    node: &Node,
    row: &CollectionEntry,
    number: u32,
    backlog: &mut Backlog,
) -> Result<(), Failure> {
    let (Some(under_way), Some(places)) =
        (row.layout.moves.get(&number), row.place(number).zip(row.target(number)))
    else {
        return Ok(());
    };
    let is_restored = under_way.cluster_id != node.cluster_id().as_slice();
    if !is_restored
        && !under_way.is_sealed
        && copy_some(node, row, places, false, backlog).await?.is_none()
    {
        return Ok(());
    }
    reached(row, number, "the copy is near the end").await;
    // The lock is held from the seal to the commit, so that no other change makes the clients wait longer.
    let turn = Turn::take(node).await?;
    let Some(mut row) = stored(node, row.id).filter(|row| row.target(number) == Some(places.1))
    else {
        return Ok(());
    };
    if is_restored {
        row.cancel_move(number);
        info!(collection = %row.name, partition = number, "a move from before the restore is cancelled");
        return write(&turn, &mut row).await;
    }
    row.set_sealed(number, !bug!(MoveWithoutSeal));
    write(&turn, &mut row).await?;
    reached(&row, number, "the seal is stored").await;
    let mut last =
        Failure::new(ErrorCode::Deadline, "the rest of the copy took too long (sealed-time)");
    let completed = timeout(SEALED_TIME_MAX, async {
        loop {
            match copy_some(node, &row, places, !bug!(MoveWithoutSeal), backlog).await {
                Ok(Some(term)) => return term,
                Ok(None) => {}
                Err(failure) => last = failure,
            }
            sleep(PAUSE / 4).await;
        }
    });
    let term = completed.await.ok();
    match term {
        Some(term) => {
            reached(&row, number, "the copy is complete").await;
            if bug!(MoveWithoutSeal) {
                row.set_sealed(number, true);
            }
            row.commit_move(number, u32::try_from(term + TERMS_MARGIN).unwrap_or(u32::MAX));
        }
        None => row.set_sealed(number, false),
    }
    write(&turn, &mut row).await?;
    drop(turn);
    if term.is_some() {
        reached(&row, number, "the new shard is stored").await;
    }
    shards::update(node, &row, [places.0.shard, places.1.shard].into()).await?;
    term.map(drop).ok_or(last)
}

/// Tells the shards on both sides of a move how it has ended, and then removes it from the row.
async fn clear_leftovers(node: &Node, row: &CollectionEntry) -> Result<(), Failure> {
    let leftovers = &row.layout.leftovers;
    let serving =
        leftovers.iter().filter_map(|left| row.place(left.number)).map(|place| place.shard);
    shards::update(node, row, serving.collect()).await?;
    for left in leftovers {
        shards::update_one(node, row, left.shard).await?;
    }
    let turn = Turn::take(node).await?;
    let Some(mut row) = stored(node, row.id) else { return Ok(()) };
    row.layout.leftovers.retain(|left| !leftovers.contains(left));
    write(&turn, &mut row).await
}

#[cfg(test)]
mod tests {
    use prkdb_testkit::wait_until_async;
    use prkdb_types::{CollectionSettings, KeyIndex};

    use super::*;
    use crate::{Config, catalog, testing::Running};

    #[test]
    fn a_move_that_waits_for_its_target_is_reported_until_it_ends() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::new(dir.path().join("data"), 1 << 30);
        let running =
            Running::boot(Config { shards: 2, segment_bytes: 1 << 20, ..config }).unwrap();
        let (node, stuck) = (&running.node, |node| crate::reshape::stuck(node, &|_| true));
        running.runtime.block_on(async {
            wait_until_async("it leads", async || (0..3).all(|it| node.check_leads(it).is_ok()))
                .await;
            let settings = CollectionSettings {
                key_index: KeyIndex::Off,
                ..CollectionSettings::with_partitions(1)
            };
            let (mut row, _) =
                catalog::create(node, catalog::parse_name("t").unwrap(), settings).await.unwrap();
            let source = row.partitions[0];
            let (turn, target) = (Turn::take(node).await.unwrap(), 3 - source.shard);
            begin_move(node, &mut row, source, target).await.unwrap();
            node.shards().stop(target).await.unwrap();
            write(&turn, &mut row).await.unwrap();
            drop(turn);
            wait_until_async("it is reported", async || stuck(node).is_some()).await;
            assert!(stuck(node).unwrap().message.starts_with("the move of partition t:0 waits: "));
            node.shards().start(node, target).await.unwrap();
            let has_ended = || stored(node, row.id).unwrap().partitions[0].shard == target;
            wait_until_async("it ends", async || has_ended() && stuck(node).is_none()).await;
        });
        running.stop();
    }
}
