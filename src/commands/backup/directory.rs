//! Creates the data directory of a new cluster, for the restore of a backup or of an archive.
//!
//! The directory is created beside its final place, and renamed when it is complete. If there is an empty directory
//! already, which may be a mount point or belong to another user, the files are written into it, and the identity file last.

use std::{
    ffi::OsString,
    fs, io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::{
    clock::{Clock as _, OsRng, SystemClock},
    dir::{
        ClusterId, DataDir, DirError, IDENTITY, Kind, LOCK, LastRun, ReplicaDir, StartRequest,
        Wanted,
    },
    disk::{Disk as _, RealDisk},
    kv::catalog::Catalog,
};
use rustix::{
    fs::{Access, CWD, RenameFlags, renameat_with},
    io::Errno,
};

use super::{
    contents::Contents,
    scratch::{self, Scratch},
};
use crate::support::session::Session;

/// Dropping this tells the worker thread that the command has ended.
#[derive(Default)]
pub(crate) struct Guard(pub(crate) Arc<AtomicBool>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the directory itself if it exists, and else the one in which it will be created.
pub(crate) fn nearest(dir: &Path) -> &Path {
    match dir.parent() {
        _ if dir.exists() => dir,
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Refuses a directory that is not empty or cannot be written. The files of a killed restore do not count: they are removed, except by a dry run.
pub(crate) fn check_unused(dir: &Path, is_dry_run: bool) -> Result {
    if !is_dry_run {
        scratch::remove_abandoned(dir);
    }
    let found = entries(dir)?;
    check_writable(dir).map_err(|error| {
        let failure = failed("restore into", dir, &error);
        if error.kind() != io::ErrorKind::PermissionDenied {
            return failure;
        }
        let owned = prkdb_types::shell::quoted(nearest(dir).as_os_str());
        failure.hint(format!(
            "restore as the node's user; on a new disk, first run: chown USER {owned}"
        ))
    })?;
    refuse_entry(dir, found.iter().find(|name| !is_dry_run || !is_scratch(name)))
}

fn entries(dir: &Path) -> Result<Vec<OsString>> {
    let names = DataDir::entries(&RealDisk, dir);
    Ok(names.map_err(|error| Failure::of(error.code(), error.to_string()))?)
}

fn is_scratch(name: &OsString) -> bool {
    name.to_string_lossy().starts_with(scratch::PREFIX)
}

fn refuse_entry(dir: &Path, name: Option<&OsString>) -> Result {
    let Some(name) = name else { return Ok(()) };
    let (dir, name) = (dir.display(), name.display());
    let message = format!("refusing to restore into {dir}: it is not empty, it contains {name}");
    let hint = "specify a directory that does not exist";
    Err(Failure::not_confirmed(message).hint(hint).into())
}

fn check_writable(dir: &Path) -> io::Result<()> {
    if dir.is_symlink() {
        // The new directory cannot replace a link whose target is missing.
        fs::metadata(dir)?;
    }
    Ok(rustix::fs::access(nearest(dir), Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Lets a node detect files that are lost before its first start, unless a shard is meant to start empty.
fn mark_if_complete(place: &Path) -> std::result::Result<(), DirError> {
    let has_files = |dir: &ReplicaDir| RealDisk.list(dir.path()).is_ok_and(|it| !it.is_empty());
    if ReplicaDir::list(&RealDisk, place)?.iter().all(has_files) {
        ReplicaDir::mark_started(&RealDisk, place)?;
    }
    Ok(())
}

pub(crate) fn failed(what: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::io(format_args!("{what} {}", path.display()), error)
}

/// The options of a restore that creates a data directory.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct NewNode {
    /// ID of the node that will use the directory
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) node_id: u64,
    /// Continue all partitions after a gap, so that no offset or version is reused (default)
    #[arg(long, conflicts_with_all = ["collection", "reuse_offsets"])]
    offset_gap: bool,
    /// Make an exact copy, without the gap. Readers of the original cluster would then skip new records
    #[arg(long, conflicts_with = "collection")]
    reuse_offsets: bool,
    /// Restore the users, including the credentials that were revoked later
    #[arg(long, conflicts_with_all = ["collection", "drop_users"])]
    keep_users: bool,
    /// Drop all users at the first start, so that only the cluster key has access
    #[arg(long, conflicts_with = "collection")]
    drop_users: bool,
}

impl NewNode {
    /// The temporary node from which one collection is copied.
    pub(crate) const TEMPORARY: Self = Self {
        node_id: 1,
        offset_gap: false,
        reuse_offsets: true,
        keep_users: true,
        drop_users: false,
    };

    /// Returns whether an option has decided about the users.
    pub(crate) fn has_choice_of_users(self) -> bool {
        self.keep_users || self.drop_users
    }

    /// Refuses a source with users, unless an option has decided about them.
    pub(crate) fn check_users(self, source: &str, catalog: Option<&Catalog>) -> Result {
        if self.has_choice_of_users() || !catalog.is_some_and(Catalog::has_had_users) {
            return Ok(());
        }
        let message = format!(
            "the {source} has users, whose credentials would be valid again even if they were revoked since; nothing was restored"
        );
        let hint = "pass --keep-users, and repeat the later revocations; or pass --drop-users, and create the users again";
        Err(Failure::usage(message).hint(hint).into())
    }
}

/// Creates the directory of a node. `fill` writes and syncs its shards, and gets the id of the new cluster. It returns the time
/// of their state, beside its own result.
pub(crate) fn create<T>(
    dir: &Path,
    NewNode { node_id, reuse_offsets, drop_users, .. }: NewNode,
    is_stopped: &AtomicBool,
    fill: impl FnOnce(&Path, ClusterId) -> Result<(i64, T)>,
) -> Result<(ClusterId, T)> {
    let is_there = fs::metadata(dir).is_ok();
    let parent = nearest(dir);
    let scratch =
        Scratch::create(parent).map_err(|error| failed("create a directory in", parent, &error))?;
    let place = scratch.data();
    let wanted = Wanted { kind: Kind::Node, node_id, cluster_id: None };
    let mut rng = OsRng::new().map_err(|error| Failure::io("generate random numbers", &error))?;
    let opened = DataDir::open(&RealDisk, &place, &wanted, &SystemClock::default(), &mut rng);
    let data = opened.map_err(|error| Failure::of(error.code(), error.to_string()))?;
    let new = data.identity().cluster_id;
    let (time_ms, filled) = fill(&place, new)?;
    let last = LastRun { time_ms, is_restored: true };
    last.write(&RealDisk, &place).map_err(|error| failed("write in", &place, &error))?;
    mark_if_complete(&place)
        .and_then(|()| StartRequest::Gap.set(&RealDisk, &place, !reuse_offsets))
        .and_then(|()| StartRequest::DropUsers.set(&RealDisk, &place, drop_users))
        .map_err(|error| Failure::of(error.code(), error.to_string()))?;
    drop(data);
    if is_stopped.load(Ordering::Relaxed) {
        return Err(Failure::io("restore", &io::Error::other("interrupted")).into());
    }
    if is_there {
        // The directory may have changed while the source was being read. The lock file is never removed, so it is created
        // only for a restore that will succeed.
        let check_empty = || refuse_entry(dir, entries(dir)?.iter().find(|name| !is_scratch(name)));
        check_empty()?;
        let reserved = DataDir::reserve(&RealDisk, dir);
        let _reserved = reserved.map_err(|error| Failure::of(error.code(), error.to_string()))?;
        check_empty()?;
        move_into(&scratch, dir)?;
    } else {
        rename_unless_taken(&place, dir)?;
    }
    RealDisk.sync_dir(parent).map_err(|error| failed("sync", parent, &error))?;
    Ok((new, filled))
}

/// Renames a directory. A plain rename would replace an empty directory that another process has created meanwhile.
fn rename_unless_taken(from: &Path, dir: &Path) -> Result {
    let renamed = match renameat_with(CWD, from, CWD, dir, RenameFlags::NOREPLACE) {
        Err(Errno::EXIST) => {
            let message = format!(
                "refusing to restore into {}: another process has created it meanwhile",
                dir.display()
            );
            return Err(Failure::not_confirmed(message)
                .hint("specify a directory that does not exist")
                .into());
        }
        // Some file systems, such as NFS, do not support the flag.
        Err(Errno::INVAL) => RealDisk.rename(from, dir),
        renamed => renamed.map_err(io::Error::from),
    };
    Ok(renamed.map_err(|error| failed("rename to", dir, &error))?)
}

/// Moves all files to their place, and the identity file last: without it, no node uses the directory. If a step
/// fails, the scratch directory takes the files back when it is removed.
fn move_into(scratch: &Scratch, dir: &Path) -> Result {
    let place = scratch.data();
    let listed = RealDisk.list(&place).map_err(|error| failed("read", &place, &error))?;
    let mut names: Vec<_> = listed.iter().map(|name| name.to_string_lossy().into_owned()).collect();
    names.retain(|name| name != IDENTITY && name != LOCK);
    scratch.note_moving(&names).map_err(|error| failed("write in", scratch.path(), &error))?;
    let move_one = |name: &str| {
        let to = dir.join(name);
        RealDisk.rename(&place.join(name), &to).map_err(|error| failed("rename to", &to, &error))
    };
    names.iter().try_for_each(|name| move_one(name))?;
    RealDisk.sync_dir(dir).map_err(|error| failed("sync", dir, &error))?;
    Ok(move_one(IDENTITY)?)
}

/// Describes the offsets of the restored cluster, and warns if `--as` is ignored.
pub(crate) fn explain_options(session: &Session, node: NewNode, new_name: Option<&str>) {
    if new_name.is_some() {
        session
            .stderr
            .warning("--as has no effect without --collection: all collections keep their names");
    }
    if !node.reuse_offsets {
        session.stderr.notice(
            "at its first start, the node makes all partitions continue after a gap in their offsets. Start it with a \
             correct clock, and with this version of prkdb on every node",
        );
    }
}

/// Says which rights return, what the restored node will remove by itself, and how the cluster gets its shape back.
pub(crate) fn announce(
    session: &Session,
    node: NewNode,
    (source, time_ms): (&str, i64),
    contents: &Contents,
) {
    if node.keep_users && contents.catalog(0).is_some_and(Catalog::has_had_users) {
        session.stderr.notice(&format!(
            "users, roles, passwords and tokens are restored as of the time of the {source}, so anything that was \
             revoked since is valid again. Check them with: prkdb user list; prkdb token list",
        ));
    }
    let age_s =
        SystemClock::default().wall_ms().saturating_sub(time_ms).max(0).cast_unsigned() / 1000;
    let age = humantime::format_duration(std::time::Duration::from_secs(age_s));
    let keep = "To keep them, start the node with: prkdb serve --pause-retention";
    match contents.ageing() {
        Some(names) => session.stderr.warning(&format!(
            "the {source} is {age} old. At its start, the node removes expired values, and the records that are beyond \
             the retention of {names}. {keep}"
        )),
        None => session.stderr.notice(&format!(
            "the {source} is {age} old. At its start, the node removes expired values. {keep}"
        )),
    }
    if let Some(replicas) = contents.replicas() {
        let joining = match replicas {
            0 | 1 => String::new(),
            _ => format!("start {} more nodes with --join, ", replicas - 1),
        };
        session.stderr.notice(&format!(
            "each shard had {replicas} replicas, and this node has all shards. To spread them again, {joining}\
             run: prkdb rebalance --replicas {replicas} --wait; then join the others, and run: prkdb rebalance --wait"
        ));
    }
}

#[cfg(test)]
mod tests {
    use prkdb_documents::failure::Stop;

    use super::*;

    #[test]
    fn directory_that_appears_during_the_restore_is_not_replaced() {
        let parent = tempfile::tempdir().unwrap();
        let (dir, node) = (parent.path().join("d"), NewNode::TEMPORARY);
        let created = create(&dir, node, &AtomicBool::new(false), |_, _| {
            fs::create_dir(&dir).unwrap();
            Ok((0, ()))
        });
        assert!(matches!(created, Err(Stop::Failed(failure)) if failure.exit() == 9));
        assert_eq!([parent.path(), &dir].map(|it| fs::read_dir(it).unwrap().count()), [1, 0]);
    }
}
