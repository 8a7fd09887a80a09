//! Encodes the replies of a scan, a watch or a fetch, and counts their memory until they are sent.
//!
//! tonic's encoder is not used for these streams, because it keeps its largest buffer for the life of a stream, and does
//! not report when the transport has sent a message.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    task::Poll,
};

use bytes::BufMut as _;
use futures_util::{
    StreamExt as _,
    future::AbortHandle,
    stream::{self, BoxStream},
};
use hyper::{HeaderMap, body::Frame};
use prkdb_driver::signal::lock;
use prost::Message;
use tonic::{Response, Status};

use super::kv::Replies;
use crate::{
    context::Context,
    limits::names,
    metrics::Method,
    outcome::Failure,
    quotas::Unread,
    read_memory::{Transfer, Transport, Unsent},
    threads::repoll::Wakes,
};

/// Replies that are ready are sent together until they have this size.
const FRAME_BYTES_MIN: usize = 32 << 10;
/// The compression flag and the length before each gRPC message.
pub(super) const PREFIX_BYTES: usize = 5;

tokio::task_local! {
    pub(crate) static CALL: CallControl;
}

/// The means to end the current call from outside its task.
#[derive(Clone, Debug)]
pub(crate) struct CallControl {
    pub(crate) client: IpAddr,
    /// Aborts the task of the call, which resets its HTTP/2 stream.
    pub(crate) call: AbortHandle,
    pub(crate) wakes: Arc<Wakes>,
    pub(crate) connection: Arc<Transport>,
}

/// A page on its way. The list of clients shows it as unread even after the task of its call has ended.
pub(crate) struct Page {
    pub(crate) unsent: Unsent,
    _unread: Arc<Unread>,
}

pub(crate) type PageFrames = BoxStream<'static, Result<Frame<Box<Page>>, Status>>;

/// An extension of a response, with the body that the server sends instead of the response's own.
#[derive(Clone)]
pub(crate) struct EncodedBody(Arc<Mutex<Option<PageFrames>>>);

impl EncodedBody {
    pub(crate) fn take(self) -> Option<PageFrames> {
        lock(&self.0).take()
    }
}

/// Opens a stream of pages, and counts the call.
pub(super) async fn respond<T: Message + 'static>(
    context: &Context,
    method: Method,
    opening: impl Future<Output = Result<Replies<T>, Failure>>,
) -> Result<Response<Replies<T>>, Status> {
    let mut response = context.open_read(method, opening).await?;
    // A caller within the process has no transport, and reads the replies as they are.
    let Ok(CallControl { client, call, wakes, connection }) = CALL.try_with(CallControl::clone)
    else {
        return Ok(response);
    };
    let encoder = Box::new(Encoder {
        replies: std::mem::replace(response.get_mut(), Box::pin(stream::empty())),
        end: None,
        unread: context.client().map(|client| client.open_stream()).unwrap_or_default(),
        context: context.clone(),
        client,
        transfer: Transfer::new(call, wakes, connection),
    });
    let frames = stream::unfold(Some(encoder), |encoder| async move {
        let mut encoder = encoder?;
        Some(match encoder.next().await {
            Ok(data) => (Ok(Frame::data(data)), Some(encoder)),
            Err(status) => {
                let mut trailers = HeaderMap::new();
                (status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None)
            }
        })
    });
    let body = Some(frames.fuse().boxed());
    response.extensions_mut().insert(EncodedBody(Arc::new(Mutex::new(body))));
    Ok(response)
}

struct Encoder<T> {
    replies: Replies<T>,
    /// The final status, if it follows the frame that was returned last.
    end: Option<Status>,
    unread: Arc<Unread>,
    context: Context,
    client: IpAddr,
    transfer: Arc<Transfer>,
}

impl<T: Message> Encoder<T> {
    /// Returns the next page, or the final status.
    async fn next(&mut self) -> Result<Box<Page>, Status> {
        // A stream then holds only one page. It also stays abortable, because the final status ends the task of its call.
        if self.context.node.read_memory.is_contended() {
            self.transfer.flushed().await;
        }
        self.unread.end();
        let page = self.next_page().await;
        self.unread.begin();
        page
    }

    async fn next_page(&mut self) -> Result<Box<Page>, Status> {
        if let Some(status) = self.end.take() {
            return Err(status);
        }
        let (encoded, cost) = std::future::poll_fn(|task| self.poll_encode(task)).await?;
        self.context.charge_replies(cost).await?;
        let unsent = self.context.node.read_memory.hold(encoded, Arc::clone(&self.transfer));
        Ok(Box::new(Page { unsent, _unread: Arc::clone(&self.unread) }))
    }

    /// Encodes the replies that are ready. Also returns their size without prefixes.
    fn poll_encode(
        &mut self,
        task: &mut std::task::Context<'_>,
    ) -> Poll<Result<(Vec<u8>, usize), Status>> {
        let mut encoded = Vec::new();
        let mut cost = 0;
        while let Poll::Ready(next) = self.replies.poll_next_unpin(task) {
            let reply = next.unwrap_or_else(|| Err(Status::ok("")));
            match reply.and_then(|reply| append(&reply, &mut encoded)) {
                Ok(bytes) => cost += bytes,
                Err(status) if encoded.is_empty() => return Poll::Ready(Err(status)),
                Err(status) => self.end = Some(status),
            }
            if self.end.is_some() || encoded.len() >= self.context.answer_bytes(FRAME_BYTES_MIN) {
                break;
            }
        }
        if encoded.is_empty() { Poll::Pending } else { Poll::Ready(Ok((encoded, cost))) }
    }
}

impl<T> Drop for Encoder<T> {
    fn drop(&mut self) {
        if self.transfer.call.is_aborted() {
            self.transfer.reset.get_or_init(tokio::time::Instant::now);
            self.context.node.metrics().limit(names::READ_STREAM_BYTES);
            tracing::warn!(
                client = %self.client,
                limit = names::READ_STREAM_BYTES,
                "cancelled a scan, watch or fetch: its client is not reading, and other readers need the memory"
            );
        }
    }
}

/// Appends a gRPC message, and returns its size without the prefix.
fn append(reply: &impl Message, to: &mut Vec<u8>) -> Result<usize, Status> {
    let bytes = reply.encoded_len();
    let too_large = || Status::internal(format!("cannot encode a reply of {bytes} bytes"));
    let length = u32::try_from(bytes).map_err(|_| too_large())?;
    to.reserve(PREFIX_BYTES + bytes);
    to.put_u8(0);
    to.put_u32(length);
    reply.encode(to).map_err(|_| too_large())?;
    Ok(bytes)
}
