//! Operations on collections.

use std::sync::Arc;

use prkdb_types::{Cleanup, CollectionChanges, ErrorCode, SettingsError, headers::Ttl};

use super::{Client, Listing, incomplete};
use crate::{attempts::Effect, error::ClientError, link::Link, wire};

impl Client {
    /// Lists the collections.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_collections(
        &self,
        listing: Listing,
    ) -> Result<Vec<wire::CollectionState>, ClientError> {
        let attempts = self.attempts("list collections", Effect::None);
        let message = wire::ListCollectionsRequest { internal: listing == Listing::All };
        let call = |link: Arc<Link>, request| async move { link.collections().list(request).await };
        Ok(self.shared.call(attempts, message, call).await?.collections)
    }

    /// Creates a collection; `changed` is false if it already exists with the same settings.
    ///
    /// # Errors
    /// `Conflict` if it exists with other settings.
    pub async fn create_collection(
        &self,
        name: &str,
        settings: wire::CollectionSettings,
    ) -> Result<wire::CreateCollectionReply, ClientError> {
        let (name, settings) = (name.to_owned(), Some(settings));
        self.create_collection_with(wire::CreateCollectionRequest {
            name,
            settings,
            ..Default::default()
        })
        .await
    }

    /// Creates a collection if it does not exist, and returns whether it did. An existing one keeps its settings. With
    /// 0 partitions, the server uses its default.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn ensure_collection(
        &self,
        name: &str,
        partitions: u32,
    ) -> Result<bool, ClientError> {
        let settings =
            wire::CollectionSettings { partitions, ..wire::CollectionSettings::default() };
        match self.create_collection(name, settings).await {
            Ok(reply) => Ok(reply.changed),
            Err(error) if error.code() == ErrorCode::CollectionExists => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Describes a collection.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist.
    pub async fn describe_collection(
        &self,
        name: &str,
    ) -> Result<wire::CollectionState, ClientError> {
        let attempts = self.attempts("describe collection", Effect::None);
        let message = wire::DescribeCollectionRequest { name: name.to_owned() };
        let call =
            |link: Arc<Link>, request| async move { link.collections().describe(request).await };
        let reply = self.shared.call(attempts, message, call).await?;
        reply.state.ok_or_else(|| incomplete("a collection"))
    }

    /// Changes a collection; `changed` is false if it already has these settings.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist; `Conflict` for fewer partitions, or for another number of them if
    /// it has a key index; `Invalid` for a time to live of 0, or a cleanup that contradicts the retention.
    pub async fn alter_collection(
        &self,
        name: &str,
        changes: CollectionChanges,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        self.alter_collection_with(name, changes, None).await
    }

    /// Looks up the offsets of positions in partitions, in the order of the request. Without items, it returns the
    /// first offset and the end of each partition.
    ///
    /// # Errors
    /// `NotFound` if the collection or a partition does not exist.
    pub async fn list_offsets(
        &self,
        collection: &str,
        items: Vec<wire::list_offsets_request::Item>,
    ) -> Result<Vec<wire::list_offsets_reply::Item>, ClientError> {
        let collection = collection.to_owned();
        let message = wire::ListOffsetsRequest { collection, items, ..Default::default() };
        Ok(self.list_offsets_with(message).await?.items)
    }

    /// As [`Client::list_offsets`], with every field of the request and of the reply.
    ///
    /// # Errors
    /// `NotFound` if the collection or a partition does not exist.
    pub async fn list_offsets_with(
        &self,
        message: wire::ListOffsetsRequest,
    ) -> Result<wire::ListOffsetsReply, ClientError> {
        let attempts = self.attempts("list offsets", Effect::None);
        let call = |link: Arc<Link>, request| async move {
            match link.direct() {
                Some(direct) => direct.list_offsets(request).await,
                None => link.stream().list_offsets(request).await,
            }
        };
        self.shared.call(attempts, message, call).await
    }

    /// Returns the ID of the client's cluster in hexadecimal, once a node has reported it. It is not part of the stable API.
    #[doc(hidden)]
    pub fn cluster_id(&self) -> Option<String> {
        Some(self.shared.pool.cluster.id.get()?.to_str().ok()?.to_owned())
    }

    /// Removes the oldest records of a collection, or of one of its partitions.
    ///
    /// # Errors
    /// `NotFound` if the collection or the partition does not exist.
    pub async fn truncate_collection(
        &self,
        mut request: wire::TruncateCollectionRequest,
    ) -> Result<wire::TruncateCollectionReply, ClientError> {
        // A retry must not reach another collection that has got the name meanwhile.
        if request.collection_id == 0 {
            let found = self.metadata(&[&request.name]).await?.collections;
            request.collection_id = found.first().map_or(0, |collection| collection.id);
        }
        let attempts = self.attempts("truncate collection", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.collections().truncate(request).await };
        self.shared.call(attempts, request, call).await
    }

    /// Renames a collection. Requests with the old name then fail with `collection_not_found`.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist, `Conflict` if the new name is taken.
    pub async fn rename_collection(
        &self,
        name: &str,
        new_name: &str,
    ) -> Result<wire::Collection, ClientError> {
        let attempts = self.attempts("rename collection", Effect::Once);
        let (from, new_name) = (name.to_owned(), new_name.to_owned());
        let message = wire::RenameCollectionRequest { name: from, new_name };
        let call =
            |link: Arc<Link>, request| async move { link.collections().rename(request).await };
        let reply = self.shared.call(attempts, message, call).await?;
        if let Some(before) = self.shared.routes.known(name) {
            self.shared.routes.forget(&before);
        }
        reply.collection.ok_or_else(|| incomplete("a collection"))
    }

    /// Drops a collection with all its records.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist.
    pub async fn drop_collection(&self, name: &str) -> Result<(), ClientError> {
        let message = wire::DropCollectionRequest { name: name.to_owned(), ..Default::default() };
        self.drop_collection_with(message).await
    }

    /// As [`Client::drop_collection`], with every field of the request.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist.
    pub async fn drop_collection_with(
        &self,
        message: wire::DropCollectionRequest,
    ) -> Result<(), ClientError> {
        let (attempts, name) =
            (self.attempts("drop collection", Effect::Once), &message.name.clone());
        let call = |link: Arc<Link>, request| async move { link.collections().drop(request).await };
        let _reply: wire::DropCollectionReply = self.shared.call(attempts, message, call).await?;
        if let Some(dropped) = self.shared.routes.known(name) {
            self.shared.routes.forget(&dropped);
        }
        Ok(())
    }

    /// Asks a server for the nodes, and for the partitions of collections.
    ///
    /// # Errors
    /// `NotFound` if a collection does not exist.
    pub async fn metadata(&self, collections: &[&str]) -> Result<wire::MetadataReply, ClientError> {
        let attempts = self.attempts("metadata", Effect::None);
        let message = wire::MetadataRequest {
            collections: collections.iter().map(|name| String::from(*name)).collect(),
        };
        let call = |link: Arc<Link>, request| async move { link.admin().metadata(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// As [`Client::create_collection`], with every field of the request.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn create_collection_with(
        &self,
        message: wire::CreateCollectionRequest,
    ) -> Result<wire::CreateCollectionReply, ClientError> {
        let attempts = self.attempts("create collection", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.collections().create(request).await };
        self.shared.call(attempts, message, call).await
    }

    /// Creates a collection, or sets all its settings, unless it has changed since it was read.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn define_collection(
        &self,
        message: wire::DefineCollectionRequest,
    ) -> Result<wire::Collection, ClientError> {
        let effect = if message.dry_run { Effect::None } else { Effect::Repeatable };
        let attempts = self.attempts("define collection", effect);
        let call =
            |link: Arc<Link>, request| async move { link.collections().define(request).await };
        let reply = self.shared.call(attempts, message, call).await?;
        reply.collection.ok_or_else(|| incomplete("a collection"))
    }

    /// Keeps the partitions of a collection in the first data shard, where they must be already.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn colocate(&self, name: &str) -> Result<wire::AlterCollectionReply, ClientError> {
        let message = wire::AlterCollectionRequest {
            name: name.to_owned(),
            colocate: true,
            ..Default::default()
        };
        self.send_alter(name, message).await
    }

    /// As [`Self::alter_collection`], and sets the times of compaction.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn alter_collection_with(
        &self,
        name: &str,
        changes: CollectionChanges,
        compaction: Option<wire::Compaction>,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        let CollectionChanges { partitions, ttl, retention_ms, retention_bytes, .. } = changes;
        let cleanup = match changes.cleanup {
            None => wire::Cleanup::Unspecified,
            Some(Cleanup::Keep) => wire::Cleanup::Keep,
            Some(Cleanup::Expire) => wire::Cleanup::Expire,
            Some(Cleanup::Compact) => wire::Cleanup::Compact,
        };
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
            client_partitioner: changes.client_partitioner,
            colocate: false,
            movable: false,
            compaction,
        };
        self.send_alter(name, message).await
    }

    pub(super) async fn send_alter(
        &self,
        name: &str,
        message: wire::AlterCollectionRequest,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        let attempts = self.attempts("alter collection", Effect::Repeatable);
        let call =
            |link: Arc<Link>, request| async move { link.collections().alter(request).await };
        let reply = self.shared.call(attempts, message, call).await?;
        if let Some(known) = self.shared.routes.known(name) {
            self.shared.routes.forget(&known);
        }
        Ok(reply)
    }
}
