//! What a node has last found out about its own disk, and whether it has stepped aside.
//!
//! Reading this never waits for the disk. `server/sync_time.rs` measures the disk, and `cluster/lead/aside.rs` decides.
//! This file also has the limits of time by which a node judges its disk, its links and the other nodes.

use std::{fmt, sync::Mutex, time::Duration};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use tokio::sync::watch;

use crate::timeouts::PeerTimeout;

/// A disk or a link is stalled if it makes no progress for this long.
pub(crate) const STALL_LIMIT: PeerTimeout = PeerTimeout::from_secs(5);
/// How long a disk or a link must work before the node counts on it again.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(30);
/// A stalled disk counts toward a quorum again once its syncs are faster than this.
pub(crate) const RECOVERED_SYNC_MAX: Duration = Duration::from_secs(1);

/// A node that has just returned still counts as down until the next probe, so a recent response to Raft overrules that.
pub(crate) const RESPONSE_AGE_MAX: PeerTimeout = PeerTimeout::from_millis(500);
/// How long a command waits for the next probes of a node that counts as down, and the polling interval.
pub(crate) const PROBES_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(3);
pub(crate) const PROBES_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A voter that has been silent for longer does not count towards the majority for a change of members.
pub(crate) const VOTER_SILENCE_MAX: PeerTimeout = PeerTimeout::from_secs(2);
/// A follower that has not responded for this long counts as down.
pub(crate) const DOWN_AFTER: PeerTimeout = PeerTimeout::from_secs(5);
/// A voter that has been silent for longer is reported as down instead of stalled, unless its node reports that it runs.
pub(crate) const STALLED_SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long a voter may take to receive an entry that is already committed. It does not grow with the election timeout,
/// because `status --safe-to-stop` waits twice within the client's timeout.
pub(crate) const LAG_TIME_MAX: Duration = Duration::from_secs(3);

/// The time limit of a link's test, including its new connection.
pub(crate) const LINK_TEST_TIME_MAX: PeerTimeout = PeerTimeout::from_secs(2);
/// A link loses large messages if its tests have failed for this long.
pub(crate) const LINK_FAILING_TIME: PeerTimeout = PeerTimeout::from_secs(4);
/// A node that has been silent for longer is down, and not behind a bad link. It is shorter than [`LINK_FAILING_TIME`].
pub(crate) const LINK_SILENCE_MAX: PeerTimeout = PeerTimeout::from_secs(3);
/// A link counts as broken when another node has reached its far end for this long. Nodes notice at different times
/// that a member has died.
pub(crate) const LINK_BROKEN_AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskHealth {
    /// The longest of the current sync, the last sync, and the median of the recent syncs.
    pub(crate) sync_time: Duration,
    /// The current sync has exceeded the stall limit.
    pub(crate) is_hanging: bool,
    /// A sync has exceeded the stall limit within [`RECOVERY_TIME`].
    pub(crate) is_stalled: bool,
}

/// Why a node steps aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ailment {
    Disk,
    Links,
    MissingEntries,
}

impl fmt::Display for Ailment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "its disk is stalled",
            Self::Links => "its links to a quorum are broken",
            Self::MissingEntries => "the entries of a leader do not reach it",
        })
    }
}

/// How far a node has withdrawn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    #[default]
    Normal,
    /// It serves, but leads only as the last resort.
    Reluctant,
    /// It also gives up the shards that it leads.
    Yielding(Ailment),
    /// It leads no shard, and sends its clients to other nodes.
    Aside(Ailment),
}

impl Standing {
    pub(crate) fn ailment(self) -> Option<Ailment> {
        match self {
            Self::Normal | Self::Reluctant => None,
            Self::Yielding(ailment) | Self::Aside(ailment) => Some(ailment),
        }
    }

    pub(crate) fn is_aside(self) -> bool {
        matches!(self, Self::Aside(_))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Health {
    disk: Mutex<DiskHealth>,
    /// The free and the total bytes, once the disk has reported them.
    space: Mutex<Option<(u64, u64)>>,
    pub(crate) standing: watch::Sender<Standing>,
}

impl Health {
    pub(crate) fn disk(&self) -> DiskHealth {
        *lock(&self.disk)
    }

    pub(crate) fn set_disk(&self, disk: DiskHealth) {
        *lock(&self.disk) = disk;
    }

    pub(crate) fn space(&self) -> Option<(u64, u64)> {
        *lock(&self.space)
    }

    pub(crate) fn set_space(&self, space: (u64, u64)) {
        *lock(&self.space) = Some(space);
    }

    pub(crate) fn standing(&self) -> Standing {
        *self.standing.borrow()
    }

    /// Returns what the node tells its peers.
    pub(crate) fn report(&self) -> v1::NodeHealth {
        let (disk, standing) = (self.disk(), self.standing());
        v1::NodeHealth {
            sync_ms: disk.sync_time.as_millis().try_into().unwrap_or(u64::MAX),
            is_stalled: disk.is_stalled,
            avoids_leading: standing != Standing::Normal,
            is_aside: standing.is_aside(),
        }
    }
}
