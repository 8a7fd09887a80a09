//! Notices that a key column or a key field is not unique, so that rows replace each other.

use std::{
    collections::HashSet,
    hash::{BuildHasher as _, RandomState},
};

use super::{
    job::{Job, Kind},
    parsing::Parsing,
    read::InputPosition,
};
use crate::support::output::escape_bytes;

/// The number of keys that are checked. Their hashes need about 20 MB.
const KEYS_MAX: usize = 1_000_000;

/// The first keys of a load.
#[derive(Debug, Default)]
pub(super) struct RepeatedKeys {
    /// `None` if no further key is checked.
    hashes: Option<HashSet<u64>>,
    hasher: RandomState,
    /// The number of records that `--skip` leaves out.
    skipped: u64,
    /// The warning about the first key that has occurred twice.
    pub(super) warning: Option<String>,
}

impl RepeatedKeys {
    /// Checks only the puts whose key an option selects. Other inputs are often changes, in which keys repeat.
    pub(super) fn of(job: &Job<'_>) -> Self {
        let is_selected =
            !job.input.key_column.is_empty() || matches!(job.parsing, Parsing::Objects { .. });
        let is_checked = is_selected && matches!(job.kind, Kind::Puts { .. });
        Self { hashes: is_checked.then(HashSet::new), skipped: job.run.skip, ..Self::default() }
    }

    pub(super) fn add(&mut self, key: &[u8], start: InputPosition) {
        let Some(hashes) = self.hashes.as_mut().filter(|_| start.record >= self.skipped) else {
            return;
        };
        if !hashes.insert(self.hasher.hash_one(key)) {
            self.warning = Some(format!(
                "line {} repeats the key '{}', and a key keeps only one of its rows: select a unique key, or use produce for events",
                start.line + 1,
                escape_bytes(key)
            ));
        }
        if self.warning.is_some() || hashes.len() >= KEYS_MAX {
            self.hashes = None;
        }
    }
}
