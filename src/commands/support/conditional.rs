//! Conditional writes to a collection that other clients keep writing, for `revert` and `batch-put --sync`.

use std::{ops::ControlFlow, time::Duration};

use prkdb_client::{BulkLimits, Change, Client, ErrorCode};
use prkdb_documents::failure::{Failure, Result, Stop};

use super::{log::State, session::Session};

/// The number of writes, and the size of their keys and values, after which a group is sent.
pub(crate) const GROUP_WRITES: usize = 4096;
pub(crate) const GROUP_BYTES: usize = 8 << 20;
/// The pause before the collection is checked again.
const PAUSE: Duration = Duration::from_millis(50);

/// A collection. The model tests replace the cluster with a log in memory.
pub(crate) trait Target {
    async fn state(&self) -> Result<State>;

    /// Sends changes with so many requests in flight. `answered` gets the position of each change, and whether its condition has
    /// held, so that it was written. After `answered` has broken, a change that gets no result is not written.
    async fn send(
        &self,
        changes: &[Change],
        requests: usize,
        answered: impl FnMut(usize, Result<bool>) -> ControlFlow<()>,
    );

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

    async fn send(
        &self,
        changes: &[Change],
        requests: usize,
        mut answered: impl FnMut(usize, Result<bool>) -> ControlFlow<()>,
    ) {
        let limits = BulkLimits::of_requests(requests);
        let sending = self.client.write_all(self.name, changes, limits, |position, written| {
            let is_put = changes.get(position).is_some_and(|change| change.value.is_some());
            let has_held = match written {
                Ok(written) => Ok(is_put || written.existed == Some(true)),
                Err(error) if error.code() == ErrorCode::VersionMismatch => Ok(false),
                Err(error) => Err(error.into()),
            };
            answered(position, has_held).map_break(|()| 0)
        });
        Box::pin(sending).await;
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
    await_readable(target, &target.state().await?, |_| true, refusal).await
}

/// As [`readable_state`], for the records of the state `first`, and only in the partitions that `is_needed` accepts.
async fn await_readable(
    target: &impl Target,
    first: &State,
    is_needed: impl Fn(u32) -> bool,
    refusal: fn(&'static str) -> Failure,
) -> Result<State> {
    let mut state = first.clone();
    for pauses in 0.. {
        let mut pairs = (0..).zip(first.bounds.iter().zip(&state.bounds));
        if !first.has_same_definition(&state)
            || pairs
                .all(|(number, (then, now))| !is_needed(number) || now.end >= then.end + then.held)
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

/// As [`await_readable`], for a command that only reads, and so does not check the definition later.
///
/// # Errors
/// 5 if a transaction stays open until the timeout, as for `consume --exit-at-end`; 7 if the collection changes during the wait.
pub(crate) async fn state_to_read(
    remote: &Remote<'_>,
    first: &State,
    is_needed: impl Fn(u32) -> bool,
) -> Result<State> {
    let timed_out = |message| Failure::of(ErrorCode::Deadline, message).asking_nodes(false);
    let failure = match await_readable(remote, first, is_needed, timed_out).await {
        Ok(state) if first.has_same_definition(&state) => return Ok(state),
        Ok(_) => Failure::unsuitable("it has changed during the wait for an open transaction")
            .hint("run the command again"),
        Err(Stop::Failed(failure)) => *failure,
        Err(stop) => return Err(stop),
    };
    Err(failure.context(format_args!("cannot read collection '{}'", remote.name)).into())
}

/// As [`Target::send`], until `answered` fails.
///
/// # Errors
/// The first error of `answered`. After it, the function only waits for the writes in flight.
pub(crate) async fn write_all(
    target: &impl Target,
    changes: &[Change],
    requests: usize,
    mut answered: impl FnMut(usize, Result<bool>) -> Result,
) -> Result {
    let mut first_error = None;
    let until_error = |position, has_held| match answered(position, has_held) {
        Ok(()) => ControlFlow::Continue(()),
        Err(stop) => {
            first_error.get_or_insert(stop);
            ControlFlow::Break(())
        }
    };
    target.send(changes, requests, until_error).await;
    first_error.map_or(Ok(()), Err)
}

/// Implements [`Target::send`] for a model, which applies each change at a moment of its own.
#[cfg(test)]
pub(crate) async fn send_singly(
    changes: &[Change],
    requests: usize,
    write: impl AsyncFn(&Change) -> Result<bool>,
    mut answered: impl FnMut(usize, Result<bool>) -> ControlFlow<()>,
) {
    use futures_util::{StreamExt as _, stream};
    let (write, has_broken) = (&write, std::cell::Cell::new(false));
    let unsent = stream::iter(changes.iter().enumerate().take_while(|_| !has_broken.get()));
    let sent = unsent.map(|(position, change)| async move { (position, write(change).await) });
    let mut results = std::pin::pin!(sent.buffer_unordered(requests));
    while let Some((position, has_held)) = results.next().await {
        if answered(position, has_held).is_break() {
            has_broken.set(true);
        }
    }
}
