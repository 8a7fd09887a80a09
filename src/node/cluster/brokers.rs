//! Where the nodes serve Kafka clients. The probe in `addresses` finds out which of them are up.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{OnceLock, atomic::AtomicU64},
};

use prkdb_proto::v1;

use super::Cluster;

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

    /// Notes the Kafka addresses of a node that has answered at an advertised address. Returns its id, unless it
    /// belongs to another cluster.
    pub(super) fn note_broker(self, from: &v1::Introduction) -> Option<u64> {
        (*from.cluster_id == self.node.cluster_id()).then(|| {
            let addresses =
                std::iter::once(&from.kafka_address).chain(&from.further_kafka_addresses);
            self.node.peers().note_broker(from.node_id, addresses.cloned().collect());
            from.node_id
        })
    }
}
