//! What a node has last found out about its own disk, and whether it has stepped aside.
//!
//! Reading this never waits for the disk. `server/sync_time.rs` measures the disk, and `cluster/lead/aside.rs` decides.

use std::{fmt, sync::Mutex, time::Duration};

use prkdb_driver::signal::lock;
use prkdb_proto::v1;
use tokio::sync::watch;

use crate::timeouts::PeerTimeout;

/// A disk or a link is stalled if it makes no progress for this long.
pub(crate) const STALL_LIMIT: PeerTimeout = PeerTimeout::from_secs(5);
/// How long a disk or a link must work before the node counts on it again.
pub(crate) const RECOVERY_TIME: Duration = Duration::from_secs(30);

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
