//! Finds the processes of a command that have left its process group, as `timeout` does.
//!
//! They inherit a variable with a unique name. A process that starts a new session, as `setsid` does, is left alone.

use std::{collections::BTreeMap, fs, process::Command};

use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};

/// The variable that tells a supervisor the name of its mark.
const FOR_SUPERVISOR: &str = "_PRKDB_MARK";

/// The name of the variable that all processes of a command have.
#[derive(Clone)]
pub(crate) struct Mark(String);

impl Mark {
    pub(super) fn new() -> Self {
        Self(format!("_PRKDB_GROUP_{}_{}", std::process::id(), super::system_time().as_nanos()))
    }

    pub(super) fn of_supervisor() -> Option<Self> {
        std::env::var(FOR_SUPERVISOR).ok().map(Self)
    }

    pub(super) fn tell(&self, supervisor: &mut Command) {
        supervisor.env(FOR_SUPERVISOR, &self.0);
    }

    pub(super) fn put_on(&self, command: &mut Command) {
        command.env(&self.0, "1");
    }

    /// Returns whether a marked process is running.
    pub(crate) fn has_processes(&self) -> bool {
        self.processes().next().is_some()
    }

    /// Returns the marked processes of this session.
    fn processes(&self) -> impl Iterator<Item = Pid> {
        let entry = format!("{}=1", self.0);
        let session = session_of("self");
        fs::read_dir("/proc").into_iter().flatten().filter_map(move |process| {
            let name = process.ok()?.file_name().into_string().ok()?;
            let pid = Pid::from_raw(name.parse().ok()?).filter(|_| session_of(&name) == session)?;
            let variables = fs::read(format!("/proc/{name}/environ")).ok()?;
            variables.split(|byte| *byte == 0).any(|it| it == entry.as_bytes()).then_some(pid)
        })
    }

    /// Sends a signal once to each marked process outside of `group`, and to the groups that they lead.
    pub(super) fn signal_outside(&self, group: Pid, signal: Signal) {
        let with_group = |pid: Pid| Some((pid.as_raw_nonzero(), (pid, getpgid(Some(pid)).ok()?)));
        let found: BTreeMap<_, _> = self.processes().filter_map(with_group).collect();
        for (pid, leader) in found.values().copied().filter(|(_, leader)| *leader != group) {
            // This fails only if the process has exited meanwhile.
            if pid == leader {
                let _failed = kill_process_group(pid, signal);
            } else if !found.contains_key(&leader.as_raw_nonzero()) {
                let _failed = kill_process(pid, signal);
            }
        }
    }
}

/// Returns the session of a process. It is 0 for kernel threads and for a session that began outside of a container.
fn session_of(process: &str) -> Option<u32> {
    let status = fs::read(format!("/proc/{process}/stat")).ok()?;
    // The name of the program comes first, in parentheses, and may contain any bytes.
    let fields = status.rsplit(|byte| *byte == b')').next()?;
    str::from_utf8(fields).ok()?.split_whitespace().nth(3)?.parse().ok()
}
