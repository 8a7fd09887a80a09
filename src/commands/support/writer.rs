//! Writers: the producer IDs by which `revert` selects the records of a load.

use std::{fmt, ops::Range};

use prkdb_documents::failure::{Failure, Result};

use super::{session::Session, stderr::stderr_is_terminal};

/// The producer IDs of a command that writes through several lanes: a mark, a random number for the run, and the lane.
#[derive(Clone, Copy)]
struct Family {
    mark: u64,
    /// The position of the mark.
    shift: u32,
    lanes: u64,
}

const REVERTS: Family = Family { mark: 0x7e_7e7e, shift: 40, lanes: 1 << 8 };
/// Conditional loads, and deletions of many keys.
const PARALLEL_COMMANDS: Family =
    Family { mark: prkdb_client::COMMAND_FAMILY_MARK as u64, ..PARALLEL_WRITES };
/// The HTTP requests of a user, and the parallel commands of version 0.1.9. They are frequent, so their mark is short.
/// A random ID that happens to have it is still a writer of its own.
const PARALLEL_WRITES: Family =
    Family { mark: prkdb_client::FAMILY_MARK as u64, shift: 56, lanes: 1 << 16 };

impl Family {
    fn has(self, producer_id: u64) -> bool {
        producer_id >> self.shift == self.mark
    }

    fn writer(self, random: u64) -> Writer {
        Writer::of(self.mark << self.shift | random & ((1 << self.shift) - 1))
    }
}

/// Returns the number of producer IDs of the writer that has this one.
fn lanes_of(producer_id: u64) -> u64 {
    let family =
        [REVERTS, PARALLEL_COMMANDS, PARALLEL_WRITES].into_iter().find(|it| it.has(producer_id));
    family.map_or(1, |it| it.lanes)
}

fn draw() -> Result<u64> {
    Ok(getrandom::u64().map_err(|error| Failure::io("generate random numbers", &error.into()))?)
}

/// One run of a command, or one producer of another client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Writer(u64);

impl Writer {
    /// Returns the writer of a producer ID. All lanes of a command are one writer.
    pub(crate) fn of(producer_id: u64) -> Self {
        Self(producer_id - producer_id % lanes_of(producer_id))
    }

    /// Returns the writer of a revert that has drawn this number.
    pub(crate) fn of_revert(random: u64) -> Self {
        REVERTS.writer(random)
    }

    /// Draws the writer of a new revert.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) fn draw_for_revert() -> Result<Self> {
        draw().map(Self::of_revert)
    }

    /// Draws the writer of a load with `--if-absent`, `--atomic` or `--sync`.
    ///
    /// # Errors
    /// Exit 13.
    pub(crate) fn draw_for_conditional_load() -> Result<Self> {
        draw().map(|random| PARALLEL_COMMANDS.writer(random))
    }

    /// Parses the form that commands print.
    pub(crate) fn parse(text: &str) -> std::result::Result<Self, &'static str> {
        let mut bytes = [0; 8];
        hex::decode_to_slice(text, &mut bytes)
            .map(|()| Self::of(u64::from_be_bytes(bytes)))
            .map_err(|_| "a writer has 16 hexadecimal digits; prkdb revert --list shows them")
    }

    pub(crate) fn is_revert(self) -> bool {
        REVERTS.has(self.0)
    }

    /// Returns whether it is one run of a command. Any other writer may have written correct records at other times.
    pub(crate) fn is_command(self) -> bool {
        self.is_revert()
            || PARALLEL_COMMANDS.has(self.0)
            || self.0 >> 56 == u64::from(prkdb_client::COMMAND_MARK)
    }

    /// Returns whether it can have several producer IDs, each with its own sequences.
    pub(crate) fn has_lanes(self) -> bool {
        lanes_of(self.0) > 1
    }

    pub(crate) fn producer_ids(self) -> Range<u64> {
        self.0..self.0.saturating_add(lanes_of(self.0))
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
    fn only_the_lanes_of_a_command_are_one_writer() {
        assert_eq!(Writer::parse("7e7e7e51c2d40a3f"), Ok(Writer::of_revert(0x51_c2d4_0a00)));
        assert_ne!(Writer::parse("4f1c09aa6b2dd6f0"), Writer::parse("4f1c09aa6b2dd6f1"));
        let load = Writer::draw_for_conditional_load().unwrap();
        let ids = load.producer_ids();
        assert_eq!([ids.start, ids.end - 1].map(Writer::of), [load; 2]);
        assert!(Writer::of(ids.end) != load && !load.is_revert());
        assert_eq!(Writer::of(7).to_string(), "0000000000000007");
        assert!(Writer::parse("7").is_err());
    }
}
