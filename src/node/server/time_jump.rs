//! Keeps a start with a wrong clock from deleting records and restore points, or from reusing offsets after a restore.
//!
//! A node compares its clock with the file `LAST_RUN`. While the two are far apart, other nodes ignore its time. If it has
//! something that ages, it also waits before it starts its shards.

use std::{
    path::Path,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use chrono::{DateTime, SecondsFormat};
use prkdb_storage::{
    bug::bug,
    dir::{DataDir, LAST_RUN, LastRun, StartRequest},
};
use prkdb_types::shell::quoted;
use tracing::warn;

use crate::{
    Node, cluster,
    shards::recovery::{Found, Open},
    tasks::{Next, Task, Tasks},
    threads::off_runtime,
};

const DAY_MS: i64 = 24 * 60 * 60 * 1000;
/// The longest time since the last run, and since a restored backup, that a start accepts (`unconfirmed-downtime`).
const DOWNTIME_DAYS_MAX: i64 = 30;
const BACKUP_DAYS_MAX: i64 = 7;
/// A waiting node checks its clock, the file and the other members at this interval.
const PAUSE: Duration = Duration::from_millis(250);
/// A running node checks at this interval whether the file is a day old.
const RECORD_PAUSE: Duration = Duration::from_mins(1);

/// A clock that contradicts the last run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Jump {
    /// Retention and expiry would treat the difference as elapsed time.
    Ahead,
    /// The gap after a restore, which comes from the clock, would be too low.
    BeforeBackup,
}

fn jump(last: LastRun, now_ms: i64, needs_gap: bool) -> Option<Jump> {
    let days_max = if last.is_restored { BACKUP_DAYS_MAX } else { DOWNTIME_DAYS_MAX };
    match now_ms.saturating_sub(last.time_ms) {
        ..0 if last.is_restored && needs_gap => Some(Jump::BeforeBackup),
        elapsed_ms => (elapsed_ms > days_max * DAY_MS).then_some(Jump::Ahead),
    }
}

/// Returns the jump that this start would make, with the last run and the time now. The logs have an entry of `written_ms`.
fn find(node: &Node, written_ms: i64) -> Option<(Jump, LastRun, i64)> {
    let (disk, path) = (node.disk(), &node.config().data_dir);
    let mut last = LastRun::read(disk, path).filter(|_| !bug!(ClockTrusted))?;
    if !last.is_restored {
        // The file is outdated if the disk was full, or if an older release has run since.
        last.time_ms = last.time_ms.max(written_ms);
    }
    let offset_ms = DataDir::clock_offset_ms_at(disk, path).unwrap_or(0);
    let now_ms = node.clock().wall_ms().saturating_sub(offset_ms);
    let needs_gap = StartRequest::Gap.is_set(disk, path).unwrap_or(false);
    Some((jump(last, now_ms, needs_gap)?, last, now_ms))
}

/// Makes other nodes ignore the time of this node, if it has jumped. Call it before the node responds to them.
pub(super) fn doubt_clock(node: &Node) {
    node.doubts_time.store(find(node, 0).is_some(), Relaxed);
}

/// Returns whether the time removes something from the cluster.
fn has_ageing_data(node: &Node, replicas: &[Found<Open>], last: LastRun) -> bool {
    // A restored cluster has no restore points of its own yet.
    let has_points = node.config().archive.archive().is_some() && !last.is_restored;
    has_points
        || replicas.iter().any(|found| {
            let (shard, catalog) = (&found.log.shard, found.log.shard.catalog());
            if found.dir.shard() == 0 {
                let mut rows = catalog.live().filter(|row| !row.name.is_system());
                return rows.any(|row| row.settings.retention.ms.or(row.settings.ttl_ms).is_some());
            }
            shard.next_expiry_ms().is_some()
                || catalog.partitions.values().any(|partition| partition.retention_ms > 0)
        })
}

/// Waits until the time of this start is harmless or confirmed. `members` are the addresses of the other members.
pub(super) async fn confirm(node: &Node, replicas: &[Found<Open>], members: &[String]) {
    let written_ms = replicas.iter().map(|found| found.log.shard.log_time_ms()).fold(0, i64::max);
    while node.doubts_time.load(Relaxed) && !cluster::adopt_time_of_member(node, members).await {
        let is_harmful = |(jump, last, _): &(Jump, LastRun, i64)| {
            *jump == Jump::BeforeBackup
                || (!node.config().pauses_retention && has_ageing_data(node, replicas, *last))
        };
        let Some((jump, last, now_ms)) = find(node, written_ms).filter(is_harmful) else { return };
        node.waits(reason(jump, last, now_ms, &node.config().data_dir));
        tokio::time::sleep(PAUSE).await;
    }
}

fn reason(jump: Jump, last: LastRun, now_ms: i64, data_dir: &Path) -> String {
    let time = |ms| DateTime::from_timestamp_millis(ms).unwrap_or_default();
    let (then, today) =
        (time(last.time_ms).to_rfc3339_opts(SecondsFormat::Secs, true), time(now_ms).date_naive());
    let file = data_dir.join(LAST_RUN);
    let confirm = format!("rm {}", quoted(std::path::absolute(&file).unwrap_or(file).as_os_str()));
    match jump {
        Jump::BeforeBackup => format!(
            "the clock ({today}) is behind the restored backup ({then}), so offsets could be reused: correct the clock; if it is right, run: {confirm}"
        ),
        Jump::Ahead if last.is_restored => format!(
            "the restored backup ({then}) is more than {BACKUP_DAYS_MAX} days older than the clock ({today}), so retention and expiry may delete its records: to keep them, restart with --pause-retention; to accept that, run: {confirm}"
        ),
        Jump::Ahead => format!(
            "the clock ({today}) is more than {DOWNTIME_DAYS_MAX} days after the last run ({then}), so retention and expiry may delete records or restore points: correct the clock; if it is right, run: {confirm}"
        ),
    }
}

/// Stores the time of the logs, after the shards have started. A failure only makes the next start compare with an older time.
pub(super) async fn record(node: &Arc<Node>) {
    if node.config().pauses_retention {
        return;
    }
    let (owner, last) =
        (Arc::clone(node), LastRun { time_ms: node.log_wall_ms(), is_restored: false });
    let write = move || last.write(owner.disk(), &owner.config().data_dir);
    if let Ok(Err(error)) = off_runtime("clock", write).await {
        warn!(%error, "cannot store the time of this run");
    }
}

/// Stores the time of the logs once a day.
pub(super) fn record_daily(tasks: &mut Tasks) {
    let task = Task::new("store the time of this run", RECORD_PAUSE).delayed();
    tasks.repeat(task, tasks.owner.log_wall_ms(), |node, recorded_ms| {
        Box::pin(async move {
            if node.log_wall_ms().saturating_sub(*recorded_ms) >= DAY_MS {
                *recorded_ms = node.log_wall_ms();
                record(node).await;
            }
            Ok(Next::Pause)
        })
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_accepts_a_month_of_downtime_and_a_backup_of_a_week() {
        for (is_restored, elapsed_ms, needs_gap, expected) in [
            (false, 30 * DAY_MS, false, None),
            (false, 30 * DAY_MS + 1, false, Some(Jump::Ahead)),
            (false, -DAY_MS, true, None),
            (true, 7 * DAY_MS, true, None),
            (true, 7 * DAY_MS + 1, false, Some(Jump::Ahead)),
            (true, 0, true, None),
            (true, -1, true, Some(Jump::BeforeBackup)),
            (true, -1, false, None),
        ] {
            let last = LastRun { time_ms: 100 * DAY_MS, is_restored };
            assert_eq!(jump(last, last.time_ms + elapsed_ms, needs_gap), expected, "{elapsed_ms}");
        }
    }
}
