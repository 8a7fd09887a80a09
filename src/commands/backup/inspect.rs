//! `backup verify` and `backup inspect`: check a backup and list its content.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use super::{
    archive::{self, Archive, Fault},
    records::Records,
};
use crate::support::{
    output::{Cell, Column, Kind, Listing, Object, readable_size},
    session::Session,
};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

/// Size of the pieces in which files are read.
pub(super) const PIECE_BYTES: usize = 1 << 20;

const PARTS: Listing = Listing {
    schema: "prkdb.backup-inspect/1",
    columns: &[
        Column::new("FILE", "file", Kind::Text),
        Column::new("SIZE", "size", Kind::Size),
        Column::new("SHA256", "sha256", Kind::Text),
    ],
    empty: "(no files)",
};

/// Arguments of `backup verify`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb backup verify nightly.backup\n  \
    cat nightly.backup | prkdb backup verify -")]
pub(super) struct VerifyArgs {
    /// File to read; '-' is standard input
    file: PathBuf,
}

/// Arguments of `backup inspect`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb backup inspect nightly.backup\n  \
    prkdb backup inspect nightly.backup -o json")]
pub(super) struct InspectArgs {
    /// File to read; '-' is standard input
    file: PathBuf,
}

/// Reads a backup completely, and checks every file in it.
fn checked(path: &Path, records: &mut Records) -> Result<Archive> {
    if path.as_os_str() == "-" {
        checked_in(path, io::stdin().lock(), records)
    } else {
        checked_in(path, open(path)?, records)
    }
}

/// Opens a backup.
pub(super) fn open(path: &Path) -> Result<File> {
    let opened = File::open(path);
    opened.map_err(|error| Failure::io(format_args!("open {}", path.display()), &error).into())
}

/// Like [`checked`], for an open file.
pub(super) fn checked_in(path: &Path, input: impl Read, records: &mut Records) -> Result<Archive> {
    let mut piece = vec![0; PIECE_BYTES];
    let found = archive::read(input, |shard, name, content| {
        records.file(shard, name);
        loop {
            let read = content.read(&mut piece)?;
            if read == 0 {
                return Ok(());
            }
            records.data(piece.get(..read).unwrap_or_default());
        }
    });
    found.map_err(|fault| failure(path, fault).into())
}

/// Turns a problem of a backup into an error of a command.
pub(super) fn failure(path: &Path, fault: Fault) -> Failure {
    let file = path.display();
    match fault {
        Fault::Io(error) => Failure::io(format_args!("read backup {file}"), &error),
        Fault::Damaged(what) => Failure::of(ErrorCode::Corrupt, format!("backup {file}: {what}")),
        Fault::Format(found) => Failure::of(
            ErrorCode::NewerFormat,
            format!("backup {file}: format {found} needs a newer prkdb"),
        ),
    }
}

pub(super) fn verify(session: &mut Session, args: &VerifyArgs) -> Result {
    session.output.refuse_special_formats()?;
    let mut records = Records::default();
    let Archive { sums, about } = checked(&args.file, &mut records)?;
    let contents = records.finish();
    let (damaged, gaps) = (&contents.damaged, contents.gaps(&about));
    if let Some(first) = damaged.first() {
        damaged
            .iter()
            .skip(1)
            .for_each(|place| session.stderr.warning(&format!("damaged: {place}")));
        let file = args.file.display();
        let message = format!("backup {file}: damaged at {} places: {first}", damaged.len());
        return Err(Failure::of(ErrorCode::Corrupt, message)
            .hint("the backup can be restored, but reads of the damaged records will fail")
            .into());
    }
    let contradictions = contents.contradictions();
    if !contradictions.is_empty() {
        let failure = failure(&args.file, Fault::Damaged(contradictions.join("; ")));
        return Err(failure.hint("back up again while all remaining nodes run; restore --collection copies the other collections").into());
    }
    gaps.iter().for_each(|gap| session.stderr.warning(gap));
    let bytes = sums.iter().map(|sum| sum.bytes).sum();
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.backup-verify/1");
        document
            .add("file", args.file.display().to_string())
            .add("cluster_id", about.cluster_id)
            .add("files", u64::try_from(sums.len()).unwrap_or(u64::MAX))
            .add("bytes", bytes)
            .add("missing", gaps);
        return session.output.document(&document);
    }
    let (files, size) = (sums.len(), readable_size(bytes));
    session.output.confirmation(&format!("{}: sound, {files} files, {size}", args.file.display()))
}

pub(super) fn inspect(session: &mut Session, args: &InspectArgs) -> Result {
    let Archive { about, sums } = checked(&args.file, &mut Records::default())?;
    let shards: Vec<String> = about
        .shards
        .iter()
        .map(|at| format!("shard {} at revision {}", at.shard, at.index))
        .collect();
    session.stderr.notice(&format!(
        "cluster {} node {}, made by {}: {}",
        about.cluster_id,
        about.node_id,
        about.version,
        shards.join(", ")
    ));
    let rows = sums
        .into_iter()
        .map(|sum| vec![Cell::Text(sum.name), Cell::Size(sum.bytes), Cell::Text(sum.sha256)])
        .collect();
    session.output.list(PARTS, rows, &session.stderr)
}
