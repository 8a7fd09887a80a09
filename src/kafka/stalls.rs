//! Wakes a producer of librdkafka that waits for a former coordinator of its group.
//!
//! When a node leaves the metadata, librdkafka ends the thread for it, and still remembers it as the coordinator.
//! `send_offsets_to_transaction` then waits, beyond its timeout, until any connection changes its state
//! (<https://github.com/confluentinc/librdkafka/issues/5511>). So the node closes the connection of a transaction that
//! does not end after `AddOffsetsToTxn`, if the group may have another coordinator than at the connection's last commit.
//! Any other client just connects again.
//!
//! Keeping the absent node in the metadata would help too, but admin clients then fail to list groups.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use super::call::Call;

/// Longer than a silent node stays in the metadata, so that the client has already dropped it.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// What a connection has done with the offsets of groups.
#[derive(Default)]
pub(super) struct Stalls(Mutex<State>);

#[derive(Default)]
struct State {
    /// The shard of the group and its term, in the last transaction that ended.
    reached: Option<(u32, u64)>,
    /// The same for the open transaction, and the guard of its timer.
    open: Option<((u32, u64), DropGuard)>,
}

impl Stalls {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the timer, when the client is about to send offsets to the leader of `shard`.
    pub(super) fn expect_offsets(&self, call: &Call, shard: u32) {
        let (node, closing) = (Arc::clone(call.node()), call.session.closing.clone());
        let (timer, mut state) = (CancellationToken::new(), self.state());
        state.open = Some(((shard, node.term_of_shard(shard)), timer.clone().drop_guard()));
        let reached = state.reached;
        tokio::spawn(timer.run_until_cancelled_owned(async move {
            tokio::time::sleep(WAIT_MAX).await;
            let is_alone = node.cluster().members().len() < 2;
            if !is_alone && reached != Some((shard, node.term_of_shard(shard))) {
                debug!(
                    shard,
                    "closing a connection whose producer may wait for a former coordinator"
                );
                closing.cancel();
            }
        }));
    }

    /// Stops the timer at the end of a transaction.
    pub(super) fn end(&self) {
        let mut state = self.state();
        state.reached = state.open.take().map(|(coordinator, _)| coordinator).or(state.reached);
    }
}
