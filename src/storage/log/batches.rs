//! The batches of a segment, and single records of them.
//!
//! Every read is verified. The kernel may drop a page at any time and read it from the disk again, so it does not
//! matter whether this process has written or verified the same bytes before.

use prkdb_types::{
    BatchError, Compression, DecompressLimit, RecordView, Records,
    batch::{Batch, BatchHeader, HEAD_LEN, HEADER_LEN},
    crc32c,
    limits::MAX_DECOMPRESSED_BATCH,
};

use super::{
    header::array_at,
    record_sum::{RecordSum, SMALL_BYTES},
    segments::Segment,
    views::Views,
};
use crate::{StorageError, bug::bug};

const DECOMPRESS_LIMIT: DecompressLimit = DecompressLimit::new(MAX_DECOMPRESSED_BATCH);
/// Where the version of its format is in a batch. The checksum follows, and covers neither.
const MAGIC_AT: usize = 16;

impl Segment {
    /// Examines the record that begins at `start` in the batch at `position`. Reads only the needed part of the batch.
    /// The records of a compressed batch come from `decompressed`.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(crate) fn with_record<T>(
        &self,
        views: &Views,
        (position, start, sum): (u64, u32, RecordSum),
        decompressed: impl FnOnce() -> Result<Records, StorageError>,
        visit: impl FnOnce(&RecordView<'_>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let wrong = |error: BatchError| self.without_record(position, &error.to_string());
        let (header, len) = self.batch_header(views, position)?;
        if !matches!(header.compression(), Ok(Compression::None)) {
            return visit(&decompressed()?.get_at(start).map_err(wrong)?);
        }
        let batch = self.bytes_at(views, position, len)?;
        let at = HEADER_LEN.saturating_add(usize::try_from(start).unwrap_or(usize::MAX));
        let rest = batch.get(at..).unwrap_or_default();
        if sum != RecordSum::NONE
            && let Ok(record) = RecordView::first_of(&header, rest)
            && sum == RecordSum::of(&record, rest)
        {
            return visit(&record);
        }
        self.verify_record(views, position, &batch, at)?;
        visit(&RecordView::first_of(&header, rest).map_err(wrong)?)
    }

    /// Reads, verifies and decompresses the batch at `position`.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub(crate) fn decompress(&self, position: u64) -> Result<Records, StorageError> {
        let records = self.read_batch(position)?.records(DECOMPRESS_LIMIT);
        records.map_err(|error| self.without_record(position, &error.to_string()))
    }

    /// Returns the error for a batch that does not have the record at which the key index points.
    pub(crate) fn without_record(&self, position: u64, found: &str) -> StorageError {
        self.corrupt(position, "a batch with the record", found)
    }

    /// Verifies the header of a batch and the record that begins at `at`, or the whole batch if that is little more.
    fn verify_record(
        &self,
        views: &Views,
        position: u64,
        batch: &[u8],
        at: usize,
    ) -> Result<(), StorageError> {
        let whole = || self.verify_batch(position, batch);
        if batch.len() <= SMALL_BYTES {
            return whole();
        }
        match batch.get(at..).and_then(Records::first_len).filter(|len| *len < batch.len() / 2) {
            None => whole(),
            Some(len) if views.blocks.vouch_for(position, batch, at..at + len) => Ok(()),
            Some(_) => views.blocks.note((position, batch), || self.file.len().unwrap_or(0), whole),
        }
    }

    /// Reads and verifies the batch that starts at `position`.
    ///
    /// # Errors
    /// [`StorageError::Io`] and [`StorageError::Corrupt`].
    pub fn read_batch(&self, position: u64) -> Result<Batch, StorageError> {
        // A length beyond the end of the file returns fewer bytes, which then fail to verify or to parse.
        let bytes = self.read(position, self.batch_header(&self.views.load(), position)?.1)?;
        self.verify_batch(position, &bytes)?;
        Batch::parse(bytes).map_err(|error| self.corrupt(position, "a batch", &error.to_string()))
    }

    /// Returns the header and the size of the batch at `position`. Neither is verified.
    fn batch_header(
        &self,
        views: &Views,
        position: u64,
    ) -> Result<(BatchHeader, usize), StorageError> {
        let header = BatchHeader::peek(&self.bytes_at(views, position, HEADER_LEN)?);
        let header =
            header.ok_or_else(|| self.corrupt(position, "a batch", "the end of the file"))?;
        // The length field of a batch counts the bytes after it.
        Ok((header, usize::try_from(header.length).unwrap_or_default().saturating_add(12)))
    }

    /// Compares the batch that was read at `position` with its checksum. That does not cover its first offset, which
    /// the caller must compare with the one it expects.
    ///
    /// # Errors
    /// [`StorageError::Corrupt`].
    pub(crate) fn verify_batch(&self, position: u64, batch: &[u8]) -> Result<(), StorageError> {
        let is_sound = batch.split_first_chunk::<HEAD_LEN>().is_some_and(|(head, tail)| {
            head[MAGIC_AT] == 2 && u32::from_be_bytes(array_at(head, MAGIC_AT + 1)) == crc32c(tail)
        });
        if is_sound || bug!(ReadsNotChecked) {
            return Ok(());
        }
        Err(self.corrupt(position, "a batch that verifies", "a checksum mismatch"))
    }
}
