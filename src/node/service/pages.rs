//! Encodes the replies of a scan, a watch or a fetch, and counts their memory until they are sent.
//!
//! tonic's encoder is not used for these streams, because it keeps its largest buffer for the life of a stream, and does
//! not report when the transport has sent a message.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    task::Poll,
};

use bytes::Bytes;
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

/// A reply of a stream, which its reader may have encoded already.
pub(super) enum Reply<T> {
    Message(T),
    /// A gRPC message with its prefix.
    Encoded(Vec<u8>),
}

impl<T> From<T> for Reply<T> {
    fn from(message: T) -> Self {
        Self::Message(message)
    }
}

impl<T: Message + Default> Reply<T> {
    /// Completes a message that was encoded after [`PREFIX_BYTES`] zeros.
    pub(super) fn encoded(mut bytes: Vec<u8>) -> Result<Self, Status> {
        write_prefix(&mut bytes)?;
        Ok(Self::Encoded(bytes))
    }

    /// Returns the message, for a caller within the process.
    pub(super) fn into_message(self) -> Result<T, Status> {
        match self {
            Self::Message(message) => Ok(message),
            encoded @ Self::Encoded(_) => {
                T::decode(encoded.into_bytes()).map_err(|error| Status::internal(error.to_string()))
            }
        }
    }

    /// Returns the encoded message without its prefix, for a caller within the process.
    pub(super) fn into_bytes(self) -> Bytes {
        match self {
            Self::Message(message) => message.encode_to_vec().into(),
            Self::Encoded(bytes) => Bytes::from(bytes).slice(PREFIX_BYTES..),
        }
    }

    /// Appends the gRPC message, and returns its size without the prefix.
    fn append(self, to: &mut Vec<u8>) -> Result<usize, Status> {
        let start = to.len();
        match self {
            Self::Encoded(bytes) if to.is_empty() => *to = bytes,
            Self::Encoded(bytes) => to.extend_from_slice(&bytes),
            Self::Message(message) => {
                to.reserve(PREFIX_BYTES + message.encoded_len());
                to.resize(start + PREFIX_BYTES, 0);
                message.encode_raw(to);
                write_prefix(to.split_at_mut(start).1).inspect_err(|_| to.truncate(start))?;
            }
        }
        Ok(to.len() - start - PREFIX_BYTES)
    }
}

/// Writes the length of a gRPC message into its prefix.
fn write_prefix(message: &mut [u8]) -> Result<(), Status> {
    let (prefix, body) = message.split_at_mut(PREFIX_BYTES);
    let length = u32::try_from(body.len())
        .map_err(|_| Status::internal(format!("cannot encode a reply of {} bytes", body.len())))?;
    prefix.split_at_mut(1).1.copy_from_slice(&length.to_be_bytes());
    Ok(())
}

/// Opens a stream of pages, and counts the call.
pub(super) async fn respond<T: Message + Default + 'static, R: Into<Reply<T>> + 'static>(
    context: &Context,
    method: Method,
    opening: impl Future<Output = Result<Replies<R>, Failure>>,
) -> Result<Response<Replies<T>>, Status> {
    Ok(send(context, context.open_read(method, opening).await?))
}

/// Returns the response that sends the replies of an open stream as pages.
pub(super) fn send<T: Message + Default + 'static, R: Into<Reply<T>> + 'static>(
    context: &Context,
    opened: Response<Replies<R>>,
) -> Response<Replies<T>> {
    let (metadata, replies, extensions) = opened.into_parts();
    // A caller within the process has no transport, and reads the replies as messages.
    let Ok(CallControl { client, call, wakes, connection }) = CALL.try_with(CallControl::clone)
    else {
        let messages = replies.map(|reply| reply?.into().into_message());
        return Response::from_parts(metadata, messages.boxed(), extensions);
    };
    let mut response = Response::from_parts(metadata, stream::empty().boxed(), extensions);
    let encoder: Box<Encoder<T>> = Box::new(Encoder {
        replies: replies.map(|reply| reply.map(R::into)).boxed(),
        end: None,
        unread: context.client().map_or_default(|client| client.open_stream()),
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
    response
}

struct Encoder<T> {
    replies: Replies<Reply<T>>,
    /// The final status, if it follows the frame that was returned last.
    end: Option<Status>,
    unread: Arc<Unread>,
    context: Context,
    client: IpAddr,
    transfer: Arc<Transfer>,
}

impl<T: Message + Default> Encoder<T> {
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
            match reply.and_then(|reply| reply.append(&mut encoded)) {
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
