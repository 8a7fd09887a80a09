//! Added partitions, ranges, and the splits and moves of partitions.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use prkdb_types::ErrorCode;
use tokio::{sync::watch, time::sleep};

use super::Client;
use crate::{
    attempts::Effect,
    error::ClientError,
    link::Link,
    routes::{Partitions, UNCHECKED_AGE_MAX},
    wire,
};

/// The errors that a node writes to its audit log.
const DENIALS: [ErrorCode; 2] = [ErrorCode::PermissionDenied, ErrorCode::Unauthenticated];
/// The pause after a denied request for added partitions.
const DENIED_PAUSE: Duration = Duration::from_mins(5);

impl Client {
    /// Reports partitions that are added to a collection of hashed keys, until `stop` completes or the last receiver is dropped. A
    /// writer of batches needs that, because a node accepts any key in any partition of such a collection. It is not part of the
    /// stable API.
    #[doc(hidden)]
    pub fn watch_partitions(
        &self,
        mut known: Arc<Partitions>,
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> watch::Receiver<Arc<Partitions>> {
        let (sender, receiver) = watch::channel(Arc::clone(&known));
        if known.has_ranges() {
            return receiver;
        }
        let client = self.with_own_timeouts();
        tokio::spawn(async move {
            let polling = async {
                loop {
                    sleep(UNCHECKED_AGE_MAX).await;
                    match client.added_partitions(&known).await {
                        Ok(Some(now)) => {
                            known = now;
                            sender.send_replace(Arc::clone(&known));
                        }
                        Err(error) if DENIALS.contains(&error.code()) => sleep(DENIED_PAUSE).await,
                        Ok(None) | Err(_) => {}
                    }
                }
            };
            tokio::select! {
                () = stop => {}
                () = sender.closed() => {}
                () = polling => {}
            }
        });
        receiver
    }

    /// Returns the partitions of the same collection if it now has more of them.
    async fn added_partitions(
        &self,
        known: &Partitions,
    ) -> Result<Option<Arc<Partitions>>, ClientError> {
        let wire::Collection { id, name, .. } = known.collection();
        let has_more = |now: &wire::Collection| {
            now.id == *id && now.settings.is_some_and(|it| it.partitions > known.count())
        };
        // This call keeps the cached routes, which the writer needs during an outage of the catalogue.
        if !self.metadata(&[name]).await?.collections.iter().any(has_more) {
            return Ok(None);
        }
        Ok(Some(self.partitions_to_write(name).await?).filter(|now| has_more(now.collection())))
    }

    /// Creates a collection whose partitions are ranges of keys: one below the first split key, and one from each of them
    /// on. The partitioner and the number of partitions in the settings are ignored.
    ///
    /// # Errors
    /// `Conflict` if it exists with other settings; `Invalid` for a split key that is empty, too long or given twice.
    pub async fn create_range_collection(
        &self,
        name: &str,
        settings: wire::CollectionSettings,
        split_keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> Result<wire::CreateCollectionReply, ClientError> {
        let ranges =
            Some(wire::SplitKeys { keys: split_keys.into_iter().map(Into::into).collect() });
        let request = wire::CreateCollectionRequest {
            name: name.to_owned(),
            settings: Some(settings),
            ranges,
            ..Default::default()
        };
        self.create_collection_with(request).await
    }

    /// Gives the keys of a partition from `at` on, or from its middle key on, to a new partition, and returns its number.
    /// Both serve at once, while the cluster finishes the split. It cannot be undone.
    ///
    /// # Errors
    /// `NotFound` if the collection or the partition does not exist; `AlterRefused` if keys are hashed, if the key is not
    /// strictly inside the range, or while the partition is being split or moved.
    pub async fn split_partition(
        &self,
        collection: &str,
        partition: u32,
        at: Option<&[u8]>,
    ) -> Result<u32, ClientError> {
        let attempts = self.attempts("split partition", Effect::Once);
        let message = wire::SplitPartitionRequest {
            name: collection.to_owned(),
            partition,
            at: at.map(Bytes::copy_from_slice),
        };
        let call =
            |link: Arc<Link>, request| async move { link.collections().split(request).await };
        let reply = self.shared.call(attempts, message, call).await?;
        if let Some(known) = self.shared.routes.known(collection) {
            self.shared.routes.forget(&known);
        }
        Ok(reply.partition)
    }

    /// Begins to move a partition to a shard; to its present shard, that cancels a move. Returns false if it is there
    /// already, or on its way.
    ///
    /// # Errors
    /// `NotFound` if the collection, the partition or the shard does not exist; `AlterRefused` if the collection is not
    /// movable, or while the partition is being split; `DiskFull` and `IndexMemory` if the shard has no room.
    pub async fn move_partition(
        &self,
        collection: &str,
        partition: u32,
        to_shard: u32,
    ) -> Result<bool, ClientError> {
        let attempts = self.attempts("move partition", Effect::Repeatable);
        let message =
            wire::MovePartitionRequest { name: collection.to_owned(), partition, to_shard };
        let call =
            |link: Arc<Link>, request| async move { link.collections().r#move(request).await };
        Ok(self.shared.call(attempts, message, call).await?.changed)
    }

    /// Lets the partitions of a collection move to other shards. A transaction over keys of two shards then fails with
    /// `cross_shard`. It cannot be undone.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist; `AlterRefused` if producers choose the partitions of its keys.
    pub async fn make_movable(
        &self,
        name: &str,
    ) -> Result<wire::AlterCollectionReply, ClientError> {
        let message = wire::AlterCollectionRequest {
            name: name.to_owned(),
            movable: true,
            ..Default::default()
        };
        self.send_alter(name, message).await
    }
}
