//! A TCP connection, encrypted or not.

use std::{
    fmt, io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};

/// rustls reads 4 KiB at a time. A buffer below it saves most of these system calls.
const READ_BYTES: usize = 32 << 10;

pub(crate) fn buffered<T: AsyncRead>(tcp: T) -> BufReader<T> {
    BufReader::with_capacity(READ_BYTES, tcp)
}

trait Transport: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Transport for T {}

/// A connection, encrypted or not.
pub struct Stream {
    transport: Pin<Box<dyn Transport>>,
    closing: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    is_closed: bool,
}

impl Stream {
    /// Wraps a connection.
    pub fn new(transport: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Self { transport: Box::pin(transport), closing: None, is_closed: false }
    }

    /// Makes every read fail once `closing` has completed.
    #[must_use]
    pub fn until(self, closing: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { closing: Some(Box::pin(closing)), ..self }
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").finish_non_exhaustive()
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.closing.take_if(|closing| closing.as_mut().poll(cx).is_ready()).is_some() {
            self.is_closed = true;
        }
        if self.is_closed {
            let reason = "closed because the security settings have changed";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)));
        }
        Poll::Ready(match ready!(self.transport.as_mut().poll_read(cx, buffer)) {
            // A process that dies sends no TLS alert. Each protocol above notices a message that was cut short.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            result => result,
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.transport.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.transport.as_mut().poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.transport.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.transport.as_mut().poll_shutdown(cx)
    }
}
