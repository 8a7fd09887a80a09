//! `backup rotate`: adds a verified backup to a directory, and removes the oldest ones.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use chrono::{DateTime, NaiveDateTime};
use prkdb_client::wire::backup_reply::Begin;
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

use super::{
    create::{self, Compress, CreateArgs},
    inspect,
    records::Records,
};
use crate::support::{
    output::{Object, readable_size},
    session::Session,
};

/// The end of a backup's name. Such names sort by time.
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ.backup";
/// The name of the backup that is being written.
const UNFINISHED: &str = ".prkdb-unfinished";

/// Arguments of `backup rotate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb backup rotate ./backups --keep 7")]
pub(super) struct RotateArgs {
    /// Directory of the backups; it is created if its parent exists
    dir: PathBuf,
    /// Number of this cluster's backups to keep, including the new backup
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
    keep: u16,
    /// Compression of the file
    #[arg(long, value_name = "CODEC", value_enum, default_value = "zstd")]
    compress: Compress,
}

pub(super) async fn run(session: &mut Session, args: &RotateArgs) -> Result {
    session.output.refuse_special_formats()?;
    let dir = &args.dir;
    let failed = |error: io::Error| unwritable("write to", dir, &error);
    let client = session.client().await?;
    let locked = lock(dir)?;
    // Only a run that was killed leaves this file.
    let _usually_missing = fs::remove_file(dir.join(UNFINISHED));
    let mut builder = tempfile::Builder::new();
    let temporary = builder.prefix(UNFINISHED).rand_bytes(0).tempfile_in(dir).map_err(failed)?;
    let options = CreateArgs::complete(args.compress);
    let (written, size) = create::fill(&client, (temporary.as_file(), dir), &options).await?;
    verify(temporary.path().to_owned()).await?;

    let (prefix, name) = names(&written.begin);
    let path = dir.join(&name);
    create::name(temporary, &path).map_err(failed)?;
    locked.sync_all().map_err(failed)?;
    create::conclude(session, &client, &written, &options).await;

    let listed =
        fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(failed)?;
    let listed = listed.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let removed = surplus(listed, (&prefix, &name), args.keep);
    for old in removed.iter().map(|old| dir.join(old)) {
        fs::remove_file(&old).map_err(|error| {
            let failure = Failure::io(format_args!("remove {}", old.display()), &error);
            failure.after(format_args!("{} is stored", path.display()))
        })?;
    }
    let (file, count) = (path.display().to_string(), removed.len());
    let done =
        format!("backed up to {file}, {}, verified; {count} older removed", readable_size(size));
    let mut document = Object::document("prkdb.backup-rotate/1");
    document.add("file", file).add("file_bytes", size).add("removed", removed);
    session.output.done(&document, &done)
}

/// Returns an error of the directory. This command usually runs in the backup unit, which may write only to some directories.
fn unwritable(what: &str, dir: &Path, error: &io::Error) -> Failure {
    let failure = Failure::io(format_args!("{what} {}", dir.display()), error);
    match error.kind() {
        io::ErrorKind::ReadOnlyFilesystem
        | io::ErrorKind::PermissionDenied
        | io::ErrorKind::NotFound => failure.hint(
            "create the directory, and give it to the user of this command; under systemd, add it to ReadWritePaths= with: \
             systemctl edit prkdb-backup",
        ),
        _ => failure,
    }
}

/// Opens the directory, and keeps other runs out of it until the result is dropped.
fn lock(dir: &Path) -> Result<File> {
    let failed = |error: io::Error| unwritable("open", dir, &error);
    if !dir.exists() {
        create::check_directory(dir.parent().filter(|it| it.is_dir()).unwrap_or(Path::new(".")))?;
        fs::create_dir(dir).map_err(failed)?;
    }
    create::check_directory(dir)?;
    let opened = File::open(dir).map_err(failed)?;
    match opened.try_lock() {
        Ok(()) => Ok(opened),
        Err(TryLockError::Error(error)) => Err(failed(error).into()),
        Err(TryLockError::WouldBlock) => {
            let message = format!("{}: another backup rotate is writing there", dir.display());
            Err(Failure::of(ErrorCode::Locked, message).hint("wait until it has finished").into())
        }
    }
}

/// Reads a file again as `backup verify` does, in another thread, so that a signal can end the command.
async fn verify(path: PathBuf) -> Result {
    let check = move || {
        let mut records = Records::default();
        inspect::checked_in(&path, inspect::open(&path)?, &mut records)?;
        let contents = records.finish();
        let Some(place) = contents.contradictions().into_iter().chain(contents.damaged).next()
        else {
            return Ok(());
        };
        Err(Failure::of(ErrorCode::Corrupt, format!("the new backup is damaged: {place}")).into())
    };
    let checked = tokio::task::spawn_blocking(check).await;
    checked.map_err(|ended| Failure::io("verify the backup", &io::Error::other(ended)))?
}

/// Returns the beginning of the names of a cluster's backups, and the name of this one.
///
/// With the cluster in the name, a node that has lost its data and starts empty pushes no good backup out.
fn names(begin: &Begin) -> (String, String) {
    let prefix = format!("prkdb-{:.8}-", hex::encode(&begin.cluster_id));
    let time = DateTime::from_timestamp_millis(begin.created_ms).unwrap_or_default();
    let name = format!("{prefix}{}", time.format(TIME));
    (prefix, name)
}

/// Returns the oldest backups beyond `keep`. The new one stays, even if a clock was set back.
fn surplus(
    all: impl Iterator<Item = String>,
    (prefix, new): (&str, &str),
    keep: u16,
) -> Vec<String> {
    let is_backup = |name: &String| {
        let time = name.strip_prefix(prefix);
        name != new && time.is_some_and(|time| NaiveDateTime::parse_from_str(time, TIME).is_ok())
    };
    let mut older: Vec<String> = all.filter(is_backup).collect();
    older.sort_unstable();
    older.truncate((older.len() + 1).saturating_sub(keep.into()));
    older
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_backups_of_the_same_cluster_are_removed() {
        let name = |cluster, day: i64| {
            let cluster_id = vec![cluster; 16].into();
            names(&Begin { cluster_id, created_ms: day * 86_400_000, ..Begin::default() })
        };
        let (prefix, new) = name(1, 2);
        assert_eq!(new, "prkdb-01010101-19700103T000000.000Z.backup");
        let mut all: Vec<String> =
            [(1, 9), (1, 2), (2, 1), (1, 7), (1, 8)].map(|(of, day)| name(of, day).1).into();
        all.extend([format!("{prefix}mine.backup"), format!("{}.kept", name(1, 1).1)]);
        let removed = |keep| surplus(all.iter().cloned(), (&prefix, &new), keep);
        assert_eq!(removed(2), [name(1, 7).1, name(1, 8).1]);
        assert_eq!((removed(1).len(), removed(4).len()), (3, 0));
    }
}
