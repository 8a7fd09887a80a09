//! Notifies systemd of the state of a node (`sd_notify(3)`), if `NOTIFY_SOCKET` is set.

use std::{
    io,
    sync::{
        Mutex, MutexGuard, PoisonError,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use prkdb_documents::escape::one_line;
use sd_notify::{NotifyState, notify, watchdog_enabled};

/// Interval of notifications while a node starts.
const SIGN_EVERY: Duration = Duration::from_secs(10);
/// Start timeout that each notification asks for: reading a long log can take longer than the default.
const PATIENCE_US: u32 = 30_000_000;

/// How far the node has started.
enum Progress {
    ReadingLogs,
    /// It is not ready for this reason.
    Waiting(String),
    Ready,
}

/// It is locked while a status is sent, so that an earlier status cannot replace a later one.
static PROGRESS: Mutex<Progress> = Mutex::new(Progress::ReadingLogs);
/// Why the node has stepped aside, if it has.
static ASIDE_BECAUSE: Mutex<Option<String>> = Mutex::new(None);

fn progress() -> MutexGuard<'static, Progress> {
    PROGRESS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn is_ready() -> bool {
    matches!(*progress(), Progress::Ready)
}

/// Sends the status of a starting node, and requests more time. Returns false if the node is ready.
fn report_start(progress: &Progress) -> bool {
    let status = match progress {
        Progress::ReadingLogs => "reading the logs",
        Progress::Waiting(reason) => reason,
        Progress::Ready => return false,
    };
    notify_systemd(&[NotifyState::ExtendTimeoutUsec(PATIENCE_US), NotifyState::Status(status)]);
    true
}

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
        report_start(&progress());
        let (stop, stopped) = mpsc::channel();
        thread::Builder::new().name("supervisor".to_owned()).spawn(move || give(&stopped))?;
        Ok(Some(Self { _stop: stop }))
    }
}

fn give(stopped: &mpsc::Receiver<()>) {
    let watched = watchdog_enabled();
    // The watchdog's time starts when the node is ready, which may happen during a pause.
    let pause = watched.map_or(SIGN_EVERY, |limit| SIGN_EVERY.min(limit / 2));
    while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        if report_start(&progress()) {
            continue;
        }
        if watched.is_none() {
            return;
        }
        notify_systemd(&[NotifyState::Watchdog]);
    }
}

/// Reports why the node is not ready yet, for `systemctl status`.
pub(super) fn waiting(reason: &str) {
    let mut progress = progress();
    if !matches!(*progress, Progress::Ready) {
        *progress = Progress::Waiting(one_line(reason));
        report_start(&progress);
    }
}

/// Reports that the node serves.
pub(super) fn ready() {
    let mut progress = progress();
    *progress = Progress::Ready;
    notify_systemd(&[NotifyState::Ready, NotifyState::Status(&serving_status())]);
}

/// Reports why the node has stepped aside, or that it serves again.
pub(super) fn aside(reason: Option<&str>) {
    let progress = progress();
    *ASIDE_BECAUSE.lock().unwrap_or_else(PoisonError::into_inner) = reason.map(str::to_owned);
    if matches!(*progress, Progress::Ready) {
        notify_systemd(&[NotifyState::Status(&serving_status())]);
    }
}

fn serving_status() -> String {
    match &*ASIDE_BECAUSE.lock().unwrap_or_else(PoisonError::into_inner) {
        Some(reason) => format!("stepped aside, because {reason}"),
        None => "serving".to_owned(),
    }
}

/// Reports that the node is stopping.
pub(super) fn stopping() {
    notify_systemd(&[NotifyState::Stopping]);
}

/// Reports that the configuration is being reloaded; [`reloaded`] must follow. Ignored until the node is ready.
pub(super) fn reloading() {
    if !is_ready() {
        return;
    }
    match NotifyState::monotonic_usec_now() {
        Ok(now) => notify_systemd(&[NotifyState::Reloading, now]),
        Err(_) => notify_systemd(&[NotifyState::Reloading]),
    }
}

/// Reports that the configuration was reloaded.
pub(super) fn reloaded() {
    if is_ready() {
        ready();
    }
}

fn notify_systemd(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_has_the_reason_while_the_node_has_stepped_aside() {
        aside(Some("its disk is stalled"));
        assert_eq!(serving_status(), "stepped aside, because its disk is stalled");
        aside(None);
        assert_eq!(serving_status(), "serving");
    }
}
