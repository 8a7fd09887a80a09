//! A scan of several shards: their rows are merged by key.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use futures_util::{StreamExt as _, future::try_join_all, stream};
use prkdb_proto::v1::{self, kv_client::KvClient, scan_reply::Row};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::{
    context::Context,
    forward::parts::Part,
    outcome::Failure,
    router::Route,
    service::{
        kv::Replies,
        pages::Reply,
        scan::{PAGE_BYTES, PAGE_ROWS, ROW_OVERHEAD_BYTES, serve_here},
    },
};

/// One shard's rows.
struct Rows {
    pages: Replies<v1::ScanReply>,
    read: VecDeque<Row>,
    /// Set by its last page.
    count: Option<u64>,
}

struct Merge {
    parts: Vec<Rows>,
    is_reverse: bool,
    is_counted_only: bool,
    page_bytes: usize,
    limit: u64,
    found: u64,
}

/// Scans each of the shards at a node that has it.
pub(in crate::service) async fn serve(
    context: &Context,
    (route, shards): (&Arc<Route>, BTreeSet<u32>),
    request: v1::ScanRequest,
    stop: CancellationToken,
) -> Result<Replies<Reply<v1::ScanReply>>, Failure> {
    let parts = shards.into_iter().map(async |shard| {
        let (part, asks) = (Part::of(route, shard), request.clone());
        let pages = match context.node.holder_elsewhere(shard)? {
            None => {
                let context = context.for_part(part);
                let pages = serve_here(&context, Arc::clone(route), asks, stop.clone()).await?;
                pages.map(|page| page?.into_message()).boxed()
            }
            Some(holder) => {
                let call = async |channel, request| {
                    KvClient::new(channel).max_decoding_message_size(usize::MAX).scan(request).await
                };
                context.open_part((&holder, part), asks, call).await?
            }
        };
        Ok::<_, Failure>(Rows { pages, read: VecDeque::new(), count: None })
    });
    let merge = Merge {
        parts: try_join_all(parts).await?,
        is_reverse: request.reverse,
        is_counted_only: request.count_only,
        page_bytes: context.answer_bytes(PAGE_BYTES),
        limit: if request.limit == 0 { u64::MAX } else { request.limit },
        found: 0,
    };
    Ok(Box::pin(stream::try_unfold(Some(merge), async |merge| {
        let Some(mut merge) = merge else { return Ok(None) };
        let page = merge.page().await?;
        let rest = page.count.is_none().then_some(merge);
        Ok(Some((Reply::Message(page), rest)))
    })))
}

impl Rows {
    fn needs_page(&self) -> bool {
        self.read.is_empty() && self.count.is_none()
    }
}

impl Merge {
    async fn page(&mut self) -> Result<v1::ScanReply, Status> {
        let (mut page, mut bytes) = (v1::ScanReply::default(), 0);
        while page.rows.len() < PAGE_ROWS && bytes < self.page_bytes {
            for part in &mut self.parts {
                while part.needs_page() {
                    let cut = || Status::unavailable("the scan of a shard has ended early");
                    let next = part.pages.next().await.ok_or_else(cut)??;
                    page.revisions.extend(next.revisions);
                    (part.read, part.count) = (next.rows.into(), next.count);
                }
            }
            if self.is_counted_only {
                self.found = self.parts.iter().filter_map(|part| part.count).sum();
            }
            let Some(row) = self.next_row() else {
                page.count = Some(self.found.min(self.limit));
                break;
            };
            bytes += row.key.len() + row.value.len() + ROW_OVERHEAD_BYTES;
            page.rows.push(row);
        }
        Ok(page)
    }

    fn next_row(&mut self) -> Option<Row> {
        let waiting =
            self.parts.iter_mut().map(|part| &mut part.read).filter(|rows| !rows.is_empty());
        let first = waiting.filter(|_| self.found < self.limit).min_by(|one, other| {
            let order = one.front().map(|row| &row.key).cmp(&other.front().map(|row| &row.key));
            if self.is_reverse { order.reverse() } else { order }
        })?;
        self.found += 1;
        first.pop_front()
    }
}
