//! The nodes of the cluster.

use std::sync::Arc;

use super::Client;
use crate::{attempts::Effect, error::ClientError, link::Link, wire};

impl Client {
    /// Lists the nodes of the cluster, by id.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_members(&self) -> Result<Vec<wire::ClusterMember>, ClientError> {
        Ok(self.describe_members().await?.members)
    }

    /// Adds a node that waits for a cluster.
    ///
    /// # Errors
    /// `Unavailable` if it does not answer, `Conflict` if it does not wait for a cluster.
    pub async fn add_member(
        &self,
        message: wire::AddMemberRequest,
    ) -> Result<wire::AddMemberReply, ClientError> {
        let attempts = self.attempts("add member", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().add_member(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Gives a vote to a node that only follows. With `dry_run`, only checks. Returns the voters before and after.
    ///
    /// # Errors
    /// `NotFound` if it is not a member, `Conflict` if it lags behind, or the cluster has the largest number of voters.
    pub async fn promote_member(
        &self,
        node: u64,
        dry_run: bool,
    ) -> Result<wire::Voters, ClientError> {
        let attempts = self.attempts("promote member", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().promote_member(request).await };
        let message = wire::PromoteMemberRequest { node, dry_run };
        let reply: wire::PromoteMemberReply = self.shared.call(attempts, message, call).await?;
        Ok(reply.voters.unwrap_or_default())
    }

    /// Removes a node from the cluster. With `dry_run`, only checks. Returns the voters before and after.
    ///
    /// # Errors
    /// `NotFound` if it is not a member, `Conflict` if too few nodes would remain.
    pub async fn remove_member(
        &self,
        node: u64,
        dry_run: bool,
    ) -> Result<wire::Voters, ClientError> {
        Ok(self.remove_member_with(node, dry_run).await?.voters.unwrap_or_default())
    }

    /// Removes a node that is down, so that it can join again with an empty directory. With `dry_run`, only checks.
    /// Returns the voters before and after.
    ///
    /// # Errors
    /// `NotFound` if it is not a member, `Conflict` if it runs, or too few nodes would remain.
    pub async fn replace_member(
        &self,
        node: u64,
        dry_run: bool,
    ) -> Result<wire::Voters, ClientError> {
        let attempts = self.attempts("replace member", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.members().replace_member(request).await };
        let message = wire::ReplaceMemberRequest { node, dry_run };
        let reply: wire::ReplaceMemberReply = self.shared.call(attempts, message, call).await?;
        Ok(reply.voters.unwrap_or_default())
    }

    /// Adds a standby: a node that follows every shard without a vote. Returns its id, and whether it is new.
    ///
    /// # Errors
    /// As [`Client::add_member`].
    pub async fn start_replication(
        &self,
        target: &str,
        dry_run: bool,
    ) -> Result<wire::StartReplicationReply, ClientError> {
        let attempts = self.attempts("start replication", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.admin().start_replication(request).await };
        let message = wire::StartReplicationRequest { target: target.to_owned(), dry_run };
        self.shared.call(attempts, message, call).await
    }

    /// Removes a standby, by its id or address. Returns its id.
    ///
    /// # Errors
    /// `NotFound` if there is no such standby.
    pub async fn stop_replication(&self, target: &str) -> Result<u64, ClientError> {
        let attempts = self.attempts("stop replication", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.admin().stop_replication(request).await };
        let message = wire::StopReplicationRequest { target: target.to_owned() };
        let reply: wire::StopReplicationReply = self.shared.call(attempts, message, call).await?;
        Ok(reply.node)
    }

    /// Transfers the leadership to this node, or to the most current one. Returns the new leader.
    ///
    /// # Errors
    /// `NotFound` if it is not a member, `Conflict` if it does not take over.
    pub async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, ClientError> {
        let attempts = self.attempts("transfer leader", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().transfer_leader(request).await };
        let message = wire::TransferLeaderRequest { to: to.unwrap_or_default() };
        Ok(self.shared.call(attempts, message, call).await?.leader)
    }

    /// Spreads the leaderships of the shards evenly over the nodes, from now on. Returns the shards that get another
    /// leader. With `is_dry_run`, it changes nothing.
    ///
    /// # Errors
    /// `MemberRefused` if a node does not answer. See [`ClientError`].
    pub async fn rebalance(&self, is_dry_run: bool) -> Result<Vec<wire::LeaderMove>, ClientError> {
        let asks = wire::RebalanceRequest { dry_run: is_dry_run, replicas: 0, shards: 0 };
        Ok(self.rebalance_with(asks).await?.moves)
    }

    /// Lists the shards, as their leader knows them.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_shards(&self) -> Result<Vec<wire::ClusterShard>, ClientError> {
        Ok(self.describe_shards().await?.shards)
    }

    /// Moves all leaderships away from the node that this client is connected to, until it restarts. `undo` ends that.
    ///
    /// # Errors
    /// `Conflict` if no other node takes over.
    pub async fn drain(&self, undo: bool) -> Result<(), ClientError> {
        self.drain_with(wire::DrainRequest { undo, node: 0 }).await
    }

    /// As [`Client::list_members`], with the whole reply.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn describe_members(&self) -> Result<wire::ListMembersReply, ClientError> {
        let attempts = self.attempts("list members", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.members().list_members(request).await };
        self.shared.call(attempts, wire::ListMembersRequest {}, call).await
    }

    /// Promotes a standby, and marks other nodes as standbys. They vote until [`Client::have_no_vote`] is true.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn switch_roles(
        &self,
        asks: wire::SwitchRolesRequest,
    ) -> Result<wire::SwitchRolesReply, ClientError> {
        let attempts = self.attempts("switch roles", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().switch_roles(request).await };
        self.shared.call(attempts, asks, call).await
    }

    /// As [`Client::drain`]. The server forwards the request if it specifies another node.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn drain_with(&self, asks: wire::DrainRequest) -> Result<(), ClientError> {
        let attempts = self.attempts("drain", Effect::Repeatable);
        let call = |link: Arc<Link>, request| async move { link.members().drain(request).await };
        self.shared.call(attempts, asks, call).await.map(|_: wire::DrainReply| ())
    }

    /// Returns whether no shard counts on the votes of some nodes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn have_no_vote(&self, nodes: &[u64]) -> Result<bool, ClientError> {
        let shards = self.list_voters().await?;
        let mut voters = shards.iter().flat_map(|shard| &shard.voters);
        Ok(shards.iter().all(|it| !it.is_changing) && voters.all(|it| !nodes.contains(&it.node)))
    }

    /// As [`Client::remove_member`], with the whole reply.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn remove_member_with(
        &self,
        node: u64,
        dry_run: bool,
    ) -> Result<wire::RemoveMemberReply, ClientError> {
        let attempts = self.attempts("remove member", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.members().remove_member(request).await };
        self.shared.call(attempts, wire::RemoveMemberRequest { node, dry_run }, call).await
    }

    /// As [`Client::rebalance`], also for replicas and partitions.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn rebalance_with(
        &self,
        asks: wire::RebalanceRequest,
    ) -> Result<wire::RebalanceReply, ClientError> {
        let attempts = self.attempts("rebalance", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().rebalance(request).await };
        self.shared.call(attempts, asks, call).await
    }

    /// Moves a replica of a shard to another node; returns whether the move is new.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn move_shard(&self, asks: wire::MoveShardRequest) -> Result<bool, ClientError> {
        let attempts = self.attempts("move shard", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.members().move_shard(request).await };
        Ok(self.shared.call(attempts, asks, call).await?.is_changed)
    }

    /// As [`Client::list_shards`], with the whole reply.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn describe_shards(&self) -> Result<wire::ListShardsReply, ClientError> {
        let attempts = self.attempts("list shards", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.members().list_shards(request).await };
        self.shared.call(attempts, wire::ListShardsRequest {}, call).await
    }

    /// Lists the voters of each shard, and why each is unavailable.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_voters(&self) -> Result<Vec<wire::ShardVoters>, ClientError> {
        let attempts = self.attempts("list voters", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.members().list_voters(request).await };
        Ok(self.shared.call(attempts, wire::ListVotersRequest {}, call).await?.shards)
    }

    /// Lets the shards without a majority go on, and removes the lost nodes.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn recover(
        &self,
        asks: wire::RecoverRequest,
    ) -> Result<wire::RecoverReply, ClientError> {
        // A numbered attempt would need a leader.
        let attempts = self.attempts("recover", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.members().recover(request).await };
        self.shared.call(attempts, asks, call).await
    }
}
