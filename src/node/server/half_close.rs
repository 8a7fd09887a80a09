//! Completes the HTTP write of a client that sends its request and closes at once, as `nc -N` does.
//!
//! hyper cancels a request when its connection's input ends. That is right for reads, and for a client that has timed out.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, ready},
    time::Duration,
};

use prkdb_driver::signal::lock;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

/// A client that closes later than this after the start of its request has timed out.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(500);
/// How long the write may continue after the close.
const WRITE_TIME_MAX: Duration = Duration::from_secs(5);

/// When the connection's current request began, if that request is a write.
pub(super) type WriteStart = Arc<Mutex<Option<Instant>>>;

/// A connection that delays the end of its input while such a write is in progress.
pub(super) struct HalfClose {
    stream: prkdb_tls::Stream,
    write_start: WriteStart,
    delay: Option<Pin<Box<Sleep>>>,
}

impl HalfClose {
    pub(super) fn new(stream: prkdb_tls::Stream, write_start: WriteStart) -> Self {
        Self { stream, write_start, delay: None }
    }
}

impl AsyncRead for HalfClose {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let write_start = *lock(&self.write_start);
        if self.delay.is_none() {
            let before = buffer.filled().len();
            let read = ready!(Pin::new(&mut self.stream).poll_read(cx, buffer));
            let has_ended = buffer.filled().len() == before;
            if !has_ended || write_start.is_none_or(|start| start.elapsed() >= CLOSE_TIME_MAX) {
                return Poll::Ready(read);
            }
        }
        if write_start.is_some() {
            let delay = self.delay.get_or_insert_with(|| Box::pin(sleep(WRITE_TIME_MAX)));
            ready!(delay.as_mut().poll(cx));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HalfClose {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, slices));
        if self.delay.is_some() {
            // This is the response, so the end of the input can be read now.
            cx.waker().wake_by_ref();
        }
        Poll::Ready(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
