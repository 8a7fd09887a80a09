//! What consensus knows about damage in its own log.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use arc_swap::ArcSwapOption;
use openraft::{errors::Unreachable, type_config::alias::LogIdOf};
use prkdb_storage::StorageError;
use tokio::sync::watch;

use super::{network::unreachable, types::TypeConfig};

/// Shared by a replica's log reader, its links and its group.
#[derive(Debug, Default)]
pub(super) struct Damage {
    /// The log is known to have damaged entries.
    pub(super) is_known: AtomicBool,
    /// The cleaner could not read the log, or another replica has refused a snapshot of it.
    pub(super) is_suspected: AtomicBool,
    /// The last of the adjacent entries that could not be sent.
    pub(super) unreadable_to: watch::Sender<Option<u64>>,
    /// The entry to which the purge mark is moved, so that no damaged one is read again; 0 = none.
    pub(super) purged_to: AtomicU64,
    /// The purge mark, as of the last time that it had passed the position of a stream; 0 = never.
    pub(super) passed_to: AtomicU64,
    reason: ArcSwapOption<String>,
}

impl Damage {
    /// Notes that the entries from `first` to `last` cannot be sent.
    pub(super) fn meet(&self, (first, last): (u64, u64), error: &StorageError) {
        let reason = format!("entry {first} cannot be sent: {error}");
        if self.reason().is_none_or(|known| known != reason) {
            tracing::error!(reason, "a replica that needs the entry does not catch up");
            self.reason.store(Some(Arc::new(reason)));
        }
        self.unreadable_to.send_replace(Some(last));
    }

    /// Returns which entry could not be sent last, and what is wrong with it.
    pub(super) fn reason(&self) -> Option<String> {
        self.reason.load().as_deref().cloned()
    }

    /// Fails a stream that waits before a damaged entry: as long as it is open, consensus does not purge that entry.
    /// Also fails one that waits before a purged entry: as long as it is open, consensus starts no other for its replica.
    pub(super) fn check_stream(
        &self,
        matched: Option<&LogIdOf<TypeConfig>>,
    ) -> Result<(), Unreachable<TypeConfig>> {
        let matched = matched.map_or(0, |id| id.index);
        if matched < self.purged_to.load(Ordering::Relaxed) {
            return Err(unreachable("the next entry is damaged"));
        }
        if matched < self.passed_to.load(Ordering::Relaxed) {
            return Err(unreachable("the next entry is purged"));
        }
        Ok(())
    }
}
