//! Calls whose replies have more fields than their types in [`crate::wire`].
//!
//! For the command line and the HTTP API. These types grow with the protocol, so they are not part of the stable API.

mod members;
mod mirrors;

use std::{collections::BTreeMap, sync::Arc};

use prkdb_types::{CollectionChanges, ErrorCode, SettingsError, headers::Ttl};
use prost::Message;

use super::{Client, Listing, incomplete, partitions::check_layout};
use crate::{Health, StartAt, WatchStream, attempts::Effect, error::ClientError, link::Link};

pub use prkdb_proto::v1 as wire;

/// A view of a client that returns every field of a reply.
#[derive(Clone, Copy, Debug)]
pub struct Latest<'a>(&'a Client);

impl Client {
    /// Returns a view whose replies have every field of the current protocol.
    #[doc(hidden)]
    pub fn latest(&self) -> Latest<'_> {
        Latest(self)
    }
}

/// As [`WatchStream::next_or_progress`].
pub async fn next_event(stream: &mut WatchStream) -> Result<Option<wire::WatchEvent>, ClientError> {
    stream.next_latest().await
}

/// Converts a message to its pinned type by skipping the newer fields, as an older client does.
pub(crate) fn pinned<T: Message + Default>(message: &impl Message) -> T {
    T::decode(message.encode_to_vec().as_slice()).expect("a pinned type has a subset of the fields")
}

/// Fails if the node has ignored the times of compaction, as older nodes do.
fn check_compaction(
    asked: Option<wire::Compaction>,
    now: Option<&wire::Collection>,
) -> Result<(), ClientError> {
    if asked.is_some() && now.is_none_or(|collection| collection.compaction.is_none()) {
        let message =
            "the node is too old to set the compaction lag or the tombstone retention".to_owned();
        return Err(ClientError::Request { code: ErrorCode::Unsupported, message });
    }
    Ok(())
}

impl Latest<'_> {
    /// As [`Client::backup`], with every option.
    pub async fn backup(
        self,
        request: wire::BackupRequest,
    ) -> Result<crate::BackupStream, ClientError> {
        crate::BackupStream::open(self.0.shared(), self.0.attempts("backup", Effect::None), request)
            .await
    }

    /// As [`Client::list_collections`].
    pub async fn list_collections(
        self,
        listing: Listing,
    ) -> Result<Vec<wire::CollectionState>, ClientError> {
        let attempts = self.0.attempts("list collections", Effect::None);
        let message = wire::ListCollectionsRequest { internal: listing == Listing::All };
        let call = |link: Arc<Link>, request| async move { link.collections().list(request).await };
        Ok(self.0.shared.call(attempts, message, call).await?.collections)
    }

    /// As [`Client::create_collection`].
    pub async fn create_collection(
        self,
        name: &str,
        settings: wire::CollectionSettings,
    ) -> Result<wire::CreateCollectionReply, ClientError> {
        let (name, settings) = (name.to_owned(), Some(settings));
        self.create(wire::CreateCollectionRequest { name, settings, ..Default::default() }).await
    }

    /// As [`Client::create_collection`], with every field of the request.
    pub async fn create(
        self,
        message: wire::CreateCollectionRequest,
    ) -> Result<wire::CreateCollectionReply, ClientError> {
        let attempts = self.0.attempts("create collection", Effect::Repeatable);
        let (compaction, has_ranges, is_movable) =
            (message.compaction, message.ranges.is_some(), message.movable);
        let call =
            |link: Arc<Link>, request| async move { link.collections().create(request).await };
        let reply = self.0.shared.call(attempts, message, call).await?;
        check_compaction(compaction, reply.collection.as_ref())?;
        check_layout(has_ranges, is_movable, reply.collection.as_ref())?;
        Ok(reply)
    }

    /// Creates a collection, or sets all its settings, unless it has changed since it was read.
    pub async fn define(
        self,
        message: wire::DefineCollectionRequest,
    ) -> Result<wire::Collection, ClientError> {
        let effect = if message.dry_run { Effect::None } else { Effect::Repeatable };
        let attempts = self.0.attempts("define collection", effect);
        let call =
            |link: Arc<Link>, request| async move { link.collections().define(request).await };
        let reply = self.0.shared.call(attempts, message, call).await?;
        reply.collection.ok_or_else(|| incomplete("a collection"))
    }

    /// Checks that every node of the cluster understands some roles.
    pub async fn check_roles(self, check_roles: Vec<String>) -> Result<(), ClientError> {
        let attempts = self.0.attempts("check roles", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_users(request).await };
        self.0.shared.call(attempts, wire::ListUsersRequest { check_roles }, call).await.map(drop)
    }

    /// Returns the client's token if the greeting of its connection has said that it expires soon. It sends no request.
    pub fn expiring_token(self) -> Option<wire::ExpiringToken> {
        self.0.shared.pool.expiring_token()
    }

    /// As [`Client::metadata`].
    pub async fn metadata(self, collections: &[&str]) -> Result<wire::MetadataReply, ClientError> {
        let attempts = self.0.attempts("metadata", Effect::None);
        let message = wire::MetadataRequest {
            collections: collections.iter().map(|name| String::from(*name)).collect(),
        };
        let call = |link: Arc<Link>, request| async move { link.admin().metadata(request).await };
        self.0.shared.call(attempts, message, call).await
    }

    /// As [`Client::describe_collection`].
    pub async fn describe_collection(
        self,
        name: &str,
    ) -> Result<wire::CollectionState, ClientError> {
        let attempts = self.0.attempts("describe collection", Effect::None);
        let message = wire::DescribeCollectionRequest { name: name.to_owned() };
        let call =
            |link: Arc<Link>, request| async move { link.collections().describe(request).await };
        let reply = self.0.shared.call(attempts, message, call).await?;
        reply.state.ok_or_else(|| incomplete("a collection"))
    }

    /// As [`Client::alter_collection`].
    pub async fn alter_collection(
        self,
        name: &str,
        changes: CollectionChanges,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        self.alter(name, changes, wire::Cleanup::Unspecified, None).await
    }

    /// As [`Client::set_cleanup`].
    pub async fn set_cleanup(
        self,
        name: &str,
        cleanup: wire::Cleanup,
        others: CollectionChanges,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        self.alter(name, others, cleanup, None).await
    }

    /// As [`Client::use_client_partitioner`].
    pub async fn use_client_partitioner(
        self,
        name: &str,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        let message = wire::AlterCollectionRequest {
            name: name.to_owned(),
            client_partitioner: true,
            ..Default::default()
        };
        self.send_alter(name, message).await
    }

    /// Keeps the partitions of a collection in the first data shard, where they must be already.
    pub async fn colocate(self, name: &str) -> Result<wire::AlterCollectionReply, ClientError> {
        let message = wire::AlterCollectionRequest {
            name: name.to_owned(),
            colocate: true,
            ..Default::default()
        };
        let reply = self.send_alter(name, message).await?;
        let settings = reply.collection.as_ref().and_then(|collection| collection.settings);
        if settings.is_none_or(|settings| settings.placement() != wire::Placement::Colocated) {
            // Older nodes ignore the field.
            let message = "the node is too old to colocate a collection".to_owned();
            return Err(ClientError::Request { code: ErrorCode::InvalidArgument, message });
        }
        Ok(reply)
    }

    /// Lists the transactions of Kafka clients that have not ended.
    pub async fn list_transactions(self) -> Result<Vec<wire::OpenTransaction>, ClientError> {
        let attempts = self.0.attempts("list transactions", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.txn().list(request).await };
        Ok(self.0.shared.call(attempts, wire::ListTransactionsRequest {}, call).await?.transactions)
    }

    /// Aborts a transaction that was listed, and fences its producer.
    pub async fn abort_transaction(
        self,
        listed: &wire::OpenTransaction,
    ) -> Result<(), ClientError> {
        let attempts = self.0.attempts("abort transaction", Effect::Repeatable);
        let message =
            wire::AbortTransactionRequest { id: listed.id.clone(), number: listed.number };
        let call = |link: Arc<Link>, request| async move { link.txn().abort(request).await };
        self.0.shared.call(attempts, message, call).await.map(drop)
    }

    /// Removes the owner of a transactional id of Kafka clients.
    pub async fn release_transactional_id(self, id: &str) -> Result<(), ClientError> {
        let attempts = self.0.attempts("release transactional id", Effect::Repeatable);
        let message = wire::ReleaseTransactionalIdRequest { id: id.to_owned() };
        let call = |link: Arc<Link>, request| async move { link.txn().release(request).await };
        self.0.shared.call(attempts, message, call).await.map(drop)
    }

    /// As [`Client::make_movable`].
    pub async fn make_movable(self, name: &str) -> Result<wire::AlterCollectionReply, ClientError> {
        let message = wire::AlterCollectionRequest {
            name: name.to_owned(),
            movable: true,
            ..Default::default()
        };
        let reply = self.send_alter(name, message).await?;
        check_layout(false, true, reply.collection.as_ref())?;
        Ok(reply)
    }

    /// Changes settings, the cleanup unless that is unspecified, and the times of compaction.
    pub async fn alter(
        self,
        name: &str,
        changes: CollectionChanges,
        cleanup: wire::Cleanup,
        compaction: Option<wire::Compaction>,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        let CollectionChanges { partitions, ttl, retention_ms, retention_bytes } = changes;
        let ttl_ms = match ttl {
            // In the protocol, 0 means no time to live.
            Some(Ttl::Ms(0)) => {
                let message = SettingsError::Ttl(0).to_string();
                return Err(ClientError::Request { code: ErrorCode::InvalidArgument, message });
            }
            Some(Ttl::Ms(ttl_ms)) => Some(ttl_ms),
            Some(Ttl::Never) => Some(0),
            None => None,
        };
        let message = wire::AlterCollectionRequest {
            name: name.to_owned(),
            partitions,
            ttl_ms,
            retention_ms,
            retention_bytes,
            cleanup: cleanup.into(),
            client_partitioner: false,
            colocate: false,
            movable: false,
            compaction,
        };
        let reply = self.send_alter(name, message).await?;
        let settings = reply.collection.as_ref().and_then(|collection| collection.settings);
        if cleanup != wire::Cleanup::Unspecified
            && settings.is_none_or(|settings| settings.cleanup() != cleanup)
        {
            // Older nodes ignore the field.
            let message = "the node is too old to change the cleanup of a collection".to_owned();
            return Err(ClientError::Request { code: ErrorCode::Unsupported, message });
        }
        check_compaction(compaction, reply.collection.as_ref())?;
        Ok(reply)
    }

    async fn send_alter(
        self,
        name: &str,
        message: wire::AlterCollectionRequest,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        let attempts = self.0.attempts("alter collection", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.collections().alter(request).await };
        let reply = self.0.shared.call(attempts, message, call).await?;
        if let Some(known) = self.0.shared.routes.known(name) {
            self.0.shared.routes.forget(&known);
        }
        Ok(reply)
    }

    /// As [`Client::truncate_collection`], for the collection with the ID in the request.
    pub async fn truncate(
        self,
        request: wire::TruncateCollectionRequest,
    ) -> Result<wire::TruncateCollectionReply, ClientError> {
        let attempts = self.0.attempts("truncate collection", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.collections().truncate(request).await };
        self.0.shared.call(attempts, request, call).await
    }

    /// As [`Client::list_offsets`].
    pub async fn list_offsets(
        self,
        collection: &str,
        items: Vec<wire::list_offsets_request::Item>,
    ) -> Result<Vec<wire::list_offsets_reply::Item>, ClientError> {
        let attempts = self.0.attempts("list offsets", Effect::None);
        let message = wire::ListOffsetsRequest { collection: collection.to_owned(), items };
        let call =
            |link: Arc<Link>, request| async move { link.stream().list_offsets(request).await };
        Ok(self.0.shared.call(attempts, message, call).await?.items)
    }

    /// As [`Client::describe_groups`].
    pub async fn describe_groups(
        self,
        groups: Vec<String>,
    ) -> Result<Vec<wire::GroupDescription>, ClientError> {
        let attempts = self.0.attempts("describe groups", Effect::None);
        let message = wire::DescribeGroupsRequest { groups };
        let call =
            |link: Arc<Link>, request| async move { link.groups().describe_groups(request).await };
        let mut groups = self.0.shared.call(attempts, message, call).await?.groups;
        // Nodes before version 0.1.7 do not set the field.
        for one in groups.iter_mut().flat_map(|group| &mut group.partitions) {
            one.out_of_range |= one.committed.is_some_and(|offset| offset < one.log_start);
        }
        Ok(groups)
    }

    /// As [`Client::list_groups`].
    pub async fn list_groups(self) -> Result<Vec<wire::Group>, ClientError> {
        let attempts = self.0.attempts("list groups", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.groups().list_groups(request).await };
        Ok(self.0.shared.call(attempts, wire::ListGroupsRequest {}, call).await?.groups)
    }

    /// As [`Client::commit_offsets`].
    pub async fn commit_offsets(
        self,
        request: wire::CommitOffsetsRequest,
    ) -> Result<(), ClientError> {
        let effect = if request.member.is_empty() { Effect::Repeatable } else { Effect::Sequenced };
        let attempts = self.0.attempts("commit offsets", effect);
        let call =
            |link: Arc<Link>, request| async move { link.groups().commit_offsets(request).await };
        self.0.shared.call(attempts, request, call).await.map(|_: wire::CommitOffsetsReply| ())
    }

    /// As [`Client::plan_offset_reset`].
    pub async fn plan_offset_reset(
        self,
        request: wire::PlanOffsetResetRequest,
    ) -> Result<wire::PlanOffsetResetReply, ClientError> {
        let attempts = self.0.attempts("plan a reset", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.admin().plan_offset_reset(request).await };
        self.0.shared.call(attempts, request, call).await
    }

    /// As [`Client::reset_consumer_offset`].
    pub async fn reset_consumer_offset(
        self,
        request: wire::ResetConsumerOffsetRequest,
    ) -> Result<wire::ResetConsumerOffsetReply, ClientError> {
        let attempts = self.0.attempts("reset offsets", Effect::Once);
        let call = |link: Arc<Link>, request| async move {
            link.admin().reset_consumer_offset(request).await
        };
        self.0.shared.call(attempts, request, call).await
    }

    /// Returns where a member of a group would start in each partition, without joining or committing. It fails as that
    /// member would. With `skips_trimmed`, it returns removed offsets unchanged.
    pub async fn group_starts(
        self,
        group: &str,
        collection: &str,
        from: StartAt,
        skips_trimmed: bool,
    ) -> Result<BTreeMap<u32, StartAt>, ClientError> {
        crate::consumer::preview(self.0, group, collection, from, skips_trimmed).await
    }

    /// As [`Client::fetch_offsets`].
    pub async fn fetch_offsets(
        self,
        group: &str,
        collection: &str,
    ) -> Result<wire::FetchOffsetsReply, ClientError> {
        let attempts = self.0.attempts("fetch offsets", Effect::None);
        let (group, collection) = (group.to_owned(), collection.to_owned());
        let message = wire::FetchOffsetsRequest { group, collection };
        let call =
            |link: Arc<Link>, request| async move { link.groups().fetch_offsets(request).await };
        self.0.shared.call(attempts, message, call).await
    }

    /// As [`Client::list_tokens`].
    pub async fn list_tokens(self, user: String) -> Result<wire::ListTokensReply, ClientError> {
        let attempts = self.0.attempts("list tokens", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_tokens(request).await };
        self.0.shared.call(attempts, wire::ListTokensRequest { user }, call).await
    }

    /// As [`Client::revoke_token`].
    pub async fn revoke_token(self, id: String) -> Result<wire::RevokeTokenReply, ClientError> {
        let attempts = self.0.attempts("revoke token", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.access().revoke_token(request).await };
        self.0.shared.call(attempts, wire::RevokeTokenRequest { id }, call).await
    }

    /// Creates a token that ends with the credential of this client.
    pub async fn create_session(self) -> Result<wire::CreateTokenReply, ClientError> {
        let attempts = self.0.attempts("create session", Effect::Once);
        let call =
            |link: Arc<Link>, request| async move { link.access().create_session(request).await };
        self.0.shared.call(attempts, wire::CreateSessionRequest {}, call).await
    }

    /// Sets or removes the rates of a user, or the space of some collections.
    pub async fn set_quota(
        self,
        message: wire::SetQuotaRequest,
    ) -> Result<wire::SetQuotaReply, ClientError> {
        let effect = if message.dry_run { Effect::None } else { Effect::Repeatable };
        let attempts = self.0.attempts("set quota", effect);
        let call = |link: Arc<Link>, request| async move { link.access().set_quota(request).await };
        self.0.shared.call(attempts, message, call).await
    }

    /// Lists the quotas that the caller may see.
    pub async fn list_quotas(self, with_use: bool) -> Result<wire::ListQuotasReply, ClientError> {
        let attempts = self.0.attempts("list quotas", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_quotas(request).await };
        self.0.shared.call(attempts, wire::ListQuotasRequest { with_use }, call).await
    }

    /// Lists the clients of all nodes that the caller may see.
    pub async fn list_clients(self) -> Result<wire::ListClientsReply, ClientError> {
        let attempts = self.0.attempts("list clients", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.access().list_clients(request).await };
        self.0.shared.call(attempts, wire::ListClientsRequest {}, call).await
    }

    /// Returns the rates and latencies of the server that are younger than an age.
    pub async fn history(self, age_max_ms: u64) -> Result<Vec<wire::HistoryPoint>, ClientError> {
        let attempts = self.0.attempts("history", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.admin().history(request).await };
        Ok(self.0.shared.call(attempts, wire::HistoryRequest { age_max_ms }, call).await?.points)
    }

    /// Returns the log, the metrics, the options and the files of the server.
    pub async fn diagnose(
        self,
        message: wire::DiagnoseRequest,
    ) -> Result<wire::DiagnoseReply, ClientError> {
        let attempts = self.0.attempts("diagnose", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.admin().diagnose(request).await };
        self.0.shared.call(attempts, message, call).await
    }

    /// Changes the log level of the server for a time.
    pub async fn set_log_level(self, message: wire::SetLogLevelRequest) -> Result<(), ClientError> {
        // A numbered attempt would need a leader. A late one only changes the level again, for a time.
        let attempts = self.0.attempts("set the log level", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.admin().set_log_level(request).await };
        self.0.shared.call(attempts, message, call).await.map(drop)
    }

    /// Tells the cluster that the backup which began at this time is stored whole.
    pub async fn confirm_backup(self, created_ms: i64) -> Result<(), ClientError> {
        let attempts = self.0.attempts("confirm the backup", Effect::Repeatable);
        let message = wire::ConfirmBackupRequest { created_ms };
        let call =
            |link: Arc<Link>, request| async move { link.admin().confirm_backup(request).await };
        self.0.shared.call(attempts, message, call).await.map(drop)
    }

    /// Waits for a point of the archive that has every acknowledged write.
    pub async fn sync_archive(
        self,
        message: wire::SyncArchiveRequest,
    ) -> Result<wire::SyncArchiveReply, ClientError> {
        let attempts = self.0.attempts("sync the archive", Effect::None);
        let call =
            |link: Arc<Link>, request| async move { link.admin().sync_archive(request).await };
        self.0.shared.call(attempts, message, call).await
    }

    /// Returns whether the server is ready, if it says so to callers without credentials: only a secured node does.
    pub async fn readiness(self) -> Result<Option<bool>, ClientError> {
        let status = self.0.serving_status(prkdb_proto::READINESS_SERVICE).await?;
        Ok(status.map(|status| status == Health::Serving))
    }

    /// Returns whether the node is still catching up in its shards after its start. An older node never says so.
    pub async fn is_catching_up(self) -> Result<bool, ClientError> {
        Ok(self.0.serving_status(prkdb_proto::CAUGHT_UP_SERVICE).await? == Some(Health::NotServing))
    }

    /// As [`Client::status`].
    pub async fn status(self) -> Result<wire::StatusReply, ClientError> {
        self.status_with(wire::StatusRequest::default()).await
    }

    /// As [`Client::status`], with the options of the request.
    pub async fn status_with(
        self,
        message: wire::StatusRequest,
    ) -> Result<wire::StatusReply, ClientError> {
        let attempts = self.0.attempts("status", Effect::None);
        let call = |link: Arc<Link>, request| async move { link.admin().status(request).await };
        self.0.shared.call(attempts, message, call).await
    }
}
