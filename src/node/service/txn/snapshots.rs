//! The snapshots that clients' transactions read.
//!
//! A snapshot is kept until its transaction ends, until it was not used for [`IDLE`], or until it is [`AGE_MAX`] old:
//! it holds the pages of the index that changed since, and a client may have died. There are at most [`SNAPSHOTS_MAX`].
//! A restart forgets them all.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_storage::{
    ShardSnapshot,
    kv::catalog::{Catalog, CollectionEntry},
};
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use crate::{Node, limits::names, outcome::Failure};

/// How long a snapshot is kept after its last use.
pub(super) const IDLE: Duration = Duration::from_secs(30);
/// Maximum age of a snapshot.
pub(super) const AGE_MAX: Duration = Duration::from_mins(5);
/// Maximum number of snapshots.
pub(super) const SNAPSHOTS_MAX: usize = 1024;
/// Interval of checks for expired snapshots.
const SWEEP: Duration = Duration::from_secs(5);

/// The snapshots, by the number that their client has.
#[derive(Debug, Default)]
pub(super) struct Snapshots(Mutex<BTreeMap<u64, OpenSnapshot>>);

#[derive(Debug)]
struct OpenSnapshot {
    kept: Kept,
    began: Instant,
    used: Instant,
}

/// A client's snapshot.
#[derive(Clone, Debug)]
pub(super) struct Kept {
    /// The snapshot's shard.
    pub(super) shard: u32,
    /// Its keys.
    pub(super) snapshot: Arc<ShardSnapshot>,
    /// The catalogue at the time of the snapshot.
    pub(super) catalog: Arc<Catalog>,
    /// The shard's term at that time.
    pub(super) term: u64,
    /// The user who began the transaction. For others the snapshot does not exist.
    pub(super) owner: Arc<str>,
}

impl Kept {
    /// Refuses a snapshot of an earlier term. Another leader may have told the client that the transaction is not
    /// applied, so its first attempt must not be applied when it arrives late.
    pub(super) fn in_its_term(self, node: &Node) -> Result<Self, Failure> {
        if node.shard(self.shard)?.current_term() == self.term {
            return Ok(self);
        }
        Err(Failure::new(
            ErrorCode::SnapshotGone,
            "the leader has changed: run the transaction again",
        ))
    }

    /// Refuses a collection that got its name after the snapshot: the transaction may have read another one by that name.
    /// Also refuses one whose keys have changed their partition or shard since.
    pub(super) fn check_collection(&self, collection: &CollectionEntry) -> Result<(), Failure> {
        let what =
            match self.catalog.by_name(&collection.name).filter(|row| row.id == collection.id) {
                None => "created or renamed",
                Some(row)
                    if collection.can_reshape() && row.partitions != collection.partitions =>
                {
                    "split or moved"
                }
                Some(_) => return Ok(()),
            };
        let name = collection.name.as_str();
        let message =
            format!("collection '{name}' was {what} after the snapshot: run the transaction again");
        Err(Failure::new(ErrorCode::SnapshotGone, message))
    }
}

impl OpenSnapshot {
    fn is_over(&self, now: Instant) -> bool {
        now.duration_since(self.used) > IDLE || now.duration_since(self.began) > AGE_MAX
    }
}

/// The failure of a call on a snapshot that is not kept.
fn gone(id: u64) -> Failure {
    let message = format!("snapshot {id} is not kept any more: run the transaction again");
    Failure::new(ErrorCode::SnapshotGone, message)
}

impl Snapshots {
    /// Stores a snapshot; returns its number.
    pub(super) fn keep(&self, kept: Kept, now: Instant) -> Result<u64, Failure> {
        let drawn = getrandom::u64().map_err(|error| {
            Failure::new(ErrorCode::Internal, format!("generate a snapshot ID: {error}"))
        })?;
        let id = drawn.max(1);
        let mut open = lock(&self.0);
        if open.len() >= SNAPSHOTS_MAX {
            open.retain(|_, open| !open.is_over(now));
        }
        if open.len() >= SNAPSHOTS_MAX {
            let name = names::TXN_SNAPSHOTS;
            let message = format!("{SNAPSHOTS_MAX} transactions are open ({name})");
            return Err(Failure::new(ErrorCode::Overloaded, message));
        }
        open.insert(id, OpenSnapshot { kept, began: now, used: now });
        Ok(id)
    }

    /// Returns a snapshot, and resets its idle time.
    pub(super) fn find(&self, id: u64, owner: &str, now: Instant) -> Result<Kept, Failure> {
        let mut open = lock(&self.0);
        let found = open
            .get_mut(&id)
            .filter(|open| !open.is_over(now) && *open.kept.owner == *owner)
            .ok_or_else(|| gone(id))?;
        found.used = now;
        // The clone counts a reference.
        Ok(found.kept.clone())
    }

    /// Releases expired snapshots.
    fn sweep_at(&self, now: Instant) {
        lock(&self.0).retain(|_, open| !open.is_over(now));
    }

    /// Releases a snapshot.
    pub(super) fn let_go(&self, id: u64, owner: &str) {
        let mut open = lock(&self.0);
        if open.get(&id).is_some_and(|open| *open.kept.owner == *owner) {
            open.remove(&id);
        }
    }
}

/// Releases expired snapshots periodically.
pub(super) async fn sweep(snapshots: Arc<Snapshots>) {
    let mut ticks = tokio::time::interval(SWEEP);
    loop {
        let now = ticks.tick().await;
        snapshots.sweep_at(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one() -> Kept {
        Kept {
            shard: 1,
            snapshot: Arc::new(ShardSnapshot::default()),
            catalog: Arc::default(),
            term: 1,
            owner: "ann".into(),
        }
    }

    #[test]
    fn one_that_is_used_is_kept_and_one_that_is_not_is_gone() {
        let (snapshots, began) = (Snapshots::default(), Instant::now());
        let keep = || snapshots.keep(one(), began).unwrap();
        let (used, idle) = (keep(), keep());
        let mut now = began;
        for _ in 0..4 {
            now += IDLE / 2;
            assert_eq!(snapshots.find(used, "ann", now).unwrap().shard, 1);
        }
        let gone = |id| snapshots.find(id, "ann", now).unwrap_err().code == ErrorCode::SnapshotGone;
        assert!(gone(idle));
        snapshots.find(used, "bob", now).unwrap_err();
        snapshots.let_go(used, "bob");
        snapshots.find(used, "ann", now).unwrap();
        snapshots.let_go(used, "ann");
        assert!(gone(used));
    }

    #[test]
    fn none_is_kept_for_ever() {
        let (snapshots, began) = (Snapshots::default(), Instant::now());
        let used = snapshots.keep(one(), began).unwrap();
        let mut now = began;
        while snapshots.find(used, "ann", now).is_ok() {
            now += IDLE / 2;
        }
        let kept = now - began;
        assert!(kept > AGE_MAX && kept <= AGE_MAX + IDLE, "{kept:?}");
    }

    #[test]
    fn the_one_after_the_last_is_refused_until_one_is_over() {
        let (snapshots, began) = (Snapshots::default(), Instant::now());
        for _ in 0..SNAPSHOTS_MAX {
            snapshots.keep(one(), began).unwrap();
        }
        let refused = snapshots.keep(one(), began + IDLE).unwrap_err();
        assert_eq!(refused.code, ErrorCode::Overloaded);
        assert!(refused.message.contains("(transaction-snapshots)"), "{refused}");
        let later = began + IDLE + SWEEP;
        snapshots.keep(one(), later).unwrap();
        assert_eq!(lock(&snapshots.0).len(), 1);
        snapshots.sweep_at(later + IDLE + SWEEP);
        assert_eq!(lock(&snapshots.0).len(), 0);
    }
}
