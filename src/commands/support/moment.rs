//! Points in time in the zone that a command uses.

use chrono::{DateTime, Datelike as _, SecondsFormat};
use prkdb_documents::failure::{Failure, Result};

use crate::support::{
    output::{Cell, TimeStyle, UnitStyle},
    session::Session,
    zone,
};
pub(crate) use prkdb_documents::moment::{Moment, Zone, advice};

/// Parses `local`, or an offset from UTC.
///
/// # Errors
/// The expected form.
pub(crate) fn parse_zone(text: &str) -> std::result::Result<Zone, String> {
    match text {
        "local" => zone::check_local().map(|()| Zone::Local),
        _ => text.parse().map(Zone::Fixed).map_err(|_| "not local or +HH:MM".to_owned()),
    }
}

/// Parses a time, with an optional @ before it.
///
/// # Errors
/// The expected forms.
pub(crate) fn argument(text: &str) -> std::result::Result<Moment, String> {
    let is_number = text.bytes().all(|byte| byte.is_ascii_digit());
    let moment = Moment::parse(text.strip_prefix('@').unwrap_or(text));
    // A number alone could be meant as an offset.
    moment.filter(|_| !is_number).ok_or_else(|| format!("not a time; after an @, {}", advice(text)))
}

/// Returns the zone that a command uses for output.
pub(crate) fn zone_of(session: &Session) -> Zone {
    match session.output.options.time {
        TimeStyle::Local => Zone::Local,
        TimeStyle::Utc | TimeStyle::EpochMs => Zone::Utc,
    }
}

/// Like [`Moment::ms`], and prints how the time was understood. `flag` names the option for messages.
///
/// # Errors
/// 2 if the zone has no such time, or has it twice.
pub(crate) fn understood(moment: Moment, session: &Session, flag: &str, zone: Zone) -> Result<i64> {
    let now_ms = session.options.clock.now_ms();
    if moment.is_ambiguous(now_ms, zone) {
        return Err(Failure::usage(format!("{flag}: {AMBIGUOUS}")).into());
    }
    let ms = moment.ms(now_ms, zone);
    let ms =
        ms.ok_or_else(|| Failure::usage(format!("{flag}: there is no such time in that zone")))?;
    let shown = Cell::Time(ms).text(UnitStyle::Raw, session.output.options.time);
    session.stderr.notice(&format!("{flag} {shown}"));
    Ok(ms)
}

/// Why an option cannot have a local time from the hour in which the clocks are set back.
pub(crate) const AMBIGUOUS: &str =
    "this time occurs twice in the local zone; add its offset, such as +02:00";

/// Returns a time as the command prints times.
pub(crate) fn time_text(session: &Session, ms: i64) -> String {
    Cell::Time(ms).text(UnitStyle::Raw, session.output.options.time)
}

/// Returns a time as an argument. A small number would be read as seconds.
pub(crate) fn time_argument(ms: i64) -> String {
    let time = DateTime::from_timestamp_millis(ms).filter(|it| (0..=9999).contains(&it.year()));
    time.map_or_else(
        || format!("@{ms}"),
        |it| format!("@{}", it.to_rfc3339_opts(SecondsFormat::Millis, true)),
    )
}
