//! The half failures that a seed can draw, and how each begins and ends.

use std::{
    collections::BTreeMap,
    io::{self, Write as _},
    sync::Mutex,
    time::Duration,
};

use prkdb::{node::LogQueue, storage::disk::sim::Calls};
use tokio::time::sleep;

use crate::{
    deadlines, hosts,
    network::{self, Partial},
    run::Run,
    scheduler,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    HangingSyncs,
    SlowSyncs(Duration),
    HangingReads,
    /// Every call of the disk hangs.
    HangingDisk,
    /// The other nodes receive nothing from the victim, or the victim receives nothing from them.
    OneWay {
        is_heard: bool,
    },
    /// The link between the victim and this host is cut.
    Pair(u8),
    Link(Partial),
    /// Only clients cannot reach the victim.
    Clients,
    /// The process runs for a tenth of each second.
    Frozen,
    /// No write to the node's log output returns. Its syncs hang too, so that the node has something to log.
    BlockedLog,
}

/// The hosts whose disks or logs have a fault now.
static ACTIVE: Mutex<BTreeMap<u8, Fault>> = Mutex::new(BTreeMap::new());

/// Blocks the calling thread for as long as its host has such a fault.
fn hang_while(is_hanging: impl Fn(Fault) -> bool) {
    while own_fault().is_some_and(&is_hanging) {
        scheduler::pause(Duration::from_millis(200));
    }
}

fn own_fault() -> Option<Fault> {
    ACTIVE.lock().unwrap().get(&scheduler::process().host).copied()
}

fn wait_for_sync() {
    hang_while(|it| matches!(it, Fault::HangingSyncs | Fault::HangingDisk | Fault::BlockedLog));
    match own_fault() {
        Some(Fault::SlowSyncs(time)) => scheduler::pause(time),
        _ => hosts::wait_for_sync(),
    }
}

fn wait_for_call(calls: Calls) {
    hang_while(|it| {
        it == Fault::HangingDisk || (it == Fault::HangingReads && calls == Calls::Reads)
    });
}

/// The standard error of a host whose log is blocked.
struct BlockedOutput;

impl io::Write for BlockedOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        hang_while(|it| it == Fault::BlockedLog);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Passes a line of a node whose log is blocked through the queue that `prkdb serve` uses.
pub(crate) fn write_log(line: &[u8]) {
    static QUEUE: Mutex<Option<LogQueue>> = Mutex::new(None);
    if own_fault() == Some(Fault::BlockedLog) {
        let start = || LogQueue::start(BlockedOutput).unwrap();
        let mut queue = QUEUE.lock().unwrap().get_or_insert_with(start).clone();
        queue.write_all(line).unwrap();
    }
}

impl Fault {
    /// Causes the fault for some time.
    pub(crate) async fn last(self, run: &Run, victims: &[u8], time: Duration) {
        let victim = victims[0];
        let others = || run.hosts.all().into_iter().filter(|host| *host != victim);
        match self {
            Self::OneWay { is_heard: true } => network::cut(others().map(|it| (it, victim))),
            Self::OneWay { is_heard: false } => network::cut(others().map(|it| (victim, it))),
            Self::Pair(other) => network::cut([(victim, other), (other, victim)]),
            Self::Clients => network::cut([(victim, 0), (0, victim)]),
            Self::Link(fault) => network::impair(Some((victim, fault))),
            Self::Frozen => {
                for _ in 0..time.as_secs() {
                    run.hosts.freeze(victim, Duration::from_millis(900));
                    sleep(Duration::from_secs(1)).await;
                }
                return;
            }
            _ => {
                for host in victims {
                    ACTIVE.lock().unwrap().insert(*host, self);
                    run.hosts.disk(*host).before_each_sync(wait_for_sync);
                    run.hosts.disk(*host).before_other_calls(wait_for_call);
                }
            }
        }
        sleep(time).await;
        ACTIVE.lock().unwrap().clear();
        network::cut([]);
        network::impair(None);
        deadlines::note_fault();
    }

    /// Returns whether the fault makes a sync exceed the stall limit.
    pub(super) fn stalls_disk(self) -> bool {
        match self {
            Self::SlowSyncs(time) => time > super::STALL_LIMIT,
            other => matches!(other, Self::HangingSyncs | Self::HangingDisk | Self::BlockedLog),
        }
    }
}
