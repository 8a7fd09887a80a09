//! Decides whether a collection or a plan is refused. These functions are pure, and run before the first write.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

use prkdb_documents::{
    escape::escape_bytes,
    failure::{Failure, Result},
};
use prkdb_types::{ErrorCode, shell::quoted};

use super::{
    args::{Limit, Rules},
    plan::{Action, Plan},
};
use crate::{revert, support::log::State};

/// The bytes that end a prefix such as `eu/`.
const PREFIX_ENDS: &[u8] = b"/:|";

/// Refuses a collection that would lose unchanged keys, or in which `revert` could not take the load back.
pub(super) fn check_collection(state: &State, rules: &Rules) -> Result {
    let (name, settings) = (&state.collection.name, state.settings());
    let (why, hint) = if state.collection.is_mirror {
        ("it is a mirror, so it is read-only".to_owned(), "load the mirror's source".to_owned())
    } else if settings.retention_ms > 0 || settings.retention_bytes > 0 {
        (
            "it has a retention, which would delete unchanged keys".to_owned(),
            format!(
                "use another collection, or run: prkdb collection alter {name} --retention none"
            ),
        )
    } else if let Some(obstacle) = revert::obstacle(settings, state.collection.client_partitioner) {
        (
            obstacle.message(),
            "use a collection with a key index and another partitioner than client".to_owned(),
        )
    } else if settings.ttl_ms > 0 && !rules.never_expires {
        (
            "it has a default time to live, so unchanged keys would expire".to_owned(),
            "pass --ttl never, which cannot be combined with --atomic".to_owned(),
        )
    } else {
        return Ok(());
    };
    let message = format!("--sync: cannot use collection '{name}': {why}");
    Err(Failure::unsuitable(message).hint(hint).into())
}

/// Fails if the collection is not the one that was planned for. Even a setting that was changed and restored during the writes can
/// have given them a time to live, so any change counts.
pub(super) fn check_definition(before: &State, now: &State) -> Result {
    if before.has_same_definition(now) {
        return Ok(());
    }
    let name = &before.collection.name;
    let message = format!(
        "collection '{name}' was altered, split, moved, replaced or recovered during the load"
    );
    Err(Failure::of(ErrorCode::VersionMismatch, message)
        .hint("check the collection, and review a new plan with --dry-run")
        .into())
}

/// Refuses a plan that would replace the work of another client, or that exceeds a limit.
pub(super) fn check_plan(plan: &Plan, rules: &Rules, is_dry: bool) -> Result {
    let name = &plan.before.collection.name;
    let review = if is_dry { "" } else { "review it with --dry-run, and " };
    let keys = |first: &[u8], action| match plan.counts.of(action) - 1 {
        0 => format!("key '{}'", escape_bytes(first)),
        more => format!("key '{}' and {more} more", escape_bytes(first)),
    };
    let failure = if let Some(first) = &plan.first_expiring {
        Failure::unsuitable(format!(
            "the plan would remove the time to live of {}",
            keys(first, Action::Expiring)
        ))
        .hint(format!("{review}run prkdb persist -c {name} KEY or prkdb delete -c {name} KEY for each expiring key"))
    } else if let Some(first) = &plan.first_changed {
        written_by_another_client(&keys(first, Action::Changed))
    } else if let Some((prefix, outside)) =
        longer_prefix(plan).filter(|_| rules.max_delete != Limit::ALL)
    {
        forgotten_prefix(prefix, outside)
    } else {
        let stored = [Action::Update, Action::Delete, Action::Unchanged]
            .map(|it| plan.counts.of(it))
            .iter()
            .sum();
        let excesses = [
            excess_deletions(plan.counts.of(Action::Delete), stored, rules.max_delete),
            excess_updates(plan.counts.of(Action::Update), stored, rules.max_update),
        ];
        let (reasons, options): (Vec<_>, Vec<_>) = excesses.into_iter().flatten().unzip();
        if reasons.is_empty() {
            return Ok(());
        }
        Failure::differs(reasons.join("; ")).hint(format!("{review}pass {}", options.join(" ")))
    };
    Err(failure.into())
}

pub(super) fn written_by_another_client(keys: &str) -> Failure {
    Failure::of(
        ErrorCode::VersionMismatch,
        format!("another client has written {keys} during the load"),
    )
    .hint("stop the other writer, or give the file its own collection or --prefix")
}

/// Returns the longest prefix of all keys of the file that ends a part of a key, with the first key to delete outside that prefix.
/// All keys to delete begin with `--prefix`, so the result is longer than that option.
fn longer_prefix(plan: &Plan) -> Option<(&[u8], &[u8])> {
    let shared = plan.contents.shared_prefix.as_deref()?;
    let prefix = shared.get(..=shared.iter().rposition(|byte| PREFIX_ENDS.contains(byte))?)?;
    let (outside, _) = plan.deletions.iter().find(|(key, _)| !key.starts_with(prefix))?;
    Some((prefix, outside))
}

fn forgotten_prefix(prefix: &[u8], outside: &[u8]) -> Failure {
    let separator = if prefix.starts_with(b"-") { '=' } else { ' ' };
    // An argument cannot contain NUL.
    let keep = if prefix.contains(&0) {
        "give the file its own collection".to_owned()
    } else {
        format!("pass --prefix{separator}{}", quoted(OsStr::from_bytes(prefix)))
    };
    let (prefix, outside) = (escape_bytes(prefix), escape_bytes(outside));
    Failure::differs(format!(
        "all keys of the file begin with '{prefix}', but the plan deletes '{outside}'"
    ))
    .hint(format!(
        "{keep} to keep the other keys; otherwise delete them first, or pass --max-delete 100%"
    ))
}

fn share(keys: u64, stored: u64) -> String {
    match keys * 100 / stored {
        0 => format!("{keys} of {stored} keys"),
        percent => format!("{keys} of {stored} keys ({percent} %)"),
    }
}

/// Returns the reason, and the option that allows the deletions.
fn excess_deletions(keys: u64, stored: u64, limit: Limit) -> Option<(String, String)> {
    // A number that suits the usual collection must not empty a smaller one.
    let is_majority = keys > stored / 2;
    let why = match limit {
        _ if keys > limit.of(stored) => format!("--max-delete is {limit}"),
        Limit::Keys(_) if is_majority => {
            "a number in --max-delete allows at most half of the keys".to_owned()
        }
        _ => return None,
    };
    let needed =
        if is_majority { Limit::percent((keys * 100).div_ceil(stored)) } else { Limit::Keys(keys) };
    Some((
        format!("the plan deletes {}, but {why}", share(keys, stored)),
        format!("--max-delete {needed}"),
    ))
}

/// Returns the reason, and the option that allows the updates.
fn excess_updates(keys: u64, stored: u64, limit: Limit) -> Option<(String, String)> {
    (keys > limit.of(stored)).then(|| {
        let reason =
            format!("the plan updates {}, but --max-update is {limit}", share(keys, stored));
        (reason, format!("--max-update {keys}"))
    })
}
