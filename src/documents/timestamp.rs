//! Parses timestamps into milliseconds since 1970.

use chrono::{
    DateTime, Datelike, NaiveDate, NaiveDateTime,
    format::{Item, Parsed, StrftimeItems, parse},
};

const UTC_NAMES: [&str; 3] = ["UTC", "GMT", "Z"];

/// A timestamp that was parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp {
    /// Milliseconds since 1970. A time without a zone is read as UTC.
    pub ms: i64,
    /// The text has a date and a time, but no zone.
    pub lacks_zone: bool,
}

impl Timestamp {
    pub(crate) fn exact(ms: i64) -> Self {
        Self { ms, lacks_zone: false }
    }
}

/// Format of timestamps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum TimestampFormat {
    /// RFC 3339, or a number: 10 digits are seconds, 13 milliseconds, 16 microseconds.
    #[default]
    Auto,
    /// A format as in strftime.
    Strftime(String),
}

impl TimestampFormat {
    /// Parses a format as in strftime.
    ///
    /// # Errors
    /// A message that names the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() || StrftimeItems::new(text).any(|item| item == Item::Error) {
            return Err("not a strftime format, such as '%Y-%m-%d %H:%M'".to_owned());
        }
        // In other tools `%f` is the fraction of a second; in this library it would be a number of nanoseconds.
        let text = text.replace(".%f", "%.f");
        if text.replace("%%", "").contains("%f") {
            return Err("'%f' must follow a point, as in '%S.%f'".to_owned());
        }
        Ok(Self::Strftime(text))
    }

    /// Parses a timestamp.
    ///
    /// # Errors
    /// A message that names the problem.
    pub fn read(&self, text: &[u8]) -> Result<Timestamp, String> {
        let wrong = || format!("timestamp '{}'", super::escape::escape_bytes(text));
        let text = std::str::from_utf8(text).map_err(|_| format!("{} is not UTF-8", wrong()))?;
        let read = match self {
            Self::Auto if is_number(text) => {
                return digits(text).map(Timestamp::exact).ok_or_else(|| {
                    format!("{}: a Unix timestamp must have 10, 13 or 16 digits", wrong())
                });
            }
            Self::Auto => fractional_seconds(text).map(Timestamp::exact).or_else(|| moment(text)),
            Self::Strftime(format) => formatted(text, format),
        };
        read.ok_or_else(|| match self {
            Self::Auto => format!("{} is not RFC 3339", wrong()),
            Self::Strftime(format) if format.contains("%Z") => {
                format!("{} does not match '{format}', with UTC, GMT or Z for the zone", wrong())
            }
            Self::Strftime(format) => format!("{} does not match '{format}'", wrong()),
        })
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses seconds, milliseconds or microseconds since 1970, depending on the number of digits.
pub fn digits(text: &str) -> Option<i64> {
    let number: i64 = text.parse().ok()?;
    match text.len() {
        10 => Some(number * 1000),
        13 => Some(number),
        16 => Some(number / 1000),
        _ => None,
    }
}

/// Parses seconds since 1970 with a fraction, such as `1575413122.764317`.
fn fractional_seconds(text: &str) -> Option<i64> {
    let (seconds, fraction) = text.split_once('.')?;
    let is_valid = seconds.len() == 10 && is_number(seconds) && is_number(fraction);
    is_valid.then(|| digits(&format!("{seconds}{fraction:0<3.3}")))?
}

/// Parses RFC 3339, or a time without a zone as UTC.
fn moment(text: &str) -> Option<Timestamp> {
    zoned(text).map(Timestamp::exact).or_else(|| {
        let time = civil(text).filter(|time| has_four_digit_year(time, text))?;
        Some(Timestamp { ms: time.and_utc().timestamp_millis(), lacks_zone: true })
    })
}

/// Parses RFC 3339, also with a space instead of the T, and with zones such as `+0530` and `+00`.
pub fn zoned(text: &str) -> Option<i64> {
    let formats = ["%Y-%m-%dT%H:%M:%S%.f%#z", "%Y-%m-%d %H:%M:%S%.f%#z", "%Y-%m-%dT%H:%M%#z"];
    let read = |format| {
        DateTime::parse_from_str(text, format).ok().filter(|time| has_four_digit_year(time, text))
    };
    let time =
        DateTime::parse_from_rfc3339(text).ok().or_else(|| formats.into_iter().find_map(read));
    time.map(|time| time.timestamp_millis())
}

/// Parses a date, or a date and a time, without a zone.
pub fn civil(text: &str) -> Option<NaiveDateTime> {
    let formats =
        ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%dT%H:%M", "%Y-%m-%d %H:%M"];
    let time = formats.iter().find_map(|format| NaiveDateTime::parse_from_str(text, format).ok());
    time.or_else(|| NaiveDate::parse_from_str(text, "%Y-%m-%d").ok()?.and_hms_opt(0, 0, 0))
}

fn formatted(text: &str, format: &str) -> Option<Timestamp> {
    if format.contains("%Z") {
        // Names of zones are ambiguous.
        let named = |zone| format.replace("%Z", zone);
        let time = UTC_NAMES.into_iter().find_map(|zone| formatted(text, &named(zone)))?;
        return Some(Timestamp::exact(time.ms));
    }
    let mut parsed = Parsed::new();
    parse(&mut parsed, text, StrftimeItems::new(format)).ok()?;
    if parsed.timestamp().is_none() && parsed.minute().is_none() {
        parsed.set_minute(0).ok()?;
        if parsed.hour_mod_12().is_none() {
            parsed.set_hour(0).ok()?;
        }
    }
    // Only the text shows where a word begins, as in `%TZ`.
    let names_utc = text.split(|c: char| !c.is_alphabetic()).any(|word| UTC_NAMES.contains(&word))
        || ["+00", "-0000", "-00:00"].iter().any(|zero| format.contains(zero));
    let lacks_zone = !names_utc && parsed.offset().is_none() && parsed.timestamp().is_none();
    if parsed.offset().is_none() {
        parsed.set_offset(0).ok()?;
    }
    parsed
        .to_datetime()
        .ok()
        .filter(|time| has_four_digit_year(time, text))
        .map(|time| Timestamp { ms: time.timestamp_millis(), lacks_zone })
}

/// `%Y` also accepts a year with two digits, and `%s` a number of milliseconds.
fn has_four_digit_year(time: &impl Datelike, text: &str) -> bool {
    match time.year() {
        year @ 0..1000 => text.contains(&format!("{year:04}")),
        year => (1000..=9999).contains(&year),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEN: i64 = 1_356_998_400_000;

    #[test]
    fn forms_of_one_moment_are_one_time() {
        for text in [
            "2013-01-01T00:00:00Z",
            "2013-01-01 00:00:00Z",
            "2013-01-01T05:30:00+05:30",
            "2013-01-01T00:00:00",
            "2013-01-01 00:00:00.000",
            "2013-01-01",
            "2013-01-01T05:30:00+0530",
            "2013-01-01 00:00:00+00",
            "1356998400",
            "1356998400000",
            "1356998400000999",
        ] {
            assert_eq!(
                TimestampFormat::Auto.read(text.as_bytes()).map(|it| it.ms),
                Ok(TEN),
                "{text}"
            );
        }
    }

    #[test]
    fn an_early_year_is_accepted_if_it_has_four_digits() {
        for format in [TimestampFormat::Auto, TimestampFormat::parse("%F %T").unwrap()] {
            assert_eq!(
                format.read(b"0001-01-01 00:00:00").map(|it| it.ms),
                Ok(-62_135_596_800_000)
            );
        }
    }

    #[test]
    fn what_is_no_time_says_why() {
        let refused = |text: &str| TimestampFormat::Auto.read(text.as_bytes()).unwrap_err();
        assert_eq!(refused("NA"), "timestamp 'NA' is not RFC 3339");
        assert!(refused("123").contains("10, 13 or 16 digits"));
        for text in [
            "",
            "15-06-24 10:00",
            "2013-13-01",
            "2013-01-01T24:00:00Z",
            "-1356998400",
            "99999999999999999999",
        ] {
            refused(text);
        }
    }

    #[test]
    fn a_format_reads_times_with_and_without_a_zone_and_dates() {
        for (format, text) in [
            ("%d.%m.%Y %H:%M", "01.01.2013 00:00"),
            ("%Y%m%d", "20130101"),
            ("%Y-%m-%d %H:%M:%S %z", "2013-01-01 01:00:00 +0100"),
            ("%s", "1356998400"),
            ("%F %H%z", "2013-01-01 05+0500"),
            ("%F %I %p %z", "2012-12-31 11 PM -0100"),
            ("%Y-%m-%d %H:%M:%S.%f", "2013-01-01 00:00:00.000"),
            ("%Y-%m-%d %H:%M %Z", "2013-01-01 00:00 GMT"),
        ] {
            let format = TimestampFormat::parse(format).unwrap();
            assert_eq!(format.read(text.as_bytes()).map(|it| it.ms), Ok(TEN), "{text}");
        }
        let half = TimestampFormat::parse("%H:%M:%S.%f %Y-%m-%d").unwrap();
        assert_eq!(half.read(b"00:00:00.5 2013-01-01").map(|it| it.ms), Ok(TEN + 500));
        let zone = TimestampFormat::parse("%Y-%m-%d %H:%M %Z").unwrap();
        assert!(zone.read(b"2013-01-01 00:00 EST").unwrap_err().contains("UTC, GMT or Z"));
        for (format, text) in
            [("%F %I:%M", "2013-01-01 05:30"), ("%m/%d/%Y", "6/1/24"), ("%s", "1356998400000")]
        {
            TimestampFormat::parse(format).unwrap().read(text.as_bytes()).unwrap_err();
        }
        assert!(TimestampFormat::parse("%S,%f").is_err());
        assert!(TimestampFormat::parse("%Q").is_err());
        assert!(TimestampFormat::parse("").is_err());
        let format = TimestampFormat::parse("%Y").unwrap();
        assert_eq!(format.read(b"x").unwrap_err(), "timestamp 'x' does not match '%Y'");
    }

    #[test]
    fn literal_offset_of_zero_is_utc_anywhere_in_a_format() {
        for (format, text, lacks_zone) in [
            ("%a %b %d %T +0000 %Y", "Tue Jan 01 00:00:00 +0000 2013", false),
            ("[%F %T+00:00]", "[2013-01-01 00:00:00+00:00]", false),
            ("%F %T+00", "2013-01-01 00:00:00+00", false),
            ("%F %T -0000", "2013-01-01 00:00:00 -0000", false),
            ("%F %T-00:00", "2013-01-01 00:00:00-00:00", false),
            ("%F-%H%M", "2013-01-01-0000", true),
            ("%F+%H:%M", "2013-01-01+00:00", true),
        ] {
            let time = formatted(text, format).unwrap();
            assert_eq!((time.ms, time.lacks_zone), (TEN, lacks_zone), "{text}");
        }
    }
}
