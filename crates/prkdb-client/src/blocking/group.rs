//! A member of a consumer group for programs without an async runtime.

use std::sync::Arc;

use super::{Client, Consumer, Thread};
use crate::{CollectionPartition, ConsumedRecord, FetchedBatch, consumer, error::ClientError};

/// Sets up a [`GroupConsumer`], as [`crate::ConsumerBuilder`].
pub use crate::ConsumerBuilder;

/// Reads records for a consumer group, as [`crate::GroupConsumer`]: as an iterator, or by batch. The client's own
/// thread sends the heartbeats.
#[derive(Debug)]
pub struct GroupConsumer {
    consumer: consumer::GroupConsumer,
    thread: Arc<Thread>,
}

impl Consumer {
    /// Configures a member of a consumer group; pass it to [`GroupConsumer::join`].
    pub fn builder() -> ConsumerBuilder {
        crate::Consumer::builder()
    }
}

impl GroupConsumer {
    /// Joins the group.
    ///
    /// # Errors
    /// As [`crate::ConsumerBuilder::join`].
    pub fn join(client: &Client, builder: ConsumerBuilder) -> Result<Self, ClientError> {
        let consumer = client.thread.wait(builder.join(&client.client))?;
        Ok(Self { consumer, thread: Arc::clone(&client.thread) })
    }

    /// Returns the next batch of any assigned partition.
    ///
    /// # Errors
    /// As [`crate::GroupConsumer::next_batch`].
    pub fn next_batch(&mut self) -> Result<Option<FetchedBatch>, ClientError> {
        self.thread.wait(self.consumer.next_batch())
    }

    /// Commits each partition up to its first unconfirmed record, and waits until that is done.
    ///
    /// # Errors
    /// As [`crate::GroupConsumer::commit`].
    pub fn commit(&mut self) -> Result<(), ClientError> {
        self.thread.wait(self.consumer.commit())
    }

    /// Commits the confirmed records and leaves the group.
    ///
    /// # Errors
    /// As [`crate::GroupConsumer::leave`].
    pub fn leave(self) -> Result<(), ClientError> {
        self.thread.wait(self.consumer.leave())
    }

    /// Pauses a partition until [`Self::resume`].
    ///
    /// # Errors
    /// As [`crate::GroupConsumer::pause`].
    pub fn pause(&mut self, collection: &str, partition: u32) -> Result<(), ClientError> {
        self.consumer.pause(collection, partition)
    }

    /// Continues a paused partition.
    ///
    /// # Errors
    /// As [`crate::GroupConsumer::pause`].
    pub fn resume(&mut self, collection: &str, partition: u32) -> Result<(), ClientError> {
        self.consumer.resume(collection, partition)
    }

    /// Continues a partition at another offset, for the whole group.
    ///
    /// # Errors
    /// As [`crate::GroupConsumer::seek`].
    pub fn seek(
        &mut self,
        collection: &str,
        partition: u32,
        offset: u64,
    ) -> Result<(), ClientError> {
        self.consumer.seek(collection, partition, offset)
    }

    /// Returns the partitions that the member reads or has paused.
    pub fn partitions(&self) -> impl Iterator<Item = &CollectionPartition> {
        self.consumer.partitions()
    }
}

impl Iterator for GroupConsumer {
    type Item = Result<ConsumedRecord, ClientError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(record) = self.consumer.next_unread() {
            return Some(record);
        }
        let consumer = &mut self.consumer;
        self.thread.wait(async { consumer.next().await.transpose() }).transpose()
    }
}
