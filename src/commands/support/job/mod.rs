//! Runs the commands of `lock` and `consume --exec` as a job that cannot outlive this process.
//!
//! A job is a command and all its descendants. Two helper processes of this program look after it:
//!
//! - The [supervisor] starts the commands, and adopts their orphans, so the job is always the process tree below it. It kills
//!   the job when this process dies, and when a deadline passes that was not extended in time.
//! - The [leader] of the job's process group receives the signals of the terminal.
//!
//! If the supervisor dies, this process adopts the job and kills it.

mod channel;
mod leader;
mod signals;
mod supervisor;
mod tree;

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io::{self, IsTerminal as _},
    os::{
        fd::{AsFd as _, BorrowedFd},
        unix::fs::FileTypeExt as _,
    },
    process::Child,
    time::Duration,
};

use prkdb_documents::{
    exit,
    failure::{Failure, Result},
};
use prkdb_types::ErrorCode;
use rustix::{
    process::{Pid, Signal, getpgrp, getpid, kill_process, set_child_subreaper},
    termios::{tcgetpgrp, tcsetpgrp},
    time::{ClockId, clock_gettime},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub(crate) use self::signals::{Received, is_stop_request};
use self::{channel::Channel, tree::Tree};
use super::{interrupt, stderr::Stderr};

/// A command to run.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Command {
    pub(crate) program: OsString,
    pub(crate) arguments: Vec<OsString>,
    /// Changes to the environment; `None` removes a variable.
    pub(crate) variables: Vec<(String, Option<OsString>)>,
}

/// A message to the supervisor. Closing the channel kills the job.
#[derive(Debug, Deserialize, Serialize)]
enum Request {
    /// Comes with the descriptor of the command's standard input.
    Run(Command),
    Signal(i32),
    KillAt(Duration),
    Release,
}

/// A message from the supervisor.
#[derive(Debug, Deserialize, Serialize)]
enum Report {
    /// The first message, with the ID of the job's process group.
    Ready(i32),
    /// The process ID of the command.
    Started(i32),
    /// The job has begun to stop. These are the sessions of its daemons.
    Stopping(BTreeSet<i32>),
    /// The job was suspended, because it has used the terminal from the background.
    Suspended,
    /// The command has died from SIGINT.
    Interrupted,
    Event(Event),
}

/// What has happened to a job.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Event {
    /// The command could not be started, for this reason.
    NotStarted(String),
    /// The command has exited. As in shells, the code of a signal is 128 plus its number.
    Exited(u8),
    /// The last process has exited. This is reported only after a command has failed, or after SIGTERM or SIGINT.
    Gone,
}

/// A job. Dropping it makes the supervisor kill its processes, but only [`Job::kill`] waits for that.
pub(crate) struct Job {
    supervisor: Child,
    channel: Channel<Request, Report>,
    group: Pid,
    tree: Tree,
    stderr: Stderr,
    /// The job has the terminal, so Ctrl-C reaches neither this process nor its caller.
    has_terminal: bool,
    is_interrupted: bool,
}

impl Job {
    /// Starts the helper processes of a job that has no command yet.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) async fn start(stderr: Stderr) -> Result<Self> {
        check_proc()?;
        let starting = async {
            // A shell may have started them before it executed this program, as for `> >(tee log)`.
            let mut unrelated = tree::own_children();
            set_child_subreaper(Some(getpid()))?;
            let (supervisor, mut channel) = Channel::to_helper(supervisor::ARGUMENT, own_group())?;
            let Some((Report::Ready(leader), _)) = channel.receive().await else {
                return Err(io::Error::other("it has exited"));
            };
            let group = Pid::from_raw(leader).ok_or(io::ErrorKind::InvalidData)?;
            unrelated.insert(leader);
            let tree = Tree::new(Pid::from_child(&supervisor), unrelated);
            Ok(Self {
                supervisor,
                channel,
                group,
                tree,
                stderr,
                has_terminal: false,
                is_interrupted: false,
            })
        };
        let failed = |error| Failure::io("start the supervisor of the command", &error);
        Ok(starting.await.map_err(failed)?)
    }

    /// Starts a command. [`Job::next_event`] reports the result.
    pub(crate) fn run(&self, command: Command, input: BorrowedFd<'_>) {
        self.channel.send_with(&Request::Run(command), Some(input));
    }

    /// Waits for the next event.
    ///
    /// Cancel safety: dropping the future loses no event.
    ///
    /// # Errors
    /// The supervisor has exited, so the caller must kill the job.
    pub(crate) async fn next_event(&mut self) -> std::result::Result<Event, Failure> {
        while let Some((report, _)) = self.channel.receive().await {
            match report {
                Report::Ready(_) => {}
                Report::Suspended => self.stderr.warning(
                    "the command is suspended, because it cannot use the terminal under --exec, in the background, or with \
                     redirected input or piped output; send SIGTERM until it exits, and run it without a prompt",
                ),
                Report::Interrupted => self.is_interrupted = true,
                Report::Started(command) => self.tree.command = Some(command),
                Report::Stopping(daemons) => self.tree.daemons = Some(daemons),
                Report::Event(event) => return Ok(event),
            }
        }
        Err(Failure::of(ErrorCode::Io, "the process that supervises the command has exited")
            .hint("check whether it was killed, for example for lack of memory"))
    }

    /// Allows the job to read from the terminal, if this process may. Programs later in a pipeline keep the terminal.
    pub(crate) fn take_terminal(&mut self) {
        let stdout = io::stdout().as_fd().try_clone_to_owned().map(File::from);
        let is_piped = stdout.and_then(|it| it.metadata()).is_ok_and(|it| it.file_type().is_fifo());
        if io::stdin().is_terminal()
            && !is_piped
            && own_group().is_some_and(|group| tcgetpgrp(io::stdin()) == Ok(group))
        {
            // Without the terminal, the command can still do everything but read from it.
            self.has_terminal = tcsetpgrp(io::stdin(), self.group).is_ok();
        }
    }

    /// Sends a signal to all processes of the job.
    pub(crate) fn signal(&self, signal: Signal) {
        self.channel.send(&Request::Signal(signal.as_raw()));
    }

    /// Kills the job at this time, even if this process is stopped, unless a later call moves the time.
    pub(crate) fn kill_at(&self, deadline: Instant) {
        let now = system_time();
        self.channel
            .send(&Request::KillAt(now + deadline.saturating_duration_since(Instant::now())));
    }

    /// Lists the running processes for a message; `None` if there are none.
    pub(crate) fn running(&self) -> Option<String> {
        tree::describe(&self.tree.list().members)
    }

    /// Leaves the remaining processes running.
    pub(crate) async fn release(mut self) {
        self.channel.send(&Request::Release);
        self.end_supervisor().await;
        self.warn_of_daemons();
        if self.has_terminal && self.is_interrupted {
            interrupt::send_unless_received();
        }
    }

    /// Kills all processes, and waits until they have exited.
    ///
    /// # Errors
    /// A message that lists the processes which this user may not kill.
    pub(crate) async fn kill(mut self) -> std::result::Result<(), String> {
        self.end_supervisor().await;
        let survivors = self.tree.kill().await;
        self.warn_of_daemons();
        tree::describe(&survivors).map_or(Ok(()), |list| {
            Err(format!(
                "these processes are still running, because this user may not kill them: {list}"
            ))
        })
    }

    /// Waits until the helpers have exited. This process has then adopted the rest of the job.
    async fn end_supervisor(&mut self) {
        self.channel.close();
        let _has_exited = kill_process(Pid::from_child(&self.supervisor), Signal::CONT);
        while self.next_event().await.is_ok() {}
        let _reaped = self.supervisor.wait();
        leader::wait(self.group);
        self.tree.root = getpid();
    }

    fn warn_of_daemons(&self) {
        if self.tree.daemons.as_ref().is_some_and(|sessions| !sessions.is_empty())
            && let Some(list) = tree::describe(&self.tree.list().daemons)
        {
            self.stderr.warning(&format!(
                "these processes were not stopped, because they run as daemons in their own sessions: {list}; if they \
                 belong to a job under su or sudo, put su or sudo before prkdb"
            ));
        }
    }
}

/// Refuses the `/proc` of another PID namespace, whose IDs would select the wrong processes.
fn check_proc() -> Result {
    if fs::read_link("/proc/self")
        .is_ok_and(|id| id.as_os_str() != std::process::id().to_string().as_str())
    {
        let message =
            "cannot supervise the command, because /proc belongs to another PID namespace";
        return Err(Failure::of(ErrorCode::Io, message)
            .hint("mount /proc, as unshare --mount-proc does")
            .into());
    }
    Ok(())
}

/// Returns the group of this process; `None` if it is outside of the PID namespace, which `getpgrp` cannot represent.
pub(super) fn own_group() -> Option<Pid> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let is_outside =
        status.lines().any(|line| line.starts_with("NSpgid:") && line.ends_with("\t0"));
    (!is_outside).then(getpgrp)
}

/// Returns the time of the monotonic clock that all processes share.
fn system_time() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// Runs a helper process if the arguments select one, and returns its exit code.
pub(crate) fn run_helper(args: &[OsString]) -> Option<u8> {
    let [_, role, caller_group] = args else { return None };
    if role != supervisor::ARGUMENT && role != leader::ARGUMENT {
        return None;
    }
    let caller_group = Pid::from_raw(caller_group.to_str()?.parse().ok().filter(|id| *id >= 0)?);
    let runtime = super::runtime::runtime().ok()?;
    let ended = if role == supervisor::ARGUMENT {
        runtime.block_on(supervisor::run(caller_group))
    } else {
        runtime.block_on(leader::run(caller_group))
    };
    Some(if ended.is_ok() { exit::OK } else { exit::FAILURE })
}
