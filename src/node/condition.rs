//! Reasons why a node does not serve, shared by `status`, `/readyz` and the log.

use prkdb_proto::v1;

use super::{
    core::{Node, Phase},
    health::Standing,
    shards::ShardHandle,
};

impl Node {
    /// Returns whether this node sends its clients to other nodes, because of its disk or its links.
    pub fn is_aside(&self) -> bool {
        self.health.standing().is_aside()
    }

    /// Waits until [`Node::is_aside`] has this value.
    pub async fn wait_until_aside_is(&self, is_aside: bool) {
        let mut standing = self.health.standing.subscribe();
        let _sender_lives = standing.wait_for(|it| it.is_aside() == is_aside).await.is_ok();
    }

    /// Returns a reason of this node for `status`.
    pub(crate) fn reason(
        &self,
        severity: v1::Severity,
        code: &str,
        shard: Option<u32>,
        message: String,
        hint: &str,
    ) -> v1::Reason {
        let (code, node, hint) = (code.to_owned(), Some(self.node_id()), hint.to_owned());
        v1::Reason {
            severity: severity.into(),
            code,
            node,
            shard,
            message,
            hint,
            lacks_voters: false,
        }
    }
}

/// Returns why the node is not ready; `None` if it takes reads and writes.
pub fn not_ready(node: &Node) -> Option<String> {
    not_ready_for_reads(node)
        .or_else(|| node.shards().local().find_map(|handle| lacks_room(&handle)))
}

/// As [`not_ready`], but a full disk is no reason.
pub(crate) fn not_ready_for_reads(node: &Node) -> Option<String> {
    match node.phase() {
        Phase::Replaying => {
            let reason = node.awaited();
            Some(if reason.is_empty() { "replaying log".to_owned() } else { reason })
        }
        Phase::Stopping => Some("stopping".to_owned()),
        Phase::Serving if let Err(claimed) = node.cluster().check_unclaimed() => {
            Some(claimed.message.into_owned())
        }
        Phase::Serving if let Standing::Aside(ailment) = node.health.standing() => {
            Some(format!("the node has stepped aside, because {ailment}"))
        }
        Phase::Serving if !*node.has_caught_up.borrow() => Some(node.awaited()),
        // A shard that is on some nodes only must not take all nodes out of a load balancer.
        Phase::Serving => {
            node.shards().numbers_everywhere().find_map(|number| match node.shard(number) {
                Err(failure) => Some(failure.message.into_owned()),
                Ok(_) if node.leader_of_shard(number).is_some() => None,
                Ok(_) => Some(format!("shard {number} has no leader")),
            })
        }
    }
}

/// Returns a message if a shard refuses writes because it cannot create a segment.
pub fn lacks_room(handle: &ShardHandle) -> Option<String> {
    let reason =
        if handle.shard.lacks_files() { "too many open files" } else { "the disk is full" };
    let message = || {
        let place = if handle.leads_group() { "" } else { " on this node" };
        format!("{reason}: shard {} refuses writes{place}", handle.number)
    };
    handle.shard.disk_is_full().then(message)
}
