//! Checks and raises the level of the cluster.
//!
//! The leader of the metadata shard raises it when every member has reported a higher one. From then on the
//! features of that level are used, and older nodes are refused.

use std::time::Duration;

use prkdb_proto::v1;
use prkdb_storage::{bug::bug, kv::catalog::Catalog};
use prkdb_types::ErrorCode;
use tracing::info;

use super::{
    Cluster,
    changes::refused,
    join::{admission::mismatch, bootstrap::refuse, intake::has_joining_nodes},
};
use crate::{
    NodeError, VERSION,
    catalog::{
        Turn,
        levels::{LEVEL, PROPERTY, level_of},
    },
    core::Phase,
    outcome::Failure,
    raft::Replica,
    rows::cluster_record,
    tasks::{Next, Task, Tasks},
};

/// Shortest time between two checks whether the level can be raised.
const PAUSE: Duration = Duration::from_millis(250);

/// Refuses a node that lacks the cluster's level. The level of this release does not matter: it is higher during an
/// upgrade.
pub(super) fn check_member(catalog: &Catalog, from: &v1::Introduction) -> Result<(), Failure> {
    let (id, own, level) = (from.node_id, from.level, level_of(catalog));
    if own >= level {
        return Ok(());
    }
    let message = format!(
        "node {id} runs an older release: it supports feature level {own}, but the cluster uses feature level {level}"
    );
    Err(mismatch(message).with_hint("run the same release on all nodes"))
}

/// Refuses a data directory whose cluster uses a level that this release lacks.
pub(crate) fn check_stored_level(catalog: &Catalog) -> Result<(), NodeError> {
    let level = level_of(catalog);
    if level <= LEVEL {
        return Ok(());
    }
    let reason = format!(
        "the cluster uses feature level {level}, but version {VERSION} supports only feature level {LEVEL}"
    );
    Err(refuse(ErrorCode::NewerFormat, reason, "start the node with the newer release".to_owned()))
}

/// Raises the level when an upgrade has ended.
pub(crate) fn keep_level(tasks: &mut Tasks) {
    // Not cancellable: the catalogue's lock must be held while an entry is pending.
    let task = Task::new("raise the level of the cluster", PAUSE).delayed();
    tasks.repeat(task, (), |node, ()| {
        Box::pin(async move {
            if node.cluster().has_level(LEVEL) {
                return Ok(Next::Never);
            }
            node.cluster().raise_if_reported().await?;
            Ok(Next::Change)
        })
    });
}

impl Cluster<'_> {
    /// Returns whether the cluster has a level.
    pub(crate) fn has_level(self, level: u32) -> bool {
        level_of(&self.node.catalog()) >= level
    }

    /// Refuses `change` unless the cluster has the level `needed`, or can be raised to it now.
    pub(crate) async fn require_level(
        self,
        turn: &Turn<'_>,
        needed: u32,
        change: &str,
    ) -> Result<(), Failure> {
        assert!(needed <= LEVEL, "a release has the levels of its own features");
        let catalog = self.node.catalog();
        if level_of(&catalog) >= needed {
            return Ok(());
        }
        // Ask again: a node may have gone back to the older release since its last report.
        for replica in self.node.other_replicas() {
            let (node, address) =
                (replica.member.node_id, self.node.connections().address(&replica.member));
            let state = match self.introduce_to_member(&replica.member).await {
                Ok(from) if from.level >= needed => continue,
                Ok(_) => "runs an older version",
                Err(_) => "does not respond",
            };
            let message = format!(
                "{change} needs version {VERSION} on every node: node {node} ({address}) {state}"
            );
            let hint = format!("start it with version {VERSION}, or: prkdb member remove {node}");
            return Err(refused(message).with_hint(hint));
        }
        turn.write(vec![cluster_record(&catalog, PROPERTY, needed.to_string())]).await?;
        info!(level = needed, "the level of the cluster is raised: older releases cannot join");
        Ok(())
    }

    /// Raises the level to the lowest one that a member has reported, if this node leads and no node is joining.
    pub(super) async fn raise_if_reported(self) -> Result<(), Failure> {
        let node = self.node;
        let others = node.other_replicas();
        // A single node can go back to an older release until it uses a new feature.
        if others.is_empty()
            || node.phase() != Phase::Serving
            || node.check_leads(0).is_err()
            || has_joining_nodes(node)
        {
            return Ok(());
        }
        let reported = |replica: &Replica| node.peers().level(replica.member.node_id);
        let highest = if bug!(StaysAtLevel8) { 8 } else { LEVEL };
        let lowest = others.iter().map(reported).fold(highest, u32::min);
        self.require_level(&Turn::take(node).await?, lowest, "a higher feature level").await
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rows::CLUSTER_ROW;

    fn storing(level: u32) -> Catalog {
        let mut catalog = Catalog::default();
        catalog
            .properties
            .insert(CLUSTER_ROW, BTreeMap::from([(PROPERTY.to_owned(), level.to_string())]));
        catalog
    }

    fn admits(catalog: &Catalog, level: u32) -> bool {
        check_member(catalog, &v1::Introduction { level, ..v1::Introduction::default() }).is_ok()
    }

    #[test]
    fn a_node_is_compared_with_the_cluster_and_not_with_this_release() {
        assert!(admits(&Catalog::default(), 0));
        let mut with_leaders = Catalog::default();
        with_leaders.leaders.insert(1, 2);
        assert_eq!([0, 1].map(|level| admits(&with_leaders, level)), [false, true]);
        assert_eq!([1, 2, 3].map(|level| admits(&storing(2), level)), [false, true, true]);
    }

    #[test]
    fn a_directory_of_a_higher_level_is_refused() {
        check_stored_level(&storing(LEVEL)).unwrap();
        assert_eq!(
            check_stored_level(&storing(LEVEL + 1)).unwrap_err().code(),
            ErrorCode::NewerFormat
        );
    }
}
