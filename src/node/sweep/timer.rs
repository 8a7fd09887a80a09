//! Sweeps a replica whenever one of its files has had removable records for long enough.

use std::{sync::Arc, time::Duration};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use prkdb_storage::SweepScope;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Step, replica::Begun};
use crate::{
    Node,
    shards::{ShardHandle, files},
    threads::off_runtime,
};

/// A replica does not sweep for this long after its start, or for `--clean-every` if that is shorter.
const FIRST_PAUSE: Duration = Duration::from_hours(1);
/// The files are checked this often in each interval, which is hourly by default, but at most once in [`CHECK_PAUSE_MIN`].
const CHECKS_PER_INTERVAL: u32 = 7 * 24;
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
/// A sweep is due this part of the interval early, so that it ends within the interval.
const EARLY_PARTS: u32 = 16;
/// `status` reports a sweep that is incomplete after this long, or after `--clean-every` if that is shorter.
const OVERDUE_AFTER: Duration = Duration::from_hours(24);

/// Sweeps a replica periodically. It never returns, unless the options disable the sweeps.
pub(crate) async fn repeat(node: Arc<Node>, handle: Arc<ShardHandle>) {
    let interval = node.config().clean_every;
    if interval.is_zero() || node.config().pauses_retention {
        return;
    }
    let period = interval.saturating_sub(interval / EARLY_PARTS);
    let pause = (interval / CHECKS_PER_INTERVAL).max(CHECK_PAUSE_MIN);
    let age_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX);
    sleep(FIRST_PAUSE.min(period)).await;
    let mut has_swept = false;
    loop {
        let (began, now_ms) = (Instant::now(), node.clock().wall_ms());
        if handle.sweeper.run(move |shard| shard.is_sweep_due(now_ms, age_ms)).await != Ok(true) {
            note(&handle, if has_swept { check_quarantine(&node, &handle).await } else { Ok(()) });
            sleep(pause).await;
            continue;
        }
        has_swept = true;
        let mut begun = None;
        loop {
            let attempt = Box::pin(attempt(&node, &handle, &mut begun)).await;
            let is_over = attempt.is_ok();
            note(&handle, attempt.flatten());
            // An obstacle in one segment must not keep later records from being erased.
            if is_over || began.elapsed() + pause >= period {
                break;
            }
            sleep(pause).await;
        }
        sleep(period.saturating_sub(began.elapsed())).await;
    }
}

/// Begins or continues a sweep. The inner result is that of a sweep that has reached its end.
async fn attempt<'a>(
    node: &'a Arc<Node>,
    handle: &'a ShardHandle,
    begun: &mut Option<Begun<'a>>,
) -> Step<Step> {
    let sweep = match begun.take().filter(Begun::can_continue) {
        Some(earlier) => earlier,
        None => Begun::new(node, handle, SweepScope::Dirty).await?,
    };
    let sweep = begun.insert(sweep);
    sweep.finish(|_| {}).await?;
    Ok(sweep.verify().await.and(check_quarantine(node, handle).await))
}

/// Fails if the replica has a quarantined file. It may contain the only copy of some writes, so only the operator deletes it.
async fn check_quarantine(node: &Arc<Node>, handle: &ShardHandle) -> Step {
    let (node, dir) = (Arc::clone(node), handle.dir.path().to_owned());
    let found = off_runtime("list", move || files::quarantined_in(node.disk(), &dir)).await;
    match found.flatten().map_err(|error| error.to_string())?.first() {
        Some(path) => Err(format!("{} stays until you delete it", path.display())),
        None => Ok(()),
    }
}

fn note(handle: &ShardHandle, result: Step) {
    let mut incomplete = lock(&handle.incomplete_sweep);
    let earlier = incomplete.take();
    if let Err(reason) = result {
        if earlier.is_none() {
            warn!(shard = handle.number, reason, "cannot erase all removable records; will retry");
        }
        *incomplete = Some((earlier.map_or_else(Instant::now, |(since, _)| since), reason));
    }
}

/// Returns a problem for each replica whose sweep has been incomplete for too long.
pub(crate) fn overdue(node: &Node) -> Vec<v1::Reason> {
    let time_max = OVERDUE_AFTER.min(node.config().clean_every);
    let problem = |handle: Arc<ShardHandle>| {
        let incomplete = lock(&handle.incomplete_sweep).clone();
        let (_, reason) = incomplete.filter(|(since, _)| since.elapsed() >= time_max)?;
        let message = format!("shard {} keeps deleted data on this node: {reason}", handle.number);
        let hint = "fix the cause, and run: prkdb clean --removable";
        Some(node.reason(
            v1::Severity::Degraded,
            "clean_overdue",
            Some(handle.number),
            message,
            hint,
        ))
    };
    node.shards().local().filter_map(problem).collect()
}
