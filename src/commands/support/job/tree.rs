//! Lists, signals and kills the processes of a job, by following the parent IDs in `/proc`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    time::Duration,
};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitId, WaitIdOptions, WaitOptions, getpid, kill_process, kill_process_group,
        test_kill_process, wait, waitid,
    },
};

/// First and longest pause before SIGKILL is repeated.
const KILL_PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(250));
/// Largest number of processes that a message lists.
const DESCRIBED_MAX: usize = 10;
/// The kernel's flag of a process that a signal has killed.
const PF_SIGNALED: i32 = 0x400;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Process {
    id: i32,
    name: String,
    parent: i32,
    group: i32,
    session: i32,
    /// It has exited, and its parent has not yet collected its status.
    is_zombie: bool,
    /// A signal has killed it, or kills it as soon as it runs again.
    is_killed: bool,
}

impl Process {
    /// Parses `/proc/ID/stat`.
    fn parse(stat: &str) -> Option<Self> {
        // The name may contain any characters.
        let (id, rest) = stat.split_once(" (")?;
        let (name, fields) = rest.rsplit_once(") ")?;
        let number = |index| fields.split(' ').nth(index)?.parse::<i32>().ok();
        let threads = number(17)?;
        let flags = number(6).unwrap_or(0);
        let pending_signals = number(28).unwrap_or(0);
        Some(Self {
            id: id.parse().ok()?,
            name: name.to_owned(),
            parent: number(1)?,
            group: number(2)?,
            session: number(3)?,
            // The state is that of the main thread.
            is_zombie: fields.starts_with(['Z', 'X']) && threads <= 1,
            is_killed: flags & PF_SIGNALED != 0
                || pending_signals & (1 << (Signal::KILL.as_raw() - 1)) != 0,
        })
    }

    fn is_protected(&self) -> bool {
        !self.is_zombie && pid(self.id).is_some_and(|id| test_kill_process(id) == Err(Errno::PERM))
    }
}

/// Returns an ID that is safe to signal. `kill` gives the numbers below 2 other meanings.
fn pid(id: i32) -> Option<Pid> {
    (id > 1).then(|| Pid::from_raw(id))?
}

fn all_processes() -> Vec<Process> {
    let read = |entry: fs::DirEntry| {
        let id: u32 = entry.file_name().to_str()?.parse().ok()?;
        Process::parse(&String::from_utf8_lossy(&fs::read(format!("/proc/{id}/stat")).ok()?))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(read).collect()
}

/// Returns the children of this process.
pub(super) fn own_children() -> BTreeSet<i32> {
    let without_effect = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    if matches!(waitid(WaitId::All, without_effect), Err(Errno::CHILD)) {
        return BTreeSet::new();
    }
    let own = getpid().as_raw_nonzero().get();
    all_processes().iter().filter(|it| it.parent == own).map(|it| it.id).collect()
}

/// Lists the running processes for a message; `None` if there are none.
pub(super) fn describe(processes: &[Process]) -> Option<String> {
    let mut running = processes.iter().filter(|it| !it.is_zombie);
    let first = running.by_ref().take(DESCRIBED_MAX);
    let mut names: Vec<_> = first.map(|it| format!("{} ({})", it.id, it.name)).collect();
    if let more @ 1.. = running.count() {
        names.push(format!("and {more} more"));
    }
    (!names.is_empty()).then(|| names.join(", "))
}

/// Defines which processes belong to a job.
#[derive(Debug)]
pub(super) struct Tree {
    /// The process that adopts the orphans of the job.
    pub(super) root: Pid,
    /// The children of the root that are not part of the job.
    pub(super) unrelated: BTreeSet<i32>,
    /// The latest command. If it has started a session, that session has the same ID.
    pub(super) command: Option<i32>,
    /// The sessions whose leader has failed. They contain the rest of a job, because a program that starts a daemon succeeds.
    failed_sessions: BTreeSet<i32>,
    /// The sessions of the daemons at the time when the job began to stop. They are not determined again, because the job
    /// of `su` looks like a daemon as soon as `su` has exited.
    pub(super) daemons: Option<BTreeSet<i32>>,
}

/// The processes below the root of a job.
#[derive(Debug, Default)]
pub(super) struct Processes {
    /// The processes of the job, parents first. The root's own zombies count, because they may have forked after `/proc` was
    /// listed. So this is empty only if the job is gone.
    pub(super) members: Vec<Process>,
    /// The daemons, with their descendants.
    pub(super) daemons: Vec<Process>,
    /// The process groups that contain processes of no job.
    other_groups: BTreeSet<i32>,
}

impl Tree {
    pub(super) fn new(root: Pid, unrelated: BTreeSet<i32>) -> Self {
        Self { root, unrelated, command: None, failed_sessions: BTreeSet::new(), daemons: None }
    }

    /// Records orphans that have failed, such as the shell that an interrupted `su` kills and leaves behind.
    pub(super) fn record_failed(&mut self, orphans: Vec<i32>) {
        if self.daemons.is_none() && !orphans.is_empty() {
            let existing: BTreeSet<i32> = all_processes().iter().map(|it| it.session).collect();
            self.failed_sessions.extend(orphans);
            self.failed_sessions.retain(|session| existing.contains(session));
        }
    }

    pub(super) fn list(&self) -> Processes {
        self.classify(all_processes())
    }

    fn classify(&self, all: Vec<Process>) -> Processes {
        let root = self.root.as_raw_nonzero().get();
        let own_session = all.iter().find(|it| it.id == root).map(|it| it.session);
        let mut sessions: BTreeSet<i32> = own_session.into_iter().chain(self.command).collect();
        sessions.extend(&self.failed_sessions);
        // These leaders have failed too, but their status has not been collected yet.
        sessions
            .extend(all.iter().filter(|it| it.is_killed && it.id == it.session).map(|it| it.id));
        let mut children = BTreeMap::<i32, Vec<Process>>::new();
        for process in all.into_iter().filter(|it| !it.is_zombie || it.parent == root) {
            children.entry(process.parent).or_default().push(process);
        }
        let of_root = children.entry(root).or_default();
        let mut undecided: Vec<_> =
            of_root.extract_if(.., |it| !self.unrelated.contains(&it.id)).collect();
        let mut members = Vec::new();
        // An orphan is not a daemon if it shares its session with a member, as a background process under `su` does.
        loop {
            let is_member = |child: &mut Process| match &self.daemons {
                Some(daemons) => !daemons.contains(&child.session),
                None => sessions.contains(&child.session),
            };
            let found =
                with_descendants(undecided.extract_if(.., is_member).collect(), &mut children);
            if found.is_empty() {
                break;
            }
            sessions.extend(found.iter().map(|it| it.session));
            members.extend(found);
        }
        let daemons = with_descendants(undecided, &mut children);
        let other_groups = children.values().flatten().map(|it| it.group).collect();
        Processes { members, daemons, other_groups }
    }

    /// Determines the sessions of the daemons, unless they are already recorded, and returns them.
    pub(super) fn record_daemons(&mut self) -> BTreeSet<i32> {
        let recorded = self.daemons.take();
        let sessions =
            recorded.unwrap_or_else(|| self.list().daemons.iter().map(|it| it.session).collect());
        self.daemons.insert(sessions).clone()
    }

    /// Kills the job until it is gone, and returns the processes that this user may not kill. Only the root may call this.
    pub(super) async fn kill(&mut self) -> Vec<Process> {
        self.record_daemons();
        let mut pause = KILL_PAUSES.0;
        loop {
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
            let processes = self.list();
            if processes.members.iter().all(Process::is_protected) {
                return processes.members;
            }
            processes.signal(Signal::KILL, None);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(KILL_PAUSES.1);
        }
    }
}

/// Appends the descendants of some processes, and removes them from `children`.
fn with_descendants(
    mut processes: Vec<Process>,
    children: &mut BTreeMap<i32, Vec<Process>>,
) -> Vec<Process> {
    let mut next = 0;
    while let Some(process) = processes.get(next) {
        processes.extend(children.remove(&process.id).unwrap_or_default());
        next += 1;
    }
    processes
}

impl Processes {
    /// Sends a signal once to each member, except to the members of a group that has already received it.
    pub(super) fn signal(&self, signal: Signal, except_group: Option<Pid>) {
        let mut signalled: BTreeSet<_> =
            except_group.iter().map(|it| it.as_raw_nonzero().get()).collect();
        for member in &self.members {
            if signalled.contains(&member.group) {
                continue;
            }
            // A signal to a group also reaches the processes that were forked after the listing.
            let _exited_or_protected = if self.other_groups.contains(&member.group) {
                pid(member.id).map(|id| kill_process(id, signal))
            } else {
                signalled.insert(member.group);
                pid(member.group).map(|group| kill_process_group(group, signal))
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the IDs of the members and of the daemons among processes with these IDs, parents and sessions.
    fn classified(tree: &Tree, processes: &[(i32, i32, i32)]) -> [Vec<i32>; 2] {
        let process = |(id, parent, session): &(i32, i32, i32)| {
            let stat = format!("{id} (a) (b) S {parent} {session} {session}{}", " 1".repeat(40));
            Process::parse(&stat).unwrap()
        };
        let found = tree.classify(processes.iter().map(process).collect());
        [found.members, found.daemons].map(|list| list.iter().map(|it| it.id).collect())
    }

    #[test]
    fn orphan_is_not_a_daemon_while_the_leader_of_its_session_is_being_killed() {
        let tree = Tree::new(pid(10).unwrap(), BTreeSet::new());
        for (flags, pending, members) in [(0, 0, 0), (PF_SIGNALED, 0, 1), (0, 256, 1)] {
            let stat = format!("13 (sh) R 10 13 13 0 0 {flags}{} {pending} 0", " 1".repeat(21));
            assert_eq!(tree.classify(vec![Process::parse(&stat).unwrap()]).members.len(), members);
        }
    }

    #[test]
    fn orphan_is_a_daemon_only_if_no_member_had_its_session_when_the_job_began_to_stop() {
        let mut tree = Tree::new(pid(10).unwrap(), [11].into());
        tree.command = Some(12);
        let (root, leader, su) = ((10, 9, 5), (11, 10, 5), (12, 10, 5));
        let (job, background) = ((13, 12, 13), (14, 10, 13));
        let (daemon, its_child) = ((20, 10, 20), (21, 20, 20));
        let before = [root, leader, su, job, background, daemon, its_child];
        assert_eq!(classified(&tree, &before), [vec![12, 13, 14], vec![20, 21]]);

        tree.daemons = Some([20].into());
        let after = [root, leader, (13, 10, 13), background, daemon];
        assert_eq!(classified(&tree, &after), [vec![13, 14], vec![20]]);
    }
}
