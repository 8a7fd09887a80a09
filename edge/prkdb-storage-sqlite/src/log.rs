//! Keeps SQLite's log small.
//!
//! SQLite starts its log again only at a moment without readers, which a busy program never has. So the writer pauses
//! for the readers when the log has grown. See "Checkpoint starvation" in <https://sqlite.org/wal.html>.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use rusqlite::Connection;

use crate::{BUSY_TIMEOUT, snapshot::Readers};

/// A little above the size at which SQLite tries by itself. `journal_size_limit` has the same value.
const LOG_BYTES_MAX: u64 = 4 << 20;
/// The writer waits for readers for at most a quarter of a second.
const PAUSES_MAX: usize = 50;
const PAUSE: Duration = Duration::from_millis(5);

pub(crate) struct Log {
    path: PathBuf,
    /// The size of the next attempt. It doubles while a snapshot stays open, which would otherwise delay every write.
    due_bytes: u64,
}

impl Log {
    pub(crate) fn of(database: &Path) -> std::io::Result<Self> {
        // SQLite puts the log beside the target of a link.
        let mut path = database.canonicalize()?.into_os_string();
        path.push("-wal");
        Ok(Self { path: path.into(), due_bytes: LOG_BYTES_MAX })
    }

    /// Empties the log if it is too large. Call it outside a transaction.
    pub(crate) fn shorten(
        &mut self,
        writer: &Connection,
        readers: &Readers,
    ) -> rusqlite::Result<()> {
        let bytes = self.path.metadata().map_or(0, |file| file.len());
        if bytes <= LOG_BYTES_MAX {
            self.due_bytes = LOG_BYTES_MAX;
        }
        if bytes <= self.due_bytes {
            return Ok(());
        }
        self.due_bytes = 2 * bytes;
        writer.busy_timeout(Duration::ZERO)?;
        let emptied = empty(writer, readers);
        writer.busy_timeout(BUSY_TIMEOUT).and(emptied)
    }
}

fn empty(writer: &Connection, readers: &Readers) -> rusqlite::Result<()> {
    for _ in 0..PAUSES_MAX {
        let is_busy: bool =
            writer.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get(0))?;
        if !is_busy {
            break;
        }
        readers.stop_sharing();
        std::thread::sleep(PAUSE);
    }
    Ok(())
}
