//! Positions in partitions, as options name them.

use prkdb_client::{StartAt, wire};
use prkdb_documents::failure::Result;

use crate::support::{
    moment::{Moment, advice, understood, zone_of},
    session::Session,
};

/// A position in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum At {
    /// The first record that exists.
    Earliest,
    /// The end: after the last record.
    Latest,
    /// An offset.
    Offset(u64),
    /// The first record with this time or a later one, in milliseconds since 1970.
    Time(i64),
}

/// A position as it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PositionArg {
    /// A position that does not depend on the clock or a time zone.
    At(At),
    /// The first record with this time or a later one.
    Since(Moment),
}

impl PositionArg {
    /// Parses a start position.
    pub(crate) fn start(text: &str) -> std::result::Result<Self, String> {
        if let Some(time) = text.strip_prefix('@') {
            let read = Moment::parse(time).map(Self::Since);
            return read.ok_or_else(|| format!("not a time; after the @, {}", advice(time)));
        }
        let at = match text {
            "earliest" => At::Earliest,
            "latest" => At::Latest,
            _ => At::Offset(text.parse().map_err(|_| "not earliest, latest, OFFSET or @TIME")?),
        };
        Ok(Self::At(at))
    }

    /// Parses an end position, which cannot be `earliest`.
    pub(crate) fn end(text: &str) -> std::result::Result<Self, String> {
        let read = Self::start(text);
        if text == "earliest" || (read.is_err() && !text.starts_with('@')) {
            return Err("not latest, OFFSET or @TIME".to_owned());
        }
        read
    }

    /// Resolves the position, and prints how a time was understood.
    ///
    /// # Errors
    /// 2 if there is no such time.
    pub(crate) fn at(self, session: &Session, flag: &str) -> Result<At> {
        match self {
            Self::At(at) => Ok(at),
            Self::Since(moment) => {
                understood(moment, session, flag, zone_of(session)).map(At::Time)
            }
        }
    }
}

impl At {
    /// Returns the position for a consumer of the client.
    pub(crate) fn start(self) -> StartAt {
        match self {
            Self::Earliest => StartAt::Earliest,
            Self::Latest => StartAt::Latest,
            Self::Offset(offset) => StartAt::Offset(offset),
            Self::Time(ms) => StartAt::TimestampMs(ms),
        }
    }

    /// Returns the position for a request.
    pub(crate) fn position(self) -> wire::Position {
        use wire::position::Place as Wire;
        let place = match self {
            Self::Earliest => Wire::Earliest(true),
            Self::Latest => Wire::Latest(true),
            Self::Offset(offset) => Wire::Offset(offset),
            Self::Time(ms) => Wire::TimestampMs(ms),
        };
        wire::Position { place: Some(place) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_words_offsets_and_times() {
        let june = PositionArg::Since(Moment::At(1_370_044_800_000));
        for (text, place) in [
            ("earliest", PositionArg::At(At::Earliest)),
            ("latest", PositionArg::At(At::Latest)),
            ("0", PositionArg::At(At::Offset(0))),
            ("18446744073709551615", PositionArg::At(At::Offset(u64::MAX))),
            ("@2013-06-01 02:00:00+02:00", june),
            ("@1370044800", june),
            ("@1370044800000", june),
        ] {
            assert_eq!(PositionArg::start(text), Ok(place), "{text}");
        }
        for text in
            ["", "-1", "@", "@1", "@1370044800000000", "@soon", "first", "18446744073709551616"]
        {
            assert!(PositionArg::start(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_end_is_not_the_beginning() {
        assert_eq!(PositionArg::end("latest"), Ok(PositionArg::At(At::Latest)));
        assert_eq!(PositionArg::end("7"), Ok(PositionArg::At(At::Offset(7))));
        assert!(PositionArg::end("earliest").is_err());
        assert!(PositionArg::end("@soon").unwrap_err().contains("not a time"));
    }
}
