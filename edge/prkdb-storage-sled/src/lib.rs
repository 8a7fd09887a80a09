//! A storage adapter on Sled: `IndexedStorage::new(SledStorage::open("app.sled")?)`.
//!
//! Keys and values are in the tree `prkdb`. Other trees of the database are left alone.

mod versions;

use std::{
    fs::{self, File, TryLockError},
    io,
    path::Path,
    sync::Arc,
    time::Duration,
};

use prkdb_storage_common::{Engine, Group, Writer, failed};
use prkdb_types::{
    ErrorCode,
    adapter::{
        AdapterError, AdapterInfo, Applied, BoxFuture, Commit, LogLimit, Revision, Snapshot,
        StorageAdapter, WriteBatch,
    },
};

use self::versions::{SledSnapshot, VersionedTree};

const INFO: AdapterInfo = prkdb_storage_common::info("SledStorage");

/// Sled's threads keep its lock for a moment after the last handle is dropped, so opening waits for up to 5 s.
const LOCK_ATTEMPTS: u32 = 500;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// Keys in a Sled database. An acknowledged batch survives a kill; nothing is promised for a power cut.
#[derive(Debug)]
pub struct SledStorage {
    writer: Writer,
    tree: Arc<VersionedTree>,
}

impl SledStorage {
    /// Opens the database in a directory, and creates it if it is missing. Do not move the directory while it is open.
    /// After a failed write, Sled may keep the database locked until the process exits.
    ///
    /// # Errors
    /// `locked` if the database is open elsewhere, `corrupt` if Sled finds damage, else `io`.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, AdapterError> {
        // Sled opens files later, when the working directory may have changed.
        let absolute = std::path::absolute(&path);
        let path = absolute.as_deref().unwrap_or(path.as_ref());
        let refused = |error: sled::Error| AdapterError::Refused {
            code: match &error {
                sled::Error::Io(io) if io.kind() == io::ErrorKind::WouldBlock => ErrorCode::Locked,
                sled::Error::Corruption { .. } => ErrorCode::Corrupt,
                _ => ErrorCode::Io,
            },
            message: format!("cannot open the Sled database '{}': {error}", path.display()),
        };
        let open = || {
            prkdb_storage_common::create_private_directory(path)?;
            // The directory may exist already, and be open to others.
            prkdb_storage_common::create_private_file(&path.join("db"))?;
            prkdb_storage_common::create_private_directory(&path.join("blobs"))?;
            remove_unfinished_snapshots(path)?;
            let database = sled::open(path)?;
            Ok((database.open_tree("prkdb")?, database, File::open(path.join("db"))?))
        };
        let (tree, database, file) = open().map_err(refused)?;
        let tree = Arc::new(VersionedTree::new(tree, database));
        let engine = SledEngine { tree: Arc::clone(&tree), file };
        Ok(Self { writer: Writer::start(INFO, engine, tree.revision()?)?, tree })
    }

    /// Returns the database, for the program's own trees. Do not write to the tree `prkdb`.
    pub fn database(&self) -> &sled::Db {
        &self.tree.database
    }
}

/// Sled reads a snapshot that a kill left half written as if it were whole, and then reports corruption.
fn remove_unfinished_snapshots(path: &Path) -> io::Result<()> {
    let file = match File::open(path.join("db")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    lock(&file)?;
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if name.to_str().is_some_and(|it| it.starts_with("snap.") && it.ends_with(".generating")) {
            fs::remove_file(path.join(name))?;
        }
    }
    file.unlock()
}

fn lock(file: &File) -> io::Result<()> {
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            locked => return Ok(locked?),
        }
    }
    let reason = "this or another program has it open; after a failed write, Sled may keep it open until that program is restarted";
    Err(io::Error::new(io::ErrorKind::WouldBlock, reason))
}

impl StorageAdapter for SledStorage {
    fn info(&self) -> AdapterInfo {
        INFO
    }

    fn snapshot(&self) -> Result<Box<dyn Snapshot>, AdapterError> {
        Ok(Box::new(SledSnapshot { tree: Arc::clone(&self.tree), hold: self.writer.hold() }))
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

struct SledEngine {
    tree: Arc<VersionedTree>,
    file: File,
}

impl Engine for SledEngine {
    fn begin(&mut self) -> Result<Revision, AdapterError> {
        self.tree.revision()
    }

    fn commit(&mut self, group: Group, revision: Revision) -> Result<(), AdapterError> {
        if group.is_empty() {
            return Ok(());
        }
        self.tree.write(group, revision).map_err(failed)?;
        // Sled's flush calls sync_file_range, which does not empty the disk's cache.
        self.file.sync_data().map_err(failed)
    }

    fn forget(&mut self, oldest: Revision) {
        self.tree.forget(oldest);
    }
}
