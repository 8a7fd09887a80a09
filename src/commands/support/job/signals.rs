//! Receives the signals that are passed on to a job.

use std::io;

use futures_util::future::select_all;
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::support::interrupt;

/// The signals that a user sends to a program.
pub(super) const USER_SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// Returns whether the whole job must exit after this signal, even if its command then succeeds.
pub(crate) fn is_stop_request(signal: Signal) -> bool {
    [Signal::TERM, Signal::INT].contains(&signal)
}

/// Receives signals, instead of their default action.
pub(crate) struct Received(Vec<(Signal, unix::Signal)>);

impl Received {
    /// Receives the signals that a user sends. Those that are ignored, as under `nohup`, stay ignored, also for commands.
    pub(crate) fn from_user() -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()).unwrap_or(0);
        Self::of(
            USER_SIGNALS.into_iter().filter(|signal| ignored >> (signal.as_raw() - 1) & 1 == 0),
        )
    }

    pub(super) fn of(signals: impl IntoIterator<Item = Signal>) -> io::Result<Self> {
        let listen = |it: Signal| Ok((it, unix::signal(SignalKind::from_raw(it.as_raw()))?));
        signals.into_iter().map(listen).collect::<io::Result<_>>().map(Self)
    }

    /// Waits for a signal.
    ///
    /// Cancel safety: dropping the future loses no signal.
    pub(crate) async fn next(&mut self) -> Signal {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        let receivers = self.0.iter_mut().map(|(signal, stream)| {
            Box::pin(async move {
                stream.recv().await;
                *signal
            })
        });
        let (signal, ..) = select_all(receivers).await;
        if signal == Signal::INT {
            interrupt::record();
        }
        signal
    }
}
