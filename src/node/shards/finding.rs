//! Why a replica is replaced.

use std::fmt;

/// A kind of finding: the label `cause` of the metric `prkdb_repairs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A read or the scrubber found a damaged entry.
    DamagedRecord,
    /// The log does not open.
    DamagedLog,
    /// The file that names the node and its cluster is damaged.
    DamagedIdentity,
    /// The directory of the replica is gone or empty.
    Missing,
    /// The replica lacks entries that it has acknowledged, or has been replaced before.
    OldCopy,
    /// The replica needs a snapshot, and the disk has no room for that beside its files.
    NoRoom,
    /// Nothing is wrong: the layout gives the node a replica that it has not had.
    Moved,
}

impl Cause {
    /// The causes of repairs.
    pub(crate) const ALL: [Self; 6] = [
        Self::DamagedRecord,
        Self::DamagedLog,
        Self::DamagedIdentity,
        Self::Missing,
        Self::OldCopy,
        Self::NoRoom,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::DamagedRecord => "damaged_record",
            Self::DamagedLog => "damaged_log",
            Self::DamagedIdentity => "damaged_identity",
            Self::Missing => "missing",
            Self::OldCopy => "old_copy",
            Self::NoRoom => "no_room",
            Self::Moved => "moved",
        }
    }
}

/// What is wrong with a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind.
    pub cause: Cause,
    /// The file and the place, for people.
    pub detail: String,
}

impl Finding {
    pub(crate) fn new(cause: Cause, detail: &impl fmt::Display) -> Self {
        Self { cause, detail: detail.to_string() }
    }

    /// Returns the text of a note in a replica's directory, so that a repair knows its cause after a restart.
    pub(crate) fn to_note(&self) -> String {
        format!("{}\n{}\n", self.cause.name(), self.detail)
    }

    /// Reads such a text. It may be damaged or cut short, and then says less.
    pub(crate) fn from_note(text: &str) -> Self {
        let (name, detail) = text.split_once('\n').unwrap_or_default();
        match Cause::ALL.into_iter().chain([Cause::Moved]).find(|cause| cause.name() == name) {
            Some(cause) => Self::new(cause, &detail.trim_end()),
            None => Self::new(Cause::DamagedLog, &"an earlier start found damage"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_reads_back_and_any_text_is_one() {
        for cause in Cause::ALL {
            let finding = Finding::new(cause, &"two\nlines");
            assert_eq!(Finding::from_note(&finding.to_note()), finding);
        }
        for text in ["", "missing", "\n", "\u{fffd}ld_copy\nwhy"] {
            assert_eq!(Finding::from_note(text).cause, Cause::DamagedLog);
        }
    }
}
