//! `backup restore`: creates a data directory from a backup, as a new cluster.
//!
//! The file is checked while it is written into a scratch directory, which becomes the data directory only if all
//! checksums match. A pipe is copied to an unnamed file first, because a blocked read would prevent the cleanup.

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read, Seek as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{
    archive::{self, Archive},
    collection,
    contents::Contents,
    directory::{self, Guard, NewNode, announce, check_unused, failed, nearest},
    extract::{NotExtracted, cluster_id, extract},
    inspect::{PIECE_BYTES, checked_in, open},
    records::Records,
};
use crate::support::{
    input,
    output::{Object, readable_size},
    progress::Progress,
    session::Session,
};
use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::{
    CopyScan,
    dir::{ClusterId, IDENTITY},
    kv::catalog::Catalog,
};
use prkdb_types::ErrorCode;

/// Arguments of `backup restore`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb backup restore nightly.backup --data-dir ./restored\n  \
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
    #[arg(long, value_name = "NAME", conflicts_with_all = ["node_id", "dry_run"])]
    collection: Option<String>,
    /// Name of the restored collection [default: its original name]
    #[arg(long = "as", value_name = "NAME", requires = "collection")]
    new_name: Option<String>,
    #[command(flatten)]
    node: NewNode,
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
        let args = &RestoreArgs { node: NewNode::TEMPORARY, ..args.clone() };
        let fill =
            async |session: &Session, dir: &Path| restored(session, args, dir).await.map(drop);
        let records = collection::restore(session, (name, target), "backup", fill).await?;
        let mut document = Object::document("prkdb.backup-restore-collection/1");
        document.add("collection", target).add("records", records);
        return session
            .output
            .done(&document, &format!("restored collection {target}, {records} records"));
    }
    let dir = args.data_dir.as_deref().unwrap_or(Path::new(""));
    let (archive, contents, new) = restored(session, args, dir).await?;
    let bytes = archive.sums.iter().map(|sum| sum.bytes).sum();
    directory::explain_options(session, args.node, args.new_name.as_deref());
    announce(session, args.node, ("backup", archive.about.created_ms), &contents);
    crate::support::owner::warn_of_new_files(session.stderr, dir);
    report(session, args, &archive, new, bytes)
}

/// A backup, its content, and the ID of the new cluster unless this was a dry run.
type Restored = (Archive, Contents, Option<ClusterId>);

/// Creates a data directory from a backup, and warns of what the backup is missing.
async fn restored(session: &Session, args: &RestoreArgs, dir: &Path) -> Result<Restored> {
    let guard = Guard::default();
    let (args, is_stopped) = (args.clone(), Arc::clone(&guard.0));
    let (dir, has_progress) = (dir.to_path_buf(), session.stderr.has_progress);
    let work = tokio::task::spawn_blocking(move || restore(&args, &dir, has_progress, &is_stopped));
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

fn restore(
    args: &RestoreArgs,
    dir: &Path,
    has_progress: bool,
    is_stopped: &Arc<AtomicBool>,
) -> Result<Restored> {
    check_unused(dir, args.dry_run)?;
    let file = open_seekable(&args.file, dir, is_stopped)?;
    if !args.node.has_choice_of_users() {
        args.node
            .check_users("backup", catalog_of(Stoppable(&file, Arc::clone(is_stopped))).as_ref())?;
        (&file).rewind().map_err(|error| failed("read", &args.file, &error))?;
    }
    let progress = Progress::new(has_progress, file.metadata().ok().map(|it| it.len()));
    let input = || Watched(Stoppable(&file, Arc::clone(is_stopped)), progress.counter());
    let mut records = Records::default();
    if args.dry_run {
        let archive = checked_in(&args.file, input(), &mut records)?;
        cluster_id(&args.file, &archive)?;
        return Ok((archive, records.finish(), None));
    }
    let mut is_checked = false;
    let fill = |place: &Path, new: ClusterId| {
        let extracted = extract((&args.file, input()), place, &mut records);
        is_checked = !matches!(extracted, Err(NotExtracted::Directory(_)));
        let extracted =
            extracted.map_err(|(NotExtracted::Backup(it) | NotExtracted::Directory(it))| it)?;
        let archive = extracted.adopt(&args.file, place, new)?;
        Ok((archive.about.created_ms, archive))
    };
    let created = directory::create(dir, args.node, is_stopped, fill);
    if !is_checked {
        // Damage is reported first, because more disk space would not help then.
        (&file).rewind().map_err(|error| failed("read", &args.file, &error))?;
        checked_in(&args.file, input(), &mut Records::default())?;
    }
    let (new, archive) = created?;
    Ok((archive, records.finish(), Some(new)))
}

/// Returns the catalogue of a backup. It reads only shard 0, which comes first, and leaves it to the restore to report damage.
fn catalog_of(input: impl Read) -> Option<Catalog> {
    let (mut scan, mut piece) = (CopyScan::default(), vec![0; PIECE_BYTES]);
    let _ends_early = archive::read(input, |shard, name, content| {
        if shard > 0 {
            return Err(io::Error::other("shard 0 has ended").into());
        }
        scan.file(name);
        while let len @ 1.. = content.read(&mut piece)? {
            scan.data(piece.get(..len).unwrap_or_default());
        }
        Ok(())
    });
    scan.finish()
}

/// Opens a backup so that it can be read again. The copy of a pipe is on the disk of `dir`, and ends with the process.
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
            .add("node_id", args.node.node_id)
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
            args.node.node_id
        )),
    }
}
