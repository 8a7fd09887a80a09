//! Calls that a consumer or a watch has begun, and whose result it takes when it is polled again.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio_util::task::AbortOnDropHandle;

/// A call in a task of its own, which ends when this is dropped.
///
/// A stored future would rest while the program processes a batch. It may hold a lock of the client then, and the
/// program's own calls would wait for that lock until their deadline.
#[derive(Debug)]
pub(crate) struct Work<T>(AbortOnDropHandle<T>);

impl<T: Send + 'static> Work<T> {
    pub(crate) fn spawn(call: impl Future<Output = T> + Send + 'static) -> Self {
        // Boxed, so that the code of a task is compiled once for each type of result.
        let call: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(call);
        Self(AbortOnDropHandle::new(tokio::spawn(call)))
    }

    /// Waits for the result. Must not be called again after it has returned one.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<T> {
        match ready!(Pin::new(&mut self.0).poll(context)) {
            Ok(result) => Poll::Ready(result),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and ends the caller too.
            Err(_cancelled) => Poll::Pending,
        }
    }
}
