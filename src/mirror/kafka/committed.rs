//! Selects the committed batches of a fetch response, by the rules of Kafka's Java consumer.

use std::collections::BTreeSet;

use bytes::{Buf as _, Bytes};
use kafka_protocol::messages::fetch_response::PartitionData;
use prkdb_documents::failure::Failure;
use prkdb_storage::bug::bug;
use prkdb_types::{BatchHeader, ErrorCode, batch::mirrored};

use crate::{Result, errors::invalid_response, source::Piece};

/// A batch's length field ends at this position.
const LENGTH_END: usize = 12;
/// Every record format has its version at this position.
const MAGIC_AT: usize = 16;
/// The key of a marker that aborts a transaction ends with this type.
const ABORT: [u8; 2] = [0, 0];

/// Takes the next batch, unless the response ends inside it.
fn next_batch(records: &mut Bytes) -> Result<Option<Bytes>> {
    let Some(mut length) = records.get(LENGTH_END - 4..LENGTH_END) else { return Ok(None) };
    let length = usize::try_from(length.get_i32())
        .map_err(|_| invalid_response("a batch has a negative length"))?;
    if records.get(MAGIC_AT).is_some_and(|magic| *magic < 2) {
        return Err(Failure::of(
            ErrorCode::Unsupported,
            "the topic has records in a format from before Kafka 0.11",
        )
        .hint("wait until the retention has removed them, or copy the topic with MirrorMaker"));
    }
    Ok((LENGTH_END + length <= records.len()).then(|| records.split_to(LENGTH_END + length)))
}

fn is_abort_marker(header: &BatchHeader, bytes: &[u8]) -> Result<bool> {
    if !mirrored::is_control(header) || header.count == 0 {
        return Ok(false);
    }
    let records = mirrored::readable(bytes)
        .and_then(|batch| batch.records(mirrored::LIMIT))
        .map_err(invalid_response)?;
    let key = records.get_at(0).map_err(invalid_response)?.key;
    Ok(key.and_then(|key| key.get(2..4)) == Some(&ABORT))
}

/// Returns the batches that a `read_committed` consumer reads from an offset on, without control batches and empty ones.
pub fn piece(data: PartitionData, from: u64) -> Result<Piece> {
    let offset = |offset: i64| u64::try_from(offset).unwrap_or(0);
    let (log_start, stable_end) = (offset(data.log_start_offset), offset(data.last_stable_offset));
    let mut piece = Piece { end: from, log_start, stable_end, ..Piece::default() };
    let mut starts: Vec<_> = data
        .aborted_transactions
        .iter()
        .flatten()
        .map(|it| (offset(it.first_offset), it.producer_id.0))
        .collect();
    starts.sort_unstable();
    let (mut starts, mut aborting) = (starts.into_iter().peekable(), BTreeSet::new());
    let mut records = data.records.unwrap_or_default();
    while let Some(bytes) = next_batch(&mut records)? {
        let (header, offsets) = mirrored::peek(&bytes).map_err(invalid_response)?;
        // The header decides whether the batch is dropped, so the target's check would come too late.
        mirrored::verify_crc(&header, &bytes)
            .map_err(|error| invalid_response(format!("offset {}: {error}", offsets.start)))?;
        if offsets.end > stable_end {
            break;
        }
        if piece.end > from && offsets.start < piece.end {
            return Err(invalid_response(format!(
                "the batch at offset {} is out of order",
                offsets.start
            )));
        }
        while let Some((_, producer)) = starts.next_if(|(first, _)| *first < offsets.end) {
            aborting.insert(producer);
        }
        if is_abort_marker(&header, &bytes)? {
            aborting.remove(&header.producer_id);
        }
        if offsets.end <= from {
            continue;
        }
        let is_aborted = header.is_transactional()
            && aborting.contains(&header.producer_id)
            && !bug!(MirrorCopiesAborted);
        piece.is_thinned |= offsets.start > piece.end || !header.is_dense();
        piece.end = offsets.end;
        if header.count != 0 && !mirrored::is_control(&header) && !is_aborted {
            piece.batches.push(bytes);
        }
    }
    Ok(piece)
}
