//! A storage adapter on one SQLite file: `IndexedStorage::new(SqliteStorage::open("app.db")?)`.
//!
//! Keys and values are rows of the table `prkdb_keys`. Other tables of the file are left alone.

mod log;
mod snapshot;

use std::{path::Path, sync::Arc, time::Duration};

use prkdb_storage_common::{Engine, Group, Writer, failed};
use prkdb_types::{
    ErrorCode,
    adapter::{
        AdapterError, AdapterInfo, Applied, BoxFuture, Commit, LogLimit, Revision, Snapshot,
        StorageAdapter, WriteBatch,
    },
};
use rusqlite::Connection;

use self::{log::Log, snapshot::Readers};

const INFO: AdapterInfo = prkdb_storage_common::info("SqliteStorage");

/// How long a write waits for the write of another process.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);

const BUSY_PAUSE: Duration = Duration::from_millis(10);

const SET_UP: &str = "
    PRAGMA journal_size_limit = 4194304;
    PRAGMA synchronous = FULL;
    PRAGMA fullfsync = ON;
    BEGIN IMMEDIATE;
    CREATE TABLE IF NOT EXISTS prkdb_keys (key BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS prkdb_revision (id INTEGER PRIMARY KEY, revision INTEGER NOT NULL);
    INSERT OR IGNORE INTO prkdb_revision VALUES (1, 0);
    COMMIT;";

/// Keys in a SQLite file. An acknowledged batch survives a kill and a power cut. Several processes may open the file.
#[derive(Debug)]
pub struct SqliteStorage {
    readers: Arc<Readers>,
    writer: Writer,
}

impl SqliteStorage {
    /// Opens a file, and creates it and its directory if they are missing. Only their owner can read them.
    ///
    /// # Errors
    /// `io` if the file cannot be opened, or is no SQLite database.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, AdapterError> {
        let path = path.as_ref();
        Self::open_file(path).map_err(|error| AdapterError::Refused {
            code: ErrorCode::Io,
            message: format!("cannot open the SQLite file '{}': {error}", path.display()),
        })
    }

    fn open_file(path: &Path) -> Result<Self, Box<dyn std::error::Error>> {
        if path == Path::new(":memory:") {
            return Err("this storage needs a file; use MemoryStorage".into());
        }
        // Readers connect later, when the program may have changed its directory.
        let path = std::path::absolute(path)?;
        path.parent().map_or(Ok(()), prkdb_storage_common::create_private_directory)?;
        // SQLite gives its other files the mode of this file.
        prkdb_storage_common::create_private_file(&path)?;
        let connection = connect(&path)?;
        use_wal(&connection)?;
        connection.execute_batch(SET_UP)?;
        let revision = stored_revision(&connection)?;
        let (log, readers) = (Log::of(&path)?, Arc::new(Readers::new(path)));
        let engine = SqliteEngine { connection, log, readers: Arc::clone(&readers) };
        Ok(Self { readers, writer: Writer::start(INFO, engine, revision)? })
    }
}

impl StorageAdapter for SqliteStorage {
    fn info(&self) -> AdapterInfo {
        INFO
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, AdapterError> {
        Ok(Box::new(self.readers.snapshot(self.writer.hold()).map_err(failed)?))
    }

    fn apply(&self, batch: WriteBatch) -> BoxFuture<'_, Result<Applied, AdapterError>> {
        Box::pin(self.writer.apply(batch))
    }

    fn log(&self, _from: Revision, _limit: LogLimit) -> Result<Vec<Commit>, AdapterError> {
        Err(AdapterError::unsupported(&INFO, "reading a log"))
    }

    fn trim_log(&self, _before: Revision) -> Result<(), AdapterError> {
        Err(AdapterError::unsupported(&INFO, "trimming a log"))
    }

    fn sync(&self) -> BoxFuture<'_, Result<(), AdapterError>> {
        // Every batch is synced before it is answered.
        Box::pin(std::future::ready(Ok(())))
    }
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let connection = Connection::open(path)?;
    connection.busy_timeout(BUSY_TIMEOUT)?;
    Ok(connection)
}

/// Changes the file to WAL mode. Unlike other statements, this one does not wait for a lock by itself.
fn use_wal(connection: &Connection) -> rusqlite::Result<()> {
    let mut left = BUSY_TIMEOUT;
    loop {
        match connection.execute_batch("PRAGMA journal_mode = WAL") {
            Err(error) if is_busy(&error) && !left.is_zero() => std::thread::sleep(BUSY_PAUSE),
            done => return done,
        }
        left = left.saturating_sub(BUSY_PAUSE);
    }
}

fn is_busy(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(rusqlite::ErrorCode::DatabaseBusy)
}

fn stored_revision(connection: &Connection) -> rusqlite::Result<Revision> {
    let mut select = connection.prepare_cached("SELECT revision FROM prkdb_revision")?;
    select.query_row([], |row| row.get(0)).map(i64::cast_unsigned)
}

struct SqliteEngine {
    connection: Connection,
    log: Log,
    readers: Arc<Readers>,
}

impl SqliteEngine {
    fn write(&self, group: &Group, revision: Revision) -> rusqlite::Result<()> {
        let mut put =
            self.connection.prepare_cached("INSERT OR REPLACE INTO prkdb_keys VALUES (?, ?)")?;
        let mut delete = self.connection.prepare_cached("DELETE FROM prkdb_keys WHERE key = ?")?;
        for (key, value) in group {
            match value {
                Some(value) => put.execute([&**key, &**value])?,
                None => delete.execute([&**key])?,
            };
        }
        let advance = "UPDATE prkdb_revision SET revision = ?1 WHERE revision <> ?1";
        self.connection.prepare_cached(advance)?.execute([revision.cast_signed()])?;
        self.connection.execute_batch("COMMIT")
    }

    /// Releases the file's lock after an error.
    fn abort(&self, error: rusqlite::Error) -> AdapterError {
        drop(self.connection.execute_batch("ROLLBACK"));
        if is_busy(&error) {
            let message =
                format!("another process has locked the SQLite file for {BUSY_TIMEOUT:?}");
            return AdapterError::Refused { code: ErrorCode::Locked, message };
        }
        failed(error)
    }
}

impl Engine for SqliteEngine {
    fn begin(&mut self) -> Result<Revision, AdapterError> {
        let shortened = self.log.shorten(&self.connection, &self.readers);
        let begun = shortened.and_then(|()| self.connection.execute_batch("BEGIN IMMEDIATE"));
        begun.and_then(|()| stored_revision(&self.connection)).map_err(|error| self.abort(error))
    }

    fn commit(&mut self, group: Group, revision: Revision) -> Result<(), AdapterError> {
        self.write(&group, revision).map_err(|error| self.abort(error))
    }
}
