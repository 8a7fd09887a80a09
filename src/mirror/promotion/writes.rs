//! Tells the records that a promoted collection would miss from the others that move a source's end.
//!
//! A PrkDB source appends a gap in a recovery, and a tombstone for each key that expires. A promotion needs neither, because the
//! key expires at the target too. Any client can set the header of such a tombstone, so the header alone proves nothing.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use prkdb_storage::{bug::bug, sequencer::is_jump};
use prkdb_types::{batch::mirrored, headers::Operation};

use crate::{
    Result, Source, Target,
    errors::invalid_response,
    native::{KEY_BYTES_AT_ONCE, KEYS_AT_ONCE},
    source::{FetchLimits, Fetched, Piece, Place},
};

const LIMITS: FetchLimits = FetchLimits { bytes: 1 << 20, wait: Duration::ZERO };

/// The writes to the topic of a collection.
pub(super) struct Writes<'a> {
    pub(super) source: &'a dyn Source,
    pub(super) target: &'a dyn Target,
    pub(super) collection: &'a str,
}

impl Writes<'_> {
    /// Returns whether the target may need a record at these offsets. That includes offsets that can no longer be read.
    pub(super) async fn are_within(&self, place: &Place, offsets: Range<u64>) -> Result<bool> {
        let mut next = offsets.start;
        while next < offsets.end {
            let fetched = self.source.fetch(&[(place.clone(), next)], LIMITS).await.pop();
            let Some(Fetched::Piece(piece)) = fetched.transpose()? else { return Ok(true) };
            let Some(keys) = expired_keys(&piece, next)?.filter(|_| piece.end > next) else {
                return Ok(true);
            };
            if self.outlasts(place, &keys, offsets.start).await? && !bug!(MirrorTrustsTombstones) {
                return Ok(true);
            }
            next = piece.end;
        }
        Ok(false)
    }

    /// Returns whether the target would keep one of these keys for ever, with a value that was copied before `end`.
    async fn outlasts(&self, place: &Place, keys: &[Bytes], end: u64) -> Result<bool> {
        let Some(longest) = keys.iter().map(Bytes::len).max() else { return Ok(false) };
        if !place.topic.deletes_keys {
            return Ok(true);
        }
        for some in keys.chunks((KEY_BYTES_AT_ONCE / longest.max(1)).clamp(1, KEYS_AT_ONCE)) {
            let mut values =
                self.target.current(self.collection, some).await?.into_iter().flatten();
            if values
                .any(|it| it.ttl_ms.is_none() && it.partition == place.number && it.offset < end)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Returns the keys that a piece marks as expired from the offset `next` on; `None` if it has anything else but gaps.
fn expired_keys(piece: &Piece, mut next: u64) -> Result<Option<Vec<Bytes>>> {
    let is_hole = |offsets: Range<u64>| !offsets.is_empty() && !is_jump(offsets);
    let mut keys = Vec::new();
    for bytes in &piece.batches {
        // A client that relays another collection copies its tombstones with their headers.
        let is_of_client = mirrored::peek(bytes).map_err(invalid_response)?.0.has_producer();
        let records = mirrored::readable(bytes).and_then(|batch| batch.records(mirrored::LIMIT));
        for record in &records.map_err(invalid_response)? {
            let record = record.map_err(invalid_response)?;
            if record.offset < next {
                continue;
            }
            let is_expiry = Operation::of(&record)
                .is_some_and(|it| it == Operation::Expired || bug!(MirrorTrustsTombstones));
            match record.key {
                Some(key) if is_expiry && !is_of_client && !is_hole(next..record.offset) => {
                    keys.push(Bytes::copy_from_slice(key));
                }
                _ => return Ok(None),
            }
            next = record.offset.saturating_add(1);
        }
    }
    Ok((!is_hole(next..piece.end)).then_some(keys))
}

#[cfg(test)]
mod tests {
    use prkdb_storage::sequencer::JUMP_OFFSET_MIN as JUMP;
    use prkdb_types::{Batch, ProducerStamp, headers::OPERATION};

    use super::*;

    #[test]
    fn only_gaps_and_tombstones_of_expired_keys_are_not_writes() {
        let deletion = |&(offset, why): &(u64, &str)| {
            let header = [(OPERATION, why.as_bytes())];
            let headers = if why.is_empty() { &[] } else { &header[..] };
            let mut batch =
                Batch::single(ProducerStamp::NONE, 0, Some(b"k"), None, headers).unwrap();
            batch.set_base_offset(offset);
            batch.to_bytes()
        };
        let cases: [(&[(u64, &str)], u64, Option<usize>); 10] = [
            (&[(5, "expired"), (6, "expired")], 7, Some(2)),
            (&[(4, ""), (5, "expired")], 6, Some(1)),
            (&[(5, "expired"), (JUMP, "expired")], JUMP + 1, Some(2)),
            (&[], JUMP, Some(0)),
            (&[(5, "")], 6, None),
            (&[(5, "trimmed")], 6, None),
            (&[(5, "expired"), (6, "")], 7, None),
            (&[(6, "expired")], 7, None),
            (&[(5, "expired")], 7, None),
            (&[], 6, None),
        ];
        for (records, end, wanted) in cases {
            let batches = records.iter().map(deletion).collect();
            let keys = expired_keys(&Piece { batches, end, ..Piece::default() }, 5).unwrap();
            assert_eq!(keys.map(|keys| keys.len()), wanted, "{records:?} to {end}");
        }
        let stamp = ProducerStamp { id: 7, epoch: 0, base_sequence: 0 };
        let relayed =
            Batch::single(stamp, 0, Some(b"k"), None, &[(OPERATION, b"expired")]).unwrap();
        let piece = Piece { batches: vec![relayed.to_bytes()], end: 1, ..Piece::default() };
        assert_eq!(expired_keys(&piece, 0).unwrap(), None);
    }
}
