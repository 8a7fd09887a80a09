//! The time zone of the timestamps in an input that do not specify one.

use chrono::{DateTime, Local, TimeZone as _};
use prkdb_documents::timestamp::Timestamp;

use crate::support::{
    moment::{AMBIGUOUS, Zone},
    output::TimeStyle,
    settings::Settings,
};

/// How a timestamp without a zone is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InputZone {
    Utc,
    /// Only `PRKDB_TIME` selects the local zone. It is meant for output, and must not change what a script stores.
    UtcWithWarning,
    Local,
}

impl InputZone {
    pub(crate) fn of(settings: &Settings) -> Self {
        match settings.time.value {
            TimeStyle::Local if settings.time.is_option() => Self::Local,
            TimeStyle::Local => Self::UtcWithWarning,
            TimeStyle::Utc | TimeStyle::EpochMs => Self::Utc,
        }
    }

    /// Returns the milliseconds since 1970, or why the time is invalid.
    pub(crate) fn ms(self, time: Timestamp) -> Result<i64, String> {
        match DateTime::from_timestamp_millis(time.ms).map(|time| time.naive_utc()) {
            Some(civil) if time.lacks_zone && self == Self::Local => Zone::Local.ms(civil).ok_or_else(|| {
                format!("the time {civil} does not exist in the local zone; add its offset, or pass --time utc")
            }),
            _ => Ok(time.ms),
        }
    }

    /// Returns why a timestamp may mean another time, and how it is read in a file.
    pub(crate) fn doubt(self, time: Timestamp) -> Option<(&'static str, &'static str)> {
        let civil =
            DateTime::from_timestamp_millis(time.ms).filter(|_| time.lacks_zone)?.naive_utc();
        match self {
            Self::Utc => None,
            Self::UtcWithWarning => Some((
                "this time has no zone, and PRKDB_TIME does not apply to it; pass --time local or --time utc",
                "UTC",
            )),
            Self::Local => {
                Zone::Local.is_ambiguous(civil).then_some((AMBIGUOUS, "the second occurrence"))
            }
        }
    }

    /// Identifies the zone for a checkpoint, by its offsets in January and July of one year; `None` for UTC.
    pub(super) fn fingerprint(self) -> Option<String> {
        let offset =
            |month| Some(*Local.with_ymd_and_hms(2025, month, 15, 12, 0, 0).earliest()?.offset());
        (self == Self::Local).then(|| Some(format!("local ({}, {})", offset(1)?, offset(7)?)))?
    }
}
