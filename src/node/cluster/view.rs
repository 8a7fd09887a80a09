//! What this node knows about the cluster, for a client that compares the views of all nodes.

use futures_util::future::join_all;
use prkdb_proto::v1::{self, node_view::Reached};

use super::Cluster;
use crate::{health::Standing, peers::lacks_replica};

/// Returns whether a node has the data of a member, and has not started again on an empty disk.
fn has_data(node: &v1::Introduction) -> bool {
    let has_log = |it: &v1::ReplicaReport| it.shard == 0 && super::survey::has_log(it);
    !node.cluster_id.is_empty() && !lacks_replica(node, has_log)
}

impl Cluster<'_> {
    /// Returns this node's view. It first contacts the members in `probed`, because its last probe may be outdated.
    pub async fn view(self, probed: &[u64]) -> v1::NodeView {
        let members = self.node.other_replicas().into_iter().map(|replica| replica.member);
        let probes = members.filter(|it| probed.contains(&it.node_id)).map(|member| async move {
            let node = member.node_id;
            let Some(report) = self.ask_member(&member).await else {
                // Behind a firewall, a member still contacts this node.
                return self
                    .losing_large()
                    .contains(&node)
                    .then_some(Reached { node, leads: false });
            };
            let leads = report.replicas.iter().any(|it| it.led_term > 0 || it.log_bytes > 0);
            has_data(&report).then_some(Reached { node, leads })
        });
        let reached = join_all(probes).await.into_iter().flatten().collect();
        let (led, fence) =
            (self.node.shards().local().filter(|it| it.leads_group()), self.node.fencing().get());
        v1::NodeView {
            led_shards: led.map(|handle| handle.number).collect(),
            unreached: self.down().into_iter().collect(),
            reached,
            has_data: has_data(&self.introduction()),
            fence: fence.number,
            survivors: fence.survivors.iter().map(|it| it.node).collect(),
            aside_because: match self.node.health.standing() {
                Standing::Aside(ailment) => ailment.to_string(),
                _ => String::new(),
            },
        }
    }
}
