//! Which rows of the catalogue the members understand. New kinds of rows wait until a rolling upgrade has ended.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
};

use prkdb_proto::v1;

use super::changes::refused;
use crate::{Node, outcome::Failure};

/// The level of this release. Level 1 adds preferred leaders and the properties of collections.
pub(super) const LEVEL: u32 = 1;

/// The level that each other node reported last, by node id.
#[derive(Debug, Default)]
pub(crate) struct Levels(Mutex<BTreeMap<u64, u32>>);

impl Levels {
    pub(super) fn note(&self, peer: &v1::Introduction) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(peer.node_id, peer.level);
    }

    fn is_upgraded(&self, node: u64) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&node) >= Some(&LEVEL)
    }
}

impl Node {
    /// Refuses `change` unless every member is known to have this release's level.
    pub(crate) async fn check_upgraded(&self, change: &str) -> Result<(), Failure> {
        for replica in self.shard(0)?.replicas() {
            let node = replica.member.node_id;
            if [0, self.node_id()].contains(&node) || self.levels.is_upgraded(node) {
                continue;
            }
            let address = self.connections().address(&replica.member);
            let state = match self.introduce(&address).await {
                Ok(_) if self.levels.is_upgraded(node) => continue,
                Ok(_) => "runs an older one",
                Err(_) => "does not answer",
            };
            let message = format!(
                "{change} needs this release on every node: node {node} ({address}) {state}"
            );
            let hint = format!("start it with this release, or: prkdb member remove {node}");
            return Err(refused(message).with_hint(hint));
        }
        Ok(())
    }
}
