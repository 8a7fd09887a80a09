//! Decides the steps of splits and moves, and refuses the writes that they forbid.
//!
//! A change of roles is a barrier: nothing else is decided until it is applied, so every check here needs only the
//! applied state.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_types::{Batch, DecompressLimit, ErrorCode, ShardCommand, command::ShardChange};

use super::{
    GAP_MIN, Sequencer, Transaction, Verdict,
    frames::{Frames, invalid, outdated},
    refused,
};
use crate::{
    bug::bug,
    kv::{
        layout::role_in,
        lineage::{Lineage, is_annex, owner_of},
        note::{KeySpan, Listing, Note, Outcome},
        role::{Phase, Role},
        state::{DECOMPRESSED_BYTES_MAX, State},
    },
};

/// A step of a split or a move. Partitions are named by their number in frames.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a request holds it in an Arc")]
pub enum Reshape {
    /// The records of commands for this shard's partitions, with their roles.
    Host {
        /// In order, applied as one.
        records: Vec<Bytes>,
        /// The partitions that these commands create [skip](Reshape::Skip) the offsets below this one.
        first_offset: u64,
    },
    /// Changes the state of a partition as a parent or a child.
    Lineage {
        /// The partition.
        partition: u32,
        /// The change.
        change: Lineage,
    },
    /// Appends a piece of a partition's source to its arriving copy, or a piece of a parent to the annex of its child.
    Copy {
        /// The copy.
        partition: u32,
        /// The piece.
        piece: Copied,
    },
    /// Removes keys of a partition that is gone from the index, and at last the partition.
    Forget {
        /// The partition.
        partition: u32,
        /// The keys.
        keys: KeySpan,
    },
    /// Removes keys from the index that a partition has from before a split which its shard has lost. Needs level 6.
    Disown {
        /// The partition, which stays.
        partition: u32,
        /// The keys follow this one.
        after: Bytes,
        /// The last of them.
        last: Bytes,
    },
    /// Leaves offsets without records, so that those of lost records are not used again. Readers pass them like aborted ones.
    Skip {
        /// The partition.
        partition: u32,
        /// The offset of its next record, unless that is higher already.
        to: u64,
    },
}

/// A piece of a partition whose batches are verified.
#[derive(Clone, Debug)]
pub struct Copied {
    /// The offset at which the copy must end before the piece.
    pub(crate) from: u64,
    pub(crate) batches: Vec<Batch>,
    /// Its end is that of the piece.
    pub(crate) listing: Listing,
    /// What follows the last record of a sealed source.
    pub(crate) ending: Option<Note>,
    pub(crate) transactions: CopiedTransactions,
}

/// What the source of a move knows about the Kafka transactions of a piece. Field numbers are protocol.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct CopiedTransactions {
    /// The offset after each aborted run, by its first. The piece has no batches there.
    #[prost(btree_map = "uint64, uint64", tag = "1")]
    pub(crate) aborted: BTreeMap<u64, u64>,
    /// The record that began each open transaction, by the offset of its first batch in the piece.
    #[prost(btree_map = "uint64, bytes", tag = "2")]
    pub(crate) open: BTreeMap<u64, Vec<u8>>,
    /// Those that are open in the copy, and have ended.
    #[prost(message, repeated, tag = "3")]
    pub(crate) ended: Vec<Outcome>,
}

/// The refusal of a partition that this shard does not serve at present. Clients of every release try again.
pub(super) fn moving() -> Verdict {
    refused(ErrorCode::NoLeader, "the partition is moving to another shard".to_owned())
}

impl Sequencer {
    pub(super) fn decide_reshape(
        &mut self,
        state: &State,
        step: &Reshape,
    ) -> Result<Verdict, Verdict> {
        match step {
            Reshape::Host { records, first_offset } => {
                self.decide_host(state, records, *first_offset)
            }
            Reshape::Lineage { partition, change } => {
                // A move copies only what its source shows, and that must not change under it.
                check_trim(state, *partition)?;
                let mut frames = self.frames_in(state, *partition, Phase::Serving)?;
                frames.note(&Note { lineage: Some(change.clone()), ..Note::default() }, 0)?;
                self.check_step_room(frames.bytes())?;
                Ok(self.place_frames(frames))
            }
            Reshape::Copy { partition, piece } => self.decide_copy(state, *partition, piece),
            Reshape::Forget { partition, keys } => {
                let mut frames = self.frames_in(state, *partition, Phase::Gone)?;
                frames.note(&Note { forgets: Some(keys.clone()), ..Note::default() }, 0)?;
                self.check_step_room(frames.bytes())?;
                if keys.last.is_none() {
                    self.barrier = self.gathering;
                }
                Ok(self.place_frames(frames))
            }
            Reshape::Disown { partition, after, last } => {
                let keys = KeySpan { after: after.clone(), last: Some(last.clone()) };
                let mut frames =
                    self.frames_in(state, *partition, state.catalog().phase(*partition))?;
                frames.note(&Note { forgets: Some(keys), ..Note::default() }, 0)?;
                self.check_step_room(frames.bytes())?;
                Ok(self.place_frames(frames))
            }
            Reshape::Skip { partition, to } => {
                let mut frames =
                    self.frames_in(state, *partition, state.catalog().phase(*partition))?;
                // An accepted step has at least one frame.
                let log_start = if bug!(GapTrimsLog) { frames.next_offset } else { 0 };
                frames.note(&Note { log_start, ..Note::default() }, 0)?;
                frames.skip_to(frames.next_offset.max(*to), true)?;
                self.check_step_room(frames.bytes())?;
                Ok(self.place_frames(frames))
            }
        }
    }

    /// A new child begins at the end of its parent, in the entry that narrows the parent.
    fn decide_host(
        &mut self,
        state: &State,
        records: &[Bytes],
        first_offset: u64,
    ) -> Result<Verdict, Verdict> {
        let (mut children, mut dropped, mut changes_roles) = (Vec::new(), Vec::new(), false);
        for record in records {
            let command = ShardCommand::parse_record(record)
                .map_err(|error| refused(error.code(), error.to_string()))?;
            let partition = match command.change {
                Some(ShardChange::PartitionPut(put)) => put.partition,
                Some(ShardChange::PartitionDrop(drop)) => {
                    dropped.push(drop.partition);
                    drop.partition
                }
                _ => continue,
            };
            let role = role_in(record);
            changes_roles |= role.is_some() || state.catalog().role(partition).is_some();
            let is_new = |role: &Role| role.phase().is_served() && !state.has_hosted(partition);
            // A backup may lack the shard of a partition. That one begins empty, with the offsets of its splits.
            let served = role.as_ref().filter(|role| role.phase().is_served());
            let resumes_at = served.map_or(0, |role| role.resumes_at);
            let first_offset = first_offset.max(resumes_at);
            let offsets = role.filter(is_new).and_then(|role| match role.parent {
                Some(parent) => {
                    let end = self.overlay.next_offset(state, parent).unwrap_or_default();
                    Some((end, end))
                }
                None => Some((role.first_offset, role.first_offset.max(role.last_split)))
                    .filter(|(_, end)| *end > 0),
            });
            if let Some((log_start, end)) = offsets {
                let mut frames = Frames::new(partition, 0);
                frames.skip_to(end, false)?;
                frames.note(&Note { log_start, ..Note::default() }, 0)?;
                children.push(frames);
            } else if first_offset > 0 && !state.has_hosted(partition) {
                let mut frames = Frames::new(partition, 0);
                frames.skip_to(first_offset, true)?;
                children.push(frames);
            } else if let Some(end) =
                self.overlay.next_offset(state, partition).filter(|end| *end < resumes_at)
            {
                // The entry that sets the role also writes the gap, so that no client writes before it.
                let mut frames = Frames::new(partition, end);
                frames.skip_to(resumes_at.max(end + GAP_MIN), true)?;
                children.push(frames);
            }
        }
        // A pending drop of a child would make apply ignore its command.
        if !children.is_empty() && !self.overlay.is_empty() {
            return Err(Verdict::WaitFor(self.gathering - u64::from(self.frames.is_empty())));
        }
        let verdict = self.decide_records(state, records.iter().cloned(), self.now_ms)?;
        for frames in children {
            self.place_frames(frames);
        }
        for partition in dropped {
            self.overlay.drop_partition(self.gathering, partition);
        }
        if changes_roles {
            self.barrier = self.gathering;
        }
        Ok(verdict)
    }

    fn decide_copy(
        &mut self,
        state: &State,
        partition: u32,
        piece: &Copied,
    ) -> Result<Verdict, Verdict> {
        let owner = state.catalog().role(owner_of(partition));
        let inherits = is_annex(partition) && owner.is_some_and(|role| role.parent.is_some());
        let phase = if inherits { Phase::Held } else { Phase::Arriving };
        let mut frames = self.frames_in(state, partition, phase)?;
        if frames.next_offset != piece.from {
            return Err(outdated(partition));
        }
        let is_keyed =
            state.partition(partition).is_some_and(|stats| state.has_index(stats.collection));
        if is_keyed && !inherits && state.index_bytes() > self.limits.index_bytes_max {
            return Err(self.index_memory(state));
        }
        let CopiedTransactions { aborted, open, ended } = &piece.transactions;
        let listing = Some(piece.listing.clone());
        frames.note(&Note { listing, ended: ended.clone(), ..Note::default() }, 0)?;
        for batch in &piece.batches {
            let base_offset = batch.base_offset();
            frames.pass_to(base_offset, aborted)?;
            if let Some(begin) = open.get(&base_offset) {
                frames.note(&Note { begins: Some(begin.clone().into()), ..Note::default() }, 0)?;
            }
            frames.push(batch.clone());
        }
        frames.pass_to(piece.listing.end, aborted)?;
        if let Some(ending) = &piece.ending {
            frames.note(ending, 0)?;
        }
        self.check_step_room(frames.bytes())?;
        Ok(self.place_frames(frames))
    }
}

/// Refuses a key outside the range of its partition. The check for repeats comes first: the range may have been wider.
pub(super) fn check_range(state: &State, partition: u32, key: &[u8]) -> Result<(), Verdict> {
    if state.catalog().role(partition).is_none_or(|role| role.contains(key)) {
        return Ok(());
    }
    let number = state.catalog().partitions.get(&partition).map_or(0, |put| put.number);
    let key = key.get(..64).unwrap_or(key).escape_ascii();
    Err(refused(
        ErrorCode::WrongPartition,
        format!("key \"{key}\" is outside the range of partition {number}"),
    ))
}

/// As [`check_range`], for each key of a batch.
pub(super) fn check_batch_range(
    state: &State,
    partition: u32,
    batch: &Batch,
) -> Result<(), Verdict> {
    if !state.catalog().role(partition).is_some_and(Role::is_bounded) {
        return Ok(());
    }
    for record in &batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX)).map_err(invalid)? {
        if let Some(key) = record.map_err(invalid)?.key.filter(|key| !key.is_empty()) {
            check_range(state, partition, key)?;
        }
    }
    Ok(())
}

/// Refuses a transaction that writes outside a range, or has read what another shard may have changed.
pub(super) fn check_transaction(state: &State, transaction: &Transaction) -> Result<(), Verdict> {
    for change in &transaction.changes {
        check_range(state, change.partition, &change.key)?;
    }
    let catalog = state.catalog();
    let is_scanned =
        |collection| transaction.ranges.iter().any(|range| range.collection == collection);
    let is_leaving =
        transaction.reads.iter().any(|read| !catalog.phase(read.partition).is_served())
            || (!transaction.ranges.is_empty()
                && catalog
                    .reshaping()
                    .any(|(put, phase)| phase == Phase::Sealed && is_scanned(put.collection)));
    if is_leaving { Err(moving()) } else { Ok(()) }
}

/// Refuses to remove the oldest records of a partition that a split or a move is reading.
pub(super) fn check_trim(state: &State, partition: u32) -> Result<(), Verdict> {
    if state.catalog().phase(partition) == Phase::Serving {
        return Ok(());
    }
    let message = "the partition is being split or moved: truncate it when that has ended";
    Err(refused(ErrorCode::AlterRefused, message.to_owned()))
}
