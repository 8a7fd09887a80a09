//! Encodes the replies of a scan, a watch or a fetch, and counts their memory until they are sent.
//!
//! tonic's encoder is not used for these streams, because it keeps its largest buffer for the life of a stream, and does
//! not report when the transport has sent a message.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    task::Poll,
};

use bytes::{BufMut as _, Bytes};
use futures_util::{StreamExt as _, future::AbortHandle, stream};
use http_body_util::StreamBody;
use hyper::{HeaderMap, body::Frame};
use prkdb_driver::signal::lock;
use prost::Message;
use tonic::{Response, Status, body::Body};

use super::kv::Replies;
use crate::{
    context::Context,
    limits::names,
    metrics::Method,
    outcome::Failure,
    quotas::Unread,
    read_memory::{Transfer, Unsent},
};

/// Replies that are ready are sent together until they have this size.
const FRAME_BYTES_MIN: usize = 32 << 10;
/// While memory is contended, a page is sent in pieces of this size, so that a slow client differs from a stalled one.
const PIECE_BYTES: usize = 64 << 10;
/// The compression flag and the length before each gRPC message.
const PREFIX_BYTES: usize = 5;

tokio::task_local! {
    pub(crate) static CALL: CallControl;
}

/// The means to end the current call from outside its task.
#[derive(Clone, Debug)]
pub(crate) struct CallControl {
    pub(crate) client: IpAddr,
    /// Aborts the task of the call, which resets its HTTP/2 stream.
    pub(crate) call: AbortHandle,
    pub(crate) connection: AbortHandle,
}

/// A page on its way. The list of clients shows it as unread even after the task of its call has ended.
struct Page {
    unsent: Unsent,
    _unread: Arc<Unread>,
}

impl AsRef<[u8]> for Page {
    fn as_ref(&self) -> &[u8] {
        self.unsent.as_ref()
    }
}

/// An extension of a response, with the body that the gate sends instead of the response's own.
#[derive(Clone)]
pub(crate) struct EncodedBody(Arc<Mutex<Body>>);

impl EncodedBody {
    pub(crate) fn take(self) -> Body {
        std::mem::take(&mut *lock(&self.0))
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
    let Ok(CallControl { client, call, connection }) = CALL.try_with(CallControl::clone) else {
        return Ok(response);
    };
    let encoder = Box::new(Encoder {
        replies: std::mem::replace(response.get_mut(), Box::pin(stream::empty())),
        end: None,
        unread: context.client().map(|client| client.open_stream()).unwrap_or_default(),
        context: context.clone(),
        client,
        transfer: Transfer::new(call, connection),
        rest: Bytes::new(),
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
    let body = Body::new(StreamBody::new(frames.fuse()));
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
    /// The part of the current page that the transport does not have yet.
    rest: Bytes,
}

impl<T: Message> Encoder<T> {
    /// Returns the next frame, or the final status.
    async fn next(&mut self) -> Result<Bytes, Status> {
        self.transfer.note_progress();
        if self.rest.is_empty() {
            self.unread.end();
            match self.next_page().await {
                Ok(page) => self.rest = page,
                Err(status) => {
                    self.unread.begin();
                    // The task of the call ends with the status, and the stream can then no longer be aborted.
                    if self.context.node.read_memory.is_contended() {
                        self.transfer.flushed().await;
                    }
                    return Err(status);
                }
            }
        }
        self.unread.begin();
        if self.rest.len() > PIECE_BYTES && self.context.node.read_memory.is_contended() {
            return Ok(self.rest.split_to(PIECE_BYTES));
        }
        Ok(std::mem::take(&mut self.rest))
    }

    async fn next_page(&mut self) -> Result<Bytes, Status> {
        if let Some(status) = self.end.take() {
            return Err(status);
        }
        let (encoded, cost) = std::future::poll_fn(|task| self.poll_encode(task)).await?;
        self.context.charge_replies(cost).await?;
        let unsent = self.context.node.read_memory.hold(encoded, Arc::clone(&self.transfer));
        Ok(Bytes::from_owner(Page { unsent, _unread: Arc::clone(&self.unread) }))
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
