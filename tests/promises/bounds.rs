//! The bounds of memory, files and disk that the guide gives. A leak fails them.

use std::time::Duration;

use prkdb_testkit::model::Verdict;
use tokio::time::{Instant, sleep};

use crate::{
    node::{SEGMENT_BYTES, SHARDS, sum},
    run::{Run, hold},
};

/// The options of every second seed: caches are small, and segments are closed and opened again all the time.
pub(crate) const TIGHT: &str = "--memory 32MiB --open-segments 2 --group-expiry 1h";
/// The descriptors beside full segments: those of the empty node, of each shard, and of the test's connections.
const OTHER_FILES: f64 = 60.0 + 35.0 * SHARDS + 40.0;
/// The memory of a short key with a time to live, in a page that is half empty.
const KEY_BYTES: f64 = 400.0;
/// The memory of the first pages of all key indexes.
const EMPTY_INDEX_BYTES: f64 = 64.0 * 1024.0;

fn at_most(what: &str, found: f64, bound: f64) -> Verdict {
    if found <= bound { Ok(()) } else { Err(format!("{what}: {found}, and the bound is {bound}")) }
}

fn check_memory_and_files(page: &str) -> Verdict {
    let of = |kind, resource| sum(page, &format!("prkdb_budget_{kind}{{resource=\"{resource}\""));
    let caches = ["cache_memory", "read_buffers", "decompressed_batches"];
    for resource in ["memory", "compaction_memory", "open_segments"].into_iter().chain(caches) {
        at_most(resource, of("used", resource), of("limit", resource))?;
    }
    for resource in ["read_stream_pages", "read_stream_caches", "watch_versions"] {
        at_most(resource, of("used", resource), 0.0)?;
    }
    let (segments, open) = (sum(page, "prkdb_segment_count"), of("used", "open_segments"));
    at_most("open files", of("used", "open_files"), open + OTHER_FILES)?;
    at_most("maps", of("used", "memory_maps"), segments + open)?;
    let keys = sum(page, "prkdb_keys");
    at_most("memory of keys", of("used", "index_memory"), keys * KEY_BYTES + EMPTY_INDEX_BYTES)
}

/// A log has at most twice its live data, and four segments.
fn check_disk(page: &str) -> Verdict {
    let written = sum(page, "prkdb_log_bytes") - sum(page, "prkdb_prepared_bytes");
    let live = sum(page, "prkdb_collection_size_bytes");
    at_most("bytes of the logs", written, 2.0 * live + 4.0 * SEGMENT_BYTES * SHARDS)
}

impl Run {
    /// Drops the collection, and waits until the node has given back its memory, its files and its space.
    pub(crate) async fn check_bounds(mut self) {
        self.readers.clear();
        self.scan = None;
        self.client.drop_collection(&self.expected.name).await.unwrap();
        let deadline = Instant::now() + self.patience;
        loop {
            let page = self.client.metrics().await.unwrap();
            let disk = check_disk(&page);
            let verdict = disk.clone().and_then(|()| check_memory_and_files(&page));
            if verdict.is_ok() || Instant::now() > deadline {
                return hold("after a drop", verdict);
            }
            if disk.is_err() {
                // The active segment is not cleaned, and may be as large as the largest batch.
                self.wait_for_retention(2, 40_000).await;
                self.client.create_snapshot(None).await.unwrap();
            }
            // Each look at the metrics is costly.
            sleep(Duration::from_millis(250)).await;
        }
    }
}
