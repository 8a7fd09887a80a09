//! `prkdb wal dump --raw-batches`: writes the record batches of a log, for programs that read Kafka's format.

use std::{
    fs::File,
    io::{BufWriter, Write as _},
    ops::ControlFlow,
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};

use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::log::{
    entry::{Entry, Item, Payload},
    inspect::Visited,
};

use super::{
    args::DumpArgs,
    dump::{end, is_wanted},
    open_directory::{OpenDirectory, lies_in, of_log},
};
use crate::support::{
    output::{Object, Output},
    session::Session,
};

/// Where the batches are written to.
enum Target {
    Stdout,
    File(BufWriter<File>),
}

/// Amount of written data.
#[derive(Default)]
struct Written {
    batches: u64,
    records: u64,
    bytes: u64,
}

/// Writes the batches of all selected entries, in the order of the log, without those of void entries.
///
/// # Errors
/// 12 if the log is damaged, after writing everything before the damage; 13 if the file exists or cannot be written.
pub(super) fn run(
    session: &mut Session,
    args: &DumpArgs,
    place: &OpenDirectory,
    file: &Path,
) -> Result {
    let failed =
        |error: &std::io::Error| Failure::io(format_args!("write {}", file.display()), error);
    check(session, place, file)?;
    let mut target = if file.as_os_str() == "-" {
        Target::Stdout
    } else {
        let created = File::options().write(true).create_new(true).mode(0o600).open(file);
        Target::File(BufWriter::new(created.map_err(|error| failed(&error))?))
    };
    let mut written = Written::default();
    let mut ended = Ok(());
    let walked = place.walk(args.shard, |visited| {
        if is_wanted(args, visited) {
            ended = entry(&mut session.output, &mut target, visited, &mut written, &failed);
        }
        if ended.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    ended?;
    let report = walked.and_then(|report| place.confirmed(args.shard, report));
    let report = report.map_err(|error| of_log(args.shard, &error))?;
    if let Target::File(mut writer) = target {
        writer
            .flush()
            .and_then(|()| writer.get_ref().sync_all())
            .map_err(|error| failed(&error))?;
        print_written(session, file, &written)?;
    }
    end(session, args.shard, &report)
}

/// Refuses options that select rows or columns, and refuses to write to a terminal or into the data directory.
fn check(session: &Session, place: &OpenDirectory, file: &Path) -> Result {
    let options = &session.output.options;
    if options.limit.is_some() || !options.columns.is_empty() {
        let failure = Failure::usage(
            "--raw-batches cannot be used with --limit or --columns, because it writes whole batches",
        );
        return Err(failure.hint("select entries with --from and --to").into());
    }
    if file.as_os_str() == "-" && session.output.is_terminal {
        let failure = Failure::usage("--raw-batches -: standard output is a terminal");
        return Err(failure.hint("specify a file, or redirect the output").into());
    }
    if lies_in(file, place.dir().path()) {
        let message = format!(
            "--raw-batches {}: the file must be outside the data directory",
            file.display()
        );
        return Err(Failure::usage(message).into());
    }
    Ok(())
}

fn entry(
    output: &mut Output,
    target: &mut Target,
    visited: &Visited<'_>,
    written: &mut Written,
    failed: &impl Fn(&std::io::Error) -> Failure,
) -> Result {
    let Item::Entry(Entry { payload: Payload::Normal(write), is_void: false, .. }) = visited.item
    else {
        return Ok(());
    };
    for frame in write.frames.iter().filter(|frame| !frame.is_note()) {
        for part in [frame.batch.head().as_slice(), frame.batch.tail()] {
            match target {
                Target::Stdout => output.bytes(part)?,
                Target::File(writer) => writer.write_all(part).map_err(|error| failed(&error))?,
            }
        }
        written.batches += 1;
        written.records += u64::from(frame.record_count);
        written.bytes += frame.batch.len() as u64;
    }
    Ok(())
}

fn print_written(session: &mut Session, file: &Path, written: &Written) -> Result {
    let Written { batches, records, bytes } = *written;
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.wal-batches/1");
        document.add("file", file.display().to_string());
        document.add("batches", batches).add("records", records).add("size_bytes", bytes);
        return session.output.document(&document);
    }
    let text = format!("{batches} batches, {records} records, {bytes} bytes in {}", file.display());
    session.output.confirmation(&text)
}
