//! Keeps the transactional ids within `transactional-id-memory`.
//!
//! The upkeep removes the longest idle ids in batches, so a new id never searches for room. The measure is the key
//! index of the metadata shard, whose other keys are few.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use prkdb_types::ErrorCode;
use tokio::time::Instant;
use tracing::warn;

use super::store;
use crate::{Node, limits::names, outcome::Failure};

/// The largest number of ids that one write removes.
const IDS_AT_ONCE: usize = 500;

/// The longest wait for that write.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);

/// Minimum interval of the warnings.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// Whether new ids have to wait, because the upkeep lags or no id is idle.
#[derive(Debug, Default)]
pub(super) struct Room {
    is_exhausted: AtomicBool,
}

impl Room {
    /// Refuses a new id while the ids are far beyond their limit. Clients repeat the request.
    pub(super) fn check(&self, node: &Node) -> Result<(), Failure> {
        if !self.is_exhausted.load(Ordering::Relaxed) {
            return Ok(());
        }
        node.metrics().limit(names::TRANSACTIONAL_ID_MEMORY);
        let failure = Failure::new(
            ErrorCode::Overloaded,
            "there is not enough memory for another transactional id",
        );
        Err(failure.with_hint("raise --transactional-id-memory"))
    }
}

/// Removes idle ids until the others fit into `bytes_max`. `warned` is the time of the last warning.
pub(super) async fn make_room(
    node: &Node,
    bytes_max: u64,
    warned: &mut Option<Instant>,
) -> Result<(), Failure> {
    loop {
        let handle = node.shard(0)?;
        let stats = handle.is_leading().then(|| handle.shard.stats());
        let (bytes, keys) = stats.map_or((0, 0), |stats| (stats.index_bytes, stats.keys));
        let excess = bytes.saturating_sub(bytes_max);
        node.transactions.room.is_exhausted.store(excess > bytes_max / 4, Ordering::Relaxed);
        if excess == 0 {
            return Ok(());
        }
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            warn!(
                bytes,
                limit = bytes_max,
                "transactional ids fill their memory, so the longest idle ones are removed early; raise --transactional-id-memory"
            );
        }
        let surplus = excess.div_ceil(bytes.div_ceil(keys.max(1)));
        let count = usize::try_from(surplus).unwrap_or(usize::MAX).min(IDS_AT_ONCE);
        if store::remove_idle(node, count, Instant::now() + WRITE_TIME_MAX).await? == 0 {
            return Ok(());
        }
        node.metrics().limit(names::TRANSACTIONAL_ID_MEMORY);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::try_join_all;

    use super::*;
    use crate::{
        repeats::{self, Attempt},
        testing::Running,
        transactions::{Partition, Row, coordinator::cluster},
    };

    #[test]
    fn the_longest_idle_ids_make_room_and_an_open_one_never_does() {
        let dir = tempfile::tempdir().unwrap();
        let running = Running::start(dir.path());
        let node = &running.node;
        running.runtime.block_on(async {
            store::prepare(node).await.unwrap();
            let deadline = Instant::now() + Duration::from_mins(2);
            let within = (node.check_leads(0).unwrap(), deadline);
            let idle = Row::new(1).init(None, 3_600_000, 2).unwrap();
            let open =
                idle.clone().add(&[Partition::default()], node.clock().wall_ms(), cluster(node));
            store::write(node, ("open", None), &open.unwrap(), within).await.unwrap();
            // These rows expire before any id, and stay.
            for request in 0..3 {
                let attempt = Attempt::parse(&format!("{request}-1")).unwrap();
                repeats::note(node, attempt, deadline).await.unwrap();
            }
            let has = |id: &str| store::read(node, id).unwrap().is_some();
            let write = async |id: &str| store::write(node, (id, None), &idle, within).await;
            write("oldest").await.unwrap();
            assert_eq!(store::remove_idle(node, 1, deadline).await, Ok(1));
            assert!(!has("oldest"));

            write("used").await.unwrap();
            let ids: Vec<_> =
                (0..4 * IDS_AT_ONCE).map(|number| format!("task-{number:04}")).collect();
            for some in ids.chunks(100) {
                try_join_all(some.iter().map(|id| write(id))).await.unwrap();
            }
            let before = store::read(node, "used").unwrap();
            store::write(node, ("used", before.as_ref()), &idle, within).await.unwrap();
            let bytes = || node.shard(0).unwrap().shard.stats().index_bytes;
            let full = bytes();
            make_room(node, full, &mut None).await.unwrap();
            assert!(ids.iter().all(|id| has(id)));
            make_room(node, full / 3 * 2, &mut None).await.unwrap();
            let kept: Vec<bool> = ids.iter().map(|id| has(id)).collect();
            assert!(bytes() <= full / 3 * 2 && kept.is_sorted() && kept.contains(&true));
            assert!(has("used"));
            make_room(node, 0, &mut None).await.unwrap();
            assert_eq!(store::all(node, false).unwrap().len(), 1);
            assert!(has("open"));
        });
        running.stop();
    }
}
