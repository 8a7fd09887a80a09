//! The identity that a node presents to its peers.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use bytes::Bytes;
use prkdb_proto::v1::{self, peer_client::PeerClient};
use prkdb_storage::dir::Identity;
use tonic::{Response, Status};

use super::Cluster;
use crate::{
    catalog::levels::supported_level,
    fence::Channel,
    raft::{Member, Purpose},
    timeouts::PeerTimeout,
};

/// The version of the messages between nodes.
pub(super) const PROTOCOL: u32 = 1;
/// Time limit of a peer's introduction.
const INTRODUCTION_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(1);

/// Why a peer has not answered a call.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unanswered {
    #[error("no answer")]
    Silent,
    #[error("{0}")]
    Failed(String),
}

/// Returns the number of data shards that every node of a member's cluster has.
pub(super) fn data_shards_everywhere(member: &v1::Introduction) -> u32 {
    if member.is_placed { 0 } else { member.data_shards }
}

/// Returns a node that has introduced itself, as a membership names it.
pub(super) fn member_of(said: &v1::Introduction) -> Member {
    Member { address: said.address.clone(), node_id: said.node_id, is_standby: false }
}

impl Cluster<'_> {
    /// Returns this node's introduction.
    pub(crate) fn introduction(self) -> v1::Introduction {
        let identity = self.node.identity();
        let replica = self.own_replica();
        let members = self.node.shards().get(0).map(|metadata| metadata.group.replicas());
        let is_member = members.iter().flatten().any(|member| member.id == replica);
        let mut peers: Vec<u64> = self.node.config().other_peers().map(|(id, _)| *id).collect();
        if !peers.is_empty() {
            peers.push(self.node.node_id());
            peers.sort_unstable();
        }
        let (disk_free_bytes, disk_total_bytes) = self.node.disk_space().unwrap_or_default();
        v1::Introduction {
            protocol: PROTOCOL,
            node_id: self.node.node_id(),
            address: self.node.advertised().to_owned(),
            cluster_id: identity
                .map_or_default(|identity| Bytes::copy_from_slice(&identity.cluster_id.0)),
            incarnation: identity.map_or(0, |identity| identity.incarnation),
            peers,
            replica: if is_member { replica } else { 0 },
            data_shards: if is_member { self.node.shards().data_shards() } else { 0 },
            wall_ms: self.node.log_wall_ms(),
            awaits_adoption: self.adoption.is_awaited(),
            level: supported_level(),
            kafka_address: self.kafka_address().to_owned(),
            further_kafka_addresses: self.kafka_addresses().iter().skip(1).cloned().collect(),
            links: Some(v1::Links {
                down: self.down().into_iter().collect(),
                losing_large: self.losing_large(),
            }),
            ready_ms: self.ready_ms(),
            replicas: self.own_reports(),
            rack: self.node.config().rack.clone(),
            disk_free_bytes,
            disk_total_bytes,
            is_placed: self.node.shards().is_placed(),
            is_opening: self.is_opening(),
            is_drained: self.node.shards().local().any(|handle| handle.is_drained()),
            led: self.led_shards(),
            is_apart: self.is_apart(),
            process: self.process_number(),
            archive: Some(crate::archive::options(self.node)),
            stalled: self.stalled_voters(),
            health: Some(self.node.health.report()),
            write_options: Some(super::switch::write_options(self.node.config())),
            has_bootstrapped: self.has_bootstrapped(),
            has_client_writes: self.has_client_writes(),
            doubts_time: self.node.doubts_time.load(Relaxed),
        }
    }

    /// Returns the id of this node's replica of the metadata shard; 0 while it has no data directory.
    pub(super) fn own_replica(self) -> u64 {
        let running = self.node.shards().get(0).map(|metadata| metadata.group.replica());
        running.or_else(|| self.node.identity().map(Identity::replica)).unwrap_or(0)
    }

    /// Returns this node as a membership names it.
    pub(crate) fn own_member(self) -> Member {
        let (address, node_id) = (self.node.advertised().to_owned(), self.node.node_id());
        Member { address, node_id, is_standby: false }
    }

    /// Returns the members of the cluster as this node knows them.
    pub fn members(self) -> Vec<v1::Member> {
        let replicas = self.node.member_replicas().into_iter().map(|replica| v1::Member {
            replica: replica.id,
            address: replica.member.address,
            node_id: replica.member.node_id,
            is_standby: replica.member.is_standby,
            is_voter: replica.is_voter,
        });
        replicas.collect()
    }

    /// Returns the introduction of the node at an address, if one answers there.
    pub(super) async fn node_at(self, address: &str) -> Option<v1::Introduction> {
        self.introduce(address).await.ok()?.from
    }

    /// Returns the introduction of a member, if that member responds at its last address.
    pub(super) async fn ask_member(self, member: &Member) -> Option<v1::Introduction> {
        self.introduce_to_member(member).await.ok()
    }

    /// As [`Cluster::ask_member`], with the reason of a failure. The response of any other node is a failure.
    pub(super) async fn introduce_to_member(
        self,
        member: &Member,
    ) -> Result<v1::Introduction, Unanswered> {
        let reply = self.introduce(&self.node.connections().address(member)).await?;
        let from = reply.from.unwrap_or_default();
        let other = if from.cluster_id.is_empty() {
            "a node with an empty data directory".to_owned()
        } else if *from.cluster_id != self.node.cluster_id() {
            "a node of another cluster".to_owned()
        } else if from.node_id != member.node_id {
            format!("node {}", from.node_id)
        } else {
            return Ok(from);
        };
        Err(Unanswered::Failed(format!("{other} responds at its address")))
    }

    /// Calls the node at an address, and waits at most `time_max` for its reply.
    pub(super) async fn call<T>(
        self,
        address: &str,
        time_max: Duration,
        call: impl AsyncFnOnce(PeerClient<Channel>) -> Result<Response<T>, Status>,
    ) -> Result<T, Unanswered> {
        let peer = self.node.connections().at(address, Purpose::Control);
        let peer = peer.map_err(|error| Unanswered::Failed(error.to_string()))?;
        match tokio::time::timeout(time_max, call(peer)).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(Unanswered::Failed(status.message().to_owned())),
            Err(_) => Err(Unanswered::Silent),
        }
    }

    /// Exchanges introductions with the node at an address.
    pub(super) async fn introduce(self, address: &str) -> Result<v1::IntroduceReply, Unanswered> {
        self.exchange(address, v1::IntroduceRequest::default()).await
    }

    /// As [`Cluster::introduce`], at the last address of a member. The node there learns that this cluster expects it.
    pub(super) async fn probe(self, member: &Member) -> Result<v1::IntroduceReply, Unanswered> {
        let request = v1::IntroduceRequest {
            member_address: member.address.clone(),
            is_from_leader: self.node.check_leads(0).is_ok(),
            ..Default::default()
        };
        self.exchange(&self.node.connections().address(member), request).await
    }

    async fn exchange(
        self,
        address: &str,
        mut request: v1::IntroduceRequest,
    ) -> Result<v1::IntroduceReply, Unanswered> {
        request.from = Some(self.introduction());
        let reply = self
            .call(address, self.node.timeouts().of(INTRODUCTION_TIME_MAX), async |mut peer| {
                peer.introduce(request).await
            })
            .await?;
        if let Some((peer, fence)) = reply.from.as_ref().zip(reply.fence.as_ref()) {
            self.node.fencing().offer(peer.cluster_id.clone(), fence.clone());
        }
        if let Some(peer) =
            reply.from.as_ref().filter(|peer| *peer.cluster_id == self.node.cluster_id())
        {
            self.node.peers().note_answer(peer.clone(), &self.down());
            self.note_own_reachability(peer);
        }
        Ok(reply)
    }
}
