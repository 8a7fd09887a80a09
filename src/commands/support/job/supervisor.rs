//! The process that starts the commands of a job, adopts their orphans, and kills them unless its parent releases them.

use std::{
    io,
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    time::Duration,
};

use prkdb_documents::{exit, failure::reason};
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, getppid, kill_process, kill_process_group,
    set_child_subreaper, wait,
};

use super::{
    Command, Event, Report, Request,
    channel::Channel,
    leader::{self, Notice},
    signals::{Received, is_stop_request},
    system_time,
    tree::Tree,
};

/// The first argument of the process.
pub(super) const ARGUMENT: &str = "--supervise-job";

struct Supervisor {
    parent: Channel<Report, Request>,
    /// `None` if the leader was killed.
    leader: Option<Channel<(), Notice>>,
    group: Pid,
    tree: Tree,
    /// The command, until it has exited.
    running: Option<Pid>,
    deadline: Duration,
}

/// Returns whether SIGCONT follows a signal. A suspended process does not handle the signals that ask it to exit.
fn resumes(signal: Signal) -> bool {
    is_stop_request(signal) || [Signal::HUP, Signal::QUIT].contains(&signal)
}

/// Supervises a job until the parent releases it, or the job is killed.
pub(super) async fn run(caller_group: Option<Pid>) -> io::Result<()> {
    let parent = Channel::to_parent()?;
    set_child_subreaper(Some(getpid()))?;
    let signals = Received::from_user()?;
    let exits = Received::of([Signal::CHILD])?;
    let (process, mut leader) = Channel::to_helper(leader::ARGUMENT, caller_group)?;
    leader.receive().await.ok_or(io::ErrorKind::UnexpectedEof)?;
    let group = Pid::from_child(&process);
    let mut supervisor = Supervisor {
        parent,
        leader: Some(leader),
        group,
        tree: Tree::new(getpid(), [group.as_raw_nonzero().get()].into()),
        running: None,
        deadline: Duration::MAX,
    };
    let is_released = supervisor.serve(signals, exits).await;
    if !is_released {
        supervisor.begin_stopping();
    }
    if supervisor.leader.take().is_some() {
        leader::wait(group);
    }
    if !is_released {
        supervisor.tree.kill().await;
    }
    Ok(())
}

impl Supervisor {
    /// Returns `true` if the parent releases the job, and `false` if the parent is gone or its deadline has passed.
    async fn serve(&mut self, mut signals: Received, mut exits: Received) -> bool {
        let parent = getppid();
        self.parent.send(&Report::Ready(self.group.as_raw_nonzero().get()));
        loop {
            let has_leader = self.leader.is_some();
            tokio::select! {
                biased;
                request = self.parent.receive() => match request {
                    Some((Request::Run(command), Some(input))) if system_time() < self.deadline => {
                        self.start(command, input);
                    }
                    Some((Request::Signal(number), _)) => self.signal(number),
                    Some((Request::KillAt(deadline), _)) => self.deadline = deadline,
                    Some((Request::Release, _)) => return true,
                    Some((Request::Run(_), _)) | None => return false,
                },
                () = tokio::time::sleep(self.deadline.saturating_sub(system_time())) => return false,
                // A command uses `kill $PPID` to signal the program that runs it.
                signal = signals.next() => if let Some(parent) = parent.filter(|_| getppid() == parent) {
                    let _has_exited = kill_process(parent, signal);
                },
                notice = async { self.leader.as_mut()?.receive().await }, if has_leader => match notice {
                    Some((Notice::Signal(number), _)) => if let Some(signal) = Signal::from_named_raw(number) {
                        self.signal_tree(signal, Some(self.group));
                    },
                    Some((Notice::Suspended, _)) => self.parent.send(&Report::Suspended),
                    Some((Notice::Ready, _)) => {}
                    None => self.leader = None,
                },
                _ = exits.next() => self.reap(),
            }
        }
    }

    fn start(&mut self, Command { program, arguments, variables }: Command, input: OwnedFd) {
        let mut command = std::process::Command::new(program);
        command.args(arguments).stdin(input).process_group(self.group.as_raw_nonzero().get());
        for (name, value) in variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        match command.spawn().map(|child| Pid::from_child(&child)) {
            Ok(id) => {
                self.running = Some(id);
                self.tree.command = Some(id.as_raw_nonzero().get());
                self.parent.send(&Report::Started(id.as_raw_nonzero().get()));
            }
            Err(error) => self.parent.send(&Report::Event(Event::NotStarted(reason(&error)))),
        }
    }

    fn signal(&mut self, number: i32) {
        let Some(signal) = Signal::from_named_raw(number) else { return };
        if is_stop_request(signal) {
            self.begin_stopping();
        }
        if self.leader.is_some() {
            // The processes outside of the group get the signal when the leader reports it.
            let _is_empty = kill_process_group(self.group, signal);
            if resumes(signal) {
                // The leader may be suspended too.
                let _is_empty = kill_process_group(self.group, Signal::CONT);
            }
        } else {
            self.signal_tree(signal, None);
        }
        // The command may have succeeded just before this request.
        self.reap();
    }

    /// Signals the job's processes.
    fn signal_tree(&self, signal: Signal, except_group: Option<Pid>) {
        let processes = self.tree.list();
        processes.signal(signal, except_group);
        if resumes(signal) {
            processes.signal(Signal::CONT, None);
        }
    }

    fn begin_stopping(&mut self) {
        if self.tree.daemons.is_none() {
            self.parent.send(&Report::Stopping(self.tree.record_daemons()));
        }
    }

    /// Collects the children that have exited, and reports the end of the command and of a stopping job.
    fn reap(&mut self) {
        let mut command_code = None;
        let mut failed_orphans = Vec::new();
        while let Ok(Some((child, status))) = wait(WaitOptions::NOHANG) {
            let id = child.as_raw_nonzero().get();
            self.tree.unrelated.remove(&id);
            if self.running.take_if(|command| *command == child).is_some() {
                command_code = Some(exit_code(status));
                if status.terminating_signal() == Some(Signal::INT.as_raw()) {
                    self.parent.send(&Report::Interrupted);
                }
            } else if exit_code(status) != exit::OK {
                failed_orphans.push(id);
            }
        }
        self.tree.record_failed(failed_orphans);
        if let Some(code) = command_code {
            if code != exit::OK {
                self.begin_stopping();
            }
            self.parent.send(&Report::Event(Event::Exited(code)));
        }
        let is_stopping = self.tree.daemons.is_some();
        if is_stopping && self.running.is_none() && self.tree.list().members.is_empty() {
            self.parent.send(&Report::Event(Event::Gone));
        }
    }
}

fn exit_code(status: WaitStatus) -> u8 {
    let code = status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(exit::FAILURE)
}
