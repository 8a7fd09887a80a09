//! Decides what a revert does with one key. This is pure: it gets the key's records in the order of their offsets.

use prkdb_types::headers::{Operation, Ttl};

use crate::support::digest::Digest;

/// Stands for the value of a tombstone.
pub(super) const NO_VALUE: Digest = [0; 2];

/// The options that accept a loss.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(super) struct Allowances {
    /// Restore values with their full time to live, even if they would have expired by now
    #[arg(long)]
    pub(super) restart_ttl: bool,
    /// Restore values without their headers
    #[arg(long)]
    pub(super) drop_headers: bool,
    /// Skip the keys that cannot be restored, accept an incomplete plan, and exit with code 8 in either case
    #[arg(long)]
    pub(super) partial: bool,
}

/// What a revert does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Restore,
    Delete,
    Unchanged,
    Kept,
    /// A later record has written the wrong value again.
    Repeated,
    /// The log does not prove the earlier value.
    Unknown,
    /// The earlier value has a time to live.
    Expiring,
    /// The earlier value has headers, which a conditional put cannot write.
    Headers,
}

impl Action {
    /// The actions that refuse the whole revert, unless it is partial.
    pub(super) const REFUSED: [Self; 4] =
        [Self::Repeated, Self::Unknown, Self::Expiring, Self::Headers];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Delete => "delete",
            Self::Unchanged => "unchanged",
            Self::Kept => "kept",
            Self::Repeated => "repeated",
            Self::Unknown => "unknown",
            Self::Expiring => "expiring",
            Self::Headers => "headers",
        }
    }

    pub(super) fn is_write(self) -> bool {
        matches!(self, Self::Restore | Self::Delete)
    }
}

/// The time to live that a record states. Its length is not kept, to save memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Lifetime {
    #[default]
    Default,
    Limited,
    Unlimited,
}

impl From<Option<Ttl>> for Lifetime {
    fn from(ttl: Option<Ttl>) -> Self {
        match ttl {
            None => Self::Default,
            Some(Ttl::Ms(_)) => Self::Limited,
            Some(Ttl::Never) => Self::Unlimited,
        }
    }
}

/// A record of a key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Version {
    pub(super) offset: u64,
    pub(super) value: Digest,
    /// A hash of its headers besides the time to live; 0 without any.
    pub(super) headers: u64,
    pub(super) lifetime: Lifetime,
    pub(super) operation: Option<Operation>,
    pub(super) is_selected: bool,
    /// A revert has written it.
    pub(super) is_revert: bool,
    /// It writes a wrong value again. [`History::add`] sets this.
    pub(super) repeats: bool,
    /// It would repeat, but has the earlier value. So it is right only if the log proves that value.
    pub(super) is_excused: bool,
}

/// What the records of a key have in common with other keys.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Context {
    /// The end of the last hole in the key's partition or its ancestors; 0 without one.
    pub(super) hole_end: u64,
    /// As `hole_end`, without the holes that have only values which a retention would have deleted anyway; `None` if there
    /// is no such retention.
    pub(super) later_hole_end: Option<u64>,
    pub(super) has_default_ttl: bool,
    pub(super) allowances: Allowances,
}

/// The records of a key that decide its action.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct History {
    /// The last unselected record before the last selected record.
    pub(super) earlier: Option<Version>,
    pub(super) newest: Option<Version>,
    pub(super) has_selected: bool,
    /// The earlier value is proved if the log has no hole after this offset.
    proof_start: u64,
    /// A scan has shown that the newest value does not expire.
    pub(super) is_lasting: bool,
    /// The last value is that of `prkdb lock`.
    pub(super) is_lock: bool,
}

impl History {
    /// Adds the next record. In these examples, each word is the value of a record, and `*` marks a selected record:
    ///
    /// - `1 2* 2`: the last record *repeats* the wrong value, as `persist` does, so the key is not right although it is unselected.
    /// - `2 2* 2`: the last record *is excused*, because the wrong value equals the earlier value.
    /// - `1 2* 3 4*`: the key gets the value 3, so `proof_start` is the offset of 3, and a hole before it does not matter.
    pub(super) fn add(&mut self, mut version: Version) {
        let previous = self.newest;
        let is_expiry = version.operation == Some(Operation::Expired);
        if version.operation.is_some() {
            version.is_selected = is_expiry && previous.is_some_and(|it| it.is_selected);
        }
        if version.is_selected {
            self.earlier = previous.filter(|it| !it.is_selected).or(self.earlier);
            if let Some(previous) = previous.filter(|it| !it.is_selected && !it.is_excused) {
                self.proof_start = previous.offset;
            }
            self.has_selected = true;
        } else {
            let continues = |it: Version| {
                (it.is_selected || it.repeats || it.is_excused)
                    && (it.value == version.value || is_expiry && !it.is_excused)
            };
            let is_continued = previous.is_some_and(continues);
            let is_right =
                version.value == self.earlier_value() && !self.earlier.is_some_and(|it| it.repeats);
            version.repeats = !is_right && (is_continued || version.is_revert && self.has_selected);
            version.is_excused = is_right && is_continued && !version.is_revert;
        }
        (self.newest, self.is_lasting) = (Some(version), false);
    }

    fn earlier_value(&self) -> Digest {
        self.earlier.map_or(NO_VALUE, |it| it.value)
    }

    /// Returns whether only a scan can tell if the key needs a write: the newest record is wrong, but has the earlier value.
    pub(super) fn needs_scan(&self) -> bool {
        matches!((self.earlier, self.newest), (Some(earlier), Some(newest))
            if newest.is_selected && newest.value != NO_VALUE && (newest.value, newest.headers) == (earlier.value, earlier.headers))
    }

    pub(super) fn decide(&self, context: Context) -> Action {
        // The selected record was removed after it had been found.
        let Some(newest) = self.newest.filter(|_| self.has_selected) else {
            return Action::Unknown;
        };
        // Deleting a held lock would start a second job, and restoring a released one would block the next job.
        if self.is_lock {
            return Action::Kept;
        }
        let last_unselected = if newest.is_selected { self.earlier } else { Some(newest) };
        if last_unselected.is_some_and(|it| it.repeats) {
            return Action::Repeated;
        }
        let is_trimmed = self.earlier.is_some_and(|it| it.operation == Some(Operation::Trimmed));
        let is_past_retention = self.earlier_value() == NO_VALUE
            && context.later_hole_end.is_some_and(|end| end <= self.proof_start);
        let is_proved = context.hole_end <= self.proof_start && !is_trimmed || is_past_retention;
        if !is_proved && (newest.is_selected || newest.is_excused) {
            return Action::Unknown;
        }
        if !newest.is_selected {
            return if newest.value == self.earlier_value() {
                Action::Unchanged
            } else {
                Action::Kept
            };
        }
        let Some(earlier) = self.earlier.filter(|it| it.value != NO_VALUE) else {
            return if newest.value == NO_VALUE { Action::Unchanged } else { Action::Delete };
        };
        let expires = earlier.lifetime == Lifetime::Limited
            || earlier.lifetime == Lifetime::Default && context.has_default_ttl;
        if expires && !context.allowances.restart_ttl {
            Action::Expiring
        } else if !expires && self.needs_scan() && self.is_lasting {
            Action::Unchanged
        } else if earlier.headers != 0 && !context.allowances.drop_headers {
            Action::Headers
        } else {
            Action::Restore
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a record: its value or `-`, and marks for selected (`*`), a revert (`r`), a time to live (`t`), `never`
    /// (`n`), headers (`h`), expired (`x`) and trimmed (`T`).
    fn history(records: &str) -> History {
        let mut history = History::default();
        for (offset, word) in (0..).zip(records.split(' ')) {
            let has = |mark| word[1..].contains(mark);
            let ttl = has('t').then_some(Ttl::Ms(1)).or(has('n').then_some(Ttl::Never));
            history.add(Version {
                offset,
                value: if word.starts_with('-') {
                    NO_VALUE
                } else {
                    [word.as_bytes()[0].into(); 2]
                },
                headers: has('h').into(),
                lifetime: ttl.into(),
                operation: has('x')
                    .then_some(Operation::Expired)
                    .or(has('T').then_some(Operation::Trimmed)),
                is_selected: has('*'),
                is_revert: has('r'),
                ..Version::default()
            });
        }
        history
    }

    #[test]
    fn action_follows_the_first_condition_that_holds() {
        for (records, action) in [
            ("1 2*", Action::Restore),
            ("1 -* 3*", Action::Restore),
            ("1 2*t -x", Action::Restore),
            ("1 2* 3 4*", Action::Restore),
            ("2*", Action::Delete),
            ("1t -x 2*", Action::Delete),
            ("2*t -x", Action::Unchanged),
            ("1 2* 1r", Action::Unchanged),
            ("1 1* 1", Action::Unchanged),
            ("1 2* 3", Action::Kept),
            ("1 2* -", Action::Kept),
            ("1 2* 2", Action::Repeated),
            ("1 -* -", Action::Repeated),
            ("1 2* 2t -x", Action::Repeated),
            ("1 2* 2 3*", Action::Repeated),
            ("1 2* 2 3* 2r", Action::Repeated),
            ("1 2* 3 2r", Action::Repeated),
            ("-T 2*", Action::Unknown),
            ("1", Action::Unknown),
            ("1t 2*", Action::Expiring),
            ("1h 2*", Action::Headers),
        ] {
            assert_eq!(history(records).decide(Context::default()), action, "{records}");
        }
    }

    #[test]
    fn hole_hides_the_earlier_value_unless_it_precedes_it() {
        let decide =
            |records, hole_end| history(records).decide(Context { hole_end, ..Context::default() });
        assert_eq!(decide("0 1 2*", 1), Action::Restore);
        assert_eq!(decide("0 1 2*", 2), Action::Unknown);
        assert_eq!(decide("2*", 1), Action::Unknown);
        // The hole may have had another value, which a `persist` of the wrong one does not bring back.
        assert_eq!(decide("2 2* 2", 1), Action::Unknown);
        assert_eq!(decide("2 2* 2 2", 1), Action::Unknown);
        assert_eq!(decide("2 2* 2 3*", 1), Action::Unknown);
    }

    #[test]
    fn hole_of_a_retention_allows_only_a_deletion() {
        let decide = |records, later| {
            history(records).decide(Context {
                hole_end: 1,
                later_hole_end: Some(later),
                ..Context::default()
            })
        };
        assert_eq!(decide("2*", 0), Action::Delete);
        assert_eq!(decide("0 -T 2*", 1), Action::Delete);
        assert_eq!(decide("2*", 1), Action::Unknown);
        // The parent of a split can keep a value whose successor in the child was removed.
        assert_eq!(decide("1 2*", 0), Action::Unknown);
    }

    #[test]
    fn each_option_lifts_only_its_own_condition() {
        let decide = |records, restart_ttl, drop_headers| {
            let allowances = Allowances { restart_ttl, drop_headers, ..Allowances::default() };
            history(records).decide(Context {
                has_default_ttl: true,
                allowances,
                ..Context::default()
            })
        };
        assert_eq!(decide("1h 2*", false, true), Action::Expiring);
        assert_eq!(decide("1h 2*", true, false), Action::Headers);
        assert_eq!(decide("1h 2*", true, true), Action::Restore);
        assert_eq!(decide("1n 2*", false, false), Action::Restore);
    }

    #[test]
    fn same_value_is_unchanged_only_if_it_expires_as_before() {
        let allowances = Allowances { restart_ttl: true, ..Allowances::default() };
        let decide = |records, is_lasting| {
            History { is_lasting, ..history(records) }
                .decide(Context { allowances, ..Context::default() })
        };
        assert_eq!(decide("1 1*", true), Action::Unchanged);
        assert_eq!(decide("1 1*", false), Action::Restore);
        assert_eq!(decide("1t 1*", true), Action::Restore);
        assert_eq!(decide("1 1*h", true), Action::Restore);
    }
}
