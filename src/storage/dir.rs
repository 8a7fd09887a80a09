//! The data directory: locked by one process, identified by its `IDENTITY`, with a `BALLAST` file that reserves disk
//! space.
//!
//! | name | content |
//! |---|---|
//! | `LOCK` | see `lock.rs` |
//! | `IDENTITY` | see `identity.rs` |
//! | `BALLAST` | see `ballast.rs` |
//! | `BIRTH` | see `birth.rs` |
//! | `CLOCK` | see `clock.rs` |
//! | `LAST_RUN` | see `last_run.rs` |
//! | `INIT`, `RESTORED`, `DROP_USERS` | see `request.rs` |
//! | `STARTED`, `shard-*` | see `replica.rs` |
//!
//! A foreign directory is left unchanged. A directory is ours if it has an `IDENTITY`, or contains
//! only leftovers of an interrupted creation. Other files in our directory are ignored.

mod ballast;
mod birth;
mod clock;
mod error;
mod identity;
mod last_run;
mod lock;
mod offline;
mod replica;
mod request;
mod short_file;
#[cfg(test)]
mod tests;

use std::{
    ffi::{OsStr, OsString},
    io,
    path::{Path, PathBuf},
    sync::Mutex,
};

use self::{ballast::Ballast, error::io_error, identity::IDENTITY_TEMP, lock::Lock};
pub use self::{
    ballast::{BALLAST, BALLAST_BYTES},
    birth::BIRTH,
    clock::CLOCK,
    error::DirError,
    identity::{ClusterId, FORMAT, IDENTITY, Identity, Kind},
    last_run::{LAST_RUN, LastRun},
    lock::{Holder, LOCK},
    offline::{OfflineDir, Use},
    replica::{Note, ReplicaDir},
    request::StartRequest,
};
use super::{
    clock::{Clock, Rng},
    disk::{Disk, Privacy},
};

/// Names that a directory may contain and still count as empty.
const HARMLESS: [&str; 4] = ["lost+found", LOCK, IDENTITY_TEMP, StartRequest::Init.file_name()];

/// The identity that the caller expects.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The use.
    pub kind: Kind,
    /// The node's id; 0 accepts the id that the directory has.
    pub node_id: u64,
    /// The cluster, where it is known. Without it a new directory starts a new cluster, and an
    /// existing one keeps its own.
    pub cluster_id: Option<ClusterId>,
}

/// Whether a directory was used before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// The directory got its identity in this call.
    New,
    /// The directory had an identity already.
    Existing,
}

/// A directory that is to become a data directory, locked until this is dropped.
#[derive(Debug)]
pub struct Reserved(#[expect(dead_code, reason = "held, not read")] Lock);

/// A data directory that this process has locked, until this is dropped.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    identity: Identity,
    age: Age,
    privacy: Privacy,
    ballast: Mutex<Ballast>,
    /// Never read; dropped last.
    _lock: Lock,
}

impl DataDir {
    /// Locks a directory and checks its identity; creates it with mode 0700 if it is missing, and
    /// gives it an identity if it is empty. When it returns, the identity is durable.
    ///
    /// # Errors
    /// `WrongDirectory` if it is not ours or of another kind; `IdentityMismatch` if it is another node's or cluster's;
    /// `Locked`, `NewerFormat`, `Corrupt`; `Io` for everything else, a missing parent directory too. A directory that
    /// is not ours is unchanged.
    pub fn open(
        disk: &dyn Disk,
        path: &Path,
        wanted: &Wanted,
        clock: &dyn Clock,
        rng: &mut dyn Rng,
    ) -> Result<Self, DirError> {
        match disk.create_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => created.map_err(|source| io_error("create", path, source))?,
        }
        check_ours(path, &names(disk, path)?)?;
        let privacy =
            disk.make_private(path).map_err(|source| io_error("make private", path, source))?;
        let lock = lock::lock(disk, path)?;
        // Check again: before the lock another process may have created the identity.
        let names = names(disk, path)?;
        check_ours(path, &names)?;
        let (identity, age) = if holds(&names, IDENTITY) {
            let identity = Identity::read(disk, path)?;
            check_wanted(path, &identity, wanted)?;
            // A process may have died between naming the file and syncing the name.
            sync_name(disk, &path.join(IDENTITY))?;
            (identity, Age::Existing)
        } else {
            // Sync the directory's own name first: once it has an identity, no later start syncs the name.
            sync_name(disk, path)?;
            remove_leftover(disk, path, &names)?;
            let identity = new_identity(wanted, clock, rng);
            identity.write(disk, path)?;
            (identity, Age::New)
        };
        let ballast = Mutex::new(Ballast::Kept);
        Ok(Self { path: path.into(), identity, age, privacy, ballast, _lock: lock })
    }

    /// Gives a directory whose identity is damaged a new one. Its replicas are retired first, with the text `why`: their
    /// id was lost with the identity.
    ///
    /// # Errors
    /// `Locked`, `Io`.
    pub fn replace_identity(
        disk: &dyn Disk,
        path: &Path,
        (wanted, why): (&Wanted, &str),
        clock: &dyn Clock,
        rng: &mut dyn Rng,
    ) -> Result<(), DirError> {
        let _lock = lock::lock(disk, path)?;
        if !matches!(Identity::read(disk, path), Err(DirError::Corrupt { .. })) {
            // Another process was first.
            return Ok(());
        }
        for replica in ReplicaDir::list(disk, path)? {
            replica.write(disk, Note::Retired, why)?;
        }
        remove_leftover(disk, path, &names(disk, path)?)?;
        new_identity(wanted, clock, rng).write(disk, path)
    }

    /// Reads the identity of a directory, and changes nothing; `None` if it is empty.
    ///
    /// # Errors
    /// As [`DataDir::open`]; `Locked` if a process uses it, which leaves the rest unknown.
    pub fn inspect(
        disk: &dyn Disk,
        path: &Path,
        wanted: &Wanted,
    ) -> Result<Option<Identity>, DirError> {
        let names = match disk.list(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // A missing directory would be created if its parent exists.
                let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
                let parent = parent.unwrap_or(Path::new("."));
                disk.list(parent).map_err(|source| io_error("create", path, source))?;
                return Ok(None);
            }
            listed => listed.map_err(|source| io_error("read directory", path, source))?,
        };
        check_ours(path, &names)?;
        if !holds(&names, IDENTITY) {
            return Ok(None);
        }
        let identity = Identity::read(disk, path)?;
        check_wanted(path, &identity, wanted)?;
        match lock::holder(disk, path)? {
            Some(holder) => Err(DirError::Locked { path: path.into(), holder }),
            None => Ok(Some(identity)),
        }
    }

    /// Returns the entries that keep a directory from counting as empty. A directory that does not exist has none.
    ///
    /// # Errors
    /// `Io`.
    pub fn entries(disk: &dyn Disk, path: &Path) -> Result<Vec<OsString>, DirError> {
        match disk.list(path) {
            Ok(names) => Ok(names.into_iter().filter(|name| !is_harmless(name)).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(source) => Err(io_error("read directory", path, source)),
        }
    }

    /// Locks a directory that is to become a data directory, until the guard is dropped.
    ///
    /// # Errors
    /// `Locked` if another process has it; `Io`.
    pub fn reserve(disk: &dyn Disk, path: &Path) -> Result<Reserved, DirError> {
        lock::lock(disk, path).map(Reserved)
    }

    /// Returns the path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the identity.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns whether the directory was used before.
    pub fn age(&self) -> Age {
        self.age
    }

    /// Returns whether other users had access to the directory until now, which deserves a warning.
    pub fn privacy(&self) -> Privacy {
        self.privacy
    }
}

fn new_identity(wanted: &Wanted, clock: &dyn Clock, rng: &mut dyn Rng) -> Identity {
    let cluster_id = wanted.cluster_id.unwrap_or_else(|| {
        let mut id = [0; 16];
        rng.fill(&mut id);
        ClusterId(id)
    });
    Identity {
        format: FORMAT,
        cluster_id,
        node_id: wanted.node_id,
        // Never 0, which is no id, nor 1, which is that of replicas in directories of the first format.
        incarnation: rng.next_u64().max(2),
        kind: wanted.kind,
        created_ms: clock.wall_ms(),
        joins: wanted.cluster_id.is_some(),
    }
}

fn names(disk: &dyn Disk, path: &Path) -> Result<Vec<OsString>, DirError> {
    disk.list(path).map_err(|source| io_error("read directory", path, source))
}

fn holds(names: &[OsString], name: &str) -> bool {
    names.iter().any(|found| found == name)
}

fn is_harmless(name: &OsStr) -> bool {
    HARMLESS.iter().any(|harmless| name == *harmless)
}

fn first_in(names: &[OsString]) -> Option<&OsString> {
    names.iter().find(|name| !is_harmless(name))
}

fn check_ours(path: &Path, names: &[OsString]) -> Result<(), DirError> {
    match first_in(names) {
        Some(found) if !holds(names, IDENTITY) => {
            Err(DirError::NotOurs { path: path.into(), found: found.clone() })
        }
        _ => Ok(()),
    }
}

fn check_wanted(path: &Path, identity: &Identity, wanted: &Wanted) -> Result<(), DirError> {
    let path = || path.to_path_buf();
    if identity.kind != wanted.kind {
        return Err(DirError::WrongKind {
            path: path(),
            found: identity.kind,
            wanted: wanted.kind,
        });
    }
    if let Some(cluster_id) = wanted.cluster_id.filter(|id| *id != identity.cluster_id) {
        return Err(DirError::OtherCluster {
            path: path(),
            found: identity.cluster_id,
            wanted: cluster_id,
        });
    }
    if wanted.node_id != 0 && identity.node_id != wanted.node_id {
        return Err(DirError::OtherNode {
            path: path(),
            found: identity.node_id,
            wanted: wanted.node_id,
        });
    }
    Ok(())
}

fn remove_leftover(disk: &dyn Disk, path: &Path, names: &[OsString]) -> Result<(), DirError> {
    let temp = path.join(IDENTITY_TEMP);
    if holds(names, IDENTITY_TEMP) {
        disk.remove(&temp).map_err(|source| io_error("remove", &temp, source))?;
    }
    Ok(())
}

/// Syncs the parent directory of a name.
fn sync_name(disk: &dyn Disk, path: &Path) -> Result<(), DirError> {
    let Some(parent) = path.parent() else { return Ok(()) };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    disk.sync_dir(parent).map_err(|source| io_error("sync directory", parent, source))
}
