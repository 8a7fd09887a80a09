//! Compares a transaction's reads and writes with the changes since its snapshot.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use prkdb_types::{ErrorCode, transaction::RangeRead};

use super::{KeyChange, KeyRead, KeyVersion, Transaction};
use crate::{
    bug::bug,
    kv::{removals::Since, snapshot::ShardSnapshot, state::State, tree::Root},
    sequencer::{
        Answer, Refusal, Sequencer, Verdict,
        overlay::Known,
        refused,
        request::{Conflict, ConflictKind},
    },
};

impl Sequencer {
    /// Each key must have the version named, including pending writes.
    pub(in crate::sequencer) fn check_versions(
        &self,
        state: &State,
        versions: &[KeyVersion],
    ) -> Result<(), Verdict> {
        if bug!(VersionsNotCompared) {
            return Ok(());
        }
        for KeyVersion { partition, collection, key, version } in versions {
            let (now, rests_on) = match self.known(state, *partition, *collection, key)? {
                Known::Version(now, rests_on) => (now, rests_on),
                Known::After(entry) => return Err(Verdict::WaitFor(entry)),
            };
            if now != *version {
                let message = format!("key \"{}\" has another version", begin(key));
                let kind = ConflictKind::Read;
                // The clone counts a reference.
                let conflict = Some(Conflict { collection: *collection, key: key.clone(), kind });
                let code = ErrorCode::VersionMismatch;
                let refusal =
                    Refusal { conflict, current_version: now, ..Refusal::new(code, message) };
                return Err(Verdict::Answered { rests_on, answer: Answer::Refused(refusal) });
            }
        }
        Ok(())
    }

    /// Returns whether nothing was applied or accepted since a snapshot, and no key expired: then all keys are
    /// unchanged.
    fn is_unchanged_since(&self, state: &State, snapshot: &ShardSnapshot) -> bool {
        let (time_ms, _) = self.seen_time(state);
        self.overlay.is_empty()
            && state.applied().map_or(0, |id| id.index) == snapshot.revision()
            && state.next_expiry_ms().is_none_or(|next_ms| next_ms > time_ms)
    }

    /// Of two transactions that write a key, the first to commit wins.
    pub(super) fn check_changes(
        &self,
        state: &State,
        transaction: &Transaction,
        snapshot: &ShardSnapshot,
    ) -> Result<(), Verdict> {
        if bug!(WritesNotValidated) || self.is_unchanged_since(state, snapshot) {
            return Ok(());
        }
        for KeyChange { partition, collection, key, .. } in &transaction.changes {
            let conflict = |rests_on| {
                Err(conflict(ConflictKind::Written, *collection, key, snapshot, rests_on))
            };
            match self.known(state, *partition, *collection, key)? {
                Known::Version(_, Some(entry)) => return conflict(Some(entry)),
                Known::Version(now, None) => {
                    // A key that was put and has expired since appears in neither check.
                    let latest = state.leaf(*collection, key).map(|leaf| leaf.version);
                    let latest_then = snapshot.latest(*collection, key).map(|leaf| leaf.version);
                    if now != snapshot.version(*collection, key) || latest != latest_then {
                        return conflict(None);
                    }
                    if now.is_some() {
                        continue;
                    }
                    match state.removals().since(*collection, key, snapshot.revision()) {
                        Since::Untouched => {}
                        Since::Removed => return conflict(None),
                        Since::Forgotten => return Err(forgotten(snapshot)),
                    }
                }
                Known::After(entry) => return Err(Verdict::WaitFor(entry)),
            }
        }
        Ok(())
    }

    pub(super) fn check_reads(
        &self,
        state: &State,
        transaction: &Transaction,
        snapshot: &ShardSnapshot,
    ) -> Result<(), Verdict> {
        if bug!(ReadsNotValidated) {
            return Ok(());
        }
        for KeyRead { partition, collection, key } in &transaction.reads {
            let (now, rests_on) = match self.known(state, *partition, *collection, key)? {
                Known::Version(now, rests_on) => (now, rests_on),
                Known::After(entry) => return Err(Verdict::WaitFor(entry)),
            };
            if now != snapshot.version(*collection, key) {
                return Err(conflict(ConflictKind::Read, *collection, key, snapshot, rests_on));
            }
        }
        Ok(())
    }

    pub(super) fn check_ranges(
        &self,
        state: &State,
        transaction: &Transaction,
        snapshot: &ShardSnapshot,
    ) -> Result<(), Verdict> {
        if bug!(RangesNotValidated) {
            return Ok(());
        }
        for RangeRead { collection, from, to } in &transaction.ranges {
            let conflict = |key: &Bytes, rests_on| {
                Err(conflict(ConflictKind::Range, *collection, key, snapshot, rests_on))
            };
            let Some(now) = state.root(*collection) else {
                let message = format!("collection {collection} is not in this shard any more");
                return Err(refused(ErrorCode::PartitionNotFound, message));
            };
            if !bug!(OverlayNotConsulted) {
                if let Some(entry) = self.overlay.unsettled_in(state, *collection) {
                    return Err(Verdict::WaitFor(entry));
                }
                let changed = self.overlay.first_written(*collection, from, to, |key, version| {
                    snapshot.version(*collection, key) != version
                });
                if let Some((key, entry)) = changed {
                    return conflict(&key, Some(entry));
                }
            }
            let (time_ms, taken) = self.seen_time(state);
            let mut expired = state.expired_between(*collection, snapshot.log_time_ms(), time_ms);
            let is_in =
                |key: &&[u8]| RangeBounds::<[u8]>::contains(&(as_slice(from), as_slice(to)), *key);
            if let Some(key) = expired.find(is_in) {
                let rests_on = (time_ms > state.log_time_ms()).then_some(taken);
                return conflict(&Bytes::copy_from_slice(key), rests_on);
            }
            let none = Root::default();
            let then = snapshot.root(*collection).unwrap_or(&none);
            if let Some(key) = then.first_difference(&now, as_slice(from), as_slice(to)) {
                return conflict(&key.into(), None);
            }
        }
        Ok(())
    }

    pub(super) fn known(
        &self,
        state: &State,
        partition: u32,
        collection: u32,
        key: &Bytes,
    ) -> Result<Known, Verdict> {
        if bug!(OverlayNotConsulted) {
            let version = state.leaf(collection, key).map(|leaf| leaf.version);
            return Ok(Known::Version(version, None));
        }
        self.check_hosted(state, partition)?;
        Ok(self.overlay.version(state, (partition, collection), key, self.seen_time(state)))
    }
}

fn as_slice(bound: &Bound<Bytes>) -> Bound<&[u8]> {
    bound.as_ref().map(Bytes::as_ref)
}

fn conflict(
    kind: ConflictKind,
    collection: u32,
    key: &Bytes,
    snapshot: &ShardSnapshot,
    rests_on: Option<u64>,
) -> Verdict {
    let what = match kind {
        ConflictKind::Written => "which it writes, was written",
        ConflictKind::Read => "which it read, was changed",
        ConflictKind::Range => "of a range that it read, was changed",
    };
    let message = format!(
        "the transaction conflicts: key \"{}\", {what} since its snapshot at revision {}",
        begin(key),
        snapshot.revision()
    );
    // The clone counts a reference.
    let conflict = Some(Conflict { collection, key: key.clone(), kind });
    let refusal = Refusal { conflict, ..Refusal::new(ErrorCode::ConflictDetected, message) };
    Verdict::Answered { rests_on, answer: Answer::Refused(refusal) }
}

/// Returns a key, shortened to fit into a message.
fn begin(key: &[u8]) -> impl std::fmt::Display {
    key.get(..64).unwrap_or(key).escape_ascii()
}

fn forgotten(snapshot: &ShardSnapshot) -> Verdict {
    let message = format!(
        "the transaction's snapshot at revision {} is older than the deletes that are remembered",
        snapshot.revision()
    );
    refused(ErrorCode::SnapshotGone, message)
}
