//! The options of `--sync`, and the limits that they set.

use std::{ffi::OsString, fmt, os::unix::ffi::OsStrExt as _};

use prkdb_client::Ttl;
use prkdb_documents::failure::{Failure, Result};

use crate::load::args::{InputArgs, OnError, RunArgs};

/// A percentage has at most this many decimal places.
const DECIMALS: usize = 6;
/// One percent, in the unit of [`Limit::Share`].
const PERCENT: u64 = 1_000_000;

// A doc comment would replace the help of the command.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SyncArgs {
    /// Make the collection equal to the file: write only the differences, and delete the keys that the file does not have. This has
    /// nothing to do with syncing the disk
    #[arg(long, conflicts_with_all = ["checkpoint", "resume", "skip", "if_absent", "batch_size", "batch_bytes"])]
    sync: bool,
    /// With --sync: write nothing if more keys would be deleted. A number never allows more than half of the stored keys [default: 0]
    #[arg(long, value_name = "N|P%", value_parser = Limit::parse)]
    max_delete: Option<Limit>,
    /// With --sync: write nothing if more values would be overwritten, which suggests a wrong column [default: 50%]
    #[arg(long, value_name = "N|P%", value_parser = Limit::parse)]
    max_update: Option<Limit>,
    /// With --sync: compare only the keys with this prefix; the file must have whole keys
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
}

/// The options that decide the plan, and whether it is refused.
#[derive(Clone, Debug)]
pub(crate) struct Rules {
    pub(super) max_delete: Limit,
    pub(super) max_update: Limit,
    /// Empty for all keys.
    pub(super) prefix: Vec<u8>,
    /// `--ttl never`.
    pub(super) never_expires: bool,
    pub(super) keeps_last: bool,
    pub(super) allows_empty: bool,
}

impl SyncArgs {
    /// Returns `None` without `--sync`.
    ///
    /// # Errors
    /// Exit 2 for options that clap cannot check.
    pub(crate) fn rules(
        &self,
        input: &InputArgs,
        run: &RunArgs,
        ttl: Option<Ttl>,
        keeps_last: bool,
    ) -> Result<Option<Rules>> {
        let refuse = |message: &str, hint: &str| Err(Failure::usage(message).hint(hint).into());
        if !self.sync {
            // clap would ignore `requires` if an option is given that conflicts with `--sync`.
            let options = [
                ("--max-delete", self.max_delete.is_some()),
                ("--max-update", self.max_update.is_some()),
                ("--prefix", self.prefix.is_some()),
            ];
            return match options.into_iter().find(|(_, is_given)| *is_given) {
                Some((name, _)) => Err(Failure::usage(format!("{name}: needs --sync")).into()),
                None => Ok(None),
            };
        }
        if input.is_pipe() {
            return refuse(
                "--sync: cannot read standard input or a pipe, because a failure of its writer would delete keys",
                "save the input in a file, and specify that FILE",
            );
        }
        if run.on_error == OnError::Continue {
            return refuse(
                "--on-error continue: cannot be used with --sync, which would delete the keys of rejected records",
                "correct the file; without --sync, --dry-run --on-error continue --rejects FILE finds all invalid records",
            );
        }
        if matches!(ttl, Some(Ttl::Ms(_))) {
            return refuse(
                "--ttl: must be 'never' with --sync, because unchanged keys would expire",
                "omit --ttl; --sync deletes a key when the file no longer has it",
            );
        }
        if self.prefix.as_ref().is_some_and(|prefix| prefix.is_empty()) {
            return refuse("--prefix: is empty", "omit it to compare all keys");
        }
        Ok(Some(Rules {
            max_delete: self.max_delete.unwrap_or(Limit::Keys(0)),
            max_update: self.max_update.unwrap_or(Limit::percent(50)),
            prefix: self.prefix.as_ref().map_or_default(|prefix| prefix.as_bytes().to_vec()),
            never_expires: ttl.is_some(),
            keeps_last,
            allows_empty: run.allow_empty,
        }))
    }
}

/// The largest number of keys for an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Keys(u64),
    /// Millionths of a percent, so that a decimal number is exact.
    Share(u64),
}

impl Limit {
    pub(super) const ALL: Self = Self::percent(100);

    pub(super) const fn percent(percent: u64) -> Self {
        Self::Share(percent * PERCENT)
    }

    fn parse(text: &str) -> std::result::Result<Self, &'static str> {
        let number = |digits: &str| {
            digits.parse::<u64>().ok().filter(|_| digits.bytes().all(|it| it.is_ascii_digit()))
        };
        let share = |percent: &str| {
            let (whole, decimals) = percent.split_once('.').unwrap_or((percent, "0"));
            let is_valid = !whole.is_empty() && (1..=DECIMALS).contains(&decimals.len());
            number(&format!("{whole}{decimals:0<DECIMALS$}"))
                .filter(|it| is_valid && *it <= 100 * PERCENT)
        };
        let limit = match text.strip_suffix('%') {
            Some(percent) => share(percent).map(Self::Share),
            None => number(text).map(Self::Keys),
        };
        limit
            .ok_or("expected a number of keys such as 100, or a percentage up to 100% such as 2.5%")
    }

    /// Returns how many of the `stored` keys it allows. A percentage is rounded down.
    pub(super) fn of(self, stored: u64) -> u64 {
        match self {
            Self::Keys(keys) => keys,
            Self::Share(share) => {
                let keys = u128::from(stored) * u128::from(share) / u128::from(100 * PERCENT);
                u64::try_from(keys).unwrap_or(stored)
            }
        }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keys(keys) => write!(f, "{keys}"),
            Self::Share(share) => {
                let text = format!("{}.{:0DECIMALS$}", share / PERCENT, share % PERCENT);
                write!(f, "{}%", text.trim_end_matches('0').trim_end_matches('.'))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_exact_and_rounds_down() {
        for (text, stored, allowed) in [
            ("7", 3, 7),
            ("0%", 100, 0),
            ("2.9%", 100, 2),
            ("2.9%", 1000, 29),
            ("0.000001%", 100_000_000, 1),
            ("50%", 3, 1),
            ("100%", u64::MAX, u64::MAX),
        ] {
            let limit = Limit::parse(text).unwrap();
            assert_eq!((limit.of(stored), limit.to_string().as_str()), (allowed, text));
        }
    }

    #[test]
    fn limit_refuses_other_numbers() {
        for text in [
            "",
            "%",
            "-1",
            "+1",
            "1.5",
            "1k",
            "5 %",
            ".5%",
            "5.%",
            "100.1%",
            "1.1234567%",
            "1.2.3%",
            "NaN%",
        ] {
            assert!(Limit::parse(text).is_err(), "{text}");
        }
    }
}
