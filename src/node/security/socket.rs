//! An accepted socket, of which handlers can find out whether the client has closed it.

use std::{
    io,
    pin::Pin,
    sync::{Arc, Mutex, Weak},
    task::{Context, Poll},
};

use futures_util::FutureExt as _;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

use super::lock;

/// The owner of a socket.
pub(super) struct Socket(Arc<Mutex<TcpStream>>);

/// Observes a socket without keeping it open.
#[derive(Debug)]
pub(super) struct Observer(Weak<Mutex<TcpStream>>);

impl Socket {
    pub(super) fn new(tcp: TcpStream) -> (Self, Observer) {
        let shared = Arc::new(Mutex::new(tcp));
        let observer = Observer(Arc::downgrade(&shared));
        (Self(shared), observer)
    }
}

impl Observer {
    /// Returns whether the end of the client's data has arrived, even if unread bytes precede it. It needs no system call.
    pub(super) fn is_closed(&self) -> bool {
        self.0.upgrade().is_none_or(|tcp| {
            let readiness = lock(&tcp).ready(Interest::READABLE).now_or_never();
            matches!(readiness, Some(Ok(ready)) if ready.is_read_closed())
        })
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *lock(&self.0)).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *lock(&self.0)).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *lock(&self.0)).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *lock(&self.0)).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *lock(&self.0)).poll_shutdown(cx)
    }
}
