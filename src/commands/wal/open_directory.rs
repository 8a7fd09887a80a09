//! Opens the data directory that `wal` reads or changes.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::Arc,
};

use prkdb_documents::failure::{Failure, Result, without_numbers};
use prkdb_storage::{
    StorageError,
    dir::{DirError, OfflineDir, Use},
    disk::{Disk, FilePool, ReadOnlyDisk, RealDisk},
    log::inspect::{
        self, Damage, Depth, Following, HiddenRecords, LogOwner, LogReport, Problem, Visited,
    },
};
use prkdb_types::ErrorCode;

use crate::support::{owner, session::Session};

/// Options of subcommands that read.
#[derive(Debug, clap::Args)]
pub(super) struct ReadArgs {
    /// Data directory of a stopped node
    #[arg(long, value_name = "DIR", env = "PRKDB_DATA_DIR", hide_env_values = true)]
    data_dir: PathBuf,
    /// Read the directory even if a node is using it; the newest entries may be missing
    #[arg(long)]
    allow_live: bool,
}

/// Attempts to read a log while a node writes to it, until two results agree.
const LIVE_TRIES: u32 = 8;

/// Result of reading a log.
type LogRead = std::result::Result<LogReport, StorageError>;

/// An open data directory, and the disk through which it is read.
pub(super) struct OpenDirectory {
    dir: OfflineDir,
    disk: Arc<dyn Disk>,
}

impl OpenDirectory {
    /// Opens a directory for reading.
    ///
    /// # Errors
    /// 15 if a node uses it; the errors of a directory that does not belong to PrkDB.
    pub(super) fn read(session: &Session, args: &ReadArgs) -> Result<Self> {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::new(FilePool::alone(Arc::new(RealDisk))));
        let usage = if args.allow_live { Use::ReadLive } else { Use::Read };
        let dir = OfflineDir::open(disk.as_ref(), &args.data_dir, usage)
            .map_err(|error| opening(&error, "stop the node, or pass --allow-live"))?;
        if dir.holder().is_some() {
            session.stderr.warning(
                "a node is using the directory, so its logs may change while they are read",
            );
        }
        Ok(Self { dir, disk })
    }

    /// Opens a directory for copying: nobody else may change it meanwhile.
    ///
    /// # Errors
    /// As [`OpenDirectory::read`].
    pub(super) fn copy(path: &Path) -> Result<Self> {
        let disk: Arc<dyn Disk> = Arc::new(ReadOnlyDisk::new(FilePool::alone(Arc::new(RealDisk))));
        let dir = OfflineDir::open(disk.as_ref(), path, Use::Read);
        Ok(Self { dir: dir.map_err(|error| opening(&error, "stop the node"))?, disk })
    }

    /// Opens a directory for changes.
    ///
    /// # Errors
    /// As [`OpenDirectory::read`].
    pub(super) fn change(session: &Session, path: &Path) -> Result<Self> {
        let disk = FilePool::alone(Arc::new(RealDisk));
        owner::warn_of_new_files(session.stderr, path);
        let dir = OfflineDir::open(disk.as_ref(), path, Use::Change);
        Ok(Self { dir: dir.map_err(|error| opening(&error, "stop the node"))?, disk })
    }

    /// Returns the directory.
    pub(super) fn dir(&self) -> &OfflineDir {
        &self.dir
    }

    /// Returns the disk through which the directory is read.
    pub(super) fn disk(&self) -> &dyn Disk {
        self.disk.as_ref()
    }

    /// Returns the requested shard, or all shards.
    ///
    /// # Errors
    /// 2 if there is no such shard.
    pub(super) fn shards(&self, asked: Option<u32>) -> Result<Vec<u32>> {
        let all = self.dir.shards();
        let Some(shard) = asked else { return Ok(all) };
        if all.contains(&shard) {
            return Ok(vec![shard]);
        }
        let names: Vec<String> = all.iter().map(u32::to_string).collect();
        let path = self.dir.path().display();
        Err(Failure::usage(format!("--shard {shard}: there is no such shard in {path}"))
            .hint(format!("it has: {}", names.join(", ")))
            .into())
    }

    fn owner(&self, shard: u32) -> LogOwner {
        LogOwner { shard, cluster_id: self.dir.identity().cluster_id.0 }
    }

    /// Reads a log, entry by entry.
    ///
    /// # Errors
    /// If it cannot be read at all.
    pub(super) fn walk(
        &self,
        shard: u32,
        mut visit: impl FnMut(&Visited<'_>) -> ControlFlow<()>,
    ) -> LogRead {
        let (path, owner) = (self.dir.shard_path(shard), self.owner(shard));
        inspect::inspect(&self.disk, &path, owner, Depth::Checksums, &mut visit)
            .map(|report| self.with_lost_log(shard, report))
    }

    /// Reports an empty log as damaged if it has had entries.
    fn with_lost_log(&self, shard: u32, mut report: LogReport) -> LogReport {
        let replica = self.dir.replica(shard);
        if report.entries == 0
            && report.last.is_none()
            && replica.must_have_entries(self.disk()).unwrap_or(true)
        {
            report.damage.get_or_insert_with(|| Damage {
                problem: Problem::Missing,
                path: replica.path().to_owned(),
                position: 0,
                index: None,
                error: replica.lost_log(),
                following: Following::default(),
            });
        }
        report
    }

    /// Finds the records of a log that consumers do not get.
    ///
    /// # Errors
    /// As [`OpenDirectory::walk`].
    pub(super) fn hidden_records(&self, shard: u32) -> Result<HiddenRecords> {
        HiddenRecords::read(&self.disk, &self.dir.shard_path(shard), self.owner(shard))
            .map_err(|error| of_log(shard, &error).into())
    }

    /// Truncates a log in place, and returns the files that were set aside.
    ///
    /// # Errors
    /// 13.
    pub(super) fn truncate(
        &self,
        shard: u32,
        report: &LogReport,
        plan: &inspect::CutPlan,
        now_ms: i64,
    ) -> Result<Vec<PathBuf>> {
        self.dir
            .mark_truncated(self.disk(), self.dir.path(), shard)
            .map_err(|error| of_dir(&error))?;
        inspect::cut_in_place(self.disk(), &self.dir.shard_path(shard), report, plan, now_ms)
            .map_err(|error| of_log(shard, &error).into())
    }

    /// Reads a log, and checks every entry.
    ///
    /// # Errors
    /// As [`OpenDirectory::walk`].
    pub(super) fn verify(&self, shard: u32, depth: Depth) -> LogRead {
        let path = self.dir.shard_path(shard);
        let read = || inspect::verify(&self.disk, &path, self.owner(shard), depth);
        let report = if self.dir.holder().is_some() { settled(read) } else { read() };
        report.map(|report| self.with_lost_log(shard, report))
    }

    /// Reads a log again that seemed damaged, since a node may have been writing to it.
    ///
    /// # Errors
    /// As [`OpenDirectory::walk`].
    pub(super) fn confirmed(&self, shard: u32, report: LogReport) -> LogRead {
        match (self.dir.holder(), &report.damage) {
            (Some(_), Some(_)) => self.verify(shard, Depth::Checksums),
            _ => Ok(report),
        }
    }
}

/// Reads a log that a node writes to, until it is whole or the same place is damaged twice.
///
/// A reader that reaches the end of the log can then find newer entries beyond it, which looks like a loss. Real damage
/// stays in its place, so a log whose break has moved in every attempt is whole up to its last entry that was read.
fn settled(mut read: impl FnMut() -> LogRead) -> LogRead {
    let wrong = |read: &LogRead| match read {
        Ok(report) => report.damage.as_ref().map(|damage| (damage.path.clone(), damage.position)),
        Err(error) => Some((error.to_string().into(), 0)),
    };
    let mut last = read();
    for _ in 0..LIVE_TRIES {
        let Some(before) = wrong(&last) else { return last };
        last = read();
        if wrong(&last) == Some(before) {
            return last;
        }
    }
    last.map(|report| LogReport { damage: None, ..report })
}

fn opening(error: &DirError, hint: &str) -> Failure {
    let failure = of_dir(error);
    if error.code() == ErrorCode::Locked { failure.hint(hint) } else { failure }
}

/// Turns an error of the directory into one of a command.
pub(super) fn of_dir(error: &DirError) -> Failure {
    Failure::of(error.code(), without_numbers(&error.to_string()))
}

/// Turns an error of a shard's log into one of a command.
pub(super) fn of_log(shard: u32, error: &StorageError) -> Failure {
    let message = without_numbers(&error.to_string());
    Failure::of(error.code(), format!("shard {shard}: {message}"))
}

/// Returns whether a path is inside a directory, or would be, in whatever form it is written.
pub(super) fn lies_in(path: &Path, dir: &Path) -> bool {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new(".")).canonicalize();
    matches!((parent, dir.canonicalize()), (Ok(parent), Ok(dir)) if parent.starts_with(&dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result for reads that break at these positions; `None` is a whole log.
    fn damage_after(breaks: impl IntoIterator<Item = Option<u64>>) -> Option<u64> {
        let damage = |position| Damage {
            problem: Problem::NoEntry,
            path: "segment".into(),
            position,
            index: None,
            error: StorageError::Corrupt {
                path: "segment".into(),
                position,
                expected: "an entry".to_owned(),
                found: "zeros".to_owned(),
            },
            following: Following::default(),
        };
        let mut breaks = breaks.into_iter();
        let read =
            || Ok(LogReport { damage: breaks.next().unwrap().map(damage), ..LogReport::default() });
        settled(read).unwrap().damage.map(|it| it.position)
    }

    #[test]
    fn live_log_is_damaged_only_if_it_breaks_twice_at_one_place() {
        assert_eq!(damage_after([None]), None);
        assert_eq!(damage_after([Some(8), None]), None);
        assert_eq!(damage_after([Some(8), Some(8)]), Some(8));
        assert_eq!(damage_after([Some(8), Some(16), Some(16)]), Some(16));
        assert_eq!(damage_after((1..).map(Some)), None);
    }
}
