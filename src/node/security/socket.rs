//! An accepted socket, of which handlers can find out whether the client has given up its requests.

use std::{
    io,
    os::fd::AsFd as _,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, Weak},
    task::{Context, Poll},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::TcpStream,
};

use super::lock;

/// A client that closes sooner after its last request has not timed out: it sends and closes on purpose.
pub(super) const WAIT_MS_MIN: u32 = 500;
/// The wait is unknown after a reset, and with TLS, whose close is data. A request must then have been delayed for this long.
const DELAY_MS_MIN: u32 = 2000;
/// A waiting request checks at this interval whether its client has given up.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(100);
const TCP_ESTABLISHED: u8 = 1;
/// The state of a socket whose peer has closed it without a reset.
const TCP_CLOSE_WAIT: u8 = 8;

/// The owner of a socket.
pub(super) struct Socket(Arc<Mutex<TcpStream>>);

/// Observes a socket without keeping it open.
#[derive(Debug)]
pub(super) struct Observer {
    tcp: Weak<Mutex<TcpStream>>,
    /// Decided once, because later responses change the kernel's times.
    has_waited: OnceLock<bool>,
}

impl Socket {
    pub(super) fn new(tcp: TcpStream) -> (Self, Observer) {
        let shared = Arc::new(Mutex::new(tcp));
        let observer = Observer { tcp: Arc::downgrade(&shared), has_waited: OnceLock::new() };
        (Self(shared), observer)
    }
}

impl Observer {
    /// Returns the time since the kernel last sent data.
    pub(super) fn since_last_send(&self) -> Option<Duration> {
        let tcp = self.tcp.upgrade()?;
        let info = prkdb_storage::log::tcp_info(lock(&tcp).as_fd())?;
        Some(Duration::from_millis(info.tcpi_last_data_sent.into()))
    }

    /// Returns whether the client has waited in vain for a response, and has then closed the connection.
    pub(super) fn has_given_up(&self, is_encrypted: bool) -> bool {
        let Some(tcp) = self.tcp.upgrade() else { return true };
        let tcp = lock(&tcp);
        is_closed(&tcp) && *self.has_waited.get_or_init(|| has_waited(&tcp, is_encrypted))
    }

    /// Returns whether the kernel has received the client's close, even if the runtime has not noticed it yet.
    pub(super) fn has_closed(&self) -> bool {
        let Some(tcp) = self.tcp.upgrade() else { return true };
        let info = prkdb_storage::log::tcp_info(lock(&tcp).as_fd());
        info.is_some_and(|info| info.tcpi_state != TCP_ESTABLISHED)
    }

    /// As [`Observer::has_given_up`], but a negative result is not final, because the request continues to wait.
    pub(super) fn has_given_up_by_now(&self, is_encrypted: bool) -> bool {
        let Some(tcp) = self.tcp.upgrade() else { return true };
        let tcp = lock(&tcp);
        is_closed(&tcp) && has_waited(&tcp, is_encrypted) && *self.has_waited.get_or_init(|| true)
    }
}

/// Reports a close even if unread bytes precede it, and does not need a system call.
fn is_closed(tcp: &TcpStream) -> bool {
    let readiness = tcp.ready(Interest::READABLE).now_or_never();
    matches!(readiness, Some(Ok(ready)) if ready.is_read_closed())
}

/// Returns whether a closed connection was idle before its close. The kernel records the times even while the node is paused.
fn has_waited(tcp: &TcpStream, is_encrypted: bool) -> bool {
    let Some(info) = prkdb_storage::log::tcp_info(tcp.as_fd()) else { return false };
    let idle_ms = info.tcpi_last_data_recv.min(info.tcpi_last_data_sent);
    if is_encrypted || info.tcpi_state != TCP_CLOSE_WAIT {
        return idle_ms >= DELAY_MS_MIN;
    }
    // The last acknowledgement came with the client's FIN.
    idle_ms.saturating_sub(info.tcpi_last_ack_recv) >= WAIT_MS_MIN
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
