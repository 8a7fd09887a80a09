//! Writers: the producer IDs by which `revert` selects the records of a load.

use std::fmt;

use prkdb_documents::failure::{Failure, Result};

use super::{session::Session, stderr::stderr_is_terminal};

/// The first three bytes of the producer IDs of a revert.
const REVERT_MARK: u64 = 0x7e_7e7e;
const MARK_SHIFT: u32 = 40;
/// The part of such an ID that distinguishes the lanes of one revert.
const LANE_MASK: u64 = 0xff;

/// One run of a command, or one producer of another client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Writer(u64);

impl Writer {
    /// Returns the writer of a producer ID. All lanes of a revert are one writer.
    pub(crate) fn of(producer_id: u64) -> Self {
        let writer = Self(producer_id);
        if writer.is_revert() { Self(producer_id & !LANE_MASK) } else { writer }
    }

    /// Returns the writer of a revert that has drawn this number.
    pub(crate) fn of_revert(random: u64) -> Self {
        Self::of(REVERT_MARK << MARK_SHIFT | random & ((1 << MARK_SHIFT) - 1))
    }

    /// Draws the writer of a new revert.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) fn draw_for_revert() -> Result<Self> {
        let failed =
            |error: getrandom::Error| Failure::io("generate random numbers", &error.into());
        Ok(Self::of_revert(getrandom::u64().map_err(failed)?))
    }

    /// Parses the form that commands print.
    pub(crate) fn parse(text: &str) -> std::result::Result<Self, &'static str> {
        let mut bytes = [0; 8];
        hex::decode_to_slice(text, &mut bytes)
            .map(|()| Self::of(u64::from_be_bytes(bytes)))
            .map_err(|_| "a writer has 16 hexadecimal digits; prkdb revert --list shows them")
    }

    pub(crate) fn is_revert(self) -> bool {
        self.0 >> MARK_SHIFT == REVERT_MARK
    }

    /// Returns the producer ID, or the first one of a revert.
    pub(crate) fn id(self) -> u64 {
        self.0
    }

    /// Like [`Self::print_undo`], but only on a terminal, so that the output of existing scripts stays the same.
    pub(crate) fn offer_undo(self, session: &Session, collection: &str) {
        if stderr_is_terminal() {
            self.print_undo(session, collection);
        }
    }

    /// Prints the command that reverts the records of this writer.
    pub(crate) fn print_undo(self, session: &Session, collection: &str) {
        let command = revert_command(session, collection, self);
        session.stderr.notice(&format!("undo: {command}"));
    }
}

/// Returns a `revert` command for the user to paste.
pub(crate) fn revert_command(
    session: &Session,
    collection: &str,
    rest: impl fmt::Display,
) -> String {
    let separator = if collection.starts_with('-') { '=' } else { ' ' };
    session.settings.command(format_args!("revert -c{separator}{collection} {rest}"))
}

impl fmt::Display for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl From<Writer> for serde_json::Value {
    fn from(writer: Writer) -> Self {
        writer.to_string().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lanes_of_a_revert_are_one_writer() {
        assert_eq!(Writer::parse("7e7e7e51c2d40a3f"), Ok(Writer::of_revert(0x51_c2d4_0a00)));
        assert_ne!(Writer::parse("4f1c09aa6b2dd6f0"), Writer::parse("4f1c09aa6b2dd6f1"));
        assert_eq!(Writer::of(7).to_string(), "0000000000000007");
        assert!(Writer::parse("7").is_err());
    }
}
