//! The nodes of the cluster.

use std::sync::Arc;

use prkdb_proto::v1;

use super::{Client, latest::pinned};
use crate::{attempts::Effect, error::ClientError, link::Link, wire};

impl Client {
    /// Lists the nodes of the cluster, by id.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_members(&self) -> Result<Vec<wire::ClusterMember>, ClientError> {
        Ok(self.latest().list_members().await?.members.iter().map(pinned).collect())
    }

    /// Adds a node that waits for a cluster.
    ///
    /// # Errors
    /// `Unavailable` if it does not answer, `Conflict` if it does not wait for a cluster.
    pub async fn add_member(
        &self,
        message: wire::AddMemberRequest,
    ) -> Result<wire::AddMemberReply, ClientError> {
        Ok(pinned(&self.latest().add_member(message).await?))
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
        Ok(pinned(&self.latest().remove_member(node, dry_run).await?.voters.unwrap_or_default()))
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
    /// `MemberRefused` if a node does not answer, or runs an older release. See [`ClientError`].
    pub async fn rebalance(&self, is_dry_run: bool) -> Result<Vec<wire::LeaderMove>, ClientError> {
        let asks = v1::RebalanceRequest { dry_run: is_dry_run, replicas: 0, shards: 0 };
        Ok(self.latest().rebalance(asks).await?.moves.iter().map(pinned).collect())
    }

    /// Lists the shards, as their leader knows them.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_shards(&self) -> Result<Vec<wire::ClusterShard>, ClientError> {
        Ok(self.latest().list_shards().await?.shards.iter().map(pinned).collect())
    }

    /// Moves all leaderships away from the node that this client is connected to, until it restarts. `undo` ends that.
    ///
    /// # Errors
    /// `Conflict` if no other node takes over.
    pub async fn drain(&self, undo: bool) -> Result<(), ClientError> {
        self.latest().drain(crate::latest::wire::DrainRequest { undo, node: 0 }).await
    }
}
