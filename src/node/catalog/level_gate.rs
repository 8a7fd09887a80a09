//! Keeps a node from writing and leading until its catalogue has the feature level of the previous release.

use std::sync::{
    Mutex,
    atomic::{AtomicBool, Ordering},
};

use prkdb_driver::signal::lock;
use prkdb_types::ErrorCode;

use super::levels::{PREVIOUS_LEVEL, level_of, required_level};
use crate::{Node, outcome::Failure, proposer::disk_full};

/// Whether a node has passed the gate, and why not.
#[derive(Debug, Default)]
pub(crate) struct LevelGate {
    /// The catalogue has had the level. This stays set while a repair replaces the replica of shard 0.
    is_done: AtomicBool,
    /// Why the level cannot be stored. The lock is also held while the candidacies of the replicas change.
    obstacle: Mutex<Option<String>>,
}

/// Returns whether the node may write.
pub(crate) fn has_previous_level(node: &Node) -> bool {
    let gate = &node.level_gate;
    if gate.is_done.load(Ordering::Acquire) {
        return true;
    }
    let is_done = level_of(&node.catalog()) >= required_level();
    if is_done {
        let _changing = lock(&gate.obstacle);
        node.shards().local().for_each(|handle| handle.group.set_awaits_level(false));
        gate.is_done.store(true, Ordering::Release);
    }
    is_done
}

/// Refuses a write below the level. A recovery stores the level itself, before it ends.
pub(crate) fn check_previous_level(node: &Node) -> Result<(), Failure> {
    if has_previous_level(node) || node.is_recovering() {
        return Ok(());
    }
    let metadata = node.shard(0)?;
    Err(if metadata.shard.disk_is_full() {
        disk_full(&metadata.shard)
    } else {
        Failure::new(ErrorCode::NoLeader, awaited_level(node))
    })
}

/// Returns what a node below the level waits for.
pub(crate) fn awaited_level(node: &Node) -> String {
    level_obstacle(node).unwrap_or_else(|| format!("waiting for feature level {PREVIOUS_LEVEL}"))
}

/// Returns why a node with the data of an older release does not lead.
pub(crate) fn level_obstacle(node: &Node) -> Option<String> {
    // A node without a catalogue has only begun to replicate it.
    let is_old = !has_previous_level(node) && !node.catalog().collections.is_empty();
    lock(&node.level_gate.obstacle).clone().filter(|_| is_old)
}

/// Keeps the replicas out of elections, or allows them to lead. It has no effect once the catalogue has the level.
pub(crate) fn set_awaits_level(node: &Node, awaits: bool, obstacle: Option<String>) {
    let gate = &node.level_gate;
    let mut stored = lock(&gate.obstacle);
    if !gate.is_done.load(Ordering::Acquire) {
        node.shards().local().for_each(|handle| handle.group.set_awaits_level(awaits));
        *stored = obstacle;
    }
}
