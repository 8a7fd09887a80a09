//! Lets a signal end `consume` after a whole record, however slow the reader of its output is.

use std::{
    sync::atomic::{AtomicBool, AtomicU8, Ordering},
    time::Duration,
};

use super::pipe::{taken_bytes, warn_of_cut_record, written_bytes};
use crate::support::{
    interrupt,
    runtime::{CLEARING_UP, Signals},
    stderr::Stderr,
};

/// Time for a last warning. Stderr may be the same full pipe as stdout.
const WARNING_TIMEOUT: Duration = Duration::from_secs(1);

/// The exit code of the first signal; 0 before it.
static SIGNAL: AtomicU8 = AtomicU8::new(0);

/// A group member has delivered records that are not committed.
static HAS_UNCOMMITTED: AtomicBool = AtomicBool::new(false);

pub(super) fn set_uncommitted(has_uncommitted: bool) {
    HAS_UNCOMMITTED.store(has_uncommitted, Ordering::Relaxed);
}

/// Warns once if delivered records are not committed. Every exit of a group member calls it.
pub(super) fn warn_of_uncommitted(stderr: Stderr) {
    if HAS_UNCOMMITTED.swap(false, Ordering::Relaxed) {
        stderr.warning(
            "some delivered records were not committed, so the group may receive them again",
        );
    }
}

/// Returns the exit code if a signal has come. It is cheap enough for each record.
pub(super) fn signalled() -> Option<u8> {
    Some(SIGNAL.load(Ordering::Relaxed)).filter(|code| *code != 0)
}

/// Notes a signal. Ends the process at a second one, or when the output has stood still for some time.
pub(super) async fn watch(mut signals: Signals, stderr: Stderr) {
    let code = signals.next().await;
    SIGNAL.store(code, Ordering::Relaxed);
    let first = tokio::time::Instant::now();
    let progress = || (written_bytes(), taken_bytes());
    loop {
        let before = progress();
        if tokio::time::timeout(CLEARING_UP, signals.second(first)).await.is_ok()
            || progress() == before
        {
            let warning = tokio::task::spawn_blocking(move || {
                warn_of_cut_record(stderr);
                warn_of_uncommitted(stderr);
            });
            let _blocked = tokio::time::timeout(WARNING_TIMEOUT, warning).await;
            #[expect(clippy::exit, reason = "the main thread may be blocked in a write")]
            std::process::exit(interrupt::pass_on(code).into());
        }
    }
}
