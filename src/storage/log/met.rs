//! Damage that a reader of a shard's files has met. It is noted where it is found, so that no caller can lose it.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwapOption;

/// Shared by the segments and the copies of one shard.
#[derive(Debug, Default)]
pub(crate) struct MetDamage {
    in_log: ArcSwapOption<String>,
    in_checkpoint: AtomicBool,
}

impl MetDamage {
    /// Notes damage in a segment.
    pub(crate) fn note(&self, what: String) {
        self.in_log.store(Some(Arc::new(what)));
    }

    /// Returns the last damage in a segment since the last call.
    pub(crate) fn take(&self) -> Option<String> {
        self.in_log.load().as_ref()?;
        self.in_log.swap(None).map(Arc::unwrap_or_clone)
    }

    /// Sets whether the last checkpoint or its manifest is damaged. Memory has all that they had, so a new checkpoint
    /// repairs them.
    pub(crate) fn set_in_checkpoint(&self, is_damaged: bool) {
        self.in_checkpoint.store(is_damaged, Ordering::Relaxed);
    }

    pub(crate) fn is_in_checkpoint(&self) -> bool {
        self.in_checkpoint.load(Ordering::Relaxed)
    }
}
