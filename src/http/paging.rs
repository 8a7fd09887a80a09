//! Answers with one page of a list, or streams all of its pages as JSON lines.
//!
//! JSON lines have no place for `next`, so a part of a list would look like the whole list.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prkdb_client::ErrorCode;
use prkdb_documents::{Listing, failure::Failure};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use super::{
    Call, Result,
    identity::CollectionId,
    page::Page,
    reply::{self, NDJSON, TRY_AGAIN},
};

/// The rows of a list that are not sent yet.
pub(super) trait Pages: Send + 'static {
    /// Adds the next rows to a page. Returns the cursor after them, or `None` if the list is complete.
    fn fill(
        &mut self,
        call: &Call,
        page: &mut Page<'_>,
    ) -> impl Future<Output = Result<Option<String>>> + Send;
}

/// Returns whether a request asks for all pages.
pub(super) fn is_unlimited(call: &Call) -> bool {
    call.prefers_json_lines() && call.query.bytes("limit").is_none()
}

/// Answers with a list. An error in its first page has the usual status.
pub(super) async fn answer(call: Call, listing: Listing, mut pages: impl Pages) -> Result {
    let id = CollectionId::known(&call.api.node, &call.name);
    let mut page = call.page(listing)?;
    let next = pages.fill(&call, &mut page).await?;
    if next.is_none() || !is_unlimited(&call) {
        return page.finish(next);
    }
    let first = page.into_bytes()?;
    let place = call.api.limits.take(&call.api.limits.streams, &call.ticket)?;
    let (chunks, received) = mpsc::channel(1);
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        let api = Arc::clone(&call.api);
        let sending = send_all(&call, (listing, id), pages, first, &chunks);
        let stopping =
            || Err(Failure::of(ErrorCode::Stopping, "the node is stopping").hint(TRY_AGAIN).into());
        if let Err(error) = api.stop.run_until_cancelled(sending).await.unwrap_or_else(stopping) {
            let mut line = Vec::new();
            reply::add_line(&mut line, &error.failure.to_json(), false);
            for chunk in [Ok(line.into()), Err(io::Error::other("the list is incomplete"))] {
                let _closed = chunks.send(chunk).await;
            }
        }
    }));
    let body = stream::unfold((received, (task, place)), async |(mut received, kept)| {
        let chunk = received.recv().await?;
        if chunk.is_err() {
            // The server flushes the error line only if the body is pending before it aborts the response.
            tokio::task::yield_now().await;
        }
        Some((chunk.map(Frame::data), (received, kept)))
    });
    Ok(reply::streamed(NDJSON, StreamBody::new(body.fuse()).boxed_unsync()))
}

async fn send_all(
    call: &Call,
    (listing, id): (Listing, Option<CollectionId>),
    mut pages: impl Pages,
    first: Bytes,
    chunks: &mpsc::Sender<io::Result<Bytes>>,
) -> Result<()> {
    let (mut text, mut is_complete) = (first, false);
    loop {
        // If the receiver is dropped, this task is aborted.
        let _closed = call.api.limits.wait(&call.ticket, chunks.send(Ok(text))).await?;
        if is_complete {
            return Ok(());
        }
        let mut page = call.page(listing)?;
        is_complete = pages.fill(call, &mut page).await?.is_none();
        text = page.into_bytes()?;
        if let Some(id) = id {
            id.expect(CollectionId::current(call.client(), &call.name).await?, &call.name)?;
        }
    }
}
