//! Every replica keeps the entries that are not archived, since it may become the leader that uploads them. It gives way
//! before its disk is full: the archive then needs a new base.

use std::sync::{Arc, Weak};

use prkdb_archive::Mark;
use prkdb_driver::{Purge, signal::lock};
use prkdb_storage::{Shard, log::entry::LogId};
use tokio::runtime::Handle;

use super::{
    compare::{applied, purged},
    steps::{Step, call},
};
use crate::Node;

/// The default backlog is this part of the disk.
const DISK_PARTS: u64 = 10;

/// Purges a replica's log as far as the archive allows.
#[derive(Debug)]
struct Backlog {
    node: Weak<Node>,
    number: u32,
    shard: Arc<Shard>,
    runtime: Handle,
    unlimited: Box<dyn Purge>,
}

/// Limits the purges of a shard. Needs the runtime of the node's requests.
pub(crate) fn keep_backlog(
    node: &Arc<Node>,
    (number, shard): (u32, &Arc<Shard>),
    unlimited: Box<dyn Purge>,
) -> Box<dyn Purge> {
    let (node, shard) = (Arc::downgrade(node), Arc::clone(shard));
    Box::new(Backlog { node, number, shard, runtime: Handle::current(), unlimited })
}

impl Purge for Backlog {
    fn suspect_damage(&self) {
        self.unlimited.suspect_damage();
    }

    fn purge(&self, up_to: LogId) -> Result<(), String> {
        let purge = |up_to| self.unlimited.purge(up_to);
        let Some(node) = self.node.upgrade().filter(|node| super::is_used(node)) else {
            return purge(up_to);
        };
        let (number, shard) = (self.number, Arc::clone(&self.shard));
        let asked = self.runtime.spawn(async move { purge_limit(&node, number, &shard).await });
        let limit = self.runtime.block_on(asked).map_err(|error| error.to_string())?;
        let Some(limit) = limit.filter(|limit| *limit < up_to.index) else { return purge(up_to) };
        self.shard
            .log_id_at(limit)
            .filter(|_| limit > purged(&self.shard))
            .map_or(Ok(()), purge)?;
        Err(format!("the archive needs the log after entry {limit}"))
    }
}

/// Returns the last entry of a replica that may be purged; `None` if the archive sets no limit.
async fn purge_limit(node: &Arc<Node>, number: u32, shard: &Shard) -> Option<u64> {
    let writer = node.leader_elsewhere(0);
    let marks: Option<Vec<Option<Mark>>> =
        call(node, writer.as_ref(), Step::Marks).await.ok().flatten();
    let mark_of = |number: u32| *marks.as_ref()?.get(number as usize)?;
    let (mark, purged) = (mark_of(number), purged(shard));
    if mark.is_some_and(|mark| mark.index < purged) {
        // This replica cannot continue the archive anyway.
        return None;
    }
    let mut backlog = 0;
    for handle in node.shards().local() {
        let mut known = lock(&node.archive.backlog_from);
        // While no mark is known, only new entries count. The whole log would exceed any backlog at once.
        let from = known.entry(handle.number).or_insert_with(|| applied(&handle.shard).index);
        *from = mark_of(handle.number).map_or(*from, |mark| mark.index);
        backlog += handle.shard.bytes_after((*from).max(self::purged(&handle.shard))).unwrap_or(0);
    }
    let of_disk = || node.disk_space().map_or(0, |(_, total)| total / DISK_PARTS);
    let backlog_max = node.config().archive.backlog_bytes.unwrap_or_else(of_disk);
    let limit = mark.map_or(purged, |mark| mark.purge_limit().max(purged));
    (backlog <= backlog_max && shard.can_keep_after(limit, u64::MAX)).then_some(limit)
}
