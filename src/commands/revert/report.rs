//! The messages of `revert`: what a plan selects, why it is refused, and its result.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

use prkdb_client::Client;
use prkdb_documents::failure::Failure;
use prkdb_types::shell::quoted;

use super::{
    history::{Action, Allowances},
    plan::{Counts, FIRST_VERSION, Incomplete, Key, Plan, Selection},
    review::{KeptKeys, Review},
};
use crate::{
    collection,
    support::{
        moment::{time_argument, time_text},
        output::Object,
        session::Session,
        writer::{Writer, revert_command},
    },
};

fn name(writer: Option<Writer>) -> String {
    writer.map_or_else(|| "no writer".to_owned(), |writer| format!("writer {writer}"))
}

fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Prints what a user should check before confirming a plan.
pub(super) fn describe(session: &Session, plan: &Plan, review: &Review) {
    let stderr = session.stderr;
    for (label, noun, writers) in [
        ("selected", "record", &review.selected),
        ("source", "value", &review.sources),
        ("unchanged", "value", &review.unchanged),
    ] {
        for (writer, records) in &writers.listed {
            let [first, last] =
                [records.first_ms, records.last_ms].map(|ms| time_text(session, ms));
            let times = if first == last {
                format!("at {first}")
            } else {
                format!("from {first} to {last}")
            };
            let total = writer.and_then(|it| plan.totals.get(&it)).filter(|_| label == "selected");
            let count = match total.filter(|total| **total > records.count) {
                Some(total) => format!("{} of {}", records.count, counted(*total, noun)),
                None => counted(records.count, noun),
            };
            stderr.notice(&format!("{label}: {count} of {}, {times}", name(*writer)));
        }
        if writers.others > 0 {
            stderr
                .notice(&format!("{label}: {} of further writers", counted(writers.others, noun)));
        }
    }
    if review.undeleted > 0 {
        stderr.warning(&format!(
            "the plan restores {}; deleting a missing key leaves no record, so a key returns even if a client has deleted it \
             again since then",
            counted(review.undeleted, "deleted key")
        ));
    }
    if let count @ 1.. = plan.deleted_past_retention() {
        stderr.warning(&format!(
            "the plan deletes {} without an earlier value in the log; if there was one, the retention or a truncation has removed it",
            counted(count, "key")
        ));
    }
    let is_altered = plan.state.collection.version > FIRST_VERSION;
    if is_altered && review.has_default_lifetime {
        let effect = if plan.state.settings().ttl_ms == 0 {
            "if it once had a default time to live, the restored values no longer expire".to_owned()
        } else {
            let alter = format!("collection alter {} --ttl none", plan.state.collection.name);
            format!(
                "restored values get its present default time to live, even if they had none or a longer one; \
                 only if they were written without a default, remove it until the revert has ended ({}); \
                 no value that is written meanwhile gets the default",
                session.settings.command(alter)
            )
        };
        stderr.warning(&format!("the collection was altered, renamed or split; {effect}"));
    }
}

/// Warns if consumer groups will read the restored values as new records.
pub(super) async fn warn_of_groups(session: &Session, client: &Client, collection: &str) {
    if let Some(names) = collection::reader_names(client, collection).await {
        session.stderr.warning(&format!(
            "each restored value is a new record, so these groups process it again: {names}"
        ));
    }
}

pub(super) fn warn_of_kept(session: &Session, plan: &Plan, kept: &KeptKeys) {
    let has_later_write = |key: &Key| plan.action(key) == Action::Kept && !key.history.is_lock;
    let count = plan.keys.iter().filter(|key| has_later_write(key)).count() as u64;
    if count == 0 {
        return;
    }
    let is_kept = |index: usize| plan.keys.get(index).is_some_and(has_later_write);
    let listed = kept.0.iter().filter(|(index, _)| is_kept(**index));
    let mut keys: Vec<_> =
        listed.map(|(_, (key, writer))| format!("{key} ({})", name(*writer))).collect();
    if count > keys.len() as u64 {
        keys.push("...".to_owned());
    }
    session.stderr.warning(&format!(
        "later writes are kept for {}: {}; if those writes are wrong too, revert all wrong writers in one command",
        counted(count, "key"),
        keys.join(", ")
    ));
}

/// Returns the counts as a sentence, for a plan or for a result.
pub(super) fn summary(counts: &Counts, is_plan: bool) -> String {
    let [restored, deleted] =
        if is_plan { ["to restore", "to delete"] } else { ["restored", "deleted"] };
    let always = [
        (Action::Restore, restored),
        (Action::Delete, deleted),
        (Action::Unchanged, "unchanged"),
        (Action::Kept, "kept"),
    ];
    let refused =
        Action::REFUSED.into_iter().filter(|it| counts.of(*it) > 0).map(|it| (it, it.name()));
    let parts = always
        .into_iter()
        .chain(refused)
        .map(|(action, word)| format!("{} {word}", counts.of(action)));
    parts.collect::<Vec<_>>().join(", ")
}

pub(super) fn add_counts(object: &mut Object, counts: &Counts) {
    object.add("restored", counts.of(Action::Restore)).add("deleted", counts.of(Action::Delete));
    for action in [Action::Unchanged, Action::Kept].into_iter().chain(Action::REFUSED) {
        object.add(action.name(), counts.of(action));
    }
}

/// Returns the reasons why a plan is partial.
pub(super) fn reasons(plan: &Plan, counts: &Counts) -> String {
    let of_keys = [
        (Action::Repeated, "a later record repeats the wrong value of"),
        (Action::Unknown, "the log does not prove the earlier value of"),
        (Action::Expiring, "a time to live would apply to the restored value of"),
        (Action::Headers, "headers belong to the earlier value of"),
    ];
    let of_keys = of_keys.into_iter().filter(|(action, _)| counts.of(*action) > 0);
    let of_keys = of_keys.map(|(action, text)| {
        format!("{text} {} ({})", counted(counts.of(action), "key"), action.name())
    });
    let of_plan = plan.incomplete.map(|why| match why {
        Incomplete::Keyless => "selected records without a key cannot be reverted".to_owned(),
        Incomplete::Hole(partition) => {
            format!("selected records may have been removed from partition {partition}")
        }
    });
    of_keys.chain(of_plan).collect::<Vec<_>>().join("; ")
}

/// Returns the error that refuses a partial plan, with the ways out.
pub(super) fn refusal(session: &Session, plan: &Plan, review: &Review, counts: &Counts) -> Failure {
    let collection = &plan.state.collection.name;
    let has = |action| counts.of(action) > 0;
    let mut ways = Vec::new();
    if has(Action::Expiring) {
        ways.push("--restart-ttl restores values with their full time to live, or with the collection's default".to_owned());
    }
    if has(Action::Headers) {
        ways.push("--drop-headers restores values without their headers".to_owned());
    }
    if has(Action::Unknown) || matches!(plan.incomplete, Some(Incomplete::Hole(_))) {
        if !plan.has_hole_after_log_start() {
            ways.push("a truncation or a retention has removed the older records".to_owned());
        } else if plan.state.is_compacted() {
            ways.push("a compacted collection proves earlier values only within half of the compaction lag that it was created with, and not after a split, a move, a rename, an alteration, a restore, a recovery or a promotion".to_owned());
        }
        let restore = format!("archive restore --collection {collection} --as NAME --at TIME");
        ways.push(format!(
            "an archive has the earlier state ({})",
            session.settings.command(restore)
        ));
    }
    ways.push("--partial reverts only the other keys".to_owned());
    if has(Action::Repeated) {
        ways.push("that suffices if a corrected load has written the repeated values".to_owned());
        ways.extend(for_repeated(session, plan, review));
    }
    let mut details = Object::default();
    details.add("writer", serde_json::Value::Null);
    add_counts(&mut details, counts);
    let message = format!("{}; nothing was written", reasons(plan, counts));
    Failure::revert_refused(message).hint(ways.join("; ")).details(details.into())
}

/// Returns a plan that includes the repeating records, unless it would be refused.
fn for_repeated(session: &Session, plan: &Plan, review: &Review) -> Option<String> {
    let mut selection = plan.selection.clone();
    let repeaters: Option<Vec<Writer>> = review.repeaters.listed.keys().copied().collect();
    let is_listable = review.repeaters.others == 0 && selection.between.is_none();
    let others = if let Some(repeaters) = repeaters.filter(|_| is_listable) {
        selection.writers.extend(repeaters);
        "their writers"
    } else {
        let all = || review.selected.listed.values().chain(review.repeaters.listed.values());
        let from = all().map(|it| it.first_ms).min().unwrap_or_default();
        let to = all().map(|it| it.last_ms).max().unwrap_or_default().saturating_add(1);
        if from < plan.state.collection.created_ms {
            return None;
        }
        selection.writers.clear();
        selection.between = Some(from..to);
        "that period"
    };
    let command = command(session, &plan.state.collection.name, &selection, plan.allowances);
    Some(format!(
        "if the repeating records are wrong too, review this plan, which also reverts all other records of {others}: {command} --dry-run"
    ))
}

/// Returns the command for a selection. Its times are absolute, so that it selects the same records when it runs later.
pub(super) fn command(
    session: &Session,
    collection: &str,
    selection: &Selection,
    allowances: Allowances,
) -> String {
    let mut words: Vec<_> = selection.writers.iter().map(Writer::to_string).collect();
    words.extend(
        selection
            .between
            .as_ref()
            .map(|it| format!("--between {} {}", time_argument(it.start), time_argument(it.end))),
    );
    if !selection.prefix.is_empty() {
        words.push(format!("--prefix={}", quoted(OsStr::from_bytes(&selection.prefix))));
    }
    let options = [
        ("--restart-ttl", allowances.restart_ttl),
        ("--drop-headers", allowances.drop_headers),
        ("--partial", allowances.partial),
    ];
    words
        .extend(options.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| name.to_owned()));
    revert_command(session, collection, words.join(" "))
}
