//! Checksums of the blocks of large batches, so that a read of one record need not verify its whole batch.
//!
//! They are kept in memory only. The first read of a record verifies its batch and notes them. A block that does not
//! match is not called damaged here: the reader then verifies the whole batch, which decides.

use std::{
    ops::Range,
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
};

use prkdb_types::{batch::HEADER_LEN, crc32c};

use super::mmap::prefetch;

/// Size of a block. The last block of a batch also has the rest, so that no two batches share a slot.
pub(super) const BLOCK_BYTES: usize = 512;
/// Slots that are allocated together: those of 256 KiB of a file.
const PAGE_SLOTS: usize = 512;

type Page = Box<[AtomicU32; PAGE_SLOTS]>;

/// One slot for each [`BLOCK_BYTES`] of a segment.
#[derive(Debug, Default)]
pub(super) struct BlockSums(OnceLock<Box<[OnceLock<Page>]>>);

impl BlockSums {
    /// Returns whether the header and a part of the batch at `position` are as they were noted.
    pub(super) fn vouch_for(&self, position: u64, batch: &[u8], part: Range<usize>) -> bool {
        let Some(pages) = self.0.get() else { return false };
        sums(position, batch, part).all(|(slot, sum)| {
            let page = pages.get(slot / PAGE_SLOTS).and_then(OnceLock::get);
            let noted = page.and_then(|page| page.get(slot % PAGE_SLOTS));
            noted.is_some_and(|noted| noted.load(Ordering::Relaxed) == sum)
        })
    }

    /// Prefetches the checksum of the block that begins at `position`.
    pub(super) fn prefetch(&self, position: u64) {
        let slot = slot_of(position);
        let page = self.0.get().and_then(|pages| pages.get(slot / PAGE_SLOTS)?.get());
        if let Some(sum) = page.and_then(|page| page.get(slot % PAGE_SLOTS)) {
            prefetch(sum);
        }
    }

    /// Notes the blocks of the batch at `position`, if `verify` accepts it.
    pub(super) fn note<E>(
        &self,
        (position, batch): (u64, &[u8]),
        file_len: impl FnOnce() -> u64,
        verify: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        // In this order, damage that arrives in between is never noted as sound.
        let sums: Vec<_> = sums(position, batch, 0..batch.len()).collect();
        verify()?;
        let pages = self.0.get_or_init(|| {
            (0..=slot_of(file_len()) / PAGE_SLOTS).map(|_| OnceLock::new()).collect()
        });
        let empty = || Box::new([const { AtomicU32::new(0) }; PAGE_SLOTS]);
        for (slot, sum) in sums {
            let page = pages.get(slot / PAGE_SLOTS).map(|page| page.get_or_init(empty));
            if let Some(noted) = page.and_then(|page| page.get(slot % PAGE_SLOTS)) {
                noted.store(sum, Ordering::Relaxed);
            }
        }
        Ok(())
    }
}

fn slot_of(position: u64) -> usize {
    usize::try_from(position).unwrap_or(usize::MAX) / BLOCK_BYTES
}

/// Returns the slot and the checksum of each block that a part of a batch touches. Every checksum also covers the
/// header, without which no record can be read.
fn sums(position: u64, batch: &[u8], part: Range<usize>) -> impl Iterator<Item = (usize, u32)> {
    // Rotated, so that a change of the header does not cancel out in the first block.
    let header = crc32c(batch.get(..HEADER_LEN).unwrap_or_default()).rotate_left(1);
    let last = (batch.len() / BLOCK_BYTES).saturating_sub(1);
    let block_of = |at: usize| (at / BLOCK_BYTES).min(last);
    let (first, end) = (block_of(part.start), block_of(part.end.saturating_sub(1)) + 1);
    (first..end).map(move |block| {
        let end = if block == last { batch.len() } else { (block + 1) * BLOCK_BYTES };
        let bytes = batch.get(block * BLOCK_BYTES..end).unwrap_or_default();
        (slot_of(position) + block, crc32c(bytes) ^ header)
    })
}
