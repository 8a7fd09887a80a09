//! Recognises the repeat of a put or a delete across a split, for clients that name no partition.
//!
//! The partition that had the key at the first attempt remembers it. So such a write first goes to the ancestors of its
//! partition. Each answers a repeat as it did before, and refuses any other write of a key that has left it.

use prkdb_proto::v1;
use prkdb_storage::kv::window::PRODUCER_IDLE_MS;
use prkdb_types::ErrorCode;
use prost::Message as _;
use tonic::{Request, Response};

use super::kv;
use crate::{
    context::Context,
    forward::{failure_of, keys},
    outcome::Failure,
    security::Action,
};

/// A put or a delete.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Put(v1::PutRequest),
    Delete(v1::DeleteRequest),
}

impl Change {
    /// Returns the collection and the key of a write that has a producer, and names no partition.
    fn unplaced(&self) -> Option<(&str, &[u8])> {
        match self {
            Self::Put(v1::PutRequest {
                collection,
                key,
                partition: None,
                producer: Some(_),
                ..
            })
            | Self::Delete(v1::DeleteRequest {
                collection,
                key,
                partition: None,
                producer: Some(_),
                ..
            }) => Some((collection, key)),
            _ => None,
        }
    }

    fn in_partition(&self, number: u32) -> Self {
        let partition = Some(number);
        match self.clone() {
            Self::Put(put) => Self::Put(v1::PutRequest { partition, ..put }),
            Self::Delete(delete) => Self::Delete(v1::DeleteRequest { partition, ..delete }),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Put(put) => put.encoded_len(),
            Self::Delete(delete) => delete.encoded_len(),
        }
    }

    /// Returns the answer that an earlier attempt got before a split.
    pub(super) async fn earlier_answer(
        &self,
        context: &Context,
    ) -> Result<Option<v1::WriteReply>, Failure> {
        match self.unplaced() {
            // Boxed, or every write would be as large.
            Some((collection, key)) => Box::pin(self.ask_ancestors(context, collection, key)).await,
            None => Ok(None),
        }
    }

    async fn ask_ancestors(
        &self,
        context: &Context,
        collection: &str,
        key: &[u8],
    ) -> Result<Option<v1::WriteReply>, Failure> {
        use ErrorCode::{OutOfOrder, SequenceReused, UnknownProducer, WrongPartition};
        let route = context.known_route(Action::Write, collection).await?;
        let (layout, mut child) = (&route.collection.layout, route.partition_of(key));
        let forgotten_ms = context.node.clock().wall_ms() - PRODUCER_IDLE_MS;
        while layout.range(child).is_some_and(|range| range.split_ms > forgotten_ms)
            && let Some(parent) = layout.ancestors(child).next()
        {
            match self.in_partition(parent).send(context, route.place(parent)?.shard).await {
                Err(Failure {
                    code: WrongPartition | UnknownProducer | OutOfOrder | SequenceReused,
                    ..
                }) => child = parent,
                answer => return answer.map(Some),
            }
        }
        Ok(None)
    }

    /// Writes here, or at the leader of the shard.
    async fn send(self, context: &Context, shard: u32) -> Result<v1::WriteReply, Failure> {
        let Some(leader) = context.node.leader_elsewhere(shard) else {
            return kv::write(context, self).await;
        };
        let answer = match self {
            Self::Put(put) => {
                keys::write(context, &leader, Request::new(put), async |mut kv, it| {
                    kv.put(it).await
                })
                .await
            }
            Self::Delete(delete) => {
                keys::write(context, &leader, Request::new(delete), async |mut kv, it| {
                    kv.delete(it).await
                })
                .await
            }
        };
        answer.map(Response::into_inner).map_err(|status| failure_of(leader.node_id, &status))
    }
}
