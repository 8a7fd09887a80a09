//! The replies of a stream, from a connection or from a server in this process.

use std::{
    fmt,
    future::poll_fn,
    pin::Pin,
    sync::{Mutex, PoisonError},
    task::{Context, Poll},
};

use tokio_stream::Stream as _;
use tonic::{Response, Status, Streaming, codegen::BoxStream};

pub(crate) enum Replies<T> {
    Received(Box<Streaming<T>>),
    /// The server reads a reply only when it is polled. The mutex only makes the owner `Sync`.
    Direct(Mutex<BoxStream<T>>),
}

impl<T> fmt::Debug for Replies<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replies").finish_non_exhaustive()
    }
}

impl<T> Replies<T> {
    pub(crate) fn received(response: Response<Streaming<T>>) -> Self {
        Self::Received(Box::new(response.into_inner()))
    }

    pub(crate) fn direct(response: Response<BoxStream<T>>) -> Self {
        Self::Direct(Mutex::new(response.into_inner()))
    }

    pub(crate) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<T, Status>>> {
        match self {
            Self::Received(replies) => Pin::new(&mut **replies).poll_next(context),
            Self::Direct(replies) => replies
                .get_mut()
                .unwrap_or_else(PoisonError::into_inner)
                .as_mut()
                .poll_next(context),
        }
    }

    /// Returns the next reply; `None` at the end of the stream. Dropping the future loses no reply.
    pub(crate) async fn message(&mut self) -> Result<Option<T>, Status> {
        poll_fn(|context| self.poll_next(context)).await.transpose()
    }
}
