//! The time of the archive's pages. It is the time of the logs, which does not jump with the clock, but it also advances while
//! retention is paused.

use prkdb_archive::Page;
use prkdb_driver::signal::lock;

use crate::Node;

pub(super) fn now_ms(node: &Node) -> i64 {
    match node.shards().get(0).filter(|_| !node.config().pauses_retention) {
        Some(metadata) => metadata.log_time.now().ms,
        None => {
            let wall_ms = node.clock().wall_ms().saturating_sub(node.clock_ahead_ms().unwrap_or(0));
            lock(&node.archive.unpaused).now(wall_ms, node.clock().monotonic()).ms
        }
    }
}

/// Sets the time of a page, and how far the clock is ahead of it.
pub(super) fn stamp(node: &Node, page: &mut Page) {
    page.time_ms = page.time_ms.max(now_ms(node));
    page.clock_offset_ms = node.clock().wall_ms().saturating_sub(page.time_ms);
}
