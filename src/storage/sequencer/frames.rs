//! The frames of a step that copies batches or skips offsets: in a split, a move, a recovery or a mirror.

use std::collections::BTreeMap;

use prkdb_types::{Batch, BatchError, ErrorCode};

use super::{Sequencer, Verdict, is_after_jump, refused};
use crate::{
    kv::{note::Note, role::Phase, state::State},
    log::entry::{FRAME_HEADER_BYTES, Frame, JUMP_OFFSET_MAX},
};

/// The maximum size of a step. It is above the usual limit of an entry, because a single batch may already have that size.
const STEP_BYTES_MAX: u64 = (64 << 20) - 1024;

/// The frames of one step in one partition.
pub(super) struct Frames {
    partition: u32,
    pub(super) next_offset: u64,
    all: Vec<Frame>,
}

#[expect(clippy::needless_pass_by_value, reason = "it is an argument of map_err")]
pub(super) fn invalid(error: BatchError) -> Verdict {
    refused(error.code(), error.to_string())
}

pub(super) fn outdated(partition: u32) -> Verdict {
    refused(
        ErrorCode::NoLeader,
        format!("the split or move of partition {partition} is at another step"),
    )
}

impl Frames {
    pub(super) fn new(partition: u32, next_offset: u64) -> Self {
        Self { partition, next_offset, all: Vec::new() }
    }

    /// Adds a batch that begins at the next offset.
    pub(super) fn push(&mut self, batch: Batch) {
        let (base_offset, record_count) = (batch.base_offset(), batch.header().offset_count());
        self.next_offset = batch.next_offset();
        self.all.push(Frame { partition: self.partition, record_count, base_offset, batch });
    }

    pub(super) fn note(&mut self, note: &Note, gap: u32) -> Result<(), Verdict> {
        self.all.push(note.frame(self.partition, self.next_offset, gap).map_err(invalid)?);
        self.next_offset += u64::from(gap);
        Ok(())
    }

    /// Leaves the offsets up to one without records.
    pub(super) fn skip_to(&mut self, offset: u64, is_aborted: bool) -> Result<(), Verdict> {
        if is_after_jump(offset) && offset.saturating_sub(self.next_offset) > u32::MAX.into() {
            if offset > JUMP_OFFSET_MAX {
                let message = format!(
                    "cannot skip to offset {offset}, limit {JUMP_OFFSET_MAX} (jump-offset)"
                );
                return Err(refused(ErrorCode::InvalidArgument, message));
            }
            // If Raft removes the entry, the log restores the partition's end from this note.
            self.note(&Note::default(), 0)?;
            self.next_offset = offset - 1;
        }
        while self.next_offset < offset {
            self.note(
                &Note { is_aborted, ..Note::default() },
                u32::try_from(offset - self.next_offset).unwrap_or(u32::MAX),
            )?;
        }
        if self.next_offset == offset { Ok(()) } else { Err(outdated(self.partition)) }
    }

    /// As [`Frames::skip_to`], across aborted runs.
    pub(super) fn pass_to(
        &mut self,
        offset: u64,
        aborted: &BTreeMap<u64, u64>,
    ) -> Result<(), Verdict> {
        for (from, to) in aborted.range(self.next_offset.min(offset)..offset) {
            self.skip_to(*from, false)?;
            self.skip_to(*to, true)?;
        }
        self.skip_to(offset, false)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.all.iter().map(|frame| (FRAME_HEADER_BYTES + frame.batch.len()) as u64).sum()
    }
}

impl Sequencer {
    /// Begins the frames of a step, which needs its partition in a phase.
    pub(super) fn frames_in(
        &self,
        state: &State,
        partition: u32,
        phase: Phase,
    ) -> Result<Frames, Verdict> {
        let next = self.overlay.next_offset(state, partition);
        let next_offset = next.filter(|_| state.catalog().phase(partition) == phase);
        Ok(Frames::new(partition, next_offset.ok_or_else(|| outdated(partition))?))
    }

    pub(super) fn check_step_room(&self, bytes: u64) -> Result<(), Verdict> {
        match self.check_room(bytes, "a copied batch") {
            Err(refusal) if self.append_refusal.is_some() => Err(refusal),
            Err(_) if !self.frames.is_empty() => Err(Verdict::Full),
            Err(too_large) if bytes > STEP_BYTES_MAX => Err(too_large),
            _ => Ok(()),
        }
    }

    pub(super) fn place_frames(&mut self, frames: Frames) -> Verdict {
        let (sequence, frame) = (self.gathering, self.frames.len());
        let base_offset = frames.all.first().map_or(0, |first| first.base_offset);
        self.frames_bytes += frames.bytes();
        self.overlay.place(sequence, frames.partition, frames.next_offset, 0);
        self.frames.extend(frames.all);
        Verdict::Accepted { sequence, frame, base_offset }
    }
}
