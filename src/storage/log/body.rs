//! Decoding the body of an entry: every length is checked before it is trusted.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::batch::{Batch, HEAD_LEN};

use super::{
    entry::{
        Control, Entry, FRAME_HEADER_BYTES, Frame, Item, LogId, Payload, WRITE_PREFIX_BYTES, Write,
        padding_of,
    },
    header::{EntryHeader, Kind, Seed, array_at},
    salvage::Salvaged,
};
use crate::bug::bug;

/// Why a body does not belong to its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFault {
    /// The checksum of the body, or of the batch in this frame.
    Checksum {
        /// The stored checksum.
        expected: u32,
        /// The computed checksum.
        found: u32,
    },
    /// The checksum is valid, but a length or field contradicts another.
    Shape,
    /// A batch in this frame does not verify.
    Batch {
        /// Counts from 0.
        frame: u32,
    },
}

/// Decodes the body after `header`. `body` has the body and its padding, and nothing more.
///
/// # Errors
/// The part that fails verification.
pub fn decode_body(header: &EntryHeader, body: &Bytes, seed: &Seed) -> Result<Item, BodyFault> {
    decode_body_except(header, body, seed, |_, _| false)
}

/// As [`decode_body`], without verifying the batches that the caller discards. `is_discarded` gets the partition and the end
/// offset of a frame, from its verified header.
pub(super) fn decode_body_except(
    header: &EntryHeader,
    body: &Bytes,
    seed: &Seed,
    is_discarded: impl Fn(u32, u64) -> bool,
) -> Result<Item, BodyFault> {
    let body_len = usize::try_from(header.body_len).map_err(|_| BodyFault::Shape)?;
    if body.len() != body_len + padding_of(body_len) {
        return Err(BodyFault::Shape);
    }
    let id = LogId { term: header.term, index: header.index };
    if header.kind == Kind::Normal {
        let write = decode_write(header, body, body_len, seed, is_discarded)?;
        if write.has_jump() != header.has_jump {
            return Err(BodyFault::Shape);
        }
        let payload = Payload::Normal(Arc::new(write));
        return Ok(Item::Entry(Entry { id, is_void: header.is_void, payload }));
    }
    let found = seed.checksum(&[body]);
    if found != header.body_crc && !bug!(CrcNotChecked) {
        return Err(BodyFault::Checksum { expected: header.body_crc, found });
    }
    let (own, padding) = body.split_at_checked(body_len).ok_or(BodyFault::Shape)?;
    if padding.iter().any(|byte| *byte != 0) {
        return Err(BodyFault::Shape);
    }
    match header.kind {
        Kind::Blank if own.is_empty() => {
            Ok(Item::Entry(Entry { id, is_void: false, payload: Payload::Blank }))
        }
        Kind::Membership => {
            let payload = Payload::Membership(Bytes::copy_from_slice(own));
            Ok(Item::Entry(Entry { id, is_void: false, payload }))
        }
        kind => Control::decode(kind, own).map(Item::Control).ok_or(BodyFault::Shape),
    }
}

/// A frame whose batch does not verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DamagedFrame {
    /// Where in the body its batch begins.
    pub(super) at: usize,
    pub(super) partition: u32,
    pub(super) base_offset: u64,
    pub(super) record_count: u32,
}

/// Returns the frames of an entry whose batches do not verify. A control entry has no frames.
///
/// # Errors
/// The frames cannot be decoded.
pub(super) fn damaged_frames(
    header: &EntryHeader,
    body: &Bytes,
    seed: &Seed,
) -> Result<Vec<DamagedFrame>, BodyFault> {
    if header.kind != Kind::Normal {
        return decode_body(header, body, seed).map(|_| Vec::new());
    }
    let body_len = usize::try_from(header.body_len).map_err(|_| BodyFault::Shape)?;
    let (_, frames) = checked_heads(header, body, body_len, seed)?;
    let is_damaged = |frame: &&FrameHead| {
        let batch = Batch::parse(body.slice(frame.start..frame.end));
        batch.and_then(|batch| batch.verify_crc()).is_err()
    };
    let named = |frame: &FrameHead| DamagedFrame {
        at: frame.start,
        partition: frame.partition,
        base_offset: frame.base_offset,
        record_count: frame.record_count,
    };
    Ok(frames.iter().filter(is_damaged).map(named).collect())
}

/// Returns each frame of a normal entry, intact or not, with the position of its batch in the body.
///
/// # Errors
/// The frames cannot be decoded.
pub(super) fn salvage_frames(
    header: &EntryHeader,
    body: &Bytes,
    seed: &Seed,
) -> Result<Vec<(usize, Salvaged)>, BodyFault> {
    let body_len = usize::try_from(header.body_len).map_err(|_| BodyFault::Shape)?;
    if body.len() < body_len {
        return Err(BodyFault::Shape);
    }
    let (_, frames) = checked_heads(header, body, body_len, seed)?;
    let decode = |FrameHead { partition, record_count, base_offset, start, end }| {
        let batch = Batch::parse(body.slice(start..end)).ok();
        let found = match batch.filter(|batch| batch.verify_crc().is_ok()) {
            Some(batch) => Salvaged::Intact(Frame { partition, record_count, base_offset, batch }),
            None => Salvaged::Lost { partition: Some(partition) },
        };
        (start, found)
    };
    Ok(frames.into_iter().map(decode).collect())
}

/// The headers of the frames, before their checksum is verified.
struct FrameHead {
    partition: u32,
    record_count: u32,
    base_offset: u64,
    start: usize,
    end: usize,
}

/// Verifies the checksum of the frame headers. Returns the number of bytes before the batches, and the headers.
fn checked_heads(
    header: &EntryHeader,
    body: &Bytes,
    body_len: usize,
    seed: &Seed,
) -> Result<(usize, Vec<FrameHead>), BodyFault> {
    let count = usize::try_from(header.frame_count).map_err(|_| BodyFault::Shape)?;
    let heads_len = count
        .checked_mul(FRAME_HEADER_BYTES)
        .and_then(|len| len.checked_add(WRITE_PREFIX_BYTES))
        .filter(|len| *len <= body_len)
        .ok_or(BodyFault::Shape)?;
    let heads = body.get(..heads_len).ok_or(BodyFault::Shape)?;
    let mut crc = seed.start();
    crc.update(heads);
    let frames = frame_heads(heads, heads_len, body_len)?;
    for frame in &frames {
        crc.update(body.get(frame.start..frame.start + HEAD_LEN).ok_or(BodyFault::Shape)?);
    }
    let padding = body.get(body_len..).ok_or(BodyFault::Shape)?;
    crc.update(padding);
    let found = crc.finish();
    if found != header.body_crc && !bug!(CrcNotChecked) {
        return Err(BodyFault::Checksum { expected: header.body_crc, found });
    }
    if padding.iter().any(|byte| *byte != 0) {
        return Err(BodyFault::Shape);
    }
    Ok((heads_len, frames))
}

fn decode_write(
    header: &EntryHeader,
    body: &Bytes,
    body_len: usize,
    seed: &Seed,
    is_discarded: impl Fn(u32, u64) -> bool,
) -> Result<Write, BodyFault> {
    let (heads_len, frames) = checked_heads(header, body, body_len, seed)?;
    let heads = body.get(..heads_len).ok_or(BodyFault::Shape)?;
    let mut out = Vec::with_capacity(frames.len());
    for (number, head) in frames.iter().enumerate() {
        let fault = || BodyFault::Batch { frame: u32::try_from(number).unwrap_or(u32::MAX) };
        let batch = Batch::parse(body.slice(head.start..head.end)).map_err(|_| fault())?;
        let end = head.base_offset.saturating_add(head.record_count.into());
        if !is_discarded(head.partition, end) && !bug!(CrcNotChecked) {
            batch.verify_crc().map_err(|_| fault())?;
        }
        out.push(Frame {
            partition: head.partition,
            record_count: head.record_count,
            base_offset: head.base_offset,
            batch,
        });
    }
    Ok(Write {
        sequencer_term: u64::from_le_bytes(array_at(heads, 0)),
        sequence: u64::from_le_bytes(array_at(heads, 8)),
        append_time_ms: i64::from_le_bytes(array_at(heads, 16)),
        frames: out,
    })
}

fn frame_heads(
    heads: &[u8],
    heads_len: usize,
    body_len: usize,
) -> Result<Vec<FrameHead>, BodyFault> {
    let mut start = heads_len;
    let mut frames = Vec::with_capacity(heads_len / FRAME_HEADER_BYTES);
    for head in
        heads.get(WRITE_PREFIX_BYTES..).unwrap_or_default().as_chunks::<FRAME_HEADER_BYTES>().0
    {
        let len = usize::try_from(u32::from_le_bytes(array_at(head, 16)))
            .map_err(|_| BodyFault::Shape)?;
        let end = start.checked_add(len).filter(|end| *end <= body_len).ok_or(BodyFault::Shape)?;
        if len < HEAD_LEN || u32::from_le_bytes(array_at(head, 20)) != 0 {
            return Err(BodyFault::Shape);
        }
        frames.push(FrameHead {
            partition: u32::from_le_bytes(array_at(head, 0)),
            record_count: u32::from_le_bytes(array_at(head, 4)),
            base_offset: u64::from_le_bytes(array_at(head, 8)),
            start,
            end,
        });
        start = end;
    }
    if start == body_len { Ok(frames) } else { Err(BodyFault::Shape) }
}

#[cfg(test)]
mod tests {
    use prkdb_types::ProducerStamp;

    use super::*;
    use crate::log::{
        entry::Stamp,
        header::{ENTRY_HEADER_BYTES, padded},
    };

    #[test]
    fn padding_that_is_not_zero_is_no_entry_whatever_its_checksum_says() {
        let batch = Batch::single(ProducerStamp::NONE, 1, None, Some(b"value"), &[]).unwrap();
        let frame = Frame { partition: 1, record_count: 1, base_offset: 0, batch };
        let write =
            Write { sequencer_term: 1, sequence: 1, append_time_ms: 1, frames: vec![frame] };
        let id = LogId { term: 1, index: 1 };
        let payload = Payload::Normal(Arc::new(write));
        let item = Item::Entry(Entry { id, is_void: false, payload });
        let seed = Seed::new(7, 1);
        let stamp = Stamp { lsn: 1, synced_lsn: 0, committed: None, prev_crc: 0 };
        let mut bytes = item.encode(stamp, &seed).parts.concat();
        let head = bytes.first_chunk::<ENTRY_HEADER_BYTES>().unwrap();
        let (header, _) = EntryHeader::decode(head, &seed).unwrap();
        assert!(padded(header.body_len.into()) > header.body_len.into(), "there is padding");
        let decode = |header: &EntryHeader, bytes: &[u8]| {
            let body = Bytes::copy_from_slice(&bytes[ENTRY_HEADER_BYTES..]);
            decode_body(header, &body, &seed)
        };
        assert_eq!(decode(&header, &bytes), Ok(item));
        *bytes.last_mut().unwrap() = 1;
        let start = ENTRY_HEADER_BYTES + WRITE_PREFIX_BYTES + FRAME_HEADER_BYTES;
        let end = ENTRY_HEADER_BYTES + usize::try_from(header.body_len).unwrap();
        let covered = [&bytes[ENTRY_HEADER_BYTES..start + HEAD_LEN], &bytes[end..]];
        let header = EntryHeader { body_crc: seed.checksum(&covered), ..header };
        assert_eq!(decode(&header, &bytes), Err(BodyFault::Shape));
    }
}
