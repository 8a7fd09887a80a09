//! Ends the process after Ctrl-C in the way that shells expect.
//!
//! A shell stops its script after Ctrl-C only if the command has died from SIGINT. If the command exits, even with code 130, the
//! shell assumes that it has handled the signal, and runs the next step. Callers without a terminal get the documented exit code.

use std::{
    fs::File,
    io,
    sync::{
        Arc, LazyLock, Once,
        atomic::{AtomicBool, Ordering},
    },
};

use prkdb_documents::exit;
use rustix::{
    process::{Signal, kill_current_process_group},
    termios::tcgetpgrp,
};
use signal_hook::consts::SIGINT;

use super::job::own_group;

/// The code 130 is not enough to know this, because `lock` also passes on the exit code of its command.
static IS_RECEIVED: LazyLock<Arc<AtomicBool>> = LazyLock::new(Arc::default);

/// Records SIGINT in the signal handler itself, because a command may end before its runtime has delivered the signal.
///
/// # Errors
/// The handler cannot be installed.
pub(crate) fn listen() -> io::Result<()> {
    static ONCE: Once = Once::new();
    let mut result = Ok(());
    ONCE.call_once(|| {
        result = signal_hook::flag::register(SIGINT, Arc::clone(&IS_RECEIVED)).map(drop);
    });
    result
}

/// Returns the exit code of a command that has ended quietly. Ctrl-C also stops the reader of a pipe, and the closed output must
/// not turn the interruption into a success.
pub(crate) fn unless_received(code: u8) -> u8 {
    if code == exit::OK && IS_RECEIVED.load(Ordering::Relaxed) { exit::INTERRUPTED } else { code }
}

/// Records that this process has received SIGINT.
pub(crate) fn record() {
    IS_RECEIVED.store(true, Ordering::Relaxed);
}

/// As [`send_to_foreground`], after Ctrl-C has ended a job. If this process has received the signal, so has its shell.
pub(crate) fn send_unless_received() {
    if !IS_RECEIVED.load(Ordering::Relaxed) {
        send_to_foreground();
    }
}

/// Sends the signal that the terminal would have sent, after a prompt has read Ctrl-C as a character.
pub(crate) fn send_to_foreground() {
    record();
    if is_in_foreground() {
        let _failed = kill_current_process_group(Signal::INT);
    }
}

/// Dies from SIGINT if that signal has stopped a command in the foreground of a terminal. Otherwise returns the code.
pub(crate) fn pass_on(code: u8) -> u8 {
    if code == exit::INTERRUPTED && IS_RECEIVED.load(Ordering::Relaxed) && is_in_foreground() {
        let _failed = signal_hook::low_level::emulate_default_handler(SIGINT);
    }
    code
}

fn is_in_foreground() -> bool {
    own_group()
        .is_some_and(|group| File::open("/dev/tty").is_ok_and(|it| tcgetpgrp(it) == Ok(group)))
}

#[cfg(test)]
mod tests {
    use std::{env, process::Command};

    use super::*;

    const IS_CHILD: &str = "PRKDB_TEST_RAISES_SIGINT";

    #[test]
    fn interrupt_is_recorded_before_a_runtime_delivers_it() {
        // The signal must not reach the other tests, so a second process raises it.
        if env::var_os(IS_CHILD).is_some() {
            listen().unwrap();
            assert_eq!(unless_received(exit::OK), exit::OK);
            signal_hook::low_level::raise(SIGINT).unwrap();
            assert_eq!(unless_received(exit::OK), exit::INTERRUPTED);
            assert_eq!(unless_received(exit::TERMINATED), exit::TERMINATED);
            return;
        }
        let mut child = Command::new(env::current_exe().unwrap());
        child.arg("interrupt_is_recorded_before_a_runtime_delivers_it").env(IS_CHILD, "1");
        let ended = child.output().unwrap();
        let printed = String::from_utf8_lossy(&ended.stdout);
        assert!(ended.status.success() && printed.contains(" 1 passed"), "{ended:?}");
    }
}
