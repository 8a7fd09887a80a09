//! The time of a database, which continues at its own pace when the machine's clock is set.

use std::{sync::Arc, time::Duration};

use tracing::warn;

use crate::storage::{Shard, clock::Clock, dir::DataDir, disk::Disk};

/// Smallest change of the offset that is saved. Smaller ones are corrections by NTP, which the log follows.
const CHANGE_MS: u64 = 500;

/// The machine's clock, minus its offset from the log when the database was closed.
#[derive(Debug)]
struct CorrectedClock {
    clock: Arc<dyn Clock>,
    offset_ms: i64,
}

impl Clock for CorrectedClock {
    fn wall_ms(&self) -> i64 {
        self.clock.wall_ms().saturating_sub(self.offset_ms)
    }

    fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }
}

/// Offset of the machine's clock from the log's time, stored in the data directory.
#[derive(Debug)]
pub(super) struct ClockOffset {
    directory: Arc<DataDir>,
    disk: Arc<dyn Disk>,
    /// The offset when the database was opened.
    first_ms: i64,
    saved_ms: i64,
}

impl ClockOffset {
    /// Reads the offset. Also returns the corrected clock.
    pub(super) fn read(
        directory: &Arc<DataDir>,
        disk: &Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
    ) -> (Self, Arc<dyn Clock>) {
        let offset_ms = directory.clock_offset_ms(disk.as_ref()).unwrap_or(0);
        let (directory, disk) = (Arc::clone(directory), Arc::clone(disk));
        let own = Self { directory, disk, first_ms: offset_ms, saved_ms: offset_ms };
        let corrected: Arc<dyn Clock> =
            if offset_ms == 0 { clock } else { Arc::new(CorrectedClock { clock, offset_ms }) };
        (own, corrected)
    }

    /// Records how far the clock is ahead of the log since the opening, and saves it if the log has values that expire
    /// or a retention by age: otherwise the next opening may trust the clock.
    pub(super) fn note(&mut self, ahead_ms: i64, shard: &Shard) {
        let offset_ms = self.first_ms.saturating_add(ahead_ms);
        if offset_ms.abs_diff(self.saved_ms) < CHANGE_MS {
            return;
        }
        let partitions = &shard.catalog().partitions;
        let has_ages = partitions.values().any(|partition| partition.retention_ms > 0);
        // A saved offset is always kept current, because the next opening applies it.
        if self.saved_ms == 0 && shard.next_expiry_ms().is_none() && !has_ages {
            return;
        }
        match self.directory.save_clock_offset(self.disk.as_ref(), offset_ms) {
            Ok(()) => self.saved_ms = offset_ms,
            // The next check retries.
            Err(error) => warn!(%error, offset_ms, "cannot save the clock offset"),
        }
    }
}
