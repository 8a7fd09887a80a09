//! The leader of a job's process group. It reports the signals of the group, and gives the terminal back at the end.
//!
//! The job has its own group, so that `kill 0` does not reach its caller. The supervisor cannot lead that group, because it
//! could not tell a signal for the group from `kill $PPID`, which is meant for `lock` or `consume`.

use std::{fs::File, io};

use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitOptions, getpgrp, kill_current_process_group, waitpid},
    termios::{tcgetpgrp, tcsetpgrp},
};
use serde::{Deserialize, Serialize};

use super::{
    channel::Channel,
    signals::{Received, USER_SIGNALS},
};

/// The first argument of the process.
pub(super) const ARGUMENT: &str = "--lead-job";

/// A message from the leader.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Notice {
    /// From now on, signals to the group do not end the leader.
    Ready,
    Signal(i32),
    /// The kernel has suspended the group for using the terminal from the background.
    Suspended,
}

/// Runs until the supervisor exits or closes the channel.
pub(super) async fn run(caller_group: Option<Pid>) -> io::Result<()> {
    let stops = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
    let mut signals = Received::of(USER_SIGNALS.into_iter().chain(stops))?;
    let mut supervisor = Channel::<Notice, ()>::to_parent()?;
    supervisor.send(&Notice::Ready);
    loop {
        let signal = tokio::select! {
            _closed = supervisor.receive() => break,
            signal = signals.next() => signal,
        };
        if signal == Signal::TSTP {
            // The shell does not know this group, so it could never resume it after Ctrl-Z.
            kill_current_process_group(Signal::CONT)?;
        } else if USER_SIGNALS.contains(&signal) {
            supervisor.send(&Notice::Signal(signal.as_raw()));
        } else {
            supervisor.send(&Notice::Suspended);
        }
    }
    if let Some(caller_group) = caller_group
        && let Ok(terminal) = File::open("/dev/tty")
        && tcgetpgrp(&terminal) == Ok(getpgrp())
    {
        // This fails if the caller's group is gone; the shell then takes the terminal.
        let _failed = tcsetpgrp(&terminal, caller_group);
    }
    Ok(())
}

/// Waits for a leader whose channel is closed, unless it is stopped or is not a child of this process.
pub(super) fn wait(leader: Pid) {
    let _already_reaped = retry_on_intr(|| waitpid(Some(leader), WaitOptions::UNTRACED));
}
