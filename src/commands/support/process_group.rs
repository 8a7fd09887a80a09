//! A process group for the commands of a user, which cannot outlive this process.
//!
//! The leader of the group is a supervisor: a second process of this program, which reads a pipe from the first one. It
//! kills the group when that pipe closes, also after SIGKILL, and when a deadline passes that was not extended in time.

mod mark;

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _},
    os::unix::{
        fs::FileTypeExt as _,
        process::{CommandExt as _, ExitStatusExt as _},
    },
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use futures_util::future::select_all;
use prkdb_documents::{
    exit,
    failure::{Failure, Result},
};
use rustix::{
    process::{
        Pid, Signal, WaitId, WaitIdOptions, getpgrp, kill_current_process_group,
        kill_process_group, waitid,
    },
    termios::{tcgetpgrp, tcsetpgrp},
    time::{ClockId, clock_gettime},
};
use tokio::{
    signal::unix::{self, SignalKind},
    sync::mpsc,
    time::Instant,
};

use self::mark::Mark;

/// The first argument of a supervisor. The second is the process group of its parent.
pub(crate) const SUPERVISOR: &str = "--supervise-process-group";
/// The message that lets the supervisor exit without killing anything. Any other one is a deadline.
const RELEASE: &str = "release";

/// The signals that a user sends to a program.
const USER_SIGNALS: [Signal; 6] =
    [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

/// A process group. Dropping it kills all of its processes.
pub(crate) struct ProcessGroup {
    supervisor: Child,
    mark: Mark,
}

impl ProcessGroup {
    /// Starts the supervisor of a new group.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) fn start() -> Result<Self> {
        let start = || {
            let mut command = Command::new(std::env::current_exe()?);
            command.args([SUPERVISOR, &getpgrp().as_raw_nonzero().to_string()]).process_group(0);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
            let mark = Mark::new();
            mark.tell(&mut command);
            let mut group = Self { supervisor: command.spawn()?, mark };
            // From this byte on, signals to the group do not stop the supervisor.
            let ready = group.supervisor.stdout.take().map(|mut it| it.read_exact(&mut [0]));
            ready.transpose().map(|_| group)
        };
        start().map_err(|error| Failure::io("start the supervisor of the command", &error).into())
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.supervisor)
    }

    /// Returns the mark that the processes of its commands have.
    pub(crate) fn mark(&self) -> Mark {
        self.mark.clone()
    }

    /// Starts a command in the group.
    pub(crate) fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        self.mark.put_on(command);
        command.process_group(self.id().as_raw_nonzero().get()).spawn()
    }

    /// Lets the group read from the terminal, if this process may. Programs later in a pipeline keep the terminal.
    pub(crate) fn take_terminal(&self) {
        let stdout = std::os::fd::AsFd::as_fd(&io::stdout()).try_clone_to_owned().map(File::from);
        let is_piped = stdout.and_then(|it| it.metadata()).is_ok_and(|it| it.file_type().is_fifo());
        if io::stdin().is_terminal() && !is_piped && tcgetpgrp(io::stdin()) == Ok(getpgrp()) {
            // Without the terminal, the command can still do everything but read from it.
            let _failed = tcsetpgrp(io::stdin(), self.id());
        }
    }

    /// Sends a signal to all processes of the group. The supervisor passes it to those that have left the group.
    pub(crate) fn signal(&self, signal: Signal) {
        // This fails only if no process is left.
        let _failed = kill_process_group(self.id(), signal);
    }

    /// Kills the group at this time, even if this process is stopped, unless a later call moves the time.
    pub(crate) fn kill_at(&mut self, deadline: Instant) {
        let now = system_time();
        let at = now + deadline.saturating_duration_since(Instant::now());
        self.send(&at.as_millis().to_string());
    }

    /// Leaves the remaining processes running.
    pub(crate) fn release(mut self) {
        self.send(RELEASE);
        let _ended = self.supervisor.wait();
    }

    fn send(&mut self, message: &str) {
        if let Some(pipe) = &mut self.supervisor.stdin {
            // If the supervisor is gone, dropping the group kills it from here.
            let _failed = pipe.write_all(format!("{message}\n").as_bytes());
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if self.supervisor.stdin.take().is_none() {
            return;
        }
        // The supervisor gives the terminal back before it kills the group.
        self.signal(Signal::CONT);
        let exited = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        let _waited = waitid(WaitId::Pid(self.id()), exited);
        // Somebody may have killed the supervisor alone. Its id is not reused before it is reaped.
        self.signal(Signal::KILL);
        self.mark.signal_outside(self.id(), Signal::KILL);
        let _reaped = self.supervisor.wait();
    }
}

/// Returns the time of the monotonic clock that all processes share.
fn system_time() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// Waits for a process.
///
/// # Errors
/// Exit 13.
pub(crate) async fn wait(mut child: Child) -> Result<ExitStatus> {
    let waited = tokio::task::spawn_blocking(move || child.wait()).await;
    let status = waited.map_err(io::Error::other).flatten();
    status.map_err(|error| Failure::io("wait for the command", &error).into())
}

/// Returns an exit code as shells report it: 128 plus the number of a signal.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(exit::FAILURE)
}

/// Receives signals, instead of their default action.
pub(crate) struct Received(Vec<(Signal, unix::Signal)>);

impl Received {
    /// Receives the signals that a user sends. Those that are ignored, as under `nohup`, stay ignored, also for commands.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) fn from_user() -> Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = mask.and_then(|it| u64::from_str_radix(it.trim(), 16).ok()).unwrap_or(0);
        Self::of(
            USER_SIGNALS.into_iter().filter(|signal| ignored >> (signal.as_raw() - 1) & 1 == 0),
        )
    }

    fn of(signals: impl Iterator<Item = Signal>) -> Result<Self> {
        let listen = |it: Signal| Ok((it, unix::signal(SignalKind::from_raw(it.as_raw()))?));
        let streams = signals.map(listen).collect::<io::Result<_>>();
        streams.map(Self).map_err(|error| Failure::io("listen for signals", &error).into())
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
        select_all(receivers).await.0
    }
}

/// Runs the supervisor, and returns its exit code. `parent_group` gets the terminal back at the end.
pub(crate) fn supervise(parent_group: Option<&OsString>) -> u8 {
    let parent_group = parent_group.and_then(|it| Pid::from_raw(it.to_str()?.parse().ok()?));
    let own_group = getpgrp();
    // Started in any other way, it would kill the processes of whoever started it.
    let is_leader = own_group == rustix::process::getpid();
    let (Some(parent_group), Some(mark), true, Ok(runtime)) =
        (parent_group, Mark::of_supervisor(), is_leader, super::runtime::runtime())
    else {
        return exit::USAGE;
    };
    let is_released = runtime.block_on(wait_for_end(&mark));
    if let Ok(terminal) = File::open("/dev/tty")
        && tcgetpgrp(&terminal) == Ok(own_group)
    {
        // This fails if the parent's group is gone; the shell then takes the terminal.
        let _failed = tcsetpgrp(&terminal, parent_group);
    }
    if !is_released {
        mark.signal_outside(own_group, Signal::KILL);
        let _failed = kill_current_process_group(Signal::KILL);
    }
    exit::OK
}

/// Returns `true` if the parent releases the group, and `false` if the parent is gone or its deadline has passed.
async fn wait_for_end(mark: &Mark) -> bool {
    let stops = [Signal::TSTP, Signal::TTIN, Signal::TTOU];
    let Ok(mut signals) = Received::of(USER_SIGNALS.into_iter().chain(stops)) else { return false };
    let (sender, mut messages) = mpsc::channel(1);
    let reading = std::thread::Builder::new().spawn(move || {
        let mut lines = io::stdin().lock().lines().map_while(io::Result::ok);
        let _ended = lines.try_for_each(|line| sender.blocking_send(line));
    });
    if reading.is_err() || io::stdout().write_all(b"\n").is_err() {
        return false;
    }
    let mut deadline = Duration::MAX;
    loop {
        tokio::select! {
            biased;
            message = messages.recv() => match message.as_deref().map(str::parse) {
                Some(Ok(ms)) => deadline = Duration::from_millis(ms),
                _ => return message.as_deref() == Some(RELEASE),
            },
            () = tokio::time::sleep(deadline.saturating_sub(system_time())) => return false,
            // The shell does not know this group, so it could never resume it after Ctrl-Z.
            signal = signals.next() => if signal == Signal::TSTP {
                let _failed = kill_current_process_group(Signal::CONT);
            } else if USER_SIGNALS.contains(&signal) {
                mark.signal_outside(getpgrp(), signal);
            },
        }
    }
}
