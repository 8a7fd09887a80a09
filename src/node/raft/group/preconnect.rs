//! Keeps the connections open that a voter needs once it is elected.
//!
//! An election uses existing connections. While new ones fail, for example because a link loses the large packets of a TLS
//! handshake, the winner could otherwise replicate nothing, and its heartbeats would prevent another election.

use std::time::Duration;

use futures_util::{future::join_all, stream};
use openraft_rt::WatchReceiver as _;
use tokio::time::{sleep, timeout};

use super::Group;
use crate::raft::{connections::Purpose, network::Link};

/// The pause between two rounds, and the time limit of each.
const INTERVAL: Duration = Duration::from_secs(3);

impl Group {
    /// Connects to the other voters again and again. Never returns.
    pub(super) async fn keep_connected(&self) {
        loop {
            let links = self.links_of_a_leader();
            let clients = links.iter().filter_map(|link| link.client().ok());
            // A channel connects only for a call. The other node rejects one without a message, and changes nothing.
            let calls = clients.map(async |mut client| drop(client.append(stream::empty()).await));
            let _unreachable = timeout(INTERVAL, join_all(calls)).await;
            sleep(INTERVAL).await;
        }
    }

    /// Returns the links for entries and for the confirmation of reads, if this replica can be elected.
    fn links_of_a_leader(&self) -> Vec<Link> {
        let membership = self.metrics.borrow_watched().membership_config.clone();
        let (membership, own) = (membership.membership(), self.options.own.id);
        if !membership.voter_ids().any(|id| id == own) {
            return Vec::new();
        }
        (membership.voter_ids().filter(|id| *id != own))
            .filter_map(|id| Some((id, membership.get_node(&id)?)))
            .flat_map(|(id, member)| {
                [Purpose::Log, Purpose::Reads].map(|it| self.links.to(id, member, it))
            })
            .collect()
    }
}
