//! Batches from the log of a mirror's source.
//!
//! Unlike a producer's batch, such a batch has its offsets, and may have fewer records than offsets. Its producer and its
//! transaction have no meaning at the target.

use std::ops::Range;

use super::{
    Batch, BatchError, BatchHeader, DecompressLimit, HEAD_LEN, HEADER_LEN, InputError, KeyRules,
    RecordProblem, RecordView,
    check::check_records,
    header::{APPEND_TIME, COMPRESSION_MASK, TRANSACTIONAL},
    varint::{Cursor, put_varint},
};
use crate::{Crc32c, ErrorCode, crc32c, limits::MAX_DECOMPRESSED_BATCH};

/// The attribute of a batch with the marker of a transaction.
const CONTROL: i16 = 0b10_0000;
/// The attribute of a batch whose base timestamp is the time at which Kafka may remove its tombstones. The timestamps of the
/// records are still relative to it.
const DELETE_HORIZON: i16 = 0b100_0000;

/// The limit for reading the records of a source's batch.
pub const LIMIT: DecompressLimit = DecompressLimit::new(MAX_DECOMPRESSED_BATCH);

/// Returns whether a batch has the marker of a transaction instead of records.
pub fn is_control(header: &BatchHeader) -> bool {
    header.attributes & CONTROL != 0
}

/// Returns the header of one whole batch, and the offsets that the batch takes.
///
/// # Errors
/// The batch is truncated, or has another format or impossible offsets.
pub fn peek(bytes: &[u8]) -> Result<(BatchHeader, Range<u64>), BatchError> {
    let truncated = BatchError::Truncated { needed: HEADER_LEN, found: bytes.len() };
    let header = BatchHeader::peek(bytes).ok_or(truncated)?;
    if header.magic != 2 {
        return Err(BatchError::Magic(header.magic));
    }
    let count = Some(i64::from(header.last_offset_delta) + 1).filter(|count| *count > 0);
    let end = count.and_then(|count| header.base_offset.checked_add(count));
    match (u64::try_from(header.base_offset), end) {
        (Ok(base), Some(end)) => Ok((header, base..end.cast_unsigned())),
        _ => Err(BatchError::BaseOffset(header.base_offset)),
    }
}

/// Checks the checksum of one whole batch.
///
/// # Errors
/// [`BatchError::Crc`].
pub fn verify_crc(header: &BatchHeader, bytes: &[u8]) -> Result<(), BatchError> {
    let (expected, found) = (header.crc, crc32c(bytes.get(HEAD_LEN..).unwrap_or_default()));
    if expected == found { Ok(()) } else { Err(BatchError::Crc { expected, found }) }
}

/// Returns a batch without its producer and its transaction, so that its records can be read.
///
/// # Errors
/// The batch is damaged, or has no records.
pub fn readable(bytes: &[u8]) -> Result<Batch, BatchError> {
    rewritten(&peek(bytes)?.0, bytes)
}

fn rewritten(header: &BatchHeader, bytes: &[u8]) -> Result<Batch, BatchError> {
    verify_crc(header, bytes)?;
    let header = BatchHeader {
        attributes: header.attributes & (COMPRESSION_MASK | APPEND_TIME),
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: -1,
        ..*header
    };
    let mut whole = bytes.to_vec();
    Batch::seal(&header, &mut whole);
    Batch::parse(whole.into())
}

/// Checks a batch for a mirror, and returns it as the mirror stores it. The batch is extended up to `end` if its header can
/// state that many offsets. `keys` are the rules of a collection with a key index.
///
/// # Errors
/// An [`InputError`] that names the record, if one is wrong.
pub fn checked(bytes: &[u8], end: u64, keys: Option<&KeyRules<'_>>) -> Result<Batch, InputError> {
    let (mut header, offsets) = peek(bytes)?;
    if is_control(&header) {
        return Err(InputError::new(
            ErrorCode::BatchInvalid,
            "a mirror does not store control batches",
        ));
    }
    if header.attributes & !(COMPRESSION_MASK | APPEND_TIME | TRANSACTIONAL | DELETE_HORIZON) != 0 {
        return Err(BatchError::Attributes(header.attributes).into());
    }
    // A reader adds 1 to the delta, so the largest one is not used.
    if let Ok(count) = i32::try_from(end.max(offsets.end) - offsets.start) {
        header.last_offset_delta = count - 1;
    }
    check_records(rewritten(&header, bytes)?, keys, true)
}

/// Returns the part of a batch from an offset on, as a batch that begins at its first record; `None` if no record is left.
///
/// # Errors
/// The records cannot be read.
pub fn starting_at(batch: &Batch, offset: u64) -> Result<Option<Batch>, BatchError> {
    let records = batch.records(LIMIT)?;
    let (mut all, mut plain) = (records.iter(), Vec::new());
    let (mut first, mut count, mut max_timestamp) = (None, 0, i64::MIN);
    for index in 0.. {
        let start = all.position();
        let Some(record) = all.next().transpose()? else { break };
        if record.offset < offset {
            continue;
        }
        let base = *first.get_or_insert(record.offset);
        let delta = i32::try_from(record.offset - base).unwrap_or(i32::MAX);
        put_with_delta(&mut plain, records.bytes(start, all.position()), delta)
            .map_err(|problem| BatchError::Record { index, problem })?;
        count += 1;
        max_timestamp = max_timestamp.max(record.timestamp_ms);
    }
    let Some(base) = first else { return Ok(None) };
    let header = BatchHeader {
        base_offset: base.cast_signed(),
        last_offset_delta: i32::try_from(batch.next_offset() - 1 - base).unwrap_or(i32::MAX),
        count,
        max_timestamp,
        ..batch.header()
    };
    Batch::with_records(&header, &plain).map(Some)
}

/// Appends an encoded record with another offset delta.
fn put_with_delta(to: &mut Vec<u8>, record: &[u8], delta: i32) -> Result<(), RecordProblem> {
    let mut rest = Cursor(record);
    rest.length()?;
    let fields = rest.0;
    rest.byte()?;
    rest.varlong()?;
    let mut body = fields.get(..fields.len() - rest.0.len()).unwrap_or_default().to_vec();
    rest.varint()?;
    put_varint(&mut body, delta);
    body.extend_from_slice(rest.0);
    put_varint(to, i32::try_from(body.len()).unwrap_or(i32::MAX));
    to.append(&mut body);
    Ok(())
}

/// Returns a checksum of a record's timestamp, key, value and headers, by which a mirror compares it with the source's.
pub fn digest(record: &RecordView<'_>) -> u32 {
    let mut crc = Crc32c::seeded(&record.timestamp_ms.to_be_bytes());
    let mut add = |field: Option<&[u8]>| {
        crc.update(&field.map_or(u64::MAX, |bytes| bytes.len() as u64).to_be_bytes());
        crc.update(field.unwrap_or_default());
    };
    add(record.key);
    add(record.value);
    for (name, value) in record.headers() {
        add(Some(name.as_bytes()));
        add(value);
    }
    crc.finish()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{BatchBuilder, Compression, ProducerStamp, batch::Retained};

    const BASE: u64 = 1000;

    /// Returns a batch of a producer whose records are at the positions that `kept` marks.
    fn thinned(kept: &[bool], compression: Compression) -> Option<Batch> {
        let mut builder =
            BatchBuilder::new(ProducerStamp { id: 7, epoch: 1, base_sequence: 5 }, compression);
        for number in 0..kept.len() {
            let key = format!("key-{number}");
            builder
                .push(
                    i64::try_from(number * 37 % 101).unwrap(),
                    Some(key.as_bytes()),
                    Some(&[9; 40]),
                    &[],
                )
                .unwrap();
        }
        let mut batch = builder.finish().unwrap();
        batch.set_base_offset(BASE);
        match batch
            .retain(LIMIT, |_, record| kept[usize::try_from(record.offset - BASE).unwrap()])
            .unwrap()
        {
            Retained::All => Some(batch),
            Retained::Some(batch) => Some(batch),
            Retained::None => None,
        }
    }

    fn contents(batch: &Batch) -> Vec<(u64, u32)> {
        let records = batch.records(LIMIT).unwrap();
        records
            .iter()
            .map(|it| it.map(|record| (record.offset, digest(&record))).unwrap())
            .collect()
    }

    fn with_attributes(batch: &Batch, attributes: i16) -> Vec<u8> {
        let mut whole = Vec::from(batch.to_bytes());
        Batch::seal(&BatchHeader { attributes, ..batch.header() }, &mut whole);
        whole
    }

    proptest! {
        #[test]
        fn rebuilt_and_extended_batch_keeps_its_records(
            kept in prop::collection::vec(any::<bool>(), 1..150),
            from in BASE..BASE + 160,
            hole in 0_u64..3,
            compression in prop::sample::select(vec![Compression::None, Compression::Lz4]),
        ) {
            let Some(batch) = thinned(&kept, compression) else { return Ok(()) };
            let wanted: Vec<_> = contents(&batch).into_iter().filter(|(offset, _)| *offset >= from).collect();
            let rest = starting_at(&readable(&batch.to_bytes()).unwrap(), from).unwrap();
            prop_assert_eq!(rest.as_ref().map(Batch::base_offset), wanted.first().map(|(offset, _)| *offset));
            let Some(rest) = rest else { return Ok(()) };
            prop_assert_eq!(rest.next_offset(), batch.next_offset());
            let stored = checked(&rest.to_bytes(), batch.next_offset() + hole, None).unwrap();
            stored.verify_crc().unwrap();
            prop_assert_eq!((contents(&stored), stored.next_offset()), (wanted, batch.next_offset() + hole));
            prop_assert_eq!(stored.header().max_timestamp, rest.header().max_timestamp);
            prop_assert!(!stored.header().has_producer());
        }
    }

    #[test]
    fn only_the_attributes_of_data_batches_are_accepted() {
        let batch = thinned(&[true], Compression::None).unwrap();
        let stored = |attributes| {
            checked(&with_attributes(&batch, attributes), 0, None).map(|it| it.header().attributes)
        };
        assert_eq!(stored(TRANSACTIONAL | DELETE_HORIZON | APPEND_TIME), Ok(APPEND_TIME));
        stored(CONTROL).unwrap_err();
        stored(0b1000_0000).unwrap_err();
    }

    #[test]
    fn damaged_batch_does_not_get_a_new_checksum() {
        let mut bytes = Vec::from(thinned(&[true], Compression::None).unwrap().to_bytes());
        bytes[70] ^= 1;
        assert_eq!(checked(&bytes, 0, None).unwrap_err().code, ErrorCode::BatchCorrupt);
    }

    #[test]
    fn batch_is_not_extended_beyond_the_range_of_its_header() {
        let batch = thinned(&[true], Compression::None).unwrap();
        assert_eq!(
            checked(&batch.to_bytes(), BASE + (1 << 31), None).unwrap().next_offset(),
            BASE + 1
        );
    }

    #[test]
    fn digest_covers_every_field() {
        let of = |time, key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&str, &[u8])]| {
            contents(&Batch::single(ProducerStamp::NONE, time, key, value, headers).unwrap())[0].1
        };
        let all = [
            of(0, None, None, &[]),
            of(1, None, None, &[]),
            of(0, Some(b""), None, &[]),
            of(0, None, Some(b""), &[]),
            of(0, Some(b"a"), None, &[]),
            of(0, Some(b"b"), None, &[]),
            of(0, None, None, &[("a", b"1")]),
            of(0, None, None, &[("b", b"1")]),
            of(0, None, None, &[("a", b"")]),
        ];
        assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), all.len());
    }
}
