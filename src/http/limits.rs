//! How much of a node the API may take. A request beyond a limit is answered with its name.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{
    HeaderMap,
    body::{Body as _, Incoming},
    header::EXPECT,
    http::request::Parts,
};
use prkdb_documents::failure::Failure;
use prkdb_node::{
    HttpAdmission, Node,
    limits::{HTTP_CONNECTIONS_MAX, names},
};
use prkdb_types::ErrorCode;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    Error, Result,
    memory::{Exceeded, Memory, Reservation},
    pool::{Limit, Place, Pool, Ticket},
    reply::{TRY_AGAIN, invalid},
};

pub(super) const CALL_TIME_MAX: Duration = Duration::from_mins(1);
/// An answer ends with the row that reaches one of these two.
pub(super) const ROWS_MAX: usize = 1000;
pub(super) const ANSWER_BYTES_MAX: usize = 8 << 20;
const STREAMS_MAX: usize = 64;
/// The remaining connections are for probes, and for refusals.
pub(super) const CALLS_MAX: usize = HTTP_CONNECTIONS_MAX - STREAMS_MAX - 32;
/// Calls that wait for a rate or for a record. The others remain for requests that can be served at once.
const WAITING_CALLS_MAX: usize = CALLS_MAX - 32;
/// Those of them that wait for a record.
const POLLS_MAX: usize = WAITING_CALLS_MAX - 32;
/// How long the body of a refused request is read.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(2);
/// Pages that are being read, bodies of requests, and answers that clients have not read yet.
const BYTES_MAX: usize = 256 << 20;
/// The bodies and unread responses of one user. The rest of their half remains for other users.
const OWNER_BYTES_MAX: usize = 96 << 20;
/// Pages have half of the limit to themselves, so that a queue of reads does not keep out writes. Each takes up to
/// 21 MiB: its rows, those that are on their way to it, and what the allocator has not given back yet.
const PAGES_MAX: usize = 6;
const PAGE_WAIT_MAX: Duration = Duration::from_secs(30);
/// How far a node sends records ahead of the page or the event stream that takes them.
pub(super) const WINDOW_BYTES: u32 = 512 << 10;
/// A smaller answer is never refused: it may be that of a write.
const LARGE_ANSWER_BYTES: usize = 64 << 10;

pub(super) struct Limits {
    node: Arc<Node>,
    pub(super) calls: Arc<Pool>,
    pub(super) waiting_calls: Arc<Pool>,
    pub(super) polls: Arc<Pool>,
    pub(super) streams: Arc<Pool>,
    pages: Arc<Semaphore>,
    bytes: Arc<Memory>,
}

/// An answer that counts against the limit until it is sent.
struct Held {
    bytes: Bytes,
    _room: Reservation,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Limits {
    pub(super) fn new(node: Arc<Node>) -> Self {
        // The largest value must fit, also as Base64.
        let owner_max = OWNER_BYTES_MAX.max(node.config().max_message / 2 * 3);
        let connections = |size, unit| Pool::new(size, unit, names::HTTP_CONNECTIONS);
        Self {
            node,
            calls: connections(CALLS_MAX, "requests"),
            waiting_calls: connections(
                WAITING_CALLS_MAX,
                "requests that wait for a rate or a record",
            ),
            polls: connections(POLLS_MAX, "requests that wait for a record"),
            streams: Pool::new(STREAMS_MAX, "event streams", names::HTTP_STREAMS),
            pages: Arc::new(Semaphore::new(PAGES_MAX)),
            bytes: Memory::new(BYTES_MAX / 2, owner_max),
        }
    }

    /// Gives a request a place in one of the pools.
    pub(super) fn take(&self, pool: &Arc<Pool>, ticket: &Arc<Ticket>) -> Result<Place> {
        pool.take(ticket).map_err(|limit| self.refusal(limit))
    }

    /// As [`Ticket::wait`], and refuses a request that was ended.
    pub(super) async fn wait<T>(
        &self,
        ticket: &Ticket,
        future: impl Future<Output = T>,
    ) -> Result<T> {
        ticket.wait(future).await.map_err(|limit| self.refusal_of_ended(limit))
    }

    /// Waits for the room to read a page.
    pub(super) async fn page(&self, ticket: &Ticket) -> Result<OwnedSemaphorePermit> {
        let free = timeout(PAGE_WAIT_MAX, Arc::clone(&self.pages).acquire_owned());
        let waited = self.wait(ticket, free).await?;
        let limit = Limit { size: PAGES_MAX, unit: "pages", name: names::HTTP_BYTES };
        waited.ok().and_then(std::result::Result::ok).ok_or_else(|| self.refusal(limit))
    }

    /// Returns the room to read a page if it is free now.
    pub(super) fn free_page(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.pages).try_acquire_owned().ok()
    }

    fn reserve(&self, reservation: &mut Reservation, bytes: usize) -> Result<()> {
        reservation.grow(bytes).map_err(|exceeded| {
            let (size, unit) = match exceeded {
                Exceeded::Owner(size) => (size, "bytes for one user"),
                Exceeded::Total => (BYTES_MAX, "bytes"),
            };
            self.refusal(Limit { size, unit, name: names::HTTP_BYTES })
        })
    }

    pub(super) fn refusal_of_ended(&self, limit: Limit) -> Error {
        self.refusal(limit)
            .failure
            .context("the request was ended so that another user gets their share")
            .into()
    }

    fn refusal(&self, Limit { size, unit, name }: Limit) -> Error {
        self.node.metrics().limit(name);
        let message = format!("the node serves at most {size} {unit} at a time ({name})");
        Failure::of(ErrorCode::Overloaded, message).hint(TRY_AGAIN).into()
    }

    /// Counts the answer to a read until the client has taken it.
    pub(super) fn hold(&self, ticket: &Ticket, bytes: Bytes) -> Result<Bytes> {
        if bytes.len() < LARGE_ANSWER_BYTES {
            return Ok(bytes);
        }
        let mut room = self.bytes.reservation(&ticket.owner);
        self.reserve(&mut room, bytes.len())?;
        Ok(Bytes::from_owner(Held { _room: room, bytes }))
    }

    /// Reads the body of a request.
    pub(super) async fn read(
        &self,
        ticket: &Ticket,
        headers: &HeaderMap,
        body: &mut Incoming,
    ) -> Result<(Bytes, Reservation)> {
        let limit = self.node.config().max_message;
        let (mut bytes, mut room) = (Vec::new(), self.bytes.reservation(&ticket.owner));
        let mut is_too_large = body.size_hint().lower() > limit as u64;
        // A client that is still sending would see a reset and not the refusal, so some of the surplus is read.
        let mut readable = if is_too_large && headers.contains_key(EXPECT) { 0 } else { 4 * limit };
        while readable > 0
            && let Some(frame) = body.frame().await
        {
            let frame =
                frame.map_err(|error| invalid(format!("the body is incomplete: {error}")))?;
            let data = frame.into_data().unwrap_or_default();
            readable = readable.saturating_sub(data.len());
            is_too_large |= bytes.len() + data.len() > limit;
            if !is_too_large {
                self.reserve(&mut room, data.len())?;
                bytes.extend_from_slice(&data);
            }
        }
        if is_too_large {
            let message = format!("the body has more than {limit} bytes (max-message)");
            return Err(Failure::of(ErrorCode::MessageTooLarge, message).into());
        }
        Ok((bytes.into(), room))
    }
}

/// Discards the body of a refused request. A client that is still sending would otherwise see a reset instead of the refusal.
pub(super) async fn discard(head: &Parts, mut body: Incoming) {
    if let Some(admission) = head.extensions.get::<HttpAdmission>() {
        admission.set(false);
    }
    if !head.headers.contains_key(EXPECT) {
        let reading = async { while let Some(Ok(_)) = body.frame().await {} };
        let _is_complete = timeout(DISCARD_TIME_MAX, reading).await;
    }
}
