//! Checks the files of a copy while they are read, so that the shard learns of damage that a backup or a snapshot meets.

use std::{fmt, path::Path, sync::Arc};

use crate::{
    StorageError,
    checkpoint::Verifier,
    log::{DamageScan, MetDamage},
};

/// The check of one file.
pub(super) struct Check {
    met: Arc<MetDamage>,
    of: Checked,
}

enum Checked {
    /// The scan, and the position of the bytes that it needs next.
    Segment(Option<DamageScan>, u64),
    Checkpoint(Verifier),
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Check").finish_non_exhaustive()
    }
}

impl Check {
    pub(super) fn of_segment(scan: DamageScan, met: &Arc<MetDamage>) -> Self {
        Self { met: Arc::clone(met), of: Checked::Segment(Some(scan), 0) }
    }

    pub(super) fn of_checkpoint(verifier: Verifier, met: &Arc<MetDamage>) -> Self {
        Self { met: Arc::clone(met), of: Checked::Checkpoint(verifier) }
    }

    /// Takes the bytes that were read at a position of a file of `len` bytes.
    ///
    /// Damage in a segment is noted and is no error. Every receiver verifies segments itself, and a backup may be asked to
    /// keep the sound records around the damage.
    ///
    /// # Errors
    /// The checkpoint is damaged, without which the copy is useless.
    pub(super) fn take(
        &mut self,
        (path, len): (&Path, u64),
        position: u64,
        bytes: &[u8],
    ) -> Result<(), StorageError> {
        let end = position + bytes.len() as u64;
        match &mut self.of {
            Checked::Checkpoint(verifier) => {
                verifier.verify_to(end, path).inspect_err(|_| self.met.set_in_checkpoint(true))
            }
            Checked::Segment(pending, next) => {
                // A transfer that resumes inside the file leaves the check to its receiver.
                let Some(mut scan) = pending.take().filter(|_| *next == position) else {
                    return Ok(());
                };
                scan.push(bytes);
                *next = end;
                let damaged = if end < len { pending.insert(scan).take() } else { scan.finish().1 };
                if let Some(first) = damaged.first() {
                    self.met.note(format!("{}, {first}", path.display()));
                }
                Ok(())
            }
        }
    }
}
