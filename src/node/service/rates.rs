//! How calls of gRPC wait for their user's rate, and are charged.

use std::sync::Arc;

use futures_util::StreamExt as _;
use prost::Message;
use tokio::time::Instant;
use tonic::{Response, Status};

use super::kv::Replies;
use crate::{
    context::Context,
    metrics::Method,
    outcome::{Failure, of_a_read, to_status},
    quotas::{self, Direction, REQUEST_BYTES_MIN},
};

impl Context {
    /// Waits until the caller has no debt, and charges a request of `bytes`. Of a read, only the answer counts.
    pub(super) async fn take_turn(
        &self,
        direction: Direction,
        bytes: usize,
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        let Some(client) = self.client() else { return Ok(()) };
        let sizes = (cost(direction, bytes), bytes);
        let waited = client.wait_and_charge(&self.node, direction, sizes, deadline).await;
        waited.map_err(|it| if direction == Direction::Read { of_a_read(it) } else { it })
    }

    /// As [`Context::take_turn`], at the beginning of a single call.
    pub(super) async fn begin(
        &self,
        method: Method,
        direction: Direction,
        request: &impl Message,
    ) -> Result<(), Status> {
        let waited = self.take_turn(direction, request.encoded_len(), Some(self.deadline)).await;
        waited.map_err(|failure| {
            self.count(method, self.now(), Some(&failure));
            to_status(&failure)
        })
    }

    /// Charges the answer to a read that has taken its turn.
    pub(super) fn charge_answer<T: Message>(&self, answer: &Response<T>) {
        if let Some(client) = self.client() {
            client.charge_answer(answer.get_ref().encoded_len());
        }
    }

    /// Charges each reply of a stream, and holds it back while the caller has a debt.
    pub(super) fn at_read_rate<T: Message + 'static>(&self, replies: Replies<T>) -> Replies<T> {
        let Some(client) = self.client() else { return replies };
        let paying = Arc::new((Arc::clone(client), Arc::clone(&self.node)));
        Box::pin(replies.then(move |reply| {
            let paying = Arc::clone(&paying);
            async move {
                let ((client, node), reply) = (&*paying, reply?);
                // A stream has one reply in memory whether it waits here or for its reader.
                let sizes = (reply.encoded_len(), 0);
                let waited = client.wait_and_charge(node, Direction::Read, sizes, None).await;
                waited.map(|()| reply).map_err(|failure| to_status(&of_a_read(failure)))
            }
        }))
    }

    /// Returns how large an answer should be: `usual`, or one second of the caller's read rate if that is less.
    pub fn answer_bytes(&self, usual: usize) -> usize {
        quotas::answer_bytes(&self.node, self.principal(), usual)
    }
}

/// Returns what a request of `bytes` costs before it is answered.
pub(super) fn cost(direction: Direction, bytes: usize) -> usize {
    match direction {
        Direction::Write => bytes.max(REQUEST_BYTES_MIN),
        Direction::Read => REQUEST_BYTES_MIN,
    }
}
