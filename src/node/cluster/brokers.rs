//! Where the nodes serve Kafka clients. Each node asks the others, and so also learns which of them are up.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{OnceLock, atomic::AtomicU64},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::Cluster;

/// How often the other nodes are asked.
const ASK_INTERVAL: Duration = Duration::from_millis(500);

/// The Kafka listeners of this node.
#[derive(Debug, Default)]
pub(crate) struct Brokers {
    /// The advertised address of each.
    own: OnceLock<Vec<String>>,
    connections: AtomicU64,
}

impl<'a> Cluster<'a> {
    /// Notes where the Kafka listeners are bound.
    pub fn advertise_kafka(self, bound: &[SocketAddr]) {
        let advertised = |(number, bound): (usize, &SocketAddr)| {
            self.node.config().kafka_advertised(number, *bound)
        };
        self.brokers.own.get_or_init(|| bound.iter().enumerate().map(advertised).collect());
    }

    /// Returns the advertised address of each Kafka listener of this node.
    pub(super) fn kafka_addresses(self) -> &'a [String] {
        self.brokers.own.get().map_or(&[], Vec::as_slice)
    }

    /// Returns the advertised address of this node's first Kafka listener; empty without one.
    pub fn kafka_address(self) -> &'a str {
        self.kafka_addresses().first().map_or("", String::as_str)
    }

    /// Returns the count of open Kafka connections.
    pub fn kafka_connections(self) -> &'a AtomicU64 {
        &self.brokers.connections
    }

    /// Returns the address of one Kafka listener of each node that is up and has it, by node id.
    pub fn brokers(self, listener: usize) -> BTreeMap<u64, String> {
        let mut all = self.node.peers().brokers(listener);
        all.extend(
            self.kafka_addresses().get(listener).map(|own| (self.node.node_id(), own.clone())),
        );
        all.retain(|_, address| !address.is_empty());
        all
    }

    /// Returns the rack of a node, if it has named one.
    pub fn rack_of(self, node_id: u64) -> Option<String> {
        let rack = if node_id == self.node.node_id() {
            self.node.config().rack.clone()
        } else {
            self.introduction_of(node_id)?.rack.clone()
        };
        Some(rack).filter(|rack| !rack.is_empty())
    }

    /// Keeps [`Cluster::brokers`] up to date. Never returns.
    pub async fn track_brokers(self) {
        loop {
            let mut members = self.members();
            members.retain(|member| ![0, self.node.node_id()].contains(&member.node_id));
            let asked = members.iter().map(|member| self.ask_broker(&member.address));
            let answered: BTreeSet<u64> = join_all(asked).await.into_iter().flatten().collect();
            let voters = self.node.voters_of_shard(0);
            let is_there = |node: &&u64| **node == self.node.node_id() || answered.contains(node);
            // A node that is cut off still names the others: its clients may reach them. Only these answers tell in time.
            if voters.iter().filter(is_there).count() > voters.len() / 2 {
                self.node.peers().expire_brokers();
            }
            sleep(ASK_INTERVAL).await;
        }
    }

    /// Notes the Kafka addresses of the node at an address; returns its id if it answers.
    async fn ask_broker(self, address: &str) -> Option<u64> {
        let answer = self.introduce(address).await.ok()?.from;
        let from = answer.filter(|from| *from.cluster_id == self.node.cluster_id())?;
        let addresses = [vec![from.kafka_address], from.further_kafka_addresses].concat();
        self.node.peers().note_broker(from.node_id, addresses);
        Some(from.node_id)
    }
}
