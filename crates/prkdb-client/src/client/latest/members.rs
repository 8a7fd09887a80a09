//! The calls of [`Latest`] that concern nodes and shards.

use std::sync::Arc;

use prkdb_types::ErrorCode;

use super::{Latest, wire};
#[cfg(doc)]
use crate::Client;
use crate::{attempts::Effect, error::ClientError, link::Link};

impl Latest<'_> {
    /// As [`Client::list_members`].
    pub async fn list_members(self) -> Result<wire::ListMembersReply, ClientError> {
        let attempts = self.0.attempts("list members", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.members().list_members(request).await };
        self.0.shared.call(attempts, wire::ListMembersRequest {}, call).await
    }

    /// As [`Client::add_member`].
    pub async fn add_member(
        self,
        asks: wire::AddMemberRequest,
    ) -> Result<wire::AddMemberReply, ClientError> {
        let attempts = self.0.attempts("add member", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().add_member(request).await };
        self.0.shared.call(attempts, asks, call).await
    }

    /// Promotes a standby, and marks other nodes as standbys. They vote until [`Latest::have_no_vote`] is true.
    pub async fn switch_roles(
        self,
        asks: wire::SwitchRolesRequest,
    ) -> Result<wire::SwitchRolesReply, ClientError> {
        let attempts = self.0.attempts("switch roles", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().switch_roles(request).await };
        self.0.shared.call(attempts, asks, call).await
    }

    /// As [`Client::drain`](crate::Client::drain). The server forwards the request if it specifies another node.
    pub async fn drain(self, asks: wire::DrainRequest) -> Result<(), ClientError> {
        let attempts = self.0.attempts("drain", Effect::Repeatable);
        let call = |link: Arc<Link>, request| async move { link.members().drain(request).await };
        self.0.shared.call(attempts, asks, call).await.map(|_: wire::DrainReply| ())
    }

    /// Returns whether no shard counts on the votes of some nodes.
    pub async fn have_no_vote(self, nodes: &[u64]) -> Result<bool, ClientError> {
        let shards = self.list_voters().await?;
        let mut voters = shards.iter().flat_map(|shard| &shard.voters);
        Ok(shards.iter().all(|it| !it.is_changing) && voters.all(|it| !nodes.contains(&it.node)))
    }

    /// As [`Client::remove_member`].
    pub async fn remove_member(
        self,
        node: u64,
        dry_run: bool,
    ) -> Result<wire::RemoveMemberReply, ClientError> {
        let attempts = self.0.attempts("remove member", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.members().remove_member(request).await };
        self.0.shared.call(attempts, wire::RemoveMemberRequest { node, dry_run }, call).await
    }

    /// As [`Client::rebalance`], also for replicas and partitions.
    pub async fn rebalance(
        self,
        asks: wire::RebalanceRequest,
    ) -> Result<wire::RebalanceReply, ClientError> {
        let attempts = self.0.attempts("rebalance", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().rebalance(request).await };
        let reply: wire::RebalanceReply = self.0.shared.call(attempts, asks, call).await?;
        if (asks.replicas > 0 || asks.shards > 0) && reply.replicas == 0 {
            let message = "the node is too old to place replicas".to_owned();
            return Err(ClientError::Request { code: ErrorCode::Unsupported, message });
        }
        Ok(reply)
    }

    /// Moves a replica of a shard to another node; returns whether the move is new.
    pub async fn move_shard(self, asks: wire::MoveShardRequest) -> Result<bool, ClientError> {
        let attempts = self.0.attempts("move shard", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().move_shard(request).await };
        Ok(self.0.shared.call(attempts, asks, call).await?.is_changed)
    }

    /// As [`Client::list_shards`].
    pub async fn list_shards(self) -> Result<wire::ListShardsReply, ClientError> {
        let attempts = self.0.attempts("list shards", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.members().list_shards(request).await };
        self.0.shared.call(attempts, wire::ListShardsRequest {}, call).await
    }

    /// Lists the voters of each shard, and why each is unavailable.
    pub async fn list_voters(self) -> Result<Vec<wire::ShardVoters>, ClientError> {
        let attempts = self.0.attempts("list voters", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.members().list_voters(request).await };
        Ok(self.0.shared.call(attempts, wire::ListVotersRequest {}, call).await?.shards)
    }

    /// Lets the shards without a majority go on, and removes the lost nodes.
    pub async fn recover(
        self,
        asks: wire::RecoverRequest,
    ) -> Result<wire::RecoverReply, ClientError> {
        // A numbered attempt would need a leader.
        let attempts = self.0.attempts("recover", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.members().recover(request).await };
        self.0.shared.call(attempts, asks, call).await
    }
}
