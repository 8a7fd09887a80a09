//! `backup restore`: creates a data directory from a backup, as a new cluster.
//!
//! The file is read twice: it is checked completely before anything is written. A pipe is copied to a file without a
//! name first.

use std::{
    fs::File,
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
    directory::{self, Guard, NewNode, announce, check_unused, failed, nearest},
    inspect::{checked_in, failure, open},
    records::Records,
};
use crate::load::progress::Progress;
use crate::support::{
    input,
    output::{Object, readable_size},
    session::Session,
};
use prkdb_documents::failure::{Failure, Result};
use prkdb_storage as storage;
use prkdb_storage::{
    dir::{ClusterId, IDENTITY},
    disk::{Disk as _, RealDisk},
};
use prkdb_types::ErrorCode;

/// Size of the pieces in which files are copied.
const PIECE_BYTES: usize = 1 << 20;

/// Arguments of `backup restore`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb backup restore nightly.backup --data-dir ./restored --offset-gap\n  \
    prkdb backup restore nightly.backup --data-dir ./restored --node-id 2 --dry-run\n  \
    prkdb backup restore nightly.backup --collection flights --as flights-restored"
)]
pub(super) struct RestoreArgs {
    /// File to read; '-' is standard input
    file: PathBuf,
    /// Directory to create; it must not exist, or must be empty
    #[arg(
        long,
        value_name = "DIR",
        env = "PRKDB_DATA_DIR",
        hide_env_values = true,
        required_unless_present = "collection"
    )]
    data_dir: Option<PathBuf>,
    /// Restore only this collection, into the running cluster at --server. The target collection must not exist
    #[arg(long, value_name = "NAME", conflicts_with_all = ["node_id", "new_cluster_id", "dry_run"])]
    collection: Option<String>,
    /// Name of the restored collection [default: its original name]
    #[arg(long = "as", value_name = "NAME", requires = "collection")]
    new_name: Option<String>,
    /// Continue all partitions after a gap, so that no offset or version is reused. Use it to replace a lost cluster
    #[arg(long, conflicts_with = "collection")]
    offset_gap: bool,
    /// ID of the node that will use the directory
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    node_id: u64,
    /// Has no effect, because a restored directory always gets a new cluster ID
    #[arg(long)]
    new_cluster_id: bool,
    /// Run all checks without writing anything
    #[arg(long)]
    dry_run: bool,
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

/// A file that reports the bytes that are read.
struct Watched<R, F>(R, F);

impl<R: Read, F: Fn(u64)> Read for Watched<R, F> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.read(bytes).inspect(|len| (self.1)(*len as u64))
    }
}

/// Runs the work on another thread. Dropping the future stops the work, which then removes its files.
pub(super) async fn run(session: &mut Session, args: &RestoreArgs) -> Result {
    session.output.refuse_special_formats()?;
    if args.file.as_os_str() == "-" && io::stdin().is_terminal() {
        let failure = Failure::usage("backup restore: standard input is a terminal");
        return Err(failure.hint("specify a FILE, or pipe one to standard input").into());
    }
    if let Some(name) = &args.collection {
        collection::refuse_directory(args.data_dir.as_deref())?;
        let target = args.new_name.as_deref().unwrap_or(name);
        let fill =
            async |session: &Session, dir: &Path| restored(session, args, dir).await.map(drop);
        let records = collection::restore(session, (name, target), "backup", fill).await?;
        let mut document = Object::document("prkdb.backup-restore-collection/1");
        document.add("collection", target).add("records", records);
        return session
            .output
            .done(&document, &format!("restored collection {target}, {records} records"));
    }
    directory::explain_options(session, "backup", args.offset_gap, args.new_name.as_deref());
    let (archive, contents, new) =
        restored(session, args, args.data_dir.as_deref().unwrap_or(Path::new(""))).await?;
    let bytes = archive.sums.iter().map(|sum| sum.bytes).sum();
    announce(session, ("backup", archive.about.created_ms), &contents);
    report(session, args, &archive, new, bytes)
}

/// Creates a data directory from a backup, after checking the whole backup.
async fn restored(
    session: &Session,
    args: &RestoreArgs,
    dir: &Path,
) -> Result<(Archive, Contents, Option<ClusterId>)> {
    let guard = Guard::default();
    let (arguments, is_stopped) = (args.clone(), Arc::clone(&guard.0));
    let (dir, has_progress) = (dir.to_path_buf(), session.stderr.has_progress);
    let work =
        tokio::task::spawn_blocking(move || -> Result<(Archive, Contents, Option<ClusterId>)> {
            let dir = &dir;
            check_unused(dir, arguments.dry_run)?;
            let file = open_seekable(&arguments.file, dir, &is_stopped)?;
            let passes = if arguments.dry_run { 1 } else { 2 };
            let progress =
                Progress::new(has_progress, file.metadata().ok().map(|it| it.len() * passes));
            let watched = || Watched(Stoppable(&file, Arc::clone(&is_stopped)), progress.counter());
            let mut records = Records::default();
            let archive = checked_in(&arguments.file, watched(), &mut records)?;
            let old = cluster_id(&archive).ok_or_else(|| {
                failure(&arguments.file, Fault::Damaged("no cluster id".to_owned()))
            })?;
            let new = if arguments.dry_run {
                None
            } else {
                let fill = |place: &Path, new: ClusterId| {
                    extract((&arguments.file, &file), place, (old, new.0), watched())
                };
                let node = NewNode { node_id: arguments.node_id, has_gap: arguments.offset_gap };
                Some(directory::create(dir, node, &is_stopped, fill)?)
            };
            Ok((archive, records.finish(), new))
        });
    let internal = |error| Failure::of(ErrorCode::Internal, format!("backup restore: {error}"));
    let (archive, contents, new) = work.await.map_err(internal)??;
    for missing in [contents.gaps(&archive.about), contents.contradictions()].concat() {
        session.stderr.warning(&missing);
    }
    for place in &contents.damaged {
        session.stderr.warning(&format!("damaged in the backup, and cannot be read: {place}"));
    }
    Ok((archive, contents, new))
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

fn extract(
    (file, mut opened): (&Path, &File),
    place: &Path,
    clusters: ([u8; 16], [u8; 16]),
    input: impl Read,
) -> Result {
    opened.rewind().map_err(|error| failed("read", file, &error))?;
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
