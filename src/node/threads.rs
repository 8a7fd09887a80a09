//! Keeps blocking work off the runtimes, and avoids needless wake-ups of their threads.

pub(crate) mod log_queue;
pub(crate) mod repoll;
pub(crate) mod resolver;

use std::{io, thread};

use tokio::sync::oneshot;

use crate::NodeError;

/// Runs blocking work on a thread of its own.
pub(crate) async fn off_runtime<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, NodeError> {
    let (done, result) = oneshot::channel();
    let failed = |source| NodeError::Io { action: "run thread", path: name.into(), source };
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(move || drop(done.send(work())))
        .map_err(failed)?;
    result.await.map_err(|_| failed(io::Error::other("the thread ended without a result")))
}
