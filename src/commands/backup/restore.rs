//! `backup restore`: creates a data directory from a backup, as a new cluster.
//!
//! The file is read twice: it is checked completely before anything is written. A pipe is copied to a file without a
//! name first. The directory is created beside its final place, and renamed when it is complete. If there is an empty
//! directory already, which may be a mount point or belong to another user, the files are written into it, and the
//! identity file last.

use std::{
    fs::{self, File},
    io::{self, IsTerminal as _, Read, Seek as _, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{
    archive::{self, Archive, Fault},
    collection,
    contents::Contents,
    inspect::{checked_in, failure, open},
    records::Records,
};
use crate::support::{
    input,
    output::{Object, readable_size},
    session::Session,
};
use prkdb_documents::failure::{Failure, Result};
use prkdb_storage as storage;
use prkdb_storage::{
    clock::{Clock as _, OsRng, SystemClock},
    dir::{ClusterId, DataDir, IDENTITY, Kind, LOCK, Wanted},
    disk::{Disk as _, RealDisk},
};
use prkdb_types::ErrorCode;

/// Size of the pieces in which files are copied.
const PIECE_BYTES: usize = 1 << 20;

/// Arguments of `backup restore`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb backup restore nightly.backup --data-dir ./restored\n  \
    prkdb backup restore nightly.backup --data-dir ./restored --node-id 2 --dry-run\n  \
    prkdb backup restore nightly.backup --collection flights --as flights-restored"
)]
pub(super) struct RestoreArgs {
    /// File to read; '-' is standard input
    pub(super) file: PathBuf,
    /// Directory to create; it must not exist, or must be empty
    #[arg(
        long,
        value_name = "DIR",
        env = "PRKDB_DATA_DIR",
        hide_env_values = true,
        required_unless_present = "collection"
    )]
    data_dir: Option<PathBuf>,
    /// Copy only this collection, to the cluster of --server, which must not have a collection of this name
    #[arg(long, value_name = "NAME", conflicts_with_all = ["node_id", "new_cluster_id", "dry_run"])]
    pub(super) collection: Option<String>,
    /// New name of the collection [default: the same]
    #[arg(long = "as", value_name = "NAME", requires = "collection")]
    pub(super) new_name: Option<String>,
    /// Id of the node that will use the directory
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    node_id: u64,
    /// No effect: a restored directory is always a new cluster
    #[arg(long)]
    new_cluster_id: bool,
    /// Check everything and write nothing
    #[arg(long)]
    dry_run: bool,
}

/// Dropping this tells the worker thread that the command has ended.
#[derive(Default)]
struct Guard(Arc<AtomicBool>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A file that returns an error once the work was stopped.
struct Stoppable<R>(R, Arc<AtomicBool>);

impl<R: Read> Read for Stoppable<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.1.load(Ordering::Relaxed) {
            return Err(io::Error::other("interrupted"));
        }
        self.0.read(bytes)
    }
}

/// Runs the work on another thread. Dropping the future stops the work, which then removes its files.
pub(super) async fn run(session: &mut Session, args: &RestoreArgs) -> Result {
    session.output.refuse_special_formats()?;
    if args.file.as_os_str() == "-" && io::stdin().is_terminal() {
        let failure = Failure::usage("backup restore: standard input is a terminal");
        return Err(failure.hint("name a FILE, or send one to it").into());
    }
    if let Some(name) = &args.collection {
        return collection::restore(session, args, name).await;
    }
    let (archive, contents, new) =
        restored(session, args, args.data_dir.as_deref().unwrap_or(Path::new(""))).await?;
    let bytes = archive.sums.iter().map(|sum| sum.bytes).sum();
    session.stderr.notice(
        "users, roles, passwords and tokens are those of the backup's time: what was revoked since is valid again. \
         If the cluster has users, check them with: prkdb user list; prkdb token list",
    );
    announce(session, &archive, &contents);
    report(session, args, &archive, new, bytes)
}

/// Says what the restored node will remove by itself, and how the cluster gets its shape back.
fn announce(session: &Session, archive: &Archive, contents: &Contents) {
    let age_s = SystemClock::default()
        .wall_ms()
        .saturating_sub(archive.about.created_ms)
        .max(0)
        .cast_unsigned()
        / 1000;
    let age = humantime::format_duration(std::time::Duration::from_secs(age_s));
    let keep = "To keep them, start the node with: prkdb serve --pause-retention";
    match contents.ageing() {
        Some(names) => session.stderr.warning(&format!(
            "the backup is {age} old. At its start the node removes values whose time to live is over, and the records \
             that are too old by then for {names}. {keep}"
        )),
        None => session.stderr.notice(&format!(
            "the backup is {age} old. At its start the node removes values whose time to live is over. {keep}"
        )),
    }
    if let Some(replicas) = contents.replicas() {
        session.stderr.notice(&format!(
            "each shard had {replicas} replicas, and this node has all shards. To spread them again, start {} more nodes \
             with --join, run: prkdb rebalance --replicas {replicas} --wait; then join the others, and run: prkdb rebalance --wait",
            replicas.saturating_sub(1)
        ));
    }
}

/// Creates a data directory from a backup, after checking the whole backup.
pub(super) async fn restored(
    session: &Session,
    args: &RestoreArgs,
    dir: &Path,
) -> Result<(Archive, Contents, Option<ClusterId>)> {
    let guard = Guard::default();
    let (arguments, is_stopped) = (args.clone(), Arc::clone(&guard.0));
    let dir = dir.to_path_buf();
    let work =
        tokio::task::spawn_blocking(move || -> Result<(Archive, Contents, Option<ClusterId>)> {
            let dir = &dir;
            refuse_used(dir)?;
            let file = open_seekable(&arguments.file, dir, &is_stopped)?;
            let input = Stoppable(&file, Arc::clone(&is_stopped));
            let mut records = Records::default();
            let archive = checked_in(&arguments.file, input, &mut records)?;
            let old = cluster_id(&archive).ok_or_else(|| {
                failure(&arguments.file, Fault::Damaged("no cluster id".to_owned()))
            })?;
            let new = if arguments.dry_run {
                None
            } else {
                Some(restore((&arguments, &file), dir, old, &is_stopped)?)
            };
            Ok((archive, records.finish(), new))
        });
    let internal = |error| Failure::of(ErrorCode::Internal, format!("backup restore: {error}"));
    let (archive, contents, new) = work.await.map_err(internal)??;
    for missing in [contents.gaps(&archive.about), contents.contradictions()].concat() {
        session.stderr.warning(&missing);
    }
    for place in &contents.damaged {
        session.stderr.warning(&format!("damaged in the backup, and refused to readers: {place}"));
    }
    Ok((archive, contents, new))
}

/// Returns the directory itself if it exists, and else the one in which it will be created.
fn nearest(dir: &Path) -> &Path {
    match dir.parent() {
        _ if dir.exists() => dir,
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Opens a backup so that it can be read twice. The copy of a pipe is on the disk of `dir`, and ends with the process.
fn open_seekable(path: &Path, dir: &Path, is_stopped: &Arc<AtomicBool>) -> Result<File> {
    let pipe: Box<dyn Read> = match path.as_os_str() {
        name if name == "-" => Box::new(io::stdin()),
        _ if input::is_pipe(path) => Box::new(open(path)?),
        _ => return open(path),
    };
    let copied = tempfile::tempfile_in(nearest(dir)).and_then(|mut copy| {
        io::copy(&mut Stoppable(pipe, Arc::clone(is_stopped)), &mut copy)?;
        copy.rewind().map(|()| copy)
    });
    Ok(copied.map_err(|error| failed("copy the backup to", nearest(dir), &error))?)
}

/// Returns whether a directory is a data directory: a backup inside it would be lost together with it.
pub(super) fn is_data_directory(dir: &Path) -> bool {
    dir.join(IDENTITY).exists()
}

fn cluster_id(archive: &Archive) -> Option<[u8; 16]> {
    hex::decode(&archive.about.cluster_id).ok()?.try_into().ok()
}

/// Refuses a directory that is not empty.
fn refuse_used(dir: &Path) -> Result {
    let found = DataDir::first_name(&RealDisk, dir)
        .map_err(|error| Failure::of(error.code(), error.to_string()))?;
    let Some(name) = found else { return Ok(()) };
    let (dir, name) = (dir.display(), name.display());
    let message = format!("refusing to restore into {dir}: it is not empty, it holds {name}");
    let hint = "name a directory that does not exist";
    Err(Failure::not_confirmed(message).hint(hint).into())
}

fn failed(what: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::io(format_args!("{what} {}", path.display()), error)
}

/// Creates the directory; returns the id of the new cluster.
fn restore(
    (args, file): (&RestoreArgs, &File),
    dir: &Path,
    old: [u8; 16],
    is_stopped: &Arc<AtomicBool>,
) -> Result<ClusterId> {
    let is_there = fs::metadata(dir).is_ok();
    let reserved = is_there.then(|| DataDir::reserve(&RealDisk, dir)).transpose();
    let _reserved = reserved.map_err(|error| Failure::of(error.code(), error.to_string()))?;
    if is_there {
        // The directory may have changed while the file was being checked.
        refuse_used(dir)?;
    }
    let parent = nearest(dir);
    let making = tempfile::Builder::new()
        .prefix(".prkdb-restore-")
        .tempdir_in(parent)
        .map_err(|error| failed("create a directory in", parent, &error))?;
    let place = making.path().join("data");
    let wanted = Wanted { kind: Kind::Node, node_id: args.node_id, cluster_id: None };
    let mut rng = OsRng::new().map_err(|error| Failure::io("draw random numbers", &error))?;
    let opened = DataDir::open(&RealDisk, &place, &wanted, &SystemClock::default(), &mut rng);
    let data = opened.map_err(|error| Failure::of(error.code(), error.to_string()))?;
    let new = data.identity().cluster_id;
    extract((&args.file, file), &place, (old, new.0), is_stopped)?;
    drop(data);
    if is_stopped.load(Ordering::Relaxed) {
        return Err(Failure::io("restore", &io::Error::other("interrupted")).into());
    }
    if is_there {
        move_into(&place, dir)?;
    } else {
        RealDisk.rename(&place, dir).map_err(|error| failed("rename to", dir, &error))?;
    }
    RealDisk.sync_dir(parent).map_err(|error| failed("sync", parent, &error))?;
    Ok(new)
}

/// Moves all files to their place, and the identity file last: without it, no node uses the directory. If a step
/// fails, moves the files back.
fn move_into(place: &Path, dir: &Path) -> Result {
    let mut names = RealDisk.list(place).map_err(|error| failed("read", place, &error))?;
    names.retain(|name| name != IDENTITY && name != LOCK);
    names.push(IDENTITY.into());
    let mut moved: Vec<(PathBuf, PathBuf)> = Vec::new();
    for name in names {
        let (from, to) = (place.join(&name), dir.join(&name));
        let synced = if name == IDENTITY { RealDisk.sync_dir(dir) } else { Ok(()) };
        let done = synced.map_err(|error| failed("sync", dir, &error)).and_then(|()| {
            RealDisk.rename(&from, &to).map_err(|error| failed("rename to", &to, &error))
        });
        if let Err(failure) = done {
            for (from, to) in moved.iter().rev() {
                if let Err(error) = RealDisk.rename(to, from) {
                    return Err(failed("after a failure: move back", to, &error).into());
                }
            }
            return Err(failure.into());
        }
        moved.push((from, to));
    }
    Ok(())
}

fn extract(
    (file, mut opened): (&Path, &File),
    place: &Path,
    clusters: ([u8; 16], [u8; 16]),
    is_stopped: &Arc<AtomicBool>,
) -> Result {
    opened.rewind().map_err(|error| failed("read", file, &error))?;
    let input = Stoppable(opened, Arc::clone(is_stopped));
    let mut shards = Vec::new();
    let mut wrong: Option<storage::StorageError> = None;
    // A failed write is no problem of the backup.
    let mut unwritten: Option<Failure> = None;
    let read = archive::read(input, |shard, name, content| {
        let folder = place.join(format!("shard-{shard:010}"));
        let path = folder.join(name);
        let mut written = |at: &Path, result: io::Result<()>| {
            result.inspect_err(|error| unwritten = Some(failed("write", at, error)))
        };
        if !shards.contains(&shard) {
            written(&folder, RealDisk.create_dir(&folder))?;
            shards.push(shard);
        }
        let mut out = None;
        let opened = File::options().write(true).create_new(true).open(&path);
        written(&path, opened.map(|file| out = Some(file)))?;
        let Some(mut out) = out else { return Ok(()) };
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            let len = content.read(&mut piece)?;
            if len == 0 {
                break;
            }
            written(&path, out.write_all(piece.get(..len).unwrap_or_default()))?;
        }
        written(&path, out.sync_all())?;
        if let Err(error) = storage::adopt(&RealDisk, &path, shard, clusters) {
            wrong.get_or_insert(error);
        }
        Ok(())
    });
    if let Some(failure) = unwritten {
        return Err(failure.into());
    }
    let archive = read.map_err(|fault| failure(file, fault))?;
    // The node begins a missing shard empty.
    for lost in archive.about.shards.iter().filter(|it| !shards.contains(&it.shard)) {
        let folder = place.join(format!("shard-{:010}", lost.shard));
        RealDisk.create_dir(&folder).map_err(|error| failed("create", &folder, &error))?;
    }
    if let Some(error) = wrong {
        return Err(Failure::of(error.code(), format!("backup {}: {error}", file.display())).into());
    }
    for shard in shards {
        let folder = place.join(format!("shard-{shard:010}"));
        RealDisk.sync_dir(&folder).map_err(|error| failed("sync", &folder, &error))?;
    }
    RealDisk.sync_dir(place).map_err(|error| failed("sync", place, &error))?;
    Ok(())
}

fn report(
    session: &mut Session,
    args: &RestoreArgs,
    archive: &Archive,
    new: Option<ClusterId>,
    bytes: u64,
) -> Result {
    let dir = args.data_dir.as_deref().unwrap_or(Path::new("")).display();
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.backup-restore/1");
        document
            .add("data_dir", dir.to_string())
            .add("node_id", args.node_id)
            .add("from_cluster_id", archive.about.cluster_id.as_str())
            .add("cluster_id", new.map(|id| id.to_string()))
            .add("bytes", bytes)
            .add("dry_run", args.dry_run);
        return session.output.document(&document);
    }
    let size = readable_size(bytes);
    match new {
        None => session.output.confirmation(&format!("would restore {size} to {dir}")),
        Some(id) => session.output.confirmation(&format!(
            "restored {size} to {dir} as cluster {id}, node {}",
            args.node_id
        )),
    }
}
