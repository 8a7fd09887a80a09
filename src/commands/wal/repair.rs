//! `prkdb wal repair`: cuts off damaged logs after the last readable entry.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    io,
    path::{Path, PathBuf},
};

use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::{
    clock::{Clock as _, SystemClock},
    dir::Kind,
    disk::{Disk as _, RealDisk},
    log::inspect::{self, CutPlan, Damage, Depth, LogReport},
};
use prkdb_types::ErrorCode;

use super::{
    args::RepairArgs,
    messages,
    names::{METADATA_SHARD, Names},
    open_directory::{OpenDirectory, lies_in, of_dir, of_log},
    verify::missing,
};
use crate::support::{
    output::{Object, Output},
    session::Session,
    stderr::Stderr,
};

/// A log, and the plan for cutting it if it is damaged.
struct Log {
    shard: u32,
    report: LogReport,
    plan: Option<CutPlan>,
}

impl Log {
    fn damage(&self) -> Option<&Damage> {
        self.report.damage.as_ref()
    }
}

/// Runs `wal repair`.
///
/// # Errors
/// 9 if it is not confirmed; 13 if the target exists; 14 if a newer version wrote a log.
pub(super) fn run(session: &mut Session, args: &RepairArgs) -> Result {
    let place = if args.in_place {
        OpenDirectory::change(session, &args.data_dir)?
    } else {
        OpenDirectory::copy(&args.data_dir)?
    };
    if let Some(to) = &args.to {
        crate::support::owner::warn_of_new_files(session.stderr, to);
    }
    let mut logs = Vec::new();
    let shards = place.shards(None)?;
    if let Some(missing) = missing(&place, &shards).into_iter().next() {
        return Err(missing.into());
    }
    for shard in shards.iter().copied() {
        let report =
            place.verify(shard, Depth::Checksums).map_err(|error| of_log(shard, &error))?;
        let plan = report.damage.is_some().then(|| CutPlan::at_end(&report));
        if let Some(plan) = &plan {
            check_history(shard, &report, plan)?;
        }
        logs.push(Log { shard, report, plan });
    }
    if logs.iter().all(|log| log.plan.is_none()) {
        return nothing(session, args);
    }
    if logs.iter().any(|log| log.shard == METADATA_SHARD && log.plan.is_some()) {
        check_catalogue(&place, &Names::read(&place), &shards)?;
    }
    if let Some(to) = &args.to {
        check_target(&args.data_dir, to)?;
    }
    let lost: u64 =
        logs.iter().filter_map(Log::damage).map(|damage| damage.following.records).sum();
    print_plan(session.stderr, &logs);
    let changed = logs.iter().filter_map(Log::damage).flat_map(|it| &it.following.collections);
    let shards: Vec<u32> =
        logs.iter().filter(|log| log.damage().is_some()).map(|log| log.shard).collect();
    warn_of_losses(session.stderr, &place, &shards, &changed.copied().collect());
    if args.to.is_some() && place.dir().identity().kind == Kind::Node {
        session.stderr.notice(
            "to try the copy, start it with --archive none; otherwise it takes over the archive of the original",
        );
    }
    let records = messages::count(
        lost,
        "record that can still be read is",
        "records that can still be read are",
    );
    let what = match &args.to {
        Some(to) => format!(
            "write a repaired copy of {} to {}: {records} left out",
            args.data_dir.display(),
            to.display()
        ),
        None => format!("repair {} in place: {records} removed", args.data_dir.display()),
    };
    session.confirmation.destructive(&what)?;
    let now_ms = SystemClock::new().wall_ms();
    let aside = match &args.to {
        Some(to) => {
            copy(&place, &logs, to, now_ms)?;
            Vec::new()
        }
        None => cut(&place, &logs, now_ms)?,
    };
    match &args.to {
        Some(to) => check_result(&OpenDirectory::copy(to)?)?,
        None => check_result(&place)?,
    }
    print_result(&mut session.output, args, &logs, &aside)
}

fn nothing(session: &mut Session, args: &RepairArgs) -> Result {
    if let Some(to) = &args.to {
        session
            .stderr
            .warning(&format!("{} was not created, because no log is damaged", to.display()));
    }
    if session.output.options.format.is_json() {
        return session.output.document(&document(args, &[], &[]));
    }
    session.output.confirmation("no log is damaged: nothing to repair")
}

/// Refuses to cut a cleaned log before its checkpoint.
///
/// # Errors
/// 12.
pub(super) fn check_history(shard: u32, report: &LogReport, plan: &CutPlan) -> Result {
    if !plan.loses_history(report) {
        return Ok(());
    }
    let message = format!(
        "shard {shard} cannot be truncated there: its log was cleaned, so all of it up to the last checkpoint is \
         required"
    );
    let failure = Failure::of(ErrorCode::Corrupt, message);
    Err(failure.hint("restore a backup: prkdb backup restore FILE --data-dir DIR").into())
}

/// Refuses to cut the catalogue if partitions in other shards would lose their names.
///
/// # Errors
/// 12.
pub(super) fn check_catalogue(place: &OpenDirectory, left: &Names, shards: &[u32]) -> Result {
    let Some(lost) = left.nameless(place, shards) else { return Ok(()) };
    let message = format!(
        "shard {METADATA_SHARD} cannot be truncated there: {lost} would no longer belong to a collection, and could \
         later appear in another collection"
    );
    let failure = Failure::of(ErrorCode::Corrupt, message);
    Err(failure.hint("restore its segments from a copy of the directory").into())
}

/// Refuses an existing target, since nothing may be overwritten.
fn check_target(from: &Path, to: &Path) -> Result {
    let taken = RealDisk.exists(to);
    match taken.map_err(|error| Failure::io(format_args!("look for {}", to.display()), &error))? {
        false if lies_in(to, from) => {
            let message =
                format!("--to {}: the copy must be outside the data directory", to.display());
            Err(Failure::usage(message).into())
        }
        false => Ok(()),
        true => {
            let taken = io::Error::from(io::ErrorKind::AlreadyExists);
            let failure = Failure::io(format_args!("create {}", to.display()), &taken);
            Err(failure.hint("specify a directory that does not exist").into())
        }
    }
}

fn print_plan(stderr: Stderr, logs: &[Log]) {
    for log in logs {
        let (Some(damage), Some(plan)) = (log.damage(), &log.plan) else { continue };
        stderr.notice(&messages::damage(log.shard, damage));
        stderr.notice(&format!("  {}", loss(&log.report, damage)));
        for (path, kept) in plan.changes(&log.report) {
            let what = match kept {
                Some(len) => format!("is cut to {len} bytes"),
                None => "is set aside".to_owned(),
            };
            stderr.notice(&format!("  {} {what}", messages::file(path)));
        }
    }
}

/// Warns of the effects of a truncation. `changed` has the collections with a command in a removed entry of `shards`.
pub(super) fn warn_of_losses(
    stderr: Stderr,
    place: &OpenDirectory,
    shards: &[u32],
    changed: &BTreeSet<u32>,
) {
    let effect = if place.dir().identity().kind == Kind::Node {
        "A single node continues after a gap in its offsets. In a cluster, this replica does not vote until it has caught \
         up, so a shard without a quorum of intact replicas needs prkdb recover"
    } else {
        "New writes will reuse their offsets, versions and revisions, so discard those that the program stores elsewhere"
    };
    stderr.warning(&format!("a truncated log loses acknowledged writes. {effect}"));
    let names = Names::read(place);
    let of_users: Vec<&u32> = changed.iter().filter(|id| !names.is_internal(**id)).collect();
    if !of_users.is_empty() {
        let names: Vec<String> = of_users.iter().map(|id| names.of_collection(**id)).collect();
        stderr.warning(&format!(
            "the removed entries change these collections, which may lose settings, or all records of a partition that has \
             moved: {}",
            names.join(", ")
        ));
    }
    if names.has_partitions("__access", shards) {
        stderr.warning("users, tokens and quotas may lose changes; afterwards, check them with: prkdb user list");
    }
    if names.has_partitions("__consumer_offsets", shards) {
        stderr.warning(
            "consumer groups may lose commits; afterwards, check them with: prkdb consumer lag",
        );
    }
}

/// Describes the last remaining entry, and what is lost after it.
fn loss(report: &LogReport, damage: &Damage) -> String {
    let last = report.last.map(|last| last.index);
    let first = last.map_or(0, |last| last + 1);
    let ends = match last {
        Some(last) => format!("ends with index {last}"),
        None => "ends before its first entry".to_owned(),
    };
    let is_lost = |index: &u64| *index >= first;
    let mut lost = String::new();
    if let Some(highest) = damage.following.last_index.max(report.committed).filter(is_lost) {
        lost = format!("; indexes {first} to {highest} are lost");
        if let Some(committed) = report.committed.filter(is_lost) {
            // Writing to a String cannot fail.
            let _ = write!(lost, ", those up to {committed} look committed");
        }
    }
    let readable = messages::count(damage.following.records, "record", "records");
    let committed = damage.following.committed_records;
    format!("the log {ends}{lost}; {readable} after it can still be read, {committed} committed")
}

/// Copies the whole directory, with the damaged logs cut off. The identity file is written last: without it, no node
/// uses the directory.
fn copy(place: &OpenDirectory, logs: &[Log], to: &Path, now_ms: i64) -> Result {
    create(to)?;
    for log in logs {
        let name = place.dir().shard_path(log.shard);
        let dir = to.join(name.file_name().unwrap_or_default());
        create(&dir)?;
        if log.plan.is_some() {
            place.dir().mark_truncated(&RealDisk, to, log.shard).map_err(|error| of_dir(&error))?;
        }
        inspect::copy_log(&RealDisk, (&name, &dir), &log.report, log.plan.as_ref(), now_ms)
            .map_err(|error| of_log(log.shard, &error))?;
    }
    RealDisk
        .sync_dir(to)
        .map_err(|error| Failure::io(format_args!("sync {}", to.display()), &error))?;
    place.dir().copy_identity(&RealDisk, to).map_err(|error| of_dir(&error))?;
    // Sync the new name too: the user may remove the original once the copy is reported as complete.
    let parent = to.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = parent.unwrap_or(Path::new("."));
    RealDisk
        .sync_dir(parent)
        .map_err(|error| Failure::io(format_args!("sync {}", parent.display()), &error).into())
}

fn create(dir: &Path) -> Result {
    let created = RealDisk.create_dir(dir);
    created.map_err(|error| Failure::io(format_args!("create {}", dir.display()), &error).into())
}

fn cut(place: &OpenDirectory, logs: &[Log], now_ms: i64) -> Result<Vec<PathBuf>> {
    let mut aside = Vec::new();
    for log in logs {
        let Some(plan) = &log.plan else { continue };
        aside.extend(place.truncate(log.shard, &log.report, plan, now_ms)?);
    }
    Ok(aside)
}

/// Reads the copy in the way in which a node does at its start.
fn check_result(place: &OpenDirectory) -> Result {
    for shard in place.shards(None)? {
        let report =
            place.verify(shard, Depth::Checksums).map_err(|error| of_log(shard, &error))?;
        if let Some(damage) = &report.damage {
            let message = format!("after the repair: {}", messages::damage(shard, damage));
            return Err(Failure::of(ErrorCode::Corrupt, message).into());
        }
    }
    Ok(())
}

fn document(args: &RepairArgs, logs: &[Log], aside: &[PathBuf]) -> Object {
    let mut document = Object::document("prkdb.wal-repair/1");
    let repaired = logs.iter().filter_map(|log| Some((log, log.damage()?)));
    let items: Vec<Object> = repaired
        .map(|(log, damage)| {
            let mut object = Object::default();
            object
                .add("shard", log.shard)
                .add("last_index", log.report.last.map(|last| last.index))
                .add("lost_records", damage.following.records)
                .add("lost_committed_records", damage.following.committed_records);
            object
        })
        .collect();
    let result = args.to.as_deref().filter(|_| !items.is_empty()).unwrap_or(&args.data_dir);
    let aside: Vec<String> = aside.iter().map(|path| path.display().to_string()).collect();
    document
        .add("changed", !items.is_empty())
        .add("data_dir", result.display().to_string())
        .add("shards", items)
        .add("set_aside", aside);
    document
}

fn print_result(output: &mut Output, args: &RepairArgs, logs: &[Log], aside: &[PathBuf]) -> Result {
    if output.options.format.is_json() {
        return output.document(&document(args, logs, aside));
    }
    for log in logs {
        let Some(damage) = log.damage() else { continue };
        output.confirmation(&format!("shard {}: {}", log.shard, loss(&log.report, damage)))?;
    }
    for path in aside {
        output.confirmation(&format!("set aside {}", path.display()))?;
    }
    let result = args.to.as_deref().unwrap_or(&args.data_dir);
    output.confirmation(&format!("repaired {}", result.display()))
}
