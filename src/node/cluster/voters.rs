//! Decides the faults of a voter. Every command, and every decision of a node, only states which of those faults matter to it.
//!
//! [`Evidence::faults`] is the one decision. `observed.rs` collects the evidence that a node has at any time, and `spare.rs` that
//! of a new survey. [`prkdb_proto::tally`] counts whether the remaining voters are a quorum.

mod observed;
#[cfg(test)]
mod tests;

use std::time::Duration;

use prkdb_proto::v1;

pub(crate) use self::observed::{awaited_disks, faults_of, listed_fault};
use super::survey::has_log;
use crate::{
    health::{RECOVERED_SYNC_MAX, STALL_LIMIT},
    timeouts::Timeouts,
};

/// A voter that is missing more committed entries than this would hold up the writes of its shard.
const BEHIND_ENTRIES_MAX: u64 = 1000;

macro_rules! faults {
    ($($(#[$doc:meta])* $fault:ident: $name:literal, $predicate:literal, $clause:literal;)*) => {
        /// Something that limits what a node can do for a shard.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Fault {
            $($(#[$doc])* $fault,)*
        }

        impl Fault {
            const ALL: &[Self] = &[$(Self::$fault),*];

            /// Returns its name in lists and in the protocol.
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$fault => $name,)* }
            }

            /// Returns the words that follow "node 2".
            pub(crate) fn predicate(self) -> &'static str {
                match self { $(Self::$fault => $predicate,)* }
            }

            /// Returns the words that follow "node 2 cannot lead:".
            pub(crate) fn clause(self) -> &'static str {
                match self { $(Self::$fault => $clause,)* }
            }
        }
    };
}

faults! {
    NoVote: "learner", "is not a voter", "it is not a voter";
    Standby: "standby", "is a standby", "it is a standby";
    Silent: "unavailable", "does not respond", "it does not respond";
    /// It does not run the replica that has the vote.
    Empty: "empty", "has not rebuilt its replica", "it has not rebuilt its replica";
    Damaged: "damaged", "has a damaged replica", "its replica is damaged";
    /// It is copying a new replica of this shard.
    Rebuilding: "rebuilding", "is rebuilding its replica", "it is rebuilding its replica";
    /// One of its replicas, of any shard, is damaged or being rebuilt.
    Repairing: "repairing", "is repairing a replica", "it is repairing a replica";
    /// It is starting, drained or full, or avoids leading.
    NotReady: "not_ready", "is not ready", "it is not ready";
    /// A sync has exceeded the stall limit in the last 30 seconds.
    DiskStalled: "disk_stalled", "has a stalled disk", "its disk is stalled";
    /// Its disk is stalled, and its syncs are still slow.
    DiskSlow: "disk_slow", "has a stalled disk", "its disk is stalled";
    /// Its disk is stalled, and its syncs still exceed the stall limit.
    DiskHanging: "disk_hanging", "has a stalled disk", "its disk is stalled";
    Full: "disk_full", "has a full disk", "its disk is full";
    Aside: "stepped_aside", "has stepped aside", "it has stepped aside";
    /// It leads only as the last resort, although its disk is not stalled.
    Reluctant: "reluctant", "has stepped aside in the last 30 seconds",
        "it has stepped aside in the last 30 seconds, because of its disk or its links";
    /// Its link to the observing node is broken in part.
    BadLink: "link_down", "has a link that loses large messages or new connections", "its link to the leader is broken";
    /// It responds, but has not stored its leader's entries for five seconds.
    NoEntries: "not_replicating", "does not accept entries", "it does not accept entries";
    Drained: "drained", "is drained", "it is drained";
    /// It has not received a committed entry in the time that the observing node has waited for that.
    Lagging: "lagging", "needs seconds to receive the committed entries", "it has not caught up";
    /// It is missing many entries.
    Behind: "behind", "is far behind", "it has not caught up";
}

/// The faults that matter for each purpose, with the one to report first.
pub(crate) mod matters {
    use super::Fault::{
        self, Aside, BadLink, Behind, Damaged, DiskSlow, DiskStalled, Drained, Empty, Full,
        Lagging, NoEntries, NoVote, Rebuilding, Reluctant, Silent, Standby,
    };

    /// [`Behind`] is last, so that it is reported only if nothing else is wrong.
    pub(crate) const TO_LEAD: &[Fault] = &[
        NoVote,
        Standby,
        Silent,
        Drained,
        Damaged,
        DiskStalled,
        Reluctant,
        Full,
        BadLink,
        NoEntries,
        Behind,
    ];
    /// For the quorum that replaces a leader which steps aside. A disk that has recovered only just now is enough.
    pub(crate) const TO_TAKE_OVER: &[Fault] = &[Silent, Damaged, DiskSlow, Reluctant, Full];
    /// For the quorum that remains while another node is stopped.
    pub(crate) const FOR_A_STOP: &[Fault] =
        &[Silent, Empty, DiskStalled, Full, Aside, NoEntries, BadLink, Drained, Lagging, Behind];
    /// For the quorum that remains when another node is removed or replaced.
    pub(crate) const FOR_A_REMOVAL: &[Fault] =
        &[Silent, Empty, DiskStalled, Full, Aside, NoEntries, BadLink];
    /// For another node that deletes its damaged replica before the new one votes.
    pub(crate) const FOR_A_DELETION: &[Fault] =
        &[Rebuilding, Silent, Empty, Damaged, DiskStalled, Full, Aside, Lagging];
    /// For a further replica or vote.
    pub(crate) const TO_RECEIVE: &[Fault] = &[Silent, DiskStalled, Full, Aside];
    /// For the state of a member in `member list`, `replication list` and `shard list`.
    pub(crate) const IN_LISTS: &[Fault] =
        &[Silent, Damaged, Rebuilding, DiskStalled, Full, Aside, BadLink, NoEntries, Drained];
}

/// All faults of one voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults(u32);

impl Faults {
    /// Adds or removes a fault.
    #[must_use]
    pub(crate) fn with(self, fault: Fault, holds: bool) -> Self {
        Self(self.0 & !(1 << fault as u32) | u32::from(holds) << fault as u32)
    }

    pub(crate) fn has(self, fault: Fault) -> bool {
        self.0 >> fault as u32 & 1 == 1
    }

    /// Returns the first of the faults that matter to a caller.
    pub(crate) fn first(self, matters: &[Fault]) -> Option<Fault> {
        matters.iter().copied().find(|fault| self.has(*fault))
    }

    pub(super) fn names(self) -> Vec<String> {
        Fault::ALL.iter().filter(|it| self.has(**it)).map(|it| it.name().to_owned()).collect()
    }

    pub(super) fn of_names(names: &[String]) -> Self {
        let is_named = |fault: &Fault| names.iter().any(|name| name == fault.name());
        Fault::ALL.iter().fold(Self::default(), |all, fault| all.with(*fault, is_named(fault)))
    }

    /// Returns how well the node can lead, if it may lead at all.
    pub(super) fn fitness(self) -> Fitness {
        match (self.has(Fault::Damaged), self.has(Fault::Repairing), self.has(Fault::NotReady)) {
            (true, ..) => Fitness::Damaged,
            (_, true, true) => Fitness::Rebuilding,
            (_, true, false) => Fitness::Repairing,
            _ => Fitness::Sound,
        }
    }
}

/// How well a node can lead a shard, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fitness {
    /// Its replica of this shard is damaged.
    Damaged,
    /// It is repairing a replica, and takes no requests until then.
    Rebuilding,
    /// It is repairing a replica of another shard, and sends reads of that one away.
    Repairing,
    Sound,
}

/// What one node knows about a voter of a shard.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence<'a> {
    pub(super) shard: u32,
    /// The voter's own report.
    pub(super) report: Option<&'a v1::Introduction>,
    /// The replica that has the vote, if the report is new enough to list it. An ID of 0 stands for any replica with a log.
    pub(super) replica: Option<u64>,
    /// The commit index with which to compare that replica.
    pub(super) committed: u64,
    /// The faults that only other nodes can see, such as silence.
    pub(super) observed: Faults,
}

impl Evidence<'_> {
    /// Returns all faults of the voter.
    pub(super) fn faults(self, timeouts: &Timeouts) -> Faults {
        let Some(report) = self.report else { return self.observed.with(Fault::NotReady, true) };
        let health = report.health.unwrap_or_default();
        let sync_time = Duration::from_millis(health.sync_ms);
        let of_shard = || report.replicas.iter().filter(|it| it.shard == self.shard);
        let voting = of_shard().find(|it| match self.replica {
            Some(0) => has_log(it),
            id => id.is_none_or(|id| id == it.replica),
        });
        let is_behind =
            voting.is_some_and(|it| it.last_index + BEHIND_ENTRIES_MAX < self.committed);
        let reported = [
            (Fault::Empty, self.replica.is_some() && voting.is_none()),
            (Fault::Damaged, voting.is_some_and(|it| it.is_damaged)),
            (Fault::Rebuilding, of_shard().any(|it| it.is_filling)),
            (Fault::Repairing, report.replicas.iter().any(|it| it.is_damaged || it.is_filling)),
            (Fault::NotReady, report.ready_ms == 0),
            (Fault::DiskStalled, health.is_stalled),
            (Fault::DiskSlow, health.is_stalled && sync_time >= RECOVERED_SYNC_MAX),
            (Fault::DiskHanging, health.is_stalled && sync_time > timeouts.of(STALL_LIMIT)),
            (Fault::Full, is_full(report)),
            (Fault::Aside, health.is_aside),
            (Fault::Reluctant, health.avoids_leading && !health.is_stalled),
            (Fault::Drained, report.is_drained),
            (Fault::Behind, is_behind),
        ];
        let found = reported.into_iter().filter(|(_, holds)| *holds);
        let faults = found.fold(self.observed, |all, (fault, _)| all.with(fault, true));
        // A full disk explains why the node stores no entries, and callers that accept a full voter accept that too.
        faults.with(Fault::NoEntries, faults.has(Fault::NoEntries) && !faults.has(Fault::Full))
    }
}

/// Returns whether a node has reported a full disk. Its shards share the disk, so one full replica is enough.
pub(super) fn is_full(report: &v1::Introduction) -> bool {
    report.replicas.iter().any(|replica| replica.is_full)
}

/// Returns the nodes that a node cannot reach, or to which it cannot send large messages.
pub(super) fn unlinked(report: &v1::Introduction) -> impl Iterator<Item = u64> {
    report.links.iter().flat_map(|it| it.down.iter().chain(&it.losing_large)).copied()
}

/// Returns a voter as [`v1::ShardVoters::tally`] counts it, for a caller to which some faults matter.
pub(super) fn counted(
    node: u64,
    faults: Faults,
    matters: &[Fault],
    unlinked: Vec<u64>,
) -> v1::ShardVoter {
    let fault = faults.first(matters).map_or("", Fault::predicate).to_owned();
    v1::ShardVoter { node, fault, faults: faults.names(), unlinked }
}
