//! Operations on collections.

use std::sync::Arc;

use prkdb_types::{CollectionChanges, ErrorCode};

use super::{Client, Listing, incomplete, latest::pinned};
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
        Ok(self.latest().list_collections(listing).await?.iter().map(pinned).collect())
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
        Ok(pinned(&self.latest().create_collection(name, settings).await?))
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
        Ok(pinned(&self.latest().describe_collection(name).await?))
    }

    /// Changes a collection; `changed` is false if it already has these settings.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist; `Conflict` for fewer partitions, or for another number of them if
    /// it has a key index; `Invalid` for a time to live of 0.
    pub async fn alter_collection(
        &self,
        name: &str,
        changes: CollectionChanges,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        Ok(pinned(&self.latest().alter_collection(name, changes).await?))
    }

    /// Changes which records of a collection are removed, together with other settings such as the retention.
    ///
    /// # Errors
    /// As [`Self::alter_collection`]; `Invalid` if the cleanup and the retention contradict each other.
    pub async fn set_cleanup(
        &self,
        name: &str,
        cleanup: wire::Cleanup,
        others: CollectionChanges,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        Ok(pinned(&self.latest().set_cleanup(name, cleanup, others).await?))
    }

    /// Lets producers choose the partition of each key, as Kafka clients expect. It cannot be undone.
    ///
    /// # Errors
    /// As [`Self::alter_collection`]; `AlterRefused` if the collection is spread over several shards.
    pub async fn use_client_partitioner(
        &self,
        name: &str,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        Ok(pinned(&self.latest().use_client_partitioner(name).await?))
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
        Ok(self.latest().list_offsets(collection, items).await?.iter().map(pinned).collect())
    }

    /// Removes the oldest records of a collection, or of one of its partitions.
    ///
    /// # Errors
    /// `NotFound` if the collection or the partition does not exist.
    pub async fn truncate_collection(
        &self,
        request: wire::TruncateCollectionRequest,
    ) -> Result<wire::TruncateCollectionReply, ClientError> {
        // A repeat must not reach another collection that has got the name meanwhile.
        let found = self.metadata(&[&request.name]).await?.collections;
        let collection_id = found.first().map_or(0, |collection| collection.id);
        let request =
            prkdb_proto::v1::TruncateCollectionRequest { collection_id, ..pinned(&request) };
        self.latest().truncate(request).await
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
        reply.collection.as_ref().map(pinned).ok_or_else(|| incomplete("a collection"))
    }

    /// Drops a collection with all its records.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist.
    pub async fn drop_collection(&self, name: &str) -> Result<(), ClientError> {
        let attempts = self.attempts("drop collection", Effect::Once);
        let message = wire::DropCollectionRequest { name: name.to_owned() };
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
        Ok(pinned(&self.latest().metadata(collections).await?))
    }
}
