//! Keeps one member at each address, and finds the members whose address another member has taken.

use std::net::SocketAddr;

use prkdb_proto::v1;

use crate::cluster::Cluster;

/// Returns the member that has an address, unless that is the node `id` itself.
pub(in crate::cluster) fn holder<'a>(
    members: &'a [v1::Member],
    address: &str,
    id: u64,
) -> Option<&'a v1::Member> {
    // A replica that was registered alone has no address yet.
    members.iter().find(|it| !address.is_empty() && it.address == address && it.node_id != id)
}

/// Returns the command that removes a member.
pub(crate) fn removal_command(member: &v1::Member) -> String {
    let subject = if member.is_standby { "replication" } else { "member" };
    format!("prkdb {subject} remove {}", member.node_id)
}

/// Returns how to give the ID of a member to a node with a new disk. Below feature level 9, `member replace` could
/// turn a standby into a voter.
pub(in crate::cluster) fn replacement_hint(members: &[v1::Member], id: u64) -> String {
    if members.iter().any(|member| member.node_id == id && member.is_standby) {
        format!(
            "to replace this standby, run: prkdb replication remove {id}; then start the new node with --standby, \
             without --join or --peers, and add it with prkdb replication add"
        )
    } else {
        format!("prkdb member replace {id}")
    }
}

/// Returns why a node cannot join at the address of a member, and the hint.
pub(in crate::cluster) fn taken_address(member: &v1::Member) -> (String, String) {
    let (id, address) = (member.node_id, &member.address);
    let is_loopback = address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
    // Every container of the image advertises the same loopback address by default.
    let separate = if is_loopback {
        "if the nodes run in separate containers or machines, set --advertise (PRKDB_ADVERTISE) of every node to an \
         address that the other nodes can reach. On one machine: "
    } else {
        ""
    };
    let hint = format!(
        "{separate}to replace the disk of node {id}, start this node with --node-id {id} and an empty data directory; otherwise \
         use another address, or first run: {}",
        removal_command(member)
    );
    (format!("cannot join at {address}: node {id} is a member with that address"), hint)
}

impl Cluster<'_> {
    /// Returns the ID of the node of this cluster that responds at an address, which may be another name of its host.
    pub async fn member_at(self, address: &str) -> Option<u64> {
        let there = self.node_at(address).await?;
        if *there.cluster_id == self.node.cluster_id() {
            return Some(there.node_id);
        }
        // A node with a new disk has only its address.
        Some(
            holder(&self.members(), &there.address, 0)
                .filter(|_| there.cluster_id.is_empty())?
                .node_id,
        )
    }

    /// Returns each member that is down while another member has the same address, with the ID of that other member.
    pub fn displaced(self) -> Vec<(v1::Member, u64)> {
        let members = self.members();
        let down = members.iter().filter(|member| !self.is_up(member.node_id));
        let displaced = down.filter_map(|member| {
            Some((member.clone(), holder(&members, &member.address, member.node_id)?.node_id))
        });
        displaced.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_for_a_taken_address_mentions_advertise_only_for_loopback() {
        for (address, is_mentioned) in [("127.0.0.1:9090", true), ("10.0.0.1:9090", false)] {
            let member = v1::Member { address: address.to_owned(), ..v1::Member::default() };
            assert_eq!(taken_address(&member).1.contains("PRKDB_ADVERTISE"), is_mentioned);
        }
    }
}
