//! Snapshots: read transactions, each on a connection of its own. Snapshots of one revision share a transaction.

use std::{
    ops::Bound,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use bytes::Bytes;
use prkdb_storage_common::{Hold, Page, failed, scan_in_pages};
use prkdb_types::{
    adapter::{AdapterError, KeyRange, Revision, Rows, Snapshot},
    transaction::Order,
};
use rusqlite::{Connection, OptionalExtension as _, params_from_iter};

use crate::{connect, stored_revision};

const IDLE_CONNECTIONS_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Readers {
    path: PathBuf,
    idle: Mutex<Vec<Connection>>,
    latest: Mutex<Weak<Reading>>,
}

/// An open read transaction.
struct Reading {
    /// `None` only while it is dropped.
    connection: Option<Mutex<Connection>>,
    revision: Revision,
    readers: Arc<Readers>,
}

pub(crate) struct SqliteSnapshot {
    /// `None` after the last read: SQLite cannot start its log again while a read transaction is open.
    reading: Option<Arc<Reading>>,
    revision: Revision,
    _hold: Hold,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Readers {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, idle: Mutex::default(), latest: Mutex::default() }
    }

    pub(crate) fn snapshot(self: &Arc<Self>, hold: Hold) -> rusqlite::Result<SqliteSnapshot> {
        let idle = lock(&self.idle).pop();
        let connection = idle.map_or_else(|| connect(&self.path), Ok)?;
        connection.prepare_cached("BEGIN")?.execute([])?;
        let revision = stored_revision(&connection)?;
        let connection = Some(Mutex::new(connection));
        let new = Reading { connection, revision, readers: Arc::clone(self) };
        // Every open transaction has a snapshot: a connection for each would use up the file descriptors.
        let mut latest = lock(&self.latest);
        let shared = latest.upgrade().filter(|open| open.revision == revision);
        let reading = shared.unwrap_or_else(|| Arc::new(new));
        *latest = Arc::downgrade(&reading);
        Ok(SqliteSnapshot { reading: Some(reading), revision, _hold: hold })
    }

    /// Gives the next snapshot a transaction of its own, so that overlapping snapshots do not keep the last one open.
    pub(crate) fn stop_sharing(&self) {
        *lock(&self.latest) = Weak::new();
    }
}

impl SqliteSnapshot {
    fn reading(&self) -> Result<&Reading, AdapterError> {
        self.reading.as_deref().ok_or(AdapterError::SnapshotGone { revision: self.revision })
    }
}

impl Reading {
    fn connection(&self) -> MutexGuard<'_, Connection> {
        lock(self.connection.as_ref().expect("the connection stays until the drop"))
    }

    fn get(&self, key: &[u8]) -> rusqlite::Result<Option<Bytes>> {
        let connection = self.connection();
        let mut select = connection.prepare_cached("SELECT value FROM prkdb_keys WHERE key = ?")?;
        select.query_row([key], |row| bytes(row, 0)).optional()
    }

    fn page(&self, range: &KeyRange, order: Order, limit: usize) -> rusqlite::Result<Page> {
        let mut sql = "SELECT key, value FROM prkdb_keys WHERE 1".to_owned();
        let mut keys: Vec<&[u8]> = Vec::new();
        for (bound, comparison) in [(&range.0, " AND key >"), (&range.1, " AND key <")] {
            let (key, rest) = match bound {
                Bound::Included(key) => (key, "= ?"),
                Bound::Excluded(key) => (key, " ?"),
                Bound::Unbounded => continue,
            };
            sql.extend([comparison, rest]);
            keys.push(key);
        }
        sql.push_str(match order {
            Order::Forward => " ORDER BY key",
            Order::Reverse => " ORDER BY key DESC",
        });
        let connection = self.connection();
        let mut select = connection.prepare_cached(&sql)?;
        let rows =
            select.query_map(params_from_iter(keys), |row| Ok((bytes(row, 0)?, bytes(row, 1)?)))?;
        Ok(Page::new(rows.take(limit).collect::<Result<_, _>>()?, limit))
    }
}

fn bytes(row: &rusqlite::Row<'_>, column: usize) -> rusqlite::Result<Bytes> {
    row.get::<_, Vec<u8>>(column).map(Bytes::from)
}

impl Drop for Reading {
    fn drop(&mut self) {
        let Some(Ok(connection)) = self.connection.take().map(Mutex::into_inner) else { return };
        let has_ended =
            connection.prepare_cached("COMMIT").and_then(|mut it| it.execute([])).is_ok();
        let mut idle = lock(&self.readers.idle);
        if has_ended && idle.len() < IDLE_CONNECTIONS_MAX {
            idle.push(connection);
        }
    }
}

impl Snapshot for SqliteSnapshot {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, AdapterError> {
        self.reading()?.get(key).map_err(failed)
    }

    fn scan(&self, range: KeyRange, order: Order) -> Rows<'_> {
        scan_in_pages(range, order, move |range, limit| {
            self.reading()?.page(range, order, limit).map_err(failed)
        })
    }

    fn end_reads(&mut self) {
        self.reading = None;
    }
}
