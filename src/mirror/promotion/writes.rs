//! Tells the writes of clients from the other records that move a source's end.
//!
//! A PrkDB source appends a tombstone for each key that expires or is trimmed, and a gap in a recovery. A promotion does not need these.

use std::{ops::Range, time::Duration};

use prkdb_storage::sequencer::is_jump;
use prkdb_types::{batch::mirrored, headers::Operation};

use crate::{
    Result, Source,
    errors::invalid_response,
    source::{FetchLimits, Fetched, Piece, Place},
};

const LIMITS: FetchLimits = FetchLimits { bytes: 1 << 20, wait: Duration::ZERO };

/// Returns whether a client may have written at these offsets. That includes offsets that can no longer be read.
pub(super) async fn has_writes(
    source: &dyn Source,
    place: &Place,
    Range { start: mut next, end }: Range<u64>,
) -> Result<bool> {
    while next < end {
        let fetched = source.fetch(&[(place.clone(), next)], LIMITS).await.pop().transpose()?;
        match fetched {
            Some(Fetched::Piece(piece)) if piece.end > next && !has_write(&piece, next)? => {
                next = piece.end;
            }
            _ => return Ok(true),
        }
    }
    Ok(false)
}

/// Returns whether a piece has anything but gaps and the source's own tombstones, from the offset `next` on.
fn has_write(piece: &Piece, mut next: u64) -> Result<bool> {
    let is_hole = |offsets: Range<u64>| !offsets.is_empty() && !is_jump(offsets);
    for bytes in &piece.batches {
        // A client that relays another collection copies its tombstones with their headers.
        let is_of_client = mirrored::peek(bytes).map_err(invalid_response)?.0.has_producer();
        let records = mirrored::readable(bytes).and_then(|batch| batch.records(mirrored::LIMIT));
        for record in &records.map_err(invalid_response)? {
            let record = record.map_err(invalid_response)?;
            if record.offset < next {
                continue;
            }
            if is_hole(next..record.offset) || is_of_client || Operation::of(&record).is_none() {
                return Ok(true);
            }
            next = record.offset.saturating_add(1);
        }
    }
    Ok(is_hole(next..piece.end))
}

#[cfg(test)]
mod tests {
    use prkdb_storage::sequencer::JUMP_OFFSET_MIN as JUMP;
    use prkdb_types::{Batch, ProducerStamp, headers::OPERATION};

    use super::*;

    #[test]
    fn only_gaps_and_tombstones_of_the_source_itself_are_not_writes() {
        let deletion = |&(offset, is_own): &(u64, bool)| {
            let why = [(OPERATION, &b"expired"[..])];
            let headers = if is_own { &why[..] } else { &[] };
            let mut batch =
                Batch::single(ProducerStamp::NONE, 0, Some(b"k"), None, headers).unwrap();
            batch.set_base_offset(offset);
            batch.to_bytes()
        };
        let cases: [(&[(u64, bool)], u64, bool); 9] = [
            (&[(5, true), (6, true)], 7, false),
            (&[(4, false), (5, true)], 6, false),
            (&[(5, true), (JUMP, true)], JUMP + 1, false),
            (&[], JUMP, false),
            (&[(5, false)], 6, true),
            (&[(5, true), (6, false)], 7, true),
            (&[(6, true)], 7, true),
            (&[(5, true)], 7, true),
            (&[], 6, true),
        ];
        for (records, end, wanted) in cases {
            let batches = records.iter().map(deletion).collect();
            let piece = Piece { batches, end, ..Piece::default() };
            assert_eq!(has_write(&piece, 5).unwrap(), wanted, "{records:?} to {end}");
        }
        let stamp = ProducerStamp { id: 7, epoch: 0, base_sequence: 0 };
        let relayed =
            Batch::single(stamp, 0, Some(b"k"), None, &[(OPERATION, b"expired")]).unwrap();
        let piece = Piece { batches: vec![relayed.to_bytes()], end: 1, ..Piece::default() };
        assert!(has_write(&piece, 0).unwrap());
    }
}
