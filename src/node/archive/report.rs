//! The state of the archive, for `status` and the metrics.

use std::time::Duration;

use prkdb_archive::store::Traffic;
use prkdb_proto::v1;
use prkdb_types::ErrorCode;

use super::{
    failing::Failing,
    settings::{AGREE_HINT, Settings},
    writer::copy_conflict,
};
use crate::{Node, core::Phase, outcome::Failure};

/// The archive is behind when its lag exceeds both so many intervals and this time.
const BEHIND_INTERVALS: u32 = 6;
const BEHIND_TIME_MIN: Duration = Duration::from_secs(10);

/// Returns the age of the oldest write that may be in no point; `None` unless this node is the writer.
pub(crate) fn lag(node: &Node) -> Option<Duration> {
    let view = node.archive.view.borrow();
    Some(if view.is_behind {
        view.covered_at?.elapsed()
    } else {
        view.covered_at.map(|_| Duration::ZERO)?
    })
}

pub(crate) fn hold_time(node: &Node) -> Option<Duration> {
    let view = node.archive.view.borrow();
    view.covered_at.map(|_| view.hold_time)
}

/// Returns the time of the oldest point, since 1970.
pub(crate) fn oldest_point(node: &Node) -> Option<Duration> {
    let (oldest, _) = node.archive.view.borrow().span?;
    Some(Duration::from_millis(oldest.clock_ms().try_into().ok()?))
}

/// Returns how many times in a row each kind of work has failed; nothing unless this node is the writer.
pub(crate) fn failed_attempts(node: &Node) -> Vec<([&'static str; 1], u64)> {
    let view = node.archive.view.borrow();
    let base = view.failing_bases.values().map(|failing| failing.attempts).max().unwrap_or(0);
    let sweep = view.failing_sweep.as_ref().map_or(0, |failing| failing.attempts);
    let all = [("point", view.misses), ("base", base), ("sweep", sweep)].into_iter();
    all.filter(|_| view.covered_at.is_some()).map(|(work, count)| ([work], count.into())).collect()
}

pub(crate) fn traffic(node: &Node) -> Option<Traffic> {
    node.config().archive.archive().map(prkdb_archive::Archive::traffic)
}

/// Returns the state of the archive, if this node is the writer.
pub fn status(node: &Node) -> Option<v1::ArchiveStatus> {
    let lag_ms = super::millis(lag(node)?).unsigned_abs();
    let (stored, own) = (Settings::stored(node), Settings::own(node));
    let span = node.archive.view.borrow().span;
    let (from_ms, to_ms) =
        span.map(|(oldest, newest)| (oldest.clock_ms(), newest.clock_ms())).unzip();
    Some(v1::ArchiveStatus { url: stored.url().or(own.url())?.to_owned(), from_ms, to_ms, lag_ms })
}

pub(crate) fn reasons(node: &Node) -> Vec<v1::Reason> {
    let mut reasons = Vec::new();
    let mut report = |code: &str, message: String, hint: &str| {
        reasons.push(node.reason(v1::Severity::Degraded, code, None, message, hint));
    };
    let (own, stored) = (Settings::own(node), Settings::stored(node));
    let view = node.archive.view.borrow().clone();
    // New options need a moment until the leader has stored them.
    let has_settled = own == Settings::Unnamed || node.uptime() > BEHIND_TIME_MIN;
    let refusal = view.cause.as_ref().filter(|cause| cause.code == ErrorCode::ArchiveRefused);
    let refusal = refusal.filter(|_| view.lost.is_none());
    if let Some(failure) = view.conflict.as_deref().map(copy_conflict).as_ref().or(refusal) {
        report("archive_conflict", failure.to_string(), &failure.hint);
    } else if node.phase() == Phase::Serving && has_settled && !own.are_met_by(&stored) {
        let message = format!("node {} has {own}, and the cluster has {stored}", node.node_id());
        report("archive_conflict", message, AGREE_HINT);
    }
    let lag_max = (node.config().archive.interval * BEHIND_INTERVALS).max(BEHIND_TIME_MIN);
    if let Some(lag) = lag(node).filter(|lag| *lag > lag_max) {
        let cause = view.cause.as_ref().map_or("the store is slow".to_owned(), Failure::to_string);
        let message = format!(
            "the archive may be missing the writes of the last {} s: {cause}",
            lag.as_secs()
        );
        let hint = view.cause.as_ref().map_or("", |cause| &cause.hint);
        report("archive_behind", message, &or_fix(hint, "the archive then catches up"));
    }
    for (shard, failing) in view.failing_bases.iter().filter(|(_, it)| it.is_reported()) {
        let Failing { cause, hint, attempts } = failing;
        let message =
            format!("the base backup of shard {shard} has failed {attempts} times: {cause}");
        report("archive_failing", message, &or_fix(hint, "the node retries"));
    }
    if let Some(Failing { cause, hint, attempts }) = view.failing_sweep.filter(Failing::is_reported)
    {
        let message =
            format!("deleting old objects of the archive has failed {attempts} times: {cause}");
        report("archive_failing", message, &or_fix(&hint, "the node retries"));
    }
    if let Some(lost) = view.lost {
        report("archive_damaged", lost.to_string(), &lost.hint);
    } else if let Some(message) = view.damage {
        let hint = "take new base backups with prkdb archive sync --base; prkdb archive verify lists all damaged objects";
        report("archive_damaged", message, hint);
    }
    reasons
}

/// Returns the hint of a cause, or a general one, and what happens afterwards.
fn or_fix(hint: &str, afterwards: &str) -> String {
    format!("{}; {afterwards} automatically", if hint.is_empty() { "fix that cause" } else { hint })
}
