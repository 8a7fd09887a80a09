//! Chooses the restore point for `--at`. It refuses a time in a gap, and warns of other reasons why the point may not be the
//! state of that moment.

use std::time::Duration;

use prkdb_archive::{
    Folder, Page,
    moment::{Doubt, Found},
};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

use super::failure;
use crate::support::{
    moment::{Moment, time_argument, time_text, understood, zone_of},
    output::readable_duration,
    session::Session,
};

/// Clocks may differ by this much without a warning. A time that is further in the future than the second limit is refused.
const AHEAD_MS_QUIET: i64 = 60_000;
const AHEAD_MS_MAX: i64 = 300_000;

/// The moment that a restore is to give.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    /// Every point that exists is before now, whatever the clocks show.
    Newest,
    At(i64),
}

impl Wanted {
    pub(super) fn of(session: &Session, at: Option<Moment>) -> Result<Self> {
        let Some(at) = at else { return Ok(Self::Newest) };
        let ms = understood(at, session, "--at", zone_of(session))?;
        Ok(if at == Moment::Ago(Duration::ZERO) { Self::Newest } else { Self::At(ms) })
    }
}

/// # Errors
/// 2 for a time in the future, 3 for a time before the oldest point or in a gap, and the errors of the store.
pub(super) async fn point(
    session: &Session,
    folder: &Folder,
    newest: &Page,
    wanted: Wanted,
) -> Result<Found> {
    let found = match wanted {
        Wanted::Newest => folder.newest_point(newest),
        Wanted::At(at_ms) => {
            let now_ms = session.options.clock.now_ms();
            check_clocks(session, newest, at_ms, now_ms)?;
            folder.point_at(newest, at_ms, now_ms).await
        }
    };
    let found = found.map_err(failure)?;
    for doubt in &found.doubts {
        let message = explain(session, &found, *doubt);
        if let Doubt::Gap(gap) = doubt {
            let [before, after] = [found.point, gap.end].map(|it| time_argument(it.clock_ms()));
            let hint = format!(
                "pass --at {before} for the state without the writes of the gap, or --at {after} for the state with all of them"
            );
            return Err(Failure::of(ErrorCode::ArchiveNotFound, message).hint(hint).into());
        }
        session.stderr.warning(&message);
    }
    Ok(found)
}

/// Compares the requested time and the archive's times with the clock of this machine.
pub(super) fn check_clocks(session: &Session, newest: &Page, at_ms: i64, now_ms: i64) -> Result {
    let latest_ms = newest.latest_clock_ms().map_or(now_ms, |ms| ms.max(now_ms));
    if at_ms.saturating_sub(latest_ms) > AHEAD_MS_QUIET {
        let (time, ahead) = (time_text(session, at_ms), readable_duration(at_ms.abs_diff(now_ms)));
        let message = format!("{time} is {ahead} in the future");
        if at_ms.saturating_sub(latest_ms) > AHEAD_MS_MAX {
            let hint =
                "a time without a zone is UTC; for the zone of this machine, add --time local";
            return Err(Failure::usage(message).hint(hint).into());
        }
        session.stderr.warning(&message);
    }
    let ahead_ms = newest.newest.map_or(0, |point| point.clock_ms().saturating_sub(now_ms));
    if ahead_ms > AHEAD_MS_QUIET {
        session.stderr.warning(&format!(
            "the newest restore point is dated {} in the future: the clocks of the cluster and of this machine differ",
            readable_duration(ahead_ms.unsigned_abs())
        ));
    }
    Ok(())
}

fn explain(session: &Session, found: &Found, doubt: Doubt) -> String {
    let time = |ms| time_text(session, ms);
    let point = time(found.point.clock_ms());
    match doubt {
        Doubt::Gap(gap) => format!(
            "the archive has a gap from {} to {}, in which no restore point was taken, so it does not have the state of that time",
            time(gap.from_ms),
            time(gap.end.clock_ms())
        ),
        Doubt::LaterWrites => format!(
            "the cluster accepted writes after its newest restore point, {point}, and the restore does not have them"
        ),
        Doubt::ClockOffset(offset_ms) => format!(
            "the node's clock had been set, and was {} {} the time of the logs: the restore point of {point} may be from \
             another moment than requested",
            readable_duration(offset_ms.unsigned_abs()),
            if offset_ms > 0 { "ahead of" } else { "behind" }
        ),
        Doubt::ClockStep => format!(
            "the node's clock had been set, so it skipped the requested time or showed it twice: the restore point of {point} \
             may be from another moment than requested"
        ),
    }
}
