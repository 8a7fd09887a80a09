//! Lets a signal end `consume` after a whole record, however slow the reader of its output is.

use std::sync::atomic::{AtomicU8, Ordering};

use super::pipe::{taken_bytes, written_bytes};
use crate::support::runtime::{CLEARING_UP, Signals};

/// The exit code of the first signal; 0 before it.
static SIGNAL: AtomicU8 = AtomicU8::new(0);

/// Returns the exit code if a signal has come. It is cheap enough for each record.
pub(super) fn signalled() -> Option<u8> {
    Some(SIGNAL.load(Ordering::Relaxed)).filter(|code| *code != 0)
}

/// Notes a signal. Ends the process at a second one, or when the output has stood still for some time.
pub(super) async fn watch(mut signals: Signals) {
    let code = signals.next().await;
    SIGNAL.store(code, Ordering::Relaxed);
    let progress = || (written_bytes(), taken_bytes());
    loop {
        let before = progress();
        if tokio::time::timeout(CLEARING_UP, signals.next()).await.is_ok() || progress() == before {
            #[expect(clippy::exit, reason = "the main thread may be blocked in a write")]
            std::process::exit(code.into());
        }
    }
}
