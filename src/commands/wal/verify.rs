//! `prkdb wal verify`: checks the logs for damage.

use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::log::inspect::{CutPlan, Depth, LogReport, SegmentState};
use prkdb_types::ErrorCode;

use super::{
    args::VerifyArgs,
    messages,
    names::Names,
    open_directory::{OpenDirectory, of_log},
};
use crate::support::{
    output::{Cell, Column, Kind, Listing},
    session::Session,
};

const LOGS: Listing = Listing {
    schema: "prkdb.wal-verify/1",
    columns: &[
        Column::new("SHARD", "shard", Kind::Number),
        Column::new("STATE", "state", Kind::Text),
        Column::new("SEGMENTS", "segments", Kind::Number),
        Column::new("ENTRIES", "entries", Kind::Number),
        Column::new("RECORDS", "records", Kind::Number),
        Column::new("LAST-INDEX", "last_index", Kind::Number),
        Column::new("FILE", "file", Kind::Text),
        Column::new("BYTE", "byte", Kind::Number),
        Column::new("INDEX", "index", Kind::Number),
        Column::new("FOLLOWING", "following", Kind::Number),
        Column::new("PROBLEM", "problem", Kind::Text),
    ],
    empty: "(no logs)",
};

/// Runs `wal verify`.
///
/// # Errors
/// 12 if a log is damaged or missing; 14 if a newer version wrote it.
pub(super) fn run(session: &mut Session, args: &VerifyArgs) -> Result {
    session.output.begin(LOGS)?;
    let place = OpenDirectory::read(session, &args.read)?;
    let depth = if args.deep { Depth::Records } else { Depth::Checksums };
    let shards = place.shards(args.shard)?;
    let mut failures = Vec::new();
    let mut rows = Vec::new();
    let mut can_truncate = true;
    for shard in &shards {
        match place.verify(*shard, depth) {
            Ok(report) => {
                can_truncate &= report.damage.is_none()
                    || (report.entries > 0 && !CutPlan::at_end(&report).loses_history(&report));
                rows.push(row(*shard, &report));
                messages::torn(session.stderr, *shard, &report);
                failures.extend(report.damage.as_ref().map(|damage| {
                    Failure::of(ErrorCode::Corrupt, messages::damage(*shard, damage))
                }));
            }
            Err(error) => failures.push(of_log(*shard, &error)),
        }
    }
    if args.shard.is_none() {
        let missing = missing(&place, &shards);
        can_truncate &= missing.is_empty();
        failures.extend(missing);
    }
    session.output.list(LOGS, rows, &session.stderr)?;
    report_failures(session, failures, &hint(&place, can_truncate))
}

/// Returns the shards without a directory: shards are numbered without gaps, and the catalogue names the shard of
/// each partition.
pub(super) fn missing(place: &OpenDirectory, shards: &[u32]) -> Vec<Failure> {
    let named = Names::read(place).shards();
    let end = shards.last().copied().max(named.last().copied()).map_or(0, |last| last + 1);
    // A cluster with a layout has only shard 0 on every node.
    let end = if place.dir().is_placed() { 1 } else { end };
    let lost = (0..end).filter(|shard| !shards.contains(shard));
    let failure = |shard| {
        let path = place.dir().shard_path(shard);
        let message = format!("shard {shard}: missing: there is no {}", path.display());
        Failure::of(ErrorCode::Corrupt, message)
    };
    lost.map(failure).collect()
}

/// Prints all failures; returns damage, if there is any, else the first failure.
fn report_failures(session: &Session, mut failures: Vec<Failure>, hint: &str) -> Result {
    let is_damage = |failure: &Failure| failure.code() == ErrorCode::Corrupt.name();
    let last = failures.iter().position(is_damage).unwrap_or(0);
    if last >= failures.len() {
        return Ok(());
    }
    let ending = failures.remove(last);
    for failure in &failures {
        session.stderr.item_failed(&failure.message());
    }
    if !is_damage(&ending) {
        return Err(ending.into());
    }
    Err(ending.hint(hint).into())
}

fn hint(place: &OpenDirectory, can_truncate: bool) -> String {
    let path = prkdb_types::shell::quoted(place.dir().path().as_os_str());
    let last_resort = if can_truncate {
        format!("truncate the log at the damage: prkdb wal repair --data-dir {path} --to DIR")
    } else {
        "restore a backup: prkdb backup restore FILE --data-dir DIR".to_owned()
    };
    format!(
        "if other nodes have the shard, start this node, which rebuilds it from them. Otherwise, restore a copy of the file, run prkdb archive restore URL --data-dir DIR if there is an archive, or {last_resort}"
    )
}

fn row(shard: u32, report: &LogReport) -> Vec<Cell> {
    let number = |value: Option<u64>| value.map_or(Cell::Absent, Cell::Number);
    let segments = report
        .segments
        .iter()
        .filter(|segment| matches!(segment.state, SegmentState::Sealed | SegmentState::Active));
    let state = match (&report.damage, report.torn.as_slice()) {
        (Some(_), _) => "damaged",
        (None, []) => "ok",
        (None, _) => "torn",
    };
    let damage = report.damage.as_ref();
    vec![
        Cell::Number(u64::from(shard)),
        Cell::from(state),
        Cell::Number(segments.count() as u64),
        Cell::Number(report.entries),
        Cell::Number(report.records),
        number(report.last.map(|last| last.index)),
        damage.map_or(Cell::Absent, |damage| Cell::Text(messages::file(&damage.path))),
        number(damage.map(|damage| damage.position)),
        number(damage.and_then(|damage| damage.index)),
        number(damage.map(|damage| damage.following.records)),
        damage.map_or(Cell::Absent, |damage| Cell::Text(damage.problem.to_string())),
    ]
}
