//! Checks the most common kind of record without decoding it: one without headers, whose lengths are below 1 MiB.
//!
//! A node checks every record that it is sent. Whatever is not accepted here goes to the decoder, which names the error.

/// The high bit of each of eight bytes: it says that a number goes on.
const HIGH_BITS: u64 = 0x8080_8080_8080_8080;

/// The differences between a record and the start of its batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deltas {
    pub(super) offset: i32,
    pub(super) timestamp: i64,
}

/// Returns the deltas of the record that `bytes` begin with, and the bytes after it. Returns `None` if the record is
/// not simple, or not valid.
#[inline]
pub(super) fn skip(bytes: &[u8]) -> Option<(Deltas, &[u8])> {
    let (length, rest) = not_negative(bytes)?;
    let after = rest.get(length as usize..)?;
    // The fields are read without regard to the record's end. The last line checks that they end there.
    let [_attributes, fields @ ..] = rest else { return None };
    let (zigzag, fields) = unsigned(fields)?;
    let timestamp = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();
    let (offset, fields) = not_negative(fields)?;
    let [0, end @ ..] = after_nullable(after_nullable(fields)?)? else { return None };
    (end.len() == after.len())
        .then_some((Deltas { offset: offset.cast_signed(), timestamp }, after))
}

/// Reads a number of at most eight bytes.
#[inline]
fn unsigned(bytes: &[u8]) -> Option<(u64, &[u8])> {
    if let [only @ 0..0x80, rest @ ..] = bytes {
        return Some((u64::from(*only), rest));
    }
    let word = u64::from_le_bytes(*bytes.first_chunk()?);
    let last_bytes = !word & HIGH_BITS;
    if last_bytes == 0 {
        return None;
    }
    // Keeps the number's bytes, then closes the gaps between groups of 7, 14 and 28 bits.
    let bits = word & (last_bytes ^ (last_bytes - 1));
    let bits = bits & 0x007f_007f_007f_007f | (bits & 0x7f00_7f00_7f00_7f00) >> 1;
    let bits = bits & 0x0000_3fff_0000_3fff | (bits & 0x3fff_0000_3fff_0000) >> 2;
    let bits = bits & 0x0fff_ffff | (bits >> 32) << 28;
    Some((bits, bytes.get(last_bytes.trailing_zeros() as usize / 8 + 1..)?))
}

/// Skips a length and that many bytes. The byte 1 is the length -1, which means none.
#[inline]
fn after_nullable(bytes: &[u8]) -> Option<&[u8]> {
    if let [1, rest @ ..] = bytes {
        return Some(rest);
    }
    let (length, rest) = not_negative(bytes)?;
    rest.get(length as usize..)
}

/// Reads a number of at most three bytes, if two are left. Its lowest bit is the sign.
#[inline]
fn not_negative(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let [first, second, after_two @ ..] = bytes else { return None };
    let (low, middle) = (u32::from(first & 0x7f) >> 1, u32::from(second & 0x7f) << 6);
    match (first & 0x81, second, after_two) {
        (0, _, _) => Some((low, bytes.get(1..)?)),
        (0x80, 0..0x80, _) => Some((low | middle, after_two)),
        (0x80, _, [third @ 0..0x80, rest @ ..]) => {
            Some((low | middle | u32::from(*third) << 13, rest))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{BatchBuilder, Compression, ProducerStamp, Records, batch::HEADER_LEN};

    #[test]
    fn a_timestamp_of_any_length_is_read() {
        for timestamp in
            (0..55).flat_map(|bits| [(1 << bits) - 1, -(0x5a5a_5a5a_5a5a_5a5a >> (62 - bits))])
        {
            let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
            builder.push(0, None, Some(b"first"), &[]).unwrap();
            builder.push(timestamp, None, Some(b"second"), &[]).unwrap();
            let payload = builder.finish().unwrap().to_bytes().slice(HEADER_LEN..);
            assert_eq!(skip(skip(&payload).unwrap().1).unwrap().0.timestamp, timestamp);
        }
    }

    #[test]
    fn the_check_and_the_decoder_agree_after_any_change_of_one_byte() {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        builder.push(0, None, Some(b"first"), &[]).unwrap();
        builder.push(1 << 40, Some(b"key"), Some(&[0x80; 70]), &[]).unwrap();
        builder.push(7, None, Some(&[1; 9000]), &[]).unwrap();
        builder.push(-1, Some(b""), None, &[("name", b"value")]).unwrap();
        builder.push(i64::MAX, Some(b"key"), None, &[]).unwrap();
        let batch = builder.finish().unwrap();
        let (header, payload) = (batch.header(), batch.to_bytes().slice(HEADER_LEN..));
        let is_valid = |payload: Bytes| {
            let records = Records::part_of(&header, payload);
            let decoded = records
                .iter()
                .try_fold(i64::MIN, |latest, record| record.map(|it| latest.max(it.timestamp_ms)));
            assert_eq!(format!("{:?}", records.check()), format!("{decoded:?}"));
            decoded.is_ok()
        };
        assert!(is_valid(payload.clone()));
        let deltas = std::iter::successors(skip(&payload), |(_, after)| skip(after));
        let deltas = deltas.map(|(deltas, _)| (deltas.offset, deltas.timestamp));
        assert!(deltas.eq([(0, 0), (1, 1 << 40), (2, 7)]), "the records before the first header");
        // All but the middle of the long value.
        for at in (0..130).chain(payload.len() - 60..payload.len()) {
            assert!(!is_valid(payload.slice(..at)));
            for byte in 0..=u8::MAX {
                let mut changed = payload.to_vec();
                changed[at] = byte;
                is_valid(changed.into());
            }
        }
    }
}
