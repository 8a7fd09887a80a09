//! Notifies systemd of the state of a node (`sd_notify(3)`), if `NOTIFY_SOCKET` is set.

use std::{
    io,
    sync::{
        atomic::{AtomicBool, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use sd_notify::{NotifyState, notify, watchdog_enabled};

/// Interval of notifications while a node starts.
const SIGN_EVERY: Duration = Duration::from_secs(10);
/// Start timeout that each notification asks for: reading a long log can take longer than the default.
const PATIENCE_US: u32 = 30_000_000;

/// The node has notified systemd that it is ready.
static IS_READY: AtomicBool = AtomicBool::new(false);

/// Notifies systemd regularly until it is dropped: that the node is starting, and later for the watchdog.
pub(super) struct SignsOfLife {
    _stop: mpsc::Sender<()>,
}

impl SignsOfLife {
    /// Starts the notifications, if systemd expects them.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub(super) fn begin() -> io::Result<Option<Self>> {
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Ok(None);
        }
        let (stop, stopped) = mpsc::channel();
        thread::Builder::new().name("supervisor".to_owned()).spawn(move || give(&stopped))?;
        Ok(Some(Self { _stop: stop }))
    }
}

fn give(stopped: &mpsc::Receiver<()>) {
    let watched = watchdog_enabled();
    loop {
        let pause = match (IS_READY.load(Ordering::Acquire), watched) {
            (false, _) => {
                let status = NotifyState::Status("reading the logs");
                notify_systemd(&[NotifyState::ExtendTimeoutUsec(PATIENCE_US), status]);
                SIGN_EVERY
            }
            (true, Some(limit)) => {
                notify_systemd(&[NotifyState::Watchdog]);
                limit / 2
            }
            (true, None) => return,
        };
        // The watchdog's time starts when the node is ready, which may happen during this pause.
        let pause = watched.map_or(pause, |limit| pause.min(limit / 2));
        if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// Reports that the node serves.
pub(super) fn ready() {
    IS_READY.store(true, Ordering::Release);
    notify_systemd(&[NotifyState::Ready, NotifyState::Status("serving")]);
}

/// Reports that the node is stopping.
pub(super) fn stopping() {
    notify_systemd(&[NotifyState::Stopping]);
}

/// Reports that the configuration is being reloaded; [`reloaded`] must follow. Ignored until the node is ready.
pub(super) fn reloading() {
    if !IS_READY.load(Ordering::Acquire) {
        return;
    }
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify_systemd(&[NotifyState::Reloading, now]),
        Err(_) => notify_systemd(&[NotifyState::Reloading]),
    }
}

/// Reports that the configuration was reloaded.
pub(super) fn reloaded() {
    if IS_READY.load(Ordering::Acquire) {
        ready();
    }
}

fn notify_systemd(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
