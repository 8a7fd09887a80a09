//! Decodes the requests of a batch stream without copying large batches.
//!
//! tonic copies every HTTP/2 frame into its own buffer. Here a large message that arrives in one frame stays in the buffer
//! into which the socket was read.

use std::sync::{Arc, Mutex};

use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use prkdb_driver::signal::lock;
use prkdb_proto::{direct::Batches, v1::ProduceRequest};
use prost::Message as _;
use tonic::{Request, Streaming, body::Body, codegen::http};

use super::pages::PREFIX_BYTES;
use crate::Node;

const BATCH_STREAMS: [&str; 2] = ["/prkdb.v1.Stream/Produce", "/prkdb.v1.Kv/BatchPut"];
/// Smaller messages are copied, because a cached batch keeps its whole buffer in memory.
const SHARED_BYTES_MIN: usize = 64 << 10;

/// An extension of a request, with the body that tonic does not get.
#[derive(Clone)]
struct RawBody(Arc<Mutex<Body>>);

/// Moves the body of a client's batch stream into an extension, for [`decode`]. Returns the body for tonic.
pub(crate) fn divert_batches(head: &mut http::request::Parts, body: Body) -> Body {
    if !BATCH_STREAMS.contains(&head.uri.path()) {
        return body;
    }
    head.extensions.insert(RawBody(Arc::new(Mutex::new(body))));
    Body::empty()
}

/// Returns the call with its decoded requests. They end when the client disconnects or sends an invalid message.
pub(super) fn decode(
    node: &Node,
    mut call: Request<Streaming<ProduceRequest>>,
) -> Request<Batches> {
    let Some(RawBody(body)) = call.extensions_mut().remove::<RawBody>() else {
        return call.map(|it| tokio_stream::StreamExt::map_while(it, Result::ok).boxed());
    };
    let bytes_max = node.config().max_message;
    let frames = Frames::new(std::mem::take(&mut *lock(&body)));
    let decoded = stream::unfold(frames, move |mut frames| async move {
        let message = frames.message(bytes_max).await?;
        Some((ProduceRequest::decode(message).ok()?, frames))
    });
    call.map(|_| decoded.boxed())
}

struct Frames {
    body: Body,
    /// The unread part of the last frame.
    rest: Bytes,
    frame_bytes: usize,
}

impl Frames {
    fn new(body: Body) -> Self {
        Self { body, rest: Bytes::new(), frame_bytes: 0 }
    }

    async fn message(&mut self, bytes_max: usize) -> Option<Bytes> {
        let mut prefix = self.read(PREFIX_BYTES).await?;
        let is_compressed = prefix.get_u8() != 0;
        let length = prefix.get_u32() as usize;
        if is_compressed || length > bytes_max {
            return None;
        }
        self.read(length).await
    }

    async fn read(&mut self, length: usize) -> Option<Bytes> {
        let mut joined = Vec::new();
        while joined.len() < length {
            if self.rest.is_empty() {
                // Even an empty slice may keep its buffer.
                self.rest = Bytes::new();
                self.rest = self.body.frame().await?.ok()?.into_data().ok()?;
                self.frame_bytes = self.rest.len();
            }
            let missing = length - joined.len();
            let part = self.rest.split_to(missing.min(self.rest.len()));
            if part.len() == length && length >= SHARED_BYTES_MIN.max(self.frame_bytes / 8 * 7) {
                return Some(part);
            }
            joined.reserve_exact(missing);
            joined.extend_from_slice(&part);
        }
        Some(joined.into())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    fn encode(messages: &[Vec<u8>]) -> Bytes {
        let framed = messages.iter().flat_map(|message| {
            [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
        });
        framed.collect()
    }

    fn decode(bytes: &Bytes, frame_bytes: usize) -> Vec<Bytes> {
        let frame = |chunk| Ok::<_, tonic::Status>(Frame::data(bytes.slice_ref(chunk)));
        let frames: Vec<_> = bytes.chunks(frame_bytes).map(frame).collect();
        let mut frames = Frames::new(Body::new(StreamBody::new(stream::iter(frames))));
        std::iter::from_fn(|| frames.message(SHARED_BYTES_MIN).now_or_never().unwrap()).collect()
    }

    #[test]
    fn messages_are_intact_wherever_frames_end() {
        let messages = [vec![1, 2, 3], vec![], (0..40).collect(), vec![]];
        let bytes = encode(&messages);
        for frame_bytes in 1..=bytes.len() {
            assert_eq!(decode(&bytes, frame_bytes), messages);
        }
    }

    #[test]
    fn message_shares_its_frame_only_if_it_is_large_and_fills_the_frame() {
        for (length, count, is_shared) in
            [(SHARED_BYTES_MIN, 1, true), (SHARED_BYTES_MIN, 2, false), (1000, 1, false)]
        {
            let bytes = encode(&vec![vec![7; length]; count]);
            let decoded = decode(&bytes, bytes.len());
            assert_eq!(bytes.as_ptr_range().contains(&decoded[0].as_ptr()), is_shared);
        }
    }

    #[test]
    fn stream_ends_at_an_oversized_compressed_or_truncated_message() {
        let oversized = encode(&[vec![0; SHARED_BYTES_MIN + 1]]);
        for bytes in [oversized, vec![1, 0, 0, 0, 1, 7].into(), vec![0, 0, 0, 0, 2, 7].into()] {
            assert!(decode(&bytes, 1000).is_empty());
        }
    }
}
