//! The checksum of a single record, with which a read by key verifies it without the rest of its batch.

use prkdb_types::{
    Batch, Compression, RecordView, Records,
    batch::{HEAD_LEN, HEADER_LEN},
    crc32c,
};

use super::blocks::BLOCK_BYTES;

/// A batch up to this size is verified as a whole. A larger record is verified by its blocks.
pub(super) const SMALL_BYTES: usize = 2 * BLOCK_BYTES;

/// The multiplier of Fibonacci hashing, whose highest bits depend on every bit of the input.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// Covers the bytes and the timestamp of a record. The key index has its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSum(pub(crate) u32);

impl RecordSum {
    /// The record is verified through its batch.
    pub const NONE: Self = Self(0);

    /// Returns the records of a verified batch if they get checksums, and otherwise nothing.
    pub(crate) fn records_of(batch: &Batch) -> &[u8] {
        let has_sums = batch.len() > SMALL_BYTES
            && matches!(batch.header().compression(), Ok(Compression::None));
        batch.tail().get(HEADER_LEN - HEAD_LEN..).filter(|_| has_sums).unwrap_or_default()
    }

    /// Returns the checksum of the record with which `bytes` begin.
    pub(crate) fn of(record: &RecordView<'_>, bytes: &[u8]) -> Self {
        let len = Records::first_len(bytes).filter(|len| *len <= SMALL_BYTES);
        let Some(bytes) = len.and_then(|len| bytes.get(..len)) else { return Self::NONE };
        let time = record.timestamp_ms.cast_unsigned().wrapping_mul(GOLDEN_RATIO);
        let [a, b, c, d, ..] = time.to_be_bytes();
        Self(crc32c(bytes) ^ u32::from_be_bytes([a, b, c, d]))
    }
}
