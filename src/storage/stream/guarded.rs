//! A mapped sidecar whose blocks are compared with checksums in memory whenever they are used.
//!
//! The kernel may read a page from the disk again at any time. A changed number could then name the batch of another
//! partition, hide batches, or make a partition look larger than its retention.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use prkdb_types::crc32c;

/// Bytes that share a checksum.
const BLOCK_BYTES: usize = 1024;

/// The content of a sidecar.
#[derive(Debug)]
pub(super) struct Guarded {
    pub(super) bytes: Bytes,
    sums: Box<[u32]>,
    is_damaged: AtomicBool,
}

impl Guarded {
    /// Guards `bytes`, which must stay equal to `sound`.
    pub(super) fn new(bytes: Bytes, sound: &[u8]) -> Self {
        let is_damaged = AtomicBool::new(bytes.len() != sound.len());
        Self { bytes, sums: sound.chunks(BLOCK_BYTES).map(crc32c).collect(), is_damaged }
    }

    /// Returns a slice of the content, unless it has changed.
    pub(super) fn verified<'a>(&self, part: &'a [u8]) -> Option<&'a [u8]> {
        let start = part.as_ptr().addr().checked_sub(self.bytes.as_ptr().addr())?;
        let (first, end) = (start / BLOCK_BYTES, (start + part.len()).div_ceil(BLOCK_BYTES));
        let blocks = self.bytes.get(first * BLOCK_BYTES..)?.chunks(BLOCK_BYTES);
        if self.sums.get(first..end)?.iter().zip(blocks).all(|(sum, block)| crc32c(block) == *sum) {
            return Some(part);
        }
        self.is_damaged.store(true, Ordering::Relaxed);
        None
    }

    /// Returns whether a changed block was met. Whatever was read from the sidecar may then be incomplete.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }
}
