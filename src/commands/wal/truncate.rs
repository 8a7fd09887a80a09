//! `prkdb wal truncate`: cuts off an undamaged log after an entry.

use std::{collections::BTreeMap, ops::ControlFlow, path::PathBuf};

use prkdb_documents::failure::{Failure, Result};
use prkdb_storage::{
    clock::{Clock as _, SystemClock},
    log::{
        entry::{Control, Item},
        inspect::{self, CutPlan, LogReport, Visited},
    },
};

use super::{
    args::TruncateArgs,
    dump, messages,
    names::{METADATA_SHARD, Names},
    open_directory::{OpenDirectory, of_log},
    repair::{check_catalogue, check_history, warn_of_losses},
};
use crate::support::{output::Object, session::Session};

/// Finds the last entry to keep, and the entries after it.
struct Search {
    after: u64,
    /// Segment of the entry, and the position of its end there.
    found: Option<(u64, u64)>,
    /// Number of records of the entries after it, by index.
    later: BTreeMap<u64, u64>,
    /// The index of each such entry that changes a collection, with the ID of that collection.
    changed: Vec<(u64, u32)>,
}

impl Search {
    fn take(&mut self, visited: &Visited<'_>) {
        match visited.item {
            Item::Entry(entry) => {
                let index = entry.id.index;
                if index == self.after {
                    self.found = Some((visited.segment, visited.end));
                } else if index > self.after {
                    self.later.insert(index, inspect::records(visited.item));
                    let changed = inspect::changed_collections(visited.item);
                    self.changed.extend(changed.into_iter().map(|id| (index, id)));
                }
            }
            // Entries that an earlier truncation removed may have been written again at another place.
            Item::Control(Control::Truncate(kept)) => {
                let first_gone = kept.map_or(0, |kept| kept.index + 1);
                self.later.split_off(&first_gone);
                self.changed.retain(|(index, _)| *index < first_gone);
                if self.after >= first_gone {
                    self.found = None;
                }
            }
            Item::Control(_) => {}
        }
    }
}

/// Runs `wal truncate`.
///
/// # Errors
/// 2 if there is no entry with this index; 9 if it is not confirmed; 12 if the log is damaged.
pub(super) fn run(session: &mut Session, args: &TruncateArgs) -> Result {
    let place = OpenDirectory::change(session, &args.data_dir)?;
    place.shards(Some(args.shard))?;
    let mut search =
        Search { after: args.after, found: None, later: BTreeMap::new(), changed: Vec::new() };
    let walked = place.walk(args.shard, |visited| {
        search.take(visited);
        ControlFlow::Continue(())
    });
    let report = walked.map_err(|error| of_log(args.shard, &error))?;
    // A damaged log needs `repair`, which determines the last entry itself.
    dump::end(session, args.shard, &report)?;
    if report.last.is_none_or(|last| last.index <= args.after) {
        return print_result(session, args, &report, None);
    }
    if let Some(mark) = report.purged.filter(|mark| *mark >= args.after) {
        let message = format!(
            "--after {}: the log of shard {} was cleaned up to index {mark}, and cannot be truncated there",
            args.after, args.shard
        );
        return Err(Failure::usage(message)
            .hint("choose an index after the last checkpoint, or restore a backup")
            .into());
    }
    let Some(keep) = search.found else {
        let message =
            format!("--after {}: the log of shard {} has no such entry", args.after, args.shard);
        return Err(Failure::usage(message)
            .hint("prkdb wal info prints the range of indexes")
            .into());
    };
    if args.shard == METADATA_SHARD {
        let left = Names::read_to(&place, args.after);
        check_catalogue(&place, &left, &place.shards(None)?)?;
    }
    let plan = CutPlan::after(&report, Some(keep));
    check_history(args.shard, &report, &plan)?;
    let records: u64 = search.later.values().sum();
    let committed: u64 = search
        .later
        .iter()
        .filter(|(index, _)| report.committed.is_some_and(|committed| **index <= committed))
        .map(|(_, records)| records)
        .sum();
    for (path, kept) in plan.changes(&report) {
        let what = kept.map_or("is set aside".to_owned(), |len| format!("is cut to {len} bytes"));
        session.stderr.notice(&format!("{} {what}", messages::file(path)));
    }
    warn_of_losses(
        session.stderr,
        &place,
        &[args.shard],
        &search.changed.iter().map(|(_, id)| *id).collect(),
    );
    let entries = messages::count(search.later.len() as u64, "entry", "entries");
    let lost = messages::count(records, "record", "records");
    session.confirmation.destructive(&format!(
        "remove {entries} with {lost}, {committed} of them committed, from the log of shard {} in {}",
        args.shard,
        args.data_dir.display()
    ))?;
    let aside = place.truncate(args.shard, &report, &plan, SystemClock::new().wall_ms())?;
    let cut = Cut { entries: search.later.len() as u64, records, committed, aside };
    print_result(session, args, &report, Some(&cut))
}

/// The removed part.
struct Cut {
    entries: u64,
    records: u64,
    committed: u64,
    aside: Vec<PathBuf>,
}

fn print_result(
    session: &mut Session,
    args: &TruncateArgs,
    report: &LogReport,
    cut: Option<&Cut>,
) -> Result {
    let last = report.last.map(|last| last.index);
    if session.output.options.format.is_json() {
        let aside = cut.map_or(&[][..], |cut| cut.aside.as_slice()).iter();
        let aside: Vec<String> = aside.map(|path| path.display().to_string()).collect();
        let mut document = Object::document("prkdb.wal-truncate/1");
        document
            .add("shard", args.shard)
            .add("changed", cut.is_some())
            .add("last_index", cut.map_or(last, |_| Some(args.after)))
            .add("lost_entries", cut.map_or(0, |cut| cut.entries))
            .add("lost_records", cut.map_or(0, |cut| cut.records))
            .add("lost_committed_records", cut.map_or(0, |cut| cut.committed))
            .add("set_aside", aside);
        return session.output.document(&document);
    }
    let Some(cut) = cut else {
        let last =
            last.map_or("it is empty".to_owned(), |last| format!("it ends with index {last}"));
        return session.output.confirmation(&format!("nothing to cut: {last}"));
    };
    for path in &cut.aside {
        session.output.confirmation(&format!("set aside {}", path.display()))?;
    }
    let text = format!("the log of shard {} ends with index {}", args.shard, args.after);
    session.output.confirmation(&text)
}
