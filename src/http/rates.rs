//! How requests for keys and records wait for their user's rate, and are charged.
//!
//! The calls that the API then makes come from a node, and are not charged again.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::{body::Body as _, header::CONTENT_TYPE};
use prkdb_documents::failure::Failure;
use prkdb_node::{
    HttpResponse, Node,
    quotas::{Client, Direction, REQUEST_BYTES_MIN},
    security::Origin,
};
use prkdb_types::ErrorCode;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    Result,
    events::with_comments,
    limits::Limits,
    pool::Ticket,
    reply::{self, TRY_AGAIN},
    routes::Route,
};

/// How long a request waits for its user's rate: half of the time of a call.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A request that waits has no body in memory, but keeps one of few connections. It counts as this many bytes, so that
/// 64 fill the queue of a user.
const WAITING_BYTES: usize = 1 << 20;

/// A request for keys or records.
pub(super) struct Metered {
    node: Arc<Node>,
    client: Arc<Client>,
    direction: Direction,
    /// What it costs before its body is read.
    announced: usize,
    /// The charge of a write that has not begun.
    refundable: usize,
}

impl Drop for Metered {
    /// Returns the charge of a write that is discarded. The server drops a request when its connection closes.
    fn drop(&mut self) {
        if self.direction == Direction::Write && self.refundable > 0 {
            self.client.refund(Direction::Write, self.refundable);
        }
    }
}

impl Metered {
    /// Returns `None` for a route that moves no keys or records. `length` is what the request announces.
    pub(super) fn of(
        node: &Arc<Node>,
        client: Arc<Client>,
        route: &Route,
        length: u64,
    ) -> Option<Self> {
        let rest = route.path.strip_prefix("/v1/collections/{collection}/")?;
        let direction = if route.method == "GET" { Direction::Read } else { Direction::Write };
        // A larger body is refused.
        let length = usize::try_from(length).ok().filter(|it| *it <= node.config().max_message);
        let announced = length.filter(|_| direction == Direction::Write).unwrap_or(0);
        let (node, announced) = (Arc::clone(node), announced.max(REQUEST_BYTES_MIN));
        (rest.starts_with("keys") || rest == "records").then_some(Self {
            refundable: 0,
            node,
            client,
            direction,
            announced,
        })
    }

    /// Waits until the caller has no debt, and charges what the request announces.
    pub(super) async fn take_turn(
        &mut self,
        origin: &Origin,
        limits: &Limits,
        ticket: &Arc<Ticket>,
        stop: &CancellationToken,
    ) -> Result<()> {
        self.wait_and_charge(origin, limits, ticket, stop).await?;
        self.refundable = self.announced;
        Ok(())
    }

    async fn wait_and_charge(
        &self,
        origin: &Origin,
        limits: &Limits,
        ticket: &Arc<Ticket>,
        stop: &CancellationToken,
    ) -> Result<()> {
        let (sizes, deadline) = ((self.announced, WAITING_BYTES), Some(Instant::now() + WAIT_MAX));
        let mut turn =
            pin!(self.client.wait_and_charge(&self.node, self.direction, sizes, deadline));
        if let Some(result) = turn.as_mut().now_or_never() {
            return Ok(result?);
        }
        let _place = limits.take(&limits.waiting_calls, ticket)?;
        tokio::select! {
            waited = limits.wait(ticket, turn) => Ok(waited??),
            () = origin.abandoned() => Err(reply::abandoned()),
            () = self.out_of_time(stop) => {
                let message = "the node is stopping, and the request was still waiting for its user's rate";
                Err(Failure::of(ErrorCode::Stopping, message).hint(TRY_AGAIN).into())
            }
        }
    }

    /// Completes when a stopping node must refuse the request, so that its client gets a response.
    async fn out_of_time(&self, stop: &CancellationToken) {
        stop.cancelled().await;
        if self.direction == Direction::Write {
            // The other half remains for the body and the write.
            sleep(self.node.config().shutdown_timeout / 2).await;
        }
    }

    /// Makes the charge final when the request begins, and charges the part of its body that was not announced.
    pub(super) fn begin(&mut self, body_bytes: usize) {
        self.refundable = 0;
        if self.direction == Direction::Write {
            self.client.charge(Direction::Write, body_bytes.saturating_sub(self.announced));
        }
    }

    /// Charges the answer to a read. A stream of events is held back while the caller has a debt, but not beyond `stop`.
    pub(super) fn charge_answer(
        self,
        response: HttpResponse,
        stop: &CancellationToken,
    ) -> HttpResponse {
        if self.direction == Direction::Write {
            return response;
        }
        if let Some(bytes) = response.body().size_hint().exact() {
            self.client.charge_answer(usize::try_from(bytes).unwrap_or(usize::MAX));
            return response;
        }
        let metered = Arc::new(self);
        let has_events = response.headers().get(CONTENT_TYPE).is_some_and(|it| it == reply::EVENTS);
        response.map(|body| {
            let frames = BodyStream::new(body).then(move |frame| {
                let metered = Arc::clone(&metered);
                async move {
                    let data = frame.as_ref().ok().and_then(|frame| frame.data_ref());
                    let (Self { node, client, .. }, bytes) =
                        (&*metered, data.map_or(0, bytes::Bytes::len));
                    // It fails only when the node stops, which ends the stream too.
                    let _stops =
                        client.wait_and_charge(node, Direction::Read, (bytes, 0), None).await;
                    frame
                }
            });
            if !has_events {
                // A list has no comments, and must not end as if it were complete.
                return StreamBody::new(frames).boxed_unsync();
            }
            let frames = with_comments(frames).take_until(stop.clone().cancelled_owned());
            StreamBody::new(frames).boxed_unsync()
        })
    }
}
