//! The operations of one stream that wait for their user's rate.
//!
//! They wait here and not in the transport, so that each is answered within its deadline, and a get does not wait for
//! the write rate. The stream's limit on operations bounds both queues.

use prkdb_proto::v1;
use prost::Message as _;
use tokio::{sync::mpsc, time::Instant};

use super::{Reader, Responder, cost_of, deadline_of, wants_previous};
use crate::{context::Context, limits::HeldBytes, outcome::of_a_read, quotas::Direction};

struct Queued {
    request: v1::ExchangeRequest,
    responder: Responder,
    deadline: Instant,
    _held: Option<HeldBytes>,
}

pub(super) struct Queues {
    writes: mpsc::UnboundedSender<Queued>,
    reads: mpsc::UnboundedSender<Queued>,
}

impl Queues {
    pub(super) fn start(reader: &Reader) -> Self {
        let start = |direction| {
            let (queue, queued) = mpsc::unbounded_channel();
            // The task ends after the stream's last operation, or when the client disconnects.
            tokio::spawn(work(reader.clone(), direction, queued));
            queue
        };
        Self { writes: start(Direction::Write), reads: start(Direction::Read) }
    }

    pub(super) fn push(
        &self,
        context: &Context,
        direction: Direction,
        request: v1::ExchangeRequest,
        mut responder: Responder,
    ) {
        let (queue, held) = match direction {
            Direction::Write => (&self.writes, None),
            Direction::Read => {
                // A reply waits for the stream's memory, so the gets behind it must not keep any of that.
                responder.share = None;
                match context.hold(request.encoded_len()) {
                    Ok(held) => (&self.reads, Some(held)),
                    Err(failure) => return responder.send(Err(of_a_read(failure))),
                }
            }
        };
        let deadline = deadline_of(request.timeout_ms);
        // If the queue is closed, the client has disconnected.
        let _sent = queue.send(Queued { request, responder, deadline, _held: held });
    }
}

async fn work(reader: Reader, direction: Direction, mut queued: mpsc::UnboundedReceiver<Queued>) {
    let working = async {
        while let Some(Queued { request, responder, deadline, _held }) = queued.recv().await {
            let size = request.encoded_len();
            let sizes = (cost_of(&request, size), size);
            let turn = async {
                if wants_previous(&request) {
                    reader.context.take_turn(Direction::Read, size, Some(deadline)).await?;
                }
                reader.context.take_turn_at_cost(direction, sizes, Some(deadline)).await
            };
            match turn.await {
                Ok(()) => reader.carry_out((request, size), responder, Some(deadline)).await,
                Err(failure) => responder.send(Err(failure)),
            }
        }
    };
    tokio::select! {
        () = working => {}
        () = reader.replies.closed() => {}
    }
}
