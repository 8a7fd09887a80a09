//! Keeps the difference between the machine's clock and the time of the logs.
//!
//! The logs' time advances at the pace of real time. When the clock is set, the difference stays, and the next start
//! has to know it: otherwise it would treat the clock's jump as elapsed time, and expire values early.

use std::{sync::Arc, time::Duration};

use prkdb_storage::dir::DataDir;
use tracing::info;

use super::{
    Node,
    tasks::{Next, Step, Task, Tasks},
    threads::off_runtime,
};

/// Interval at which the difference is checked.
const PAUSE: Duration = Duration::from_secs(1);
/// Smallest change of the difference that is saved. Smaller ones are corrections by NTP, which the logs follow.
const CHANGE_MS: u64 = 500;

impl Node {
    /// Returns the logs' time; the clock's time while this node does not know it.
    pub(super) fn log_wall_ms(&self) -> i64 {
        let offset_ms = self.shards().get(0).and_then(|handle| handle.log_time.clock_offset_ms());
        self.clock().wall_ms().saturating_sub(offset_ms.unwrap_or(0))
    }

    /// Returns whether the logs' time can jump to the clock: this node alone keeps them, and
    /// nothing in them can expire.
    fn can_set_log_time(&self) -> bool {
        let is_free = |handle: &super::shards::ShardHandle| {
            let catalog = handle.shard.catalog();
            handle.shard.next_expiry_ms().is_none()
                && catalog.partitions.values().all(|partition| partition.retention_ms == 0)
        };
        self.is_alone() && self.shards().are_all(is_free)
    }
}

/// Returns the time by which values expire: the earliest time of the logs on this node.
pub fn log_time_ms(node: &Node) -> Option<i64> {
    node.shards().local().map(|handle| handle.now_ms()).min()
}

/// Saves the difference whenever it has changed. The logs' time never jumps while `has_archive` is true, because
/// restore points expire too.
pub(super) fn keep(tasks: &mut Tasks, directory: Arc<DataDir>, has_archive: fn(&Node) -> bool) {
    let saved_ms = directory.clock_offset_ms(tasks.owner.disk()).unwrap_or(0);
    let task = Task::new("save the clock offset", PAUSE).delayed();
    tasks.repeat(
        task,
        (directory, saved_ms, has_archive),
        |node, (directory, saved_ms, has_archive)| {
            Box::pin(save(node, directory, saved_ms, has_archive(node)))
        },
    );
}

async fn save(
    node: &Node,
    directory: &Arc<DataDir>,
    saved_ms: &mut i64,
    has_archive: bool,
) -> Step {
    let offset_ms = node.shards().get(0).and_then(|metadata| metadata.log_time.clock_offset_ms());
    let Some(mut offset_ms) = offset_ms else { return Ok(Next::Pause) };
    if offset_ms >= CHANGE_MS.cast_signed() && !has_archive && node.can_set_log_time() {
        node.shards().local().for_each(|handle| handle.log_time.set_to_clock());
        info!(offset_ms, "the clock was set forward, and the time of the logs with it");
        offset_ms = 0;
    }
    if offset_ms.abs_diff(*saved_ms) >= CHANGE_MS {
        let (place, disk) = (Arc::clone(directory), Arc::clone(&node.disk));
        off_runtime("clock", move || place.save_clock_offset(disk.as_ref(), offset_ms)).await??;
        info!(offset_ms, "the clock was set; times to live are not affected");
        *saved_ms = offset_ms;
    }
    Ok(Next::Pause)
}
