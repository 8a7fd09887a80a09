//! Handles a full disk, and logs when that state changes.

use tracing::{error, info, warn};

use super::Reserve;
use crate::storage::Shard;

/// The state that was logged last.
#[derive(Debug, Default)]
pub(super) struct Room {
    is_full: bool,
}

impl Room {
    /// Checks the state again.
    pub(super) fn check(&mut self, number: u32, shard: &Shard) {
        let is_full = shard.disk_is_full();
        if is_full == self.is_full {
            return;
        }
        self.is_full = is_full;
        if is_full {
            error!(shard = number, "the disk is full: shard {number} refuses writes");
        } else {
            info!(shard = number, "the disk has room again: shard {number} takes writes");
        }
    }
}

/// Releases the reserve for writes that were admitted before the disk filled up.
pub(super) fn release(number: u32, shard: &Shard, reserve: &dyn Reserve) -> bool {
    warn!(shard = number, "the disk is full: releasing the reserve for admitted writes");
    match reserve.release() {
        Ok(()) => {
            shard.on_reserve(true);
            true
        }
        Err(error) => {
            error!(shard = number, %error, "cannot release the disk reserve");
            false
        }
    }
}
