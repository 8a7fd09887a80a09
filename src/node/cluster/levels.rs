//! Checks the feature levels of nodes, and raises that of the cluster to the level of this release.
//!
//! The leader of shard 0 raises it when every member supports it. From then on, the previous release is refused. `upgrade` handles
//! a catalogue below the level of the previous release.

use std::time::Duration;

use prkdb_proto::v1;
use prkdb_storage::kv::catalog::Catalog;
use prkdb_types::ErrorCode;
use tracing::info;

use super::join::{admission::mismatch, bootstrap::refuse, intake::has_joining_nodes};
use crate::{
    Node, NodeError, VERSION,
    catalog::{
        Turn,
        levels::{
            LEVEL, PREVIOUS_LEVEL, has_current_level, level_of, level_record, required_level,
            supported_level,
        },
    },
    core::Phase,
    outcome::Failure,
    raft::Member,
    tasks::{Next, Task, Tasks},
};

/// Shortest time between two checks whether the level can be raised.
pub(super) const PAUSE: Duration = Duration::from_millis(250);

/// Refuses a node that does not support the cluster's level. The level of this release does not matter, because it is higher
/// during an upgrade.
pub(super) fn check_member(catalog: &Catalog, from: &v1::Introduction) -> Result<(), Failure> {
    let (id, own, level) = (from.node_id, from.level, level_of(catalog).max(required_level()));
    if own >= level {
        return Ok(());
    }
    let message = format!(
        "node {id} runs an older release: it supports feature level {own}, but the cluster uses feature level {level}"
    );
    Err(mismatch(message).with_hint("run the same release on all nodes"))
}

/// Refuses a data directory whose cluster uses a level that this release does not support.
pub(crate) fn check_stored_level(catalog: &Catalog) -> Result<(), NodeError> {
    let (level, supported) = (level_of(catalog), supported_level());
    if level <= supported {
        return Ok(());
    }
    let reason = format!(
        "the cluster uses feature level {level}, but version {VERSION} supports only feature level {supported}"
    );
    Err(refuse(ErrorCode::NewerFormat, reason, "start the node with the newer release".to_owned()))
}

/// A member that prevents a feature level.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// It supports only a lower level.
    Older(Box<v1::Introduction>),
    /// It does not respond, so it may return with an older release, and skip the records that this release writes.
    Silent(Member),
}

/// Requests the level of every other member. Earlier reports do not count, because a node may have been downgraded since.
pub(super) async fn check_support(node: &Node, level: u32) -> Result<(), Obstacle> {
    let ask = async |member: Member| match node.cluster().ask_member(&member).await {
        Some(from) => (from.level < level).then(|| Obstacle::Older(Box::new(from))),
        None => Some(Obstacle::Silent(member)),
    };
    let asked = node.other_replicas().into_iter().map(|replica| ask(replica.member));
    let obstacles = futures_util::future::join_all(asked).await.into_iter().flatten();
    obstacles.min_by_key(|it| matches!(it, Obstacle::Silent(_))).map_or(Ok(()), Err)
}

/// Stores a level, unless the cluster has it. Every member must support it.
pub(super) async fn store(node: &Node, turn: &Turn<'_>, level: u32) -> Result<(), Failure> {
    let catalog = node.catalog();
    if level_of(&catalog) < level {
        turn.write(vec![level_record(&catalog, level)]).await?;
        info!(level, "the level of the cluster is raised: older releases cannot join");
    }
    Ok(())
}

/// Raises the level when an upgrade has ended.
pub(crate) fn keep_level(tasks: &mut Tasks) {
    // Not cancellable: the catalogue's lock must be held while an entry is pending.
    let task = Task::new("raise the level of the cluster", PAUSE).delayed();
    tasks.repeat(task, (), |node, ()| {
        Box::pin(async move {
            if has_current_level(node) || supported_level() < LEVEL {
                return Ok(Next::Never);
            }
            raise_if_supported(node).await?;
            Ok(Next::Change)
        })
    });
}

/// Raises the level if this node leads shard 0, every member supports it, and no node is joining.
async fn raise_if_supported(node: &Node) -> Result<(), Failure> {
    let is_due = || {
        let others = node.other_replicas();
        // A single node can go back to the previous release until it uses a new feature.
        !others.is_empty()
            && others.iter().all(|it| node.peers().level(it.member.node_id) >= LEVEL)
            && node.phase() == Phase::Serving
            && node.check_leads(0).is_ok()
            && !has_joining_nodes(node)
    };
    // The lock is not held while a silent member delays the check, because changes of the catalogue would wait for it.
    if !is_due() || check_support(node, LEVEL).await.is_err() {
        return Ok(());
    }
    let turn = Turn::take(node).await?;
    if is_due() { store(node, &turn, LEVEL).await } else { Ok(()) }
}

/// Returns the warning of the leader of shard 0, if only members that do not respond keep the cluster at the previous level.
pub fn unfinished_upgrade(node: &Node) -> Option<v1::Reason> {
    let down = node.cluster().down();
    let members = node.other_replicas().into_iter().map(|it| it.member.node_id);
    let (silent, running): (Vec<u64>, Vec<u64>) = members.partition(|id| down.contains(id));
    let id = silent.into_iter().min()?;
    let is_upgraded = running.into_iter().all(|id| node.peers().level(id) >= LEVEL);
    (is_upgraded && node.check_leads(0).is_ok() && !has_current_level(node)).then(|| v1::Reason {
        code: "upgrade_unfinished".to_owned(),
        node: Some(id),
        message: format!(
            "the cluster stays at feature level {PREVIOUS_LEVEL}, because node {id} does not respond"
        ),
        hint: format!("start it with version {VERSION}, or run: prkdb member remove {id}"),
        ..Default::default()
    })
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
            .insert(CLUSTER_ROW, BTreeMap::from([("level".to_owned(), level.to_string())]));
        catalog
    }

    fn admits(catalog: &Catalog, level: u32) -> bool {
        check_member(catalog, &v1::Introduction { level, ..v1::Introduction::default() }).is_ok()
    }

    #[test]
    fn a_node_is_compared_with_the_cluster_and_not_with_this_release() {
        let admitted = |catalog| [9, 10, 11, 12].map(|level| admits(&catalog, level));
        assert_eq!(admitted(Catalog::default()), [false, true, true, true]);
        assert_eq!(admitted(storing(10)), [false, true, true, true]);
        assert_eq!(admitted(storing(11)), [false, false, true, true]);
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
