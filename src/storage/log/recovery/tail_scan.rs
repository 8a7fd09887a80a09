//! Scans the bytes after the end of the log, for used LSNs and watermarks.

use super::survey::Found;
use crate::{
    StorageError,
    log::{
        faults::header_fault,
        header::{ENTRY_ALIGNMENT, ENTRY_HEADER_BYTES, EntryHeader, HeaderFault, Lsn, Seed},
        zeros::written_len,
    },
};

/// Files are read in pieces of this size.
const WINDOW_BYTES: u64 = 1 << 20;

/// The bytes after the end of the log.
#[derive(Default)]
pub(super) struct TailScan {
    /// Up to the last byte that is not zero.
    pub(super) bytes: u64,
    pub(super) entries: u64,
    pub(super) largest_lsn: Lsn,
    pub(super) watermark: Lsn,
}

/// Searches for headers from `from` on, at every position where one may start.
///
/// # Errors
/// [`StorageError::NewerFormat`] and [`StorageError::Corrupt`] for a header that verifies and is
/// not understood: it was not torn, it is of a later version.
pub(super) fn search(found: &Found, seed: &Seed, from: u64) -> Result<TailScan, StorageError> {
    let mut past_end = TailScan::default();
    let mut position = from;
    let window = WINDOW_BYTES.min(found.len.saturating_sub(from));
    let mut buffer = vec![0; usize::try_from(window).unwrap_or(usize::MAX)];
    while position < found.len {
        let read = found
            .file
            .read_at(position, &mut buffer)
            .map_err(StorageError::io("read segment", &found.path))?;
        let bytes = buffer.get(..read).unwrap_or_default();
        let written = written_len(bytes);
        if written > 0 {
            past_end.bytes = position + written as u64 - from;
            // A header may end in zeros.
            let searched = bytes.get(..written + ENTRY_HEADER_BYTES).unwrap_or(bytes);
            search_in(searched, seed, &mut past_end)
                .map_err(|(at, fault)| header_fault(&found.path, position + at, fault))?;
        }
        if read < buffer.len() || position + read as u64 >= found.len {
            break;
        }
        // The windows overlap by a header, so that none is missed.
        let overlap = (ENTRY_HEADER_BYTES as u64).next_multiple_of(ENTRY_ALIGNMENT);
        position += read as u64 - overlap;
    }
    Ok(past_end)
}

fn search_in(bytes: &[u8], seed: &Seed, past_end: &mut TailScan) -> Result<(), (u64, HeaderFault)> {
    let step = usize::try_from(ENTRY_ALIGNMENT).unwrap_or(1);
    let mut at = 0;
    while let Some(head) = bytes.get(at..at + ENTRY_HEADER_BYTES) {
        if let Ok(head) = <&[u8; ENTRY_HEADER_BYTES]>::try_from(head) {
            match EntryHeader::decode(head, seed) {
                Ok((header, _)) => {
                    if header.lsn > past_end.largest_lsn {
                        past_end.entries += 1;
                    }
                    past_end.largest_lsn = past_end.largest_lsn.max(header.lsn);
                    past_end.watermark = past_end.watermark.max(header.synced_lsn);
                }
                Err(fault) if fault.is_verified() => return Err((at as u64, fault)),
                Err(_) => {}
            }
        }
        at += step;
    }
    Ok(())
}
