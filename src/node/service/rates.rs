//! How calls of gRPC wait for their user's rate, and are charged.

use prost::Message;
use tokio::time::Instant;
use tonic::{Response, Status};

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
        self.take_turn_at_cost(direction, (cost(direction, bytes), bytes), deadline).await
    }

    /// As [`Context::take_turn`], given the request's cost and its size.
    pub(super) async fn take_turn_at_cost(
        &self,
        direction: Direction,
        sizes: (usize, usize),
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        let Some(client) = self.client() else { return Ok(()) };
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

    /// Waits while the caller has a debt, and charges replies of a stream.
    pub(super) async fn charge_replies(&self, bytes: usize) -> Result<(), Status> {
        let Some(client) = self.client() else { return Ok(()) };
        // Waiting replies count towards their user's memory, so that a low rate does not delay other users.
        let waited =
            client.wait_and_charge(&self.node, Direction::Read, (bytes, bytes), None).await;
        waited.map_err(|failure| to_status(&of_a_read(failure)))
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
