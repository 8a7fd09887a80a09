//! A fetch of several shards. Each part follows its partitions without an end, and the merge decides when it has enough.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::join_all,
    stream::{self, SelectAll},
};
use prkdb_proto::v1::{self, stream_client::StreamClient};
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    context::Context,
    forward::parts::Part,
    outcome::{Failure, of_a_read, to_detail, to_status},
    router::Route,
    service::{
        kv::{Replies, stopping},
        stream::{End, fetch_here},
    },
};

struct Merge {
    parts: SelectAll<Replies<v1::FetchReply>>,
    /// The partitions that are not known to be read to their end.
    behind: BTreeSet<u32>,
    end: Option<End>,
    bytes: u64,
    stop: CancellationToken,
}

/// Reads the partitions of each shard at a node that has it.
pub(in crate::service) async fn serve(
    context: &Context,
    route: &Arc<Route>,
    request: v1::FetchRequest,
    stop: CancellationToken,
) -> Result<Replies<v1::FetchReply>, Failure> {
    let mut by_shard = BTreeMap::<u32, Vec<_>>::new();
    for start in &request.starts {
        // The part of shard 0 is read here, and reports the partitions that do not exist.
        by_shard
            .entry(route.place(start.partition).map_or(0, |place| place.shard))
            .or_default()
            .push(*start);
    }
    let parts = by_shard.into_iter().map(async |(shard, starts)| {
        let numbers: Vec<u32> = starts.iter().map(|start| start.partition).collect();
        let asks = v1::FetchRequest { starts, follow: true, ..request.clone() };
        match open(context, (route, shard), asks, stop.clone()).await {
            Err(failure)
                if request.partition_errors && failure.code == prkdb_types::ErrorCode::NoLeader =>
            {
                let (error, collection_id) =
                    (Some(to_detail(&of_a_read(failure))), route.collection.id);
                let failed = numbers.into_iter().map(move |partition| {
                    Ok(v1::FetchReply {
                        partition,
                        collection_id,
                        error: error.clone(),
                        ..Default::default()
                    })
                });
                Ok(stream::iter(failed).boxed())
            }
            opened => opened,
        }
    });
    let merge = Merge {
        parts: join_all(parts).await.into_iter().collect::<Result<_, _>>()?,
        behind: request.starts.iter().map(|start| start.partition).collect(),
        end: End::of(&request),
        bytes: 0,
        stop,
    };
    Ok(Box::pin(stream::try_unfold(merge, async |mut merge| {
        Ok(merge.next().await?.map(|reply| (reply, merge)))
    })))
}

async fn open(
    context: &Context,
    (route, shard): (&Arc<Route>, u32),
    asks: v1::FetchRequest,
    stop: CancellationToken,
) -> Result<Replies<v1::FetchReply>, Failure> {
    let part = Part::of(route, shard);
    let Some(holder) = context.node.holder_elsewhere(shard)? else {
        return fetch_here(context.for_part(part), Arc::clone(route), asks, stop).await;
    };
    let call = async |channel, request| {
        StreamClient::new(channel).max_decoding_message_size(usize::MAX).fetch(request).await
    };
    context.open_part((&holder, part), asks, call).await
}

impl Merge {
    async fn next(&mut self) -> Result<Option<v1::FetchReply>, Status> {
        let reply = self.stop.clone().run_until_cancelled_owned(self.wait()).await;
        let Some(reply) = reply.ok_or_else(|| to_status(&of_a_read(stopping())))?.transpose()?
        else {
            return Ok(None);
        };
        if reply.error.is_some() || reply.next_offset >= reply.high_watermark {
            self.behind.remove(&reply.partition);
        } else {
            self.behind.insert(reply.partition);
        }
        self.bytes += reply.batches.iter().map(|part| part.len() as u64).sum::<u64>();
        Ok(Some(reply))
    }

    /// Waits for the next reply of any part; `None` ends the fetch.
    async fn wait(&mut self) -> Option<Result<v1::FetchReply, Status>> {
        match self.end {
            Some(end) if self.bytes >= end.bytes_max => None,
            Some(end) if self.behind.is_empty() && self.bytes >= end.bytes_min => {
                self.parts.next().now_or_never()?
            }
            Some(end) if self.behind.is_empty() => {
                timeout_at(end.deadline, self.parts.next()).await.ok()?
            }
            _ => self.parts.next().await,
        }
    }
}
