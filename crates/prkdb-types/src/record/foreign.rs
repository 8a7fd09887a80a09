//! Keys of types from other crates, each behind the feature with its name.

#[cfg(any(feature = "uuid", feature = "chrono"))]
use super::{Key, KeyRef, ValueKind};

/// Stored as its 16 bytes. Those of version 7 are in the order of their times.
#[cfg(feature = "uuid")]
impl Key for uuid::Uuid {
    const KIND: ValueKind = ValueKind::Bytes;
    fn encode(&self, out: &mut Vec<u8>) {
        self.as_bytes().encode(out);
    }
    fn encode_last(&self, out: &mut Vec<u8>) {
        self.as_bytes().encode_last(out);
    }
    fn text(&self) -> String {
        self.to_string()
    }
}

#[cfg(feature = "uuid")]
impl KeyRef<Self> for uuid::Uuid {}

#[cfg(feature = "chrono")]
mod dates {
    use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, NaiveTime, TimeZone, Timelike};

    use super::{Key, KeyRef, ValueKind};

    const NANOS: i128 = 1_000_000_000;

    macro_rules! numbers {
        ($($type:ty: $value:ident => $number:expr, $text:expr;)+) => {$(
            impl KeyRef<Self> for $type {}

            impl Key for $type {
                const KIND: ValueKind = ValueKind::Int;
                fn encode(&self, out: &mut Vec<u8>) {
                    let $value = self;
                    $number.encode(out);
                }
                fn text(&self) -> String {
                    let $value = self;
                    $text
                }
            }
        )+};
    }

    fn nanos(time: &NaiveDateTime) -> i128 {
        let time = time.and_utc();
        i128::from(time.timestamp()) * NANOS + i128::from(time.timestamp_subsec_nanos())
    }

    numbers! {
        NaiveDate: date => date.num_days_from_ce(), date.to_string();
        NaiveDateTime: time => nanos(time), format!("{time:?}");
        NaiveTime: time => {
            i128::from(time.num_seconds_from_midnight()) * NANOS + i128::from(time.nanosecond())
        }, time.to_string();
    }

    /// Stored as its nanoseconds since 1970: equal moments are equal, whatever the zone.
    impl<Z: TimeZone> Key for DateTime<Z> {
        const KIND: ValueKind = ValueKind::Int;
        fn encode(&self, out: &mut Vec<u8>) {
            nanos(&self.naive_utc()).encode(out);
        }
        fn text(&self) -> String {
            self.to_utc().to_rfc3339()
        }
    }

    impl<Z: TimeZone> KeyRef<Self> for DateTime<Z> {}
}

#[cfg(test)]
#[cfg(all(feature = "uuid", feature = "chrono"))]
mod tests {
    use chrono::{DateTime, FixedOffset, NaiveDate, NaiveTime, TimeDelta, Utc};
    use uuid::Uuid;

    use super::*;

    fn assert_ascending<K: Key>(values: &[K]) {
        for pair in values.windows(2) {
            assert!(pair[0].encoded() < pair[1].encoded(), "{} {}", pair[0].text(), pair[1].text());
            assert!(pair[0].record_key() < pair[1].record_key(), "{}", pair[0].text());
        }
    }

    #[test]
    fn bytes_are_in_the_order_of_the_values() {
        assert_ascending(&[0, 1, 255, 256, 1 << 100, u128::MAX].map(Uuid::from_u128));
        let begin = DateTime::<Utc>::UNIX_EPOCH;
        assert_ascending(&[
            DateTime::<Utc>::MIN_UTC,
            begin - TimeDelta::nanoseconds(1),
            begin,
            begin + TimeDelta::milliseconds(1),
            DateTime::<Utc>::MAX_UTC,
        ]);
        let date = NaiveDate::from_ymd_opt(2026, 1, 31).unwrap();
        assert_ascending(&[NaiveDate::MIN, date, date.succ_opt().unwrap(), NaiveDate::MAX]);
        assert_ascending(&[date.and_time(NaiveTime::MIN), date.and_hms_opt(0, 0, 1).unwrap()]);
        assert_ascending(&[NaiveTime::MIN, NaiveTime::from_hms_opt(23, 59, 59).unwrap()]);
    }

    #[test]
    fn equal_moments_are_equal_in_every_zone() {
        let zone = FixedOffset::east_opt(3600).unwrap();
        let begin = DateTime::<Utc>::UNIX_EPOCH;
        assert_eq!(begin.encoded(), begin.with_timezone(&zone).encoded());
        assert_eq!(begin.with_timezone(&zone).text(), begin.text());
    }
}
