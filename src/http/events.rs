//! Server-sent events. A reader that falls behind holds up only its own stream.

use std::{fmt::Display, io::Write as _, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{body::Frame, header::HeaderName};
use prkdb_client::ErrorCode;
use prkdb_documents::failure::Failure;
use prkdb_node::Node;
use serde::Serialize;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Call, Result, reply};

/// Interval of comments on an idle stream, so that proxies keep it open.
const COMMENT_EVERY: Duration = Duration::from_secs(15);
/// A stream ends when this many checks in a row have found the node cut off.
const CUT_OFF_CHECKS: u32 = 3;
const CHECK_EVERY: Duration = Duration::from_secs(1);
const CHUNK_BYTES: usize = 64 << 10;

/// The events that are not sent yet.
pub(super) struct Events {
    text: Vec<u8>,
    chunks: mpsc::Sender<Bytes>,
    has_int_strings: bool,
}

impl Events {
    pub(super) fn add(&mut self, name: Option<&str>, id: impl Display, data: &impl Serialize) {
        if let Some(name) = name {
            let _in_memory = writeln!(self.text, "event: {name}");
        }
        let _in_memory = write!(self.text, "id: {id}\ndata: ");
        reply::add_line(&mut self.text, data, self.has_int_strings);
        self.text.push(b'\n');
    }

    /// Sets the place at which a browser continues, without an event.
    pub(super) fn progress(&mut self, id: impl Display) {
        let _in_memory = write!(self.text, "id: {id}\n\n");
    }

    pub(super) async fn flush(&mut self) {
        if !self.text.is_empty() {
            let _aborted_if_closed = self.chunks.send(std::mem::take(&mut self.text).into()).await;
        }
    }

    pub(super) async fn flush_if_full(&mut self) {
        if self.text.len() >= CHUNK_BYTES {
            self.flush().await;
        }
    }
}

/// Waits until the node has reached no majority for a while. Its own client would keep trying, while the reader could go on at
/// another node.
async fn cut_off(node: &Node) -> Failure {
    let mut checks = 0;
    while checks < CUT_OFF_CHECKS {
        sleep(CHECK_EVERY).await;
        checks = if node.cluster().is_cut_off() { checks + 1 } else { 0 };
    }
    let message = format!("node {} cannot reach a majority of the cluster", node.node_id());
    Failure::of(ErrorCode::NoLeader, message).hint("resume at another node, with Last-Event-ID")
}

/// Adds comments while a stream is idle or waits for its user's rate. Each frame must end between two events.
pub(super) fn with_comments<E>(
    frames: impl Stream<Item = std::result::Result<Frame<Bytes>, E>>,
) -> impl Stream<Item = std::result::Result<Frame<Bytes>, E>> {
    stream::unfold(Box::pin(frames), |mut frames| async move {
        let comment = |_| Some(Ok(Frame::data(Bytes::from_static(b":\n\n"))));
        let frame = timeout(COMMENT_EVERY, frames.next()).await.unwrap_or_else(comment)?;
        Some((frame, frames))
    })
}

/// Answers with the events that `send` adds. Its error is the last event.
pub(super) fn stream<F>(call: &Call, send: impl FnOnce(Events) -> F) -> Result
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let api = Arc::clone(&call.api);
    let ticket = Arc::clone(&call.ticket);
    let place = api.limits.take(&api.limits.streams, &ticket)?;
    ticket.begin_waiting();
    let (chunks, received) = mpsc::channel(1);
    let sending = send(Events {
        text: Vec::new(),
        chunks: chunks.clone(),
        has_int_strings: call.has_int_strings,
    });
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        let sending = async {
            tokio::select! {
                sent = sending => sent,
                failure = cut_off(&api.node) => Err(failure.into()),
                limit = ticket.ended() => Err(api.limits.refusal_of_ended(limit)),
            }
        };
        if let Some(Err(error)) = api.stop.run_until_cancelled(sending).await {
            let mut text = b"event: error\ndata: ".to_vec();
            reply::add_line(&mut text, &error.failure.to_json(), false);
            text.push(b'\n');
            let _closed = chunks.send(text.into()).await;
        }
    }));
    let body = stream::unfold((received, (task, place)), async |(mut received, kept)| {
        let chunk = received.recv().await?;
        Some((Ok(Frame::data(chunk)), (received, kept)))
    });
    let response = reply::streamed(reply::EVENTS, StreamBody::new(body).boxed_unsync());
    Ok(reply::with_header(response, HeaderName::from_static("x-accel-buffering"), "no"))
}
