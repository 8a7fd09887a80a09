//! Points in time in the zone that a command uses.

use crate::commands::{
    failure::{Failure, Result},
    output::{Cell, TimeStyle, UnitStyle},
    session::Session,
    zone,
};
pub(crate) use crate::documents::moment::{FORMS, Moment, Zone};

impl Zone {
    /// Parses `local`, or an offset from UTC.
    ///
    /// # Errors
    /// The expected form.
    pub(crate) fn parse(text: &str) -> std::result::Result<Self, String> {
        match text {
            "local" => zone::check_local().map(|()| Self::Local),
            _ => text.parse().map(Self::Fixed).map_err(|_| "not local or +HH:MM".to_owned()),
        }
    }

    /// Returns the zone that a command uses for output.
    pub(crate) fn of(session: &Session) -> Self {
        match session.output.options.time {
            TimeStyle::Local => Self::Local,
            TimeStyle::Utc | TimeStyle::EpochMs => Self::Utc,
        }
    }
}

impl Moment {
    /// Like [`Moment::ms`], and prints how the time was understood. `flag` names the option for messages.
    ///
    /// # Errors
    /// 2 if the zone has no such time.
    pub(crate) fn understood(self, session: &Session, flag: &str, zone: Zone) -> Result<i64> {
        let ms = self.ms(session.options.clock.now_ms(), zone);
        let ms = ms
            .ok_or_else(|| Failure::usage(format!("{flag}: there is no such time in that zone")))?;
        let shown = Cell::Time(ms).text(UnitStyle::Raw, session.output.options.time);
        session.stderr.notice(&format!("{flag} {shown}"));
        Ok(ms)
    }
}
