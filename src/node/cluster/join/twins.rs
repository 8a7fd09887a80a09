//! Keeps a node from taking the place of a member that still runs.
//!
//! A copy of a data directory has all the IDs of its original, so only the advertised address, or the random number of the process,
//! tells the two apart.

use prkdb_proto::v1;
use prkdb_storage::bug::bug;

use crate::{
    Node, NodeError,
    cluster::join::{admission::mismatch, bootstrap::refuse},
    outcome::Failure,
};

/// A process that wants to be a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim<'a> {
    pub(in crate::cluster) cluster_id: &'a [u8],
    pub(in crate::cluster) node_id: u64,
    /// Its advertised address.
    pub(in crate::cluster) address: &'a str,
    /// The ID of its data directory.
    pub(in crate::cluster) incarnation: u64,
    /// The number of its process; 0 if it is unknown.
    pub(in crate::cluster) process: u64,
}

impl<'a> Claim<'a> {
    pub(in crate::cluster) fn of(from: &'a v1::Introduction) -> Self {
        let v1::Introduction { cluster_id, node_id, address, incarnation, process, .. } = from;
        Self {
            cluster_id,
            node_id: *node_id,
            address,
            incarnation: *incarnation,
            process: *process,
        }
    }

    /// Returns whether the node that has responded is another process that runs as this member.
    fn is_held_by(self, there: &v1::Introduction) -> bool {
        let is_other_process =
            self.process != 0 && there.process != 0 && there.process != self.process;
        let is_copy = (there.address != self.address || is_other_process) && !bug!(TwinsAccepted);
        (&*there.cluster_id, there.node_id) == (self.cluster_id, self.node_id)
            && there.replica != 0
            && (is_copy || there.incarnation != self.incarnation)
    }

    /// Refuses the claim if another process runs as this member at the address that the cluster knows.
    ///
    /// # Errors
    /// [`prkdb_types::ErrorCode::IdentityMismatch`].
    pub(in crate::cluster) async fn check(self, node: &Node, known: &str) -> Result<(), Failure> {
        let Some(there) = node.cluster().node_at(known).await.filter(|it| self.is_held_by(it))
        else {
            return Ok(());
        };
        let id = self.node_id;
        Err(if there.incarnation == self.incarnation {
            mismatch(format!(
                "node {id} runs at {known}, and the data directory of this node is a copy of its directory"
            ))
            .with_hint(format!(
                "to add a node, start it with an empty data directory and another node ID; to move node {id}, stop it first"
            ))
        } else {
            mismatch(format!(
                "the cluster knows node {id} with another data directory, which runs at {known}"
            ))
            .with_hint(format!(
                "choose another --node-id, or stop that node and run: prkdb member replace {id}"
            ))
        })
    }

    /// As [`Claim::check`], with the error that ends a start.
    pub(in crate::cluster) async fn check_at_start(
        self,
        node: &Node,
        known: &str,
    ) -> Result<(), NodeError> {
        let checked = self.check(node, known).await;
        checked.map_err(|it| refuse(it.code, it.message.into_owned(), it.hint.into_owned()))
    }
}

/// Refuses to start while another process runs as this node, at the address that this node's own log has for it. That needs no
/// leader, so a copy is refused before it can vote.
///
/// # Errors
/// [`NodeError::Cluster`].
pub(crate) async fn check_logged_address(node: &Node, logged: &str) -> Result<(), NodeError> {
    // No other process can listen at this node's own address.
    if logged.is_empty() || logged.parse() == Ok(node.config().listen) {
        return Ok(());
    }
    Claim::of(&node.cluster().introduction()).check_at_start(node, logged).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_held_only_by_another_process_of_the_same_member() {
        let own = v1::Introduction {
            cluster_id: vec![1; 16].into(),
            node_id: 2,
            address: "b:1".to_owned(),
            incarnation: 7,
            replica: 7,
            process: 5,
            ..Default::default()
        };
        let is_held = |change: fn(&mut v1::Introduction)| {
            let mut there = v1::Introduction { address: "a:1".to_owned(), ..own.clone() };
            change(&mut there);
            Claim::of(&own).is_held_by(&there)
        };
        assert!(is_held(|_| {}), "the original of a copy");
        assert!(is_held(|it| (it.address, it.incarnation) = ("b:1".to_owned(), 8)));
        assert!(!is_held(|it| it.address = "b:1".to_owned()), "this node, by its former name");
        assert!(
            is_held(|it| (it.address, it.process) = ("b:1".to_owned(), 6)),
            "with the same options"
        );
        assert!(
            !is_held(|it| (it.address, it.process) = ("b:1".to_owned(), 0)),
            "an older release"
        );
        assert!(!is_held(|it| it.replica = 0));
        assert!(!is_held(|it| it.node_id = 3));
        assert!(!is_held(|it| it.cluster_id = vec![2; 16].into()));
    }
}
