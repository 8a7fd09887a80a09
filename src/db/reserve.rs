//! The reserve for a full disk. It costs space and open files, so a small database has none: its
//! admitted writes wait for space instead.

use std::{
    io,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use prkdb_driver::{Ballast, Reserve};
use tracing::warn;

use crate::storage::{
    Shard,
    dir::{BALLAST_BYTES, DataDir},
    disk::Disk,
};

/// A log gets a reserve when it reaches this size, which is also the size of the reserve.
const LOG_BYTES_MIN: u64 = BALLAST_BYTES;

/// The reserve of a database.
#[derive(Debug)]
pub(super) struct GrownReserve {
    directory: Arc<DataDir>,
    disk: Arc<dyn Disk>,
    shard: Arc<Shard>,
    ballast: OnceLock<Ballast>,
    is_there: AtomicBool,
}

impl GrownReserve {
    /// Returns the reserve of a database that is being opened.
    pub(super) fn begin(
        directory: &Arc<DataDir>,
        disk: &Arc<dyn Disk>,
        shard: &Arc<Shard>,
    ) -> Self {
        let reserve = Self {
            directory: Arc::clone(directory),
            disk: Arc::clone(disk),
            shard: Arc::clone(shard),
            ballast: OnceLock::new(),
            is_there: AtomicBool::new(false),
        };
        if reserve.is_due()
            && let Err(error) = reserve.restore()
        {
            warn!(%error, "no space to create the disk reserve");
        }
        reserve
    }

    fn is_due(&self) -> bool {
        self.shard.stats().log_bytes >= LOG_BYTES_MIN
    }
}

impl Reserve for GrownReserve {
    fn release(&self) -> io::Result<()> {
        self.ballast.get().map_or(Ok(()), Reserve::release)
    }

    fn restore(&self) -> io::Result<()> {
        if self.ballast.get().is_none() && !self.is_due() {
            return Ok(());
        }
        let begin = || Ballast::new(&self.directory, Arc::clone(&self.disk));
        self.ballast.get_or_init(begin).restore()?;
        self.is_there.store(true, Ordering::Release);
        Ok(())
    }

    fn is_lacking(&self) -> bool {
        !self.is_there.load(Ordering::Acquire) && self.is_due()
    }

    fn is_in_use(&self) -> bool {
        self.ballast.get().is_some_and(Reserve::is_in_use)
    }

    fn lend(&self, needed_bytes: u64) -> io::Result<bool> {
        self.ballast.get().map_or(Ok(false), |ballast| ballast.lend(needed_bytes))
    }

    fn end_loan(&self) {
        self.directory.end_ballast_loan();
    }
}
