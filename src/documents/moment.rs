//! Points in time as people write them: RFC 3339, a date, an age, `yesterday 14:00`.
//!
//! Their meaning depends on the clock and, without a zone, on the zone that the command uses. Commands print how they
//! understood a time.

use std::time::Duration;

use chrono::{
    DateTime, Days, FixedOffset, Local, MappedLocalTime, NaiveDateTime, NaiveTime, TimeZone as _,
    Utc,
};

use super::{
    timestamp::{civil, digits, zoned},
    values,
};

/// Description of the forms, for messages.
const FORMS: &str =
    "write 2013-06-01T10:00:00Z, 2013-06-01, -2h, 'yesterday 14:00', or 10 or 13 digits";

/// Returns how to correct a text that is not a time.
pub fn advice(text: &str) -> String {
    let age = text.trim_start_matches('@').strip_prefix('-').filter(|age| age.contains('M'));
    age.and_then(|age| values::duration(age).err()).unwrap_or_else(|| FORMS.to_owned())
}

/// A point in time as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Milliseconds since 1970.
    At(i64),
    /// A date and a time without a zone.
    Civil(NaiveDateTime),
    /// An age: this long ago.
    Ago(Duration),
    /// A time of day, this many days ago.
    Day(u64, NaiveTime),
}

/// Zone of a time that has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Zone {
    /// UTC.
    Utc,
    /// Zone of this machine.
    Local,
    /// Offset from UTC.
    Fixed(FixedOffset),
}

impl Zone {
    fn now(self, now_ms: i64) -> Option<NaiveDateTime> {
        let now = DateTime::<Utc>::from_timestamp_millis(now_ms)?;
        Some(match self {
            Self::Utc => now.naive_utc(),
            Self::Local => now.with_timezone(&Local).naive_local(),
            Self::Fixed(offset) => now.with_timezone(&offset).naive_local(),
        })
    }

    /// Returns whether a time occurs twice in this zone, because the clocks are set back.
    pub fn is_ambiguous(self, time: NaiveDateTime) -> bool {
        self == Self::Local && local_instants(time).count() > 1
    }

    /// Returns a time of this zone in milliseconds since 1970; `None` if the zone has no such time. An ambiguous time means
    /// its second occurrence.
    pub fn ms(self, time: NaiveDateTime) -> Option<i64> {
        match self {
            Self::Utc => Some(time.and_utc().timestamp_millis()),
            Self::Local => local_instants(time).max(),
            Self::Fixed(offset) => {
                Some(offset.from_local_datetime(&time).earliest()?.timestamp_millis())
            }
        }
    }
}

/// Returns the instants that a local time can mean, in any order.
fn local_instants(time: NaiveDateTime) -> impl Iterator<Item = i64> {
    let instants = match Local.from_local_datetime(&time) {
        MappedLocalTime::Single(only) => [Some(only), None],
        // The library includes the first second after the repeated hour.
        MappedLocalTime::Ambiguous(one, other) => [one, other].map(|instant| {
            Some(instant).filter(|it| it.with_timezone(&Local).naive_local() == time)
        }),
        MappedLocalTime::None => [None, None],
    };
    instants.into_iter().flatten().map(|instant| instant.timestamp_millis())
}

impl Moment {
    /// Returns whether the time has no zone of its own, and occurs twice in `zone`.
    pub fn is_ambiguous(self, now_ms: i64, zone: Zone) -> bool {
        matches!(self, Self::Civil(_) | Self::Day(..))
            && self
                .ms(now_ms, zone)
                .and_then(|ms| zone.now(ms))
                .is_some_and(|time| zone.is_ambiguous(time))
    }

    /// Parses a time; `None` if it has no known form.
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix('-') {
            Some(ago) => values::duration(ago).ok().map(Self::Ago),
            None => Self::parse_date_or_time(text),
        }
    }

    fn parse_date_or_time(text: &str) -> Option<Self> {
        if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return digits(text).filter(|_| matches!(text.len(), 10 | 13)).map(Self::At);
        }
        let (day, time) = text.split_once([' ', 'T']).unwrap_or((text, ""));
        let back = match day {
            "now" if time.is_empty() => return Some(Self::Ago(Duration::ZERO)),
            "today" => Some(0),
            "yesterday" => Some(1),
            _ => None,
        };
        match back {
            Some(back) if time.is_empty() => Some(Self::Day(back, NaiveTime::MIN)),
            Some(back) => clock(time).map(|time| Self::Day(back, time)),
            None => clock(text)
                .map(|time| Self::Day(0, time))
                .or_else(|| zoned(text).map(Self::At))
                .or_else(|| civil(text).map(Self::Civil)),
        }
    }

    /// Returns the time in milliseconds since 1970; `None` if the zone has no such time.
    pub fn ms(self, now_ms: i64, zone: Zone) -> Option<i64> {
        match self {
            Self::At(ms) => Some(ms),
            Self::Civil(time) => zone.ms(time),
            Self::Ago(ago) => now_ms.checked_sub(i64::try_from(ago.as_millis()).ok()?),
            Self::Day(back, time) => {
                let day = zone.now(now_ms)?.date().checked_sub_days(Days::new(back))?;
                zone.ms(day.and_time(time))
            }
        }
    }
}

fn clock(text: &str) -> Option<NaiveTime> {
    ["%H:%M", "%H:%M:%S"].iter().find_map(|format| NaiveTime::parse_from_str(text, format).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2020-02-29T12:00:00Z.
    const NOON: i64 = 1_582_977_600_000;
    const HOUR: i64 = 3_600_000;

    #[test]
    fn moments_are_read_as_people_say_them() {
        let east = Zone::Fixed("+05:45".parse().unwrap());
        let of_east = 5 * HOUR + HOUR / 4 * 3;
        for (text, zone, expected) in [
            ("2020-02-29T12:00:00Z", east, NOON),
            ("2020-02-29T17:45:00+0545", Zone::Utc, NOON),
            ("2020-02-29T12:00", Zone::Utc, NOON),
            ("2020-02-29 17:45:00", east, NOON),
            ("2020-02-29", Zone::Utc, NOON - 12 * HOUR),
            ("1582977600", east, NOON),
            ("1582977600000", east, NOON),
            ("now", east, NOON),
            ("-2h", east, NOON - 2 * HOUR),
            ("-1h 30m", Zone::Utc, NOON - HOUR / 2 * 3),
            ("today", Zone::Utc, NOON - 12 * HOUR),
            ("10:30", Zone::Utc, NOON - HOUR / 2 * 3),
            ("yesterday", Zone::Utc, NOON - 36 * HOUR),
            ("yesterday 14:00", east, NOON - 22 * HOUR - of_east),
        ] {
            let moment = Moment::parse(text).unwrap_or_else(|| panic!("{text}"));
            assert_eq!(moment.ms(NOON, zone), Some(expected), "{text}");
        }
        for text in ["", "-", "soon", "now 10:00", "yesterday noon", "15829776", "2020-02-30"] {
            assert_eq!(Moment::parse(text), None, "{text}");
        }
    }
}
