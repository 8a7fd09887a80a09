//! Ends the process after Ctrl-C in the way that shells expect.
//!
//! A shell stops its script after Ctrl-C only if the command has died from SIGINT. If the command exits, even with code 130, the
//! shell assumes that it has handled the signal, and runs the next step. Callers without a terminal get the documented exit code.

use std::{
    ffi::OsString,
    fs::File,
    os::unix::process::CommandExt as _,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
};

use prkdb_documents::exit;
use rustix::{
    process::{Signal, getpid, kill_current_process_group, kill_process},
    termios::tcgetpgrp,
};

use super::job::own_group;

/// The only argument of the process that raises the signal.
const ARGUMENT: &str = "--raise-interrupt";

/// The code 130 is not enough to know this, because `lock` also passes on the exit code of its command.
static IS_RECEIVED: AtomicBool = AtomicBool::new(false);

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
        // The runtime cannot remove its signal handler, but `exec` restores the default action.
        let _failed = Command::new("/proc/self/exe").arg(ARGUMENT).exec();
    }
    code
}

/// Raises the signal if the arguments are those of [`pass_on`]. Returns the exit code in case the signal is ignored.
pub(crate) fn raise(args: &[OsString]) -> Option<u8> {
    matches!(args, [_, only] if only == ARGUMENT).then(|| {
        let _failed = kill_process(getpid(), Signal::INT);
        exit::INTERRUPTED
    })
}

fn is_in_foreground() -> bool {
    own_group()
        .is_some_and(|group| File::open("/dev/tty").is_ok_and(|it| tcgetpgrp(it) == Ok(group)))
}
