//! The batches of one reply.
//!
//! A reply contains whole batches without gaps, split into parts at any place. A batch is copied only if it is split
//! in its middle: not if a part contains it as a whole, nor if one part ends with its header and the next one begins
//! with the rest.

use bytes::{Buf, Bytes, BytesMut};

use super::{Batch, BatchError, HEAD_LEN, HEADER_LEN};

/// Iterator over the batches of a reply. It ends after an error.
#[derive(Debug, Default)]
pub struct Batches {
    rest: Bytes,
    later_parts: std::vec::IntoIter<Bytes>,
}

impl Batches {
    /// Returns the batches of these parts.
    pub fn new(parts: Vec<Bytes>) -> Self {
        Self { rest: Bytes::new(), later_parts: parts.into_iter() }
    }

    fn step(&mut self) -> Result<Option<Batch>, BatchError> {
        while self.rest.is_empty() {
            let Some(part) = self.later_parts.next() else { return Ok(None) };
            self.rest = part;
        }
        let needed = match Batch::split_first(&self.rest) {
            Ok((batch, bytes)) => {
                self.rest.advance(bytes);
                return Ok(Some(batch));
            }
            Err(BatchError::Truncated { needed, .. }) => needed,
            Err(error) => return Err(error),
        };
        match self.apart(needed) {
            Some((head, tail)) => Batch::from_parts(head, tail).map(Some),
            None => self.joined(needed).map(Some),
        }
    }

    /// Takes a batch whose header is the rest of one part, and whose body begins the next one.
    fn apart(&mut self, needed: usize) -> Option<([u8; HEAD_LEN], Bytes)> {
        let head = <[u8; HEAD_LEN]>::try_from(self.rest.as_ref()).ok()?;
        let tail_len = needed.checked_sub(HEAD_LEN)?;
        let next = self.later_parts.as_slice().first()?;
        if next.len() < tail_len {
            return None;
        }
        self.rest = self.later_parts.next()?;
        Some((head, self.rest.split_to(tail_len)))
    }

    /// Copies the parts of the first batch together.
    fn joined(&mut self, mut needed: usize) -> Result<Batch, BatchError> {
        // The length may be wrong: reserve no more than what was received.
        let there =
            self.later_parts.as_slice().iter().map(Bytes::len).sum::<usize>() + self.rest.len();
        let mut bytes = BytesMut::with_capacity(needed.max(HEADER_LEN).min(there));
        loop {
            while bytes.len() < needed {
                if self.rest.is_empty() {
                    let found = bytes.len();
                    let truncated = BatchError::Truncated { needed, found };
                    self.rest = self.later_parts.next().ok_or(truncated)?;
                }
                let missing = (needed - bytes.len()).min(self.rest.len());
                bytes.extend_from_slice(&self.rest.split_to(missing));
            }
            let whole = bytes.split().freeze();
            match Batch::parse(whole.clone()) {
                Ok(batch) => return Ok(batch),
                // Its header was incomplete. Now it contains the length of the batch.
                Err(BatchError::Truncated { needed: more, .. }) if more > whole.len() => {
                    needed = more;
                    bytes = BytesMut::with_capacity(needed.min(there));
                    bytes.extend_from_slice(&whole);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

impl Iterator for Batches {
    type Item = Result<Batch, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let step = self.step().transpose();
        if matches!(step, Some(Err(_))) {
            *self = Self::default();
        }
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, ProducerStamp};

    fn batch(base_offset: u64, records: u32) -> Batch {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        for record in 0..records {
            builder.push(7, None, Some(&record.to_be_bytes()), &[]).unwrap();
        }
        let mut batch = builder.finish().unwrap();
        batch.set_base_offset(base_offset);
        batch
    }

    fn batches() -> Vec<Batch> {
        vec![batch(0, 1), batch(1, 40), batch(41, 2), batch(50, 1)]
    }

    fn end_to_end() -> Bytes {
        Bytes::from(batches().iter().flat_map(Batch::to_bytes).collect::<Vec<u8>>())
    }

    fn read(parts: Vec<Bytes>) -> Vec<Batch> {
        Batches::new(parts).map(Result::unwrap).collect()
    }

    fn is_slice_of(batch: &Batch, buffer: &Bytes) -> bool {
        buffer.as_ptr_range().contains(&batch.tail().as_ptr())
    }

    #[test]
    fn many_batches_in_one_part_are_not_copied() {
        let whole = end_to_end();
        let found = read(vec![Bytes::new(), whole.clone(), Bytes::new()]);
        assert_eq!(found, batches());
        assert!(found.iter().all(|batch| is_slice_of(batch, &whole)));
    }

    #[test]
    fn a_head_and_its_tail_in_two_parts_are_not_copied() {
        let heads = batches();
        let parts = heads
            .iter()
            .flat_map(|batch| [Bytes::copy_from_slice(batch.head()), batch.tail().clone()]);
        let found = read(parts.collect());
        assert_eq!(found, heads);
        for (found, sent) in found.iter().zip(&heads) {
            assert!(is_slice_of(found, sent.tail()));
        }
        // A head after whole batches, and whole batches after its tail.
        let whole = end_to_end();
        let at = heads[0].len() + HEAD_LEN;
        let found = read(vec![whole.slice(..at), whole.slice(at..)]);
        assert_eq!(found, heads);
        assert!(found.iter().all(|batch| is_slice_of(batch, &whole)));
    }

    #[test]
    fn batches_cut_anywhere_are_joined() {
        let whole = end_to_end();
        for cut in 0..=whole.len() {
            assert_eq!(read(vec![whole.slice(..cut), whole.slice(cut..)]), batches(), "{cut}");
        }
        for size in [1, 2, 5, 11, 12, 13, 20, 21, 22, 60, 61, 62, 100] {
            let parts = whole.chunks(size).map(Bytes::copy_from_slice).collect();
            assert_eq!(read(parts), batches(), "parts of {size}");
        }
    }

    #[test]
    fn a_reply_that_ends_inside_of_a_batch_is_an_error_and_the_last_word() {
        let whole = end_to_end();
        for cut in [1, 11, 12, 21, 60, batches()[0].len() - 1] {
            for size in [7, HEAD_LEN, 1000] {
                let parts = whole[..cut].chunks(size).map(Bytes::copy_from_slice).collect();
                let mut parts = Batches::new(parts);
                let error = parts.next().unwrap().unwrap_err();
                assert!(matches!(error, BatchError::Truncated { .. }), "{error}");
                assert!(parts.next().is_none());
            }
        }
    }

    #[test]
    fn a_length_that_is_not_there_costs_no_memory() {
        let mut bytes = batch(0, 1).to_bytes().to_vec();
        bytes[8..12].copy_from_slice(&i32::MAX.to_be_bytes());
        let mut parts = Batches::new(bytes.chunks(10).map(Bytes::copy_from_slice).collect());
        assert!(matches!(parts.next(), Some(Err(BatchError::Truncated { .. }))));
    }
}
