//! Decides the writes of a [mirror](crate::kv::mirror), and refuses all other writes to it.
//!
//! An append is accepted only where the partition ends, so a retry or a second process cannot store a record twice.
//!
//! Markers, aborted transactions and compaction leave holes between the source's batches. Some Kafka clients stop at offsets
//! that no batch takes, so a batch is extended over the hole after it. Notes fill only the holes that no batch precedes in
//! the append, and gaps.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;
use prkdb_types::{
    Batch, ErrorCode, ShardCommand,
    batch::{InputError, KeyRules, mirrored},
    command::{ShardChange, Trim},
    headers::{self, Ttl},
    limits::MAX_TTL_MS,
};

use super::{
    Answer, Refusal, Sequencer, Verdict, frames::Frames, is_gap, refused, reshape::moving,
};
use crate::{
    TrimPoint,
    bug::bug,
    kv::{
        note::{Listing, Note},
        role::Phase,
        state::{State, is_indexed},
        tree::NEVER,
    },
    log::entry::JUMP_OFFSET_MAX,
};

/// The most records in one request for a mirror with a key index (`mirror-records`).
pub const MIRROR_RECORDS_MAX: u64 = 4_000_000;
/// More than the frame of a trim takes.
const TRIM_BYTES_MAX: u64 = 256;

/// A change of one partition of a mirror.
#[derive(Clone, Debug)]
pub enum MirrorStep {
    /// Appends the source's next offsets.
    Append(MirrorAppend),
    /// Removes the oldest records, as the source has. The caller has checked that none is the current value of a key.
    Trim(TrimPoint),
    /// Removes all records, and continues at the source's log start, which is beyond the partition's end. The caller has
    /// checked that the partition has no keys.
    Restart {
        /// The offset at which the partition must end.
        from: u64,
        /// The source's log start.
        log_start: u64,
    },
}

impl MirrorStep {
    /// Returns whether the step needs space for records. The others may free space.
    pub fn adds_records(&self) -> bool {
        !self.batches().is_empty()
    }

    /// Returns the batches that it appends.
    pub fn batches(&self) -> &[Batch] {
        match self {
            Self::Append(append) => &append.batches,
            Self::Trim(_) | Self::Restart { .. } => &[],
        }
    }
}

/// Checked batches of a source, with the offsets that they and their holes take.
#[derive(Clone, Debug)]
pub struct MirrorAppend {
    offsets: Range<u64>,
    batches: Vec<Batch>,
    /// The offset and the time to live of each record that the key index takes; `None` is the collection's default.
    keys: Vec<(u64, Option<Ttl>)>,
}

fn invalid(message: String) -> Refusal {
    Refusal::new(ErrorCode::BatchInvalid, message)
}

fn in_batch(end: u64, error: impl Into<InputError>) -> Refusal {
    let InputError { code, message, .. } = error.into();
    Refusal::new(code, format!("the batch before offset {end}: {message}"))
}

impl MirrorAppend {
    /// Checks the batches that a source has within some offsets. `keys` are the rules of a collection with a key index.
    ///
    /// `expiries` has the remaining time of the records that are current at the source, by offset. Any other record gets the
    /// time to live of its header or its collection. Without `expiries`, no key expires.
    ///
    /// # Errors
    /// A batch is damaged, breaks the rules, or is not in the order of the offsets.
    pub fn new(
        offsets: Range<u64>,
        batches: &[Bytes],
        keys: Option<&KeyRules<'_>>,
        expiries: Option<&BTreeMap<u64, Ttl>>,
    ) -> Result<Self, Refusal> {
        let Range { start: from, end } = offsets;
        if end < from || end >= JUMP_OFFSET_MAX {
            return Err(invalid(format!("a mirror cannot continue from offset {from} to {end}")));
        }
        let mut append = Self { offsets, batches: Vec::new(), keys: Vec::new() };
        // Backwards, because a batch is extended up to the next one.
        let mut next = end;
        for bytes in batches.iter().rev() {
            let (_, own) = mirrored::peek(bytes).map_err(|error| in_batch(next, error))?;
            if own.start < from || own.end > next {
                let base = own.start;
                return Err(invalid(format!(
                    "the batch at offset {base} overlaps another, or is outside {from}..{end}"
                )));
            }
            let extended = if is_gap(own.end..next) { own.end } else { next };
            let batch = mirrored::checked(bytes, extended, keys);
            append.batches.push(batch.map_err(|error| in_batch(own.end, error))?);
            next = own.start;
        }
        append.batches.reverse();
        if keys.is_some() {
            append.list_keys(expiries)?;
        }
        Ok(append)
    }

    /// Returns an append without offsets, to a partition that ends at `end`.
    pub(crate) fn empty(end: u64) -> Self {
        Self { offsets: end..end, batches: Vec::new(), keys: Vec::new() }
    }

    fn list_keys(&mut self, expiries: Option<&BTreeMap<u64, Ttl>>) -> Result<(), Refusal> {
        for batch in &self.batches {
            let unreadable = |error| in_batch(batch.next_offset(), error);
            for record in &batch.records(mirrored::LIMIT).map_err(unreadable)? {
                let record = record.map_err(unreadable)?;
                let ttl = expiries.map_or(Some(Ttl::Never), |current| {
                    let own = || headers::ttl(&record).unwrap_or_default();
                    current.get(&record.offset).copied().or_else(own)
                });
                self.keys
                    .extend(record.key.is_some_and(is_indexed).then_some((record.offset, ttl)));
            }
        }
        Ok(())
    }

    fn listing(&self, default_ttl_ms: Option<u64>, now_ms: i64) -> Listing {
        let expiry = |(offset, ttl): &(u64, Option<Ttl>)| {
            let expires_ms = match ttl.or(default_ttl_ms.map(Ttl::Ms)) {
                // A listing stores "never" as the time 0.
                Some(Ttl::Ms(ms)) => now_ms.saturating_add_unsigned(ms.min(MAX_TTL_MS)).max(1),
                Some(Ttl::Never) | None => NEVER,
            };
            (*offset, expires_ms)
        };
        Listing::new(&self.keys.iter().map(expiry).collect::<Vec<_>>(), self.offsets.end)
    }
}

/// Refuses a write to a mirror that does not come from its source.
pub(super) fn check_writable(state: &State, partition: u32) -> Result<(), Verdict> {
    if !state.catalog().is_mirror(partition) {
        return Ok(());
    }
    Err(refused(ErrorCode::ReadOnly, "the collection is a mirror, so it is read-only".to_owned()))
}

impl Sequencer {
    pub(super) fn decide_mirror(
        &mut self,
        state: &State,
        (partition, collection): (u32, u32),
        step: &MirrorStep,
    ) -> Result<Verdict, Verdict> {
        let end = self.served(state, partition)?.base_offset;
        if !state.catalog().is_mirror(partition) {
            return Err(refused(
                ErrorCode::MirrorRefused,
                "the collection is not a mirror any more".to_owned(),
            ));
        }
        let mut frames = Frames::new(partition, end);
        match step {
            MirrorStep::Append(append) => {
                self.check_end(append.offsets.start, end)?;
                self.add_append(state, (partition, collection), &mut frames, append)?;
                self.check_step_room(frames.bytes())?;
                let verdict = self.place_frames(frames);
                if !append.keys.is_empty() {
                    // A transaction that has read one of these keys must wait for the entry.
                    self.overlay.write_opaque_anywhere(self.gathering, collection);
                }
                Ok(verdict)
            }
            MirrorStep::Trim(point) => self.decide_mirror_trim(state, partition, *point),
            &MirrorStep::Restart { from, log_start } => {
                self.check_end(from, end)?;
                frames.skip_to(log_start, false)?;
                check_unheld(state, partition)?;
                self.check_room(frames.bytes() + TRIM_BYTES_MAX, "a mirror's new log start")?;
                // Both are in one entry, so that no reader passes the missing records without an error.
                self.place_frames(frames);
                self.decide_mirror_trim(state, partition, TrimPoint { log_start, bytes: u64::MAX })
            }
        }
    }

    /// Refuses a step that does not begin at the partition's end, which may depend on pending entries.
    fn check_end(&self, from: u64, end: u64) -> Result<(), Verdict> {
        if from == end || bug!(MirrorAppendsAnywhere) {
            return Ok(());
        }
        let message =
            format!("the partition ends at offset {end}, but the append continues from {from}");
        let answer = Answer::Refused(Refusal::new(ErrorCode::OutOfOrder, message));
        let last = self.gathering - u64::from(self.frames.is_empty());
        Err(Verdict::Answered { rests_on: (!self.overlay.is_empty()).then_some(last), answer })
    }

    fn add_append(
        &self,
        state: &State,
        (partition, collection): (u32, u32),
        frames: &mut Frames,
        append: &MirrorAppend,
    ) -> Result<(), Verdict> {
        let put = state.catalog().partitions.get(&partition);
        let default_ttl_ms = put.map(|put| put.ttl_ms).filter(|ttl_ms| *ttl_ms > 0);
        let listing = Some(append.listing(default_ttl_ms, self.now_ms));
        frames.note(&Note { listing, ..Note::default() }, 0)?;
        for batch in &append.batches {
            self.check_index_memory_of(state, collection, batch)?;
            let (mut batch, base_offset) = (batch.clone(), batch.base_offset());
            frames.skip_to(base_offset, is_gap(frames.next_offset..base_offset))?;
            batch.set_leader_epoch(state.catalog().leader_epoch(partition, self.term));
            frames.push(batch);
        }
        // Kafka clients pass aborted offsets at the end of a partition by a marker that the listener makes up.
        frames.skip_to(append.offsets.end, true)
    }

    fn decide_mirror_trim(
        &mut self,
        state: &State,
        partition: u32,
        TrimPoint { log_start, bytes }: TrimPoint,
    ) -> Result<Verdict, Verdict> {
        check_unheld(state, partition)?;
        let change = Some(ShardChange::Trim(Trim { partition, log_start, bytes }));
        let command = ShardCommand { id: partition.into(), version: 0, change };
        self.decide_records(state, std::iter::once(command.to_record()), self.now_ms)
    }
}

/// Refuses to remove records that a move is copying. The mirror retries.
fn check_unheld(state: &State, partition: u32) -> Result<(), Verdict> {
    if state.catalog().phase(partition) == Phase::Serving { Ok(()) } else { Err(moving()) }
}
