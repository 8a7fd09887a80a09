//! Divides a node's memory, open files and maps, and says how much of each limit is used.

use std::sync::Arc;

use prkdb_storage::{
    budget::{Budget, MemoryLimits, MemoryUse},
    disk::FilePool,
    kv::catalog::{LIVE_PARTITIONS_MAX, PARTITIONS_EVER_MAX},
};

use crate::{Config, Node, metrics::process};

/// More than this in all tail caches gains nothing: older entries are in the page cache.
const CACHE_BYTES_MAX: u64 = 256 << 20;
/// The buffers for consumers that read from the disk. Each partition that is read takes 8 MiB.
const READ_BUFFER_BYTES_MAX: u64 = 256 << 20;
/// The page tables and block checksums of an open segment take at most one part in so many of its size.
const SEGMENT_BYTES_PER_BYTE_OF_MEMORY: u64 = 100;
/// The segments that stay open however little memory there is.
const OPEN_SEGMENTS_MIN: u64 = 16;
/// `status` warns when so much of a limit is used.
const WARNING_PERCENT: u128 = 80;

pub(crate) const FILES_HINT: &str =
    "raise the node's limit of open files (LimitNOFILE=, ulimit -n)";
pub(crate) const MAPS_HINT: &str = "remove records, or raise vm.max_map_count and restart the node";

impl Config {
    /// Returns how many full segments stay open and mapped.
    pub fn open_segments_max(&self) -> u64 {
        self.open_segments.unwrap_or_else(|| {
            let each = (self.segment_bytes / SEGMENT_BYTES_PER_BYTE_OF_MEMORY).max(1);
            let by_memory = (self.memory / 10 / each).max(OPEN_SEGMENTS_MIN);
            by_memory.min(self.files_max.unwrap_or(u64::MAX) / 4).min(self.maps_max / 8)
        })
    }

    /// Returns a new pool of open segments. A quarter of the maps is left to the allocator, threads and active segments.
    pub(crate) fn file_pool(&self) -> Arc<FilePool> {
        FilePool::new(self.open_segments_max(), self.maps_max / 4 * 3)
    }

    pub(crate) fn read_buffer_bytes(&self) -> u64 {
        (self.memory / 50).min(READ_BUFFER_BYTES_MAX)
    }

    pub(crate) fn budget(&self) -> Arc<Budget> {
        let (index, tenth) = (self.index_memory, self.memory / 10);
        let pool = index.saturating_add(tenth).max(self.memory / 2);
        let (caches, reads) = (tenth.min(CACHE_BYTES_MAX), self.in_flight_bytes / 8);
        Budget::new(MemoryLimits { pool, index, caches, reads }, self.file_pool())
    }
}

/// The use of one limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// The label in the metrics, and the code of the reason in `status`.
    pub(crate) resource: &'static str,
    pub(crate) used: u64,
    pub(crate) limit: u64,
    /// The things counted, the effect of the limit, and the remedy; `None` for a cache, which is meant to be full.
    warning: Option<[&'static str; 3]>,
}

impl Usage {
    /// Returns the message and the hint for `status`, if the limit is near.
    pub(crate) fn warning(&self) -> Option<(String, &'static str)> {
        let (Self { used, limit, .. }, [what, effect, hint]) = (*self, self.warning?);
        let is_near = used > 0 && u128::from(used) * 100 >= u128::from(limit) * WARNING_PERCENT;
        is_near
            .then(|| (format!("{used} of {limit} {what} are used; at the limit, {effect}"), hint))
    }
}

/// Returns the use of each limit of a node.
pub(crate) fn usages(node: &Node) -> Vec<Usage> {
    let (budget, catalog) = (&node.budget, node.catalog());
    let usage = |resource, (used, limit), warning| Usage { resource, used, limit, warning };
    let mut all = vec![
        usage(
            "index_memory",
            (budget.used(MemoryUse::Index), budget.limits().index),
            Some([
                "bytes of memory for keys",
                "new keys are refused",
                "delete keys, or: prkdb serve --index-memory SIZE",
            ]),
        ),
        usage(
            "memory",
            (budget.held_bytes(), budget.limits().pool),
            Some([
                "bytes of memory for keys, producers and streams",
                "new keys are refused",
                "delete keys, move shards to other nodes, or: prkdb serve --memory SIZE",
            ]),
        ),
        usage("cache_memory", (budget.used(MemoryUse::Caches), budget.cache_bytes_max()), None),
        usage("compaction_memory", budget.cleaning_bytes(), None),
        usage("read_buffers", node.cold_reads().buffers.bytes(), None),
        usage("read_stream_pages", node.read_memory.page_bytes(), None),
        usage("read_stream_caches", node.read_memory.caches.shared_bytes(), None),
        usage("decompressed_batches", node.read_memory.caches.batch_bytes(), None),
        usage("watch_versions", node.read_memory.versions.shared_bytes(), None),
        usage("open_segments", budget.files().open_segments(), None),
        usage(
            "memory_maps",
            budget.files().maps(),
            Some(["memory maps for segments", "writes are refused", MAPS_HINT]),
        ),
        usage(
            "partitions",
            (catalog.live_partitions(), LIVE_PARTITIONS_MAX),
            Some([
                "partitions",
                "no partition can be added",
                "drop collections: prkdb collection list",
            ]),
        ),
        usage(
            "partition_numbers",
            (u64::from(catalog.next_partition()) - 1, PARTITIONS_EVER_MAX),
            Some([
                "numbers of partitions",
                "no partition can be added or moved",
                "partition numbers are never reused: copy the collections to a new cluster",
            ]),
        ),
    ];
    let files = node.config().files_max.and_then(|limit| Some((process::open_files()?, limit)));
    let warning = ["open files", "writes and connections are refused", FILES_HINT];
    all.extend(files.map(|files| usage("open_files", files, Some(warning))));
    all
}

/// Logs the limits that the data directory nears or exceeds. It has opened whole nevertheless.
pub(crate) fn warn_at_start(node: &Node) {
    for usage in usages(node) {
        if let Some((message, hint)) = usage.warning() {
            tracing::warn!(limit = usage.resource, hint, "{message}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcest_of_memory_files_and_maps_limits_the_open_segments() {
        let config = Config::new("unused".into(), 24 << 30);
        assert_eq!(config.open_segments_max(), 960);
        assert_eq!(Config { files_max: Some(300), ..config.clone() }.open_segments_max(), 75);
        assert_eq!(Config { segment_bytes: 1 << 20, ..config }.open_segments_max(), 8191);
    }

    #[test]
    fn a_warning_begins_at_four_fifths() {
        let warns = |used| {
            Usage { resource: "", used, limit: 1000, warning: Some([""; 3]) }.warning().is_some()
        };
        assert_eq!([0, 799, 800, 2000].map(warns), [false, false, true, true]);
    }
}
