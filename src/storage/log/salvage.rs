//! Reads the intact batches of a damaged segment, so that its index can be rebuilt.

use bytes::Bytes;

use super::{
    body::salvage_frames,
    entry::{Frame, LogId},
    header::{ENTRY_ALIGNMENT, ENTRY_HEADER_BYTES, EntryHeader, Kind},
    segment::SEGMENT_HEADER_BYTES,
    segments::Segment,
    walk::header_at,
};
use crate::StorageError;

/// The content at one position of a damaged segment.
#[derive(Debug)]
pub(crate) enum Salvaged {
    Intact(Frame),
    /// Damaged bytes, which had records of this partition, or of any partition if it is unknown.
    Lost {
        partition: Option<u32>,
    },
}

/// Returns the batches and the damaged places of a sealed segment, by position. `is_live` selects the entries of the log.
///
/// # Errors
/// [`StorageError::Io`].
pub(crate) fn salvage(
    segment: &Segment,
    is_live: &dyn Fn(LogId) -> bool,
) -> Result<Vec<(u64, Salvaged)>, StorageError> {
    let mut found = Vec::new();
    let mut headers: Vec<(u64, EntryHeader)> = Vec::new();
    let mut window = (0, Bytes::new());
    let mut position = SEGMENT_HEADER_BYTES as u64;
    let mut is_in_damage = false;
    while position < segment.sealed_len().unwrap_or_default() {
        let head = header_at(segment, &mut window, position)?;
        let Ok((header, _)) = EntryHeader::decode(&head, &segment.seed) else {
            if !std::mem::replace(&mut is_in_damage, true) {
                found.push((position, Salvaged::Lost { partition: None }));
            }
            position += ENTRY_ALIGNMENT;
            continue;
        };
        is_in_damage = false;
        let next = position + header.total_bytes();
        if !header.kind.is_control() && is_live(LogId { term: header.term, index: header.index }) {
            // If an index repeats, the earlier entries were truncated.
            headers.truncate(headers.partition_point(|(_, earlier)| earlier.index < header.index));
            headers.push((position, header));
        }
        position = next;
    }
    headers.retain(|(_, header)| header.kind == Kind::Normal && !header.is_void);
    for (position, header) in headers {
        let start = position + ENTRY_HEADER_BYTES as u64;
        let len = usize::try_from(header.total_bytes()).unwrap_or(usize::MAX) - ENTRY_HEADER_BYTES;
        match salvage_frames(&header, &segment.read(start, len)?, &segment.seed) {
            Ok(frames) => found.extend(frames.into_iter().map(|(at, it)| (start + at as u64, it))),
            Err(_) => found.push((position, Salvaged::Lost { partition: None })),
        }
    }
    found.sort_by_key(|(position, _)| *position);
    Ok(found)
}
