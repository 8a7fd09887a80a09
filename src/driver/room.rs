//! Handles a full disk, and logs when that state changes.

use prkdb_storage::Shard;
use tracing::{error, info, warn};

use super::{sidecars, threads::Shared};

/// The state that was logged last.
#[derive(Debug, Default)]
pub(super) struct Room {
    is_full: bool,
}

impl Room {
    /// Checks the state again.
    pub(super) fn check(&mut self, number: u32, shard: &Shard) {
        let (is_full, lacks_files) = (shard.disk_is_full(), shard.lacks_files());
        if is_full == self.is_full {
            return;
        }
        self.is_full = is_full;
        if is_full && lacks_files {
            error!(shard = number, "too many open files: shard {number} refuses writes");
        } else if is_full {
            error!(shard = number, "the disk is full: shard {number} refuses writes");
        } else {
            shard.set_lacks_files(false);
            info!(shard = number, "the disk has room again: shard {number} takes writes");
        }
    }
}

/// Releases the reserve for writes that were admitted before the disk filled up. Returns whether it did.
pub(super) fn release(shared: &Shared) -> bool {
    let shard = shared.number;
    if !shared.reserve.is_in_use() {
        let reason =
            if shared.shard.lacks_files() { "too many open files" } else { "the disk is full" };
        warn!(shard, "{reason}: releasing the reserve for admitted writes");
    }
    let released = shared.reserve.release();
    released.inspect_err(|error| error!(shard, %error, "cannot release the disk reserve")).is_ok()
}

/// Runs work that frees space but needs `needed_bytes` first. On a full disk it borrows the reserve.
pub(super) fn with_room<T>(shared: &Shared, needed_bytes: u64, work: impl FnOnce() -> T) -> T {
    let shard = shared.number;
    let is_lent = shared.reserve.lend(needed_bytes).unwrap_or_else(|error| {
        error!(shard, %error, "cannot release the disk reserve");
        false
    });
    if !is_lent {
        return work();
    }
    warn!(shard, "the disk is full: using the reserve to free space");
    let done = work();
    // A segment is not cleaned while its sidecar is missing.
    shared.shard.retry_sidecars();
    sidecars::write(shard, &shared.shard, shared.activities());
    shared.reserve.end_loan();
    if shared.reserve.restore().is_err() {
        // The preparer refuses writes until it can restore the reserve.
        shared.prepare.wake();
    }
    done
}
