//! The problems of a node that half works: a stalled disk, and links that are broken in part.

use prkdb_proto::v1::{
    self,
    Severity::{Critical, Degraded},
};

use crate::{Node, cluster::voters::awaited_disks, health::STALL_LIMIT};

/// Reports a stalled disk. It is critical only while a shard waits for it.
pub(super) fn stalled_disk(node: &Node) -> Option<v1::Reason> {
    let (cluster, id) = (node.cluster(), node.node_id());
    if !cluster.has_stalled_disk(id) {
        return None;
    }
    let waiting = node.shards().local().find(|it| awaited_disks(node, it.number).contains(&id));
    let limit = node.timeouts().of(STALL_LIMIT).as_secs();
    let finding =
        format!("node {id} has a stalled disk: a sync has taken more than {limit} seconds");
    let (severity, message) = match waiting {
        Some(handle) => {
            (Critical, format!("{finding}, and shard {} needs this node", handle.number))
        }
        None => (Degraded, finding),
    };
    let hint = format!(
        "check the disk of node {id}; this reason ends when the disk has worked for 30 seconds"
    );
    Some(node.reason(severity, "disk_stalled", None, message, &hint))
}

/// Reports the links to running members that do not carry large messages, or that only this node can open.
pub(super) fn bad_links(node: &Node) -> Vec<v1::Reason> {
    let (cluster, own) = (node.cluster(), node.node_id());
    let losing_large = cluster.losing_large();
    let reasons = node.other_nodes().into_iter().filter_map(|other| {
        let id = other.node_id;
        let message = if losing_large.contains(&id) {
            format!("node {own} cannot send entries to node {id}, although that node runs")
        } else if cluster.is_unreached_by(id) {
            format!("node {own} reaches node {id}, but node {id} cannot reach node {own}")
        } else {
            return None;
        };
        let hint = format!("check the firewalls and the MTU between nodes {own} and {id}");
        Some(node.reason(Degraded, "link_down", None, message, &hint))
    });
    reasons.collect()
}
