//! Conditional writes to a collection that other clients keep writing, for `revert` and `batch-put --sync`.

use std::{cell::Cell, future::ready, pin::pin, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use prkdb_client::{Client, Condition, Delete, ErrorCode, Put, Ttl};
use prkdb_documents::failure::{Failure, Result};

use super::{log::State, session::Session};

/// The number of writes, and the size of their keys and values, after which a group is sent.
pub(crate) const GROUP_WRITES: usize = 4096;
pub(crate) const GROUP_BYTES: usize = 8 << 20;
/// The pause before the collection is checked again.
const PAUSE: Duration = Duration::from_millis(50);

/// A put, or a deletion without a value.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// The offset of the key's tombstone, if that is its newest record.
    pub(crate) deleted_at: Option<u64>,
    pub(crate) key: Bytes,
    pub(crate) value: Option<Bytes>,
    pub(crate) ttl: Option<Ttl>,
}

/// A collection. The model tests replace the cluster with a log in memory.
pub(crate) trait Target {
    async fn state(&self) -> Result<State>;

    /// Returns whether the condition has held, so that the change was written.
    async fn write(&self, change: &Change, condition: Option<Condition>) -> Result<bool>;

    /// Waits briefly, unless the `earlier` pauses have used up the timeout. Returns whether it has waited.
    async fn pause(&self, earlier: u32) -> bool;
}

/// A collection of a cluster.
pub(crate) struct Remote<'a> {
    pub(crate) session: &'a Session,
    /// It has no deadline.
    pub(crate) client: Client,
    pub(crate) name: &'a str,
}

impl Target for Remote<'_> {
    async fn state(&self) -> Result<State> {
        Box::pin(State::of(self.session, &self.client, self.name)).await
    }

    async fn write(&self, change: &Change, condition: Option<Condition>) -> Result<bool> {
        let key = change.key.clone();
        let written = match (&change.value, condition) {
            (Some(value), _) => {
                let mut put = Put::new(self.name, key, value.clone());
                if let Some(condition) = condition {
                    put = put.only_if(condition);
                }
                if let (Some(Condition::Absent), Some(offset)) = (condition, change.deleted_at) {
                    put = put.if_deleted_at(offset);
                }
                if let Some(ttl) = change.ttl {
                    put = put.ttl(ttl);
                }
                Box::pin(self.client.put(put)).await.map(|_| true)
            }
            (None, Some(Condition::Version(version))) => {
                let delete = Delete::new(self.name, key).if_version(version);
                Box::pin(self.client.delete(delete)).await.map(|it| it.existed == Some(true))
            }
            (None, _) => Ok(false),
        };
        match written {
            Err(error) if error.code() == ErrorCode::VersionMismatch => Ok(false),
            written => Ok(written?),
        }
    }

    async fn pause(&self, earlier: u32) -> bool {
        let has_time = self.session.timeout.is_none_or(|limit| PAUSE * earlier < limit);
        if has_time {
            tokio::time::sleep(PAUSE).await;
        }
        has_time
    }
}

/// Returns the state as soon as every record that exists now can be read.
///
/// # Errors
/// The error of `refusal` if a transaction stays open until the timeout.
pub(crate) async fn readable_state(
    target: &impl Target,
    refusal: fn(&'static str) -> Failure,
) -> Result<State> {
    let first = target.state().await?;
    let mut state = first.clone();
    for pauses in 0.. {
        let mut pairs = first.bounds.iter().zip(&state.bounds);
        if !first.has_same_definition(&state)
            || pairs.all(|(then, now)| now.end >= then.end + then.held)
        {
            break;
        }
        if !target.pause(pauses).await {
            return Err(refusal("an open transaction hides its newest records")
                .hint("see prkdb transaction list, or pass a longer --timeout")
                .into());
        }
        state = target.state().await?;
    }
    Ok(state)
}

/// Sends writes concurrently, and passes each one to `answered`, with whether its condition has held.
///
/// # Errors
/// The first error of `send` or `answered`. After it, the function only waits for the writes in flight.
pub(crate) async fn write_concurrently<W>(
    writes: impl Stream<Item = W>,
    concurrency: usize,
    send: impl AsyncFn(&W) -> Result<bool>,
    mut answered: impl FnMut(W, bool) -> Result,
) -> Result {
    let (send, has_failed) = (&send, Cell::new(false));
    let unsent = writes.take_while(|_| ready(!has_failed.get()));
    let sent = unsent.map(|write| async move { (send(&write).await, write) });
    let mut results = pin!(sent.buffer_unordered(concurrency));
    let mut error = None;
    while let Some((result, write)) = results.next().await {
        if let Err(stop) = result.and_then(|has_held| answered(write, has_held)) {
            has_failed.set(true);
            error.get_or_insert(stop);
        }
    }
    error.map_or(Ok(()), Err)
}
