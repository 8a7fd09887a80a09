//! Notes: frames that tell apply about a split or a move, and have no records for readers.
//!
//! A note is a batch of one record with the leader epoch [`NOTE_EPOCH`]. Its frame takes as many offsets as it leaves
//! without records, which may be none. Cleaning removes it, since a checkpoint has its effects by then.
//!
//! A frame takes at most `u32::MAX` offsets. Two notes can skip any distance as a *jump*: the first is at the partition's end, and
//! the second takes the last offset before the target. The second note's `is_aborted` applies to the whole distance.

use bytes::Bytes;
use prkdb_types::{Batch, BatchError, DecompressLimit, ProducerStamp};
use prost::Message;

use super::{lineage::Lineage, state::DECOMPRESSED_BYTES_MAX, tree::NEVER};
use crate::log::entry::{Frame, NOTE_EPOCH};

/// What a note says about its partition. Field numbers are format.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Note {
    /// How the key index takes the frames that follow in this entry.
    #[prost(message, optional, tag = "1")]
    pub(crate) listing: Option<Listing>,
    /// Windows of producers, encoded as in a checkpoint.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) windows: Bytes,
    /// The append times that retention uses, encoded as in a checkpoint; empty if there are none.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) marks: Bytes,
    /// The partition begins here or later.
    #[prost(uint64, tag = "4")]
    pub(crate) log_start: u64,
    /// Keys that the index forgets, if they are the partition's.
    #[prost(message, optional, tag = "5")]
    pub(crate) forgets: Option<KeySpan>,
    /// A change of the partition's state as a parent or a child. It needs level 3.
    #[prost(message, optional, tag = "6")]
    pub(crate) lineage: Option<Lineage>,
    /// Whether the offsets that it leaves without records were aborted. This field and the next two need level 4.
    #[prost(bool, tag = "7")]
    pub(crate) is_aborted: bool,
    /// Open transactions of the copy that have ended at its source.
    #[prost(message, repeated, tag = "8")]
    pub(crate) ended: Vec<Outcome>,
    /// The record that began the transaction of the next batch, which is open at the source.
    #[prost(bytes = "bytes", optional, tag = "9")]
    pub(crate) begins: Option<Bytes>,
}

/// How a Kafka transaction has ended.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Outcome {
    /// Its first offset in the copy.
    #[prost(uint64, tag = "1")]
    pub(crate) first: u64,
    #[prost(bool, tag = "2")]
    pub(crate) is_commit: bool,
}

/// The records that the key index takes from some frames, and when they expire. It ignores all others.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Listing {
    /// The frames end at this offset.
    #[prost(uint64, tag = "1")]
    pub(crate) end: u64,
    /// The distance of each record from the one before; of the first, its offset.
    #[prost(uint64, repeated, tag = "2")]
    steps: Vec<u64>,
    /// The expiry of each; 0 for never, which is shorter.
    #[prost(int64, repeated, tag = "3")]
    expiries_ms: Vec<i64>,
}

/// Neighbouring keys of an index.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeySpan {
    /// The keys come after this one.
    #[prost(bytes = "bytes", tag = "1")]
    pub after: Bytes,
    /// The last key; `None`: all the rest, after which the partition is removed.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub last: Option<Bytes>,
}

impl Listing {
    /// Lists records by their offset and expiry, in the order of the offsets.
    pub(crate) fn new(records: &[(u64, i64)], end: u64) -> Self {
        let before = std::iter::once(0).chain(records.iter().map(|(offset, _)| *offset));
        Self {
            end,
            steps: records
                .iter()
                .zip(before)
                .map(|((offset, _), before)| offset - before)
                .collect(),
            expiries_ms: records.iter().map(|(_, ms)| if *ms == NEVER { 0 } else { *ms }).collect(),
        }
    }

    /// Returns what [`Listing::new`] was given.
    pub(crate) fn records(&self) -> Vec<(u64, i64)> {
        let mut offset = 0_u64;
        let record = |(step, ms): (&u64, &i64)| {
            offset = offset.saturating_add(*step);
            (offset, if *ms == 0 { NEVER } else { *ms })
        };
        self.steps.iter().zip(&self.expiries_ms).map(record).collect()
    }
}

impl Note {
    /// Returns the frame of this note, which leaves `gap` offsets without records.
    pub(crate) fn frame(
        &self,
        partition: u32,
        base_offset: u64,
        gap: u32,
    ) -> Result<Frame, BatchError> {
        let mut batch =
            Batch::single(ProducerStamp::NONE, 0, None, Some(&self.encode_to_vec()), &[])?;
        batch.set_base_offset(base_offset);
        batch.set_leader_epoch(NOTE_EPOCH);
        Ok(Frame { partition, record_count: gap, base_offset, batch })
    }

    /// Reads the note in a frame.
    pub(crate) fn of(frame: &Frame) -> Option<Self> {
        let records = frame.batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX)).ok()?;
        Self::decode(records.get_at(0).ok()?.value?).ok()
    }
}
