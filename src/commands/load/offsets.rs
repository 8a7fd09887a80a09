//! Prints each stored record with its offset.

use prkdb_client::Acked;
use prkdb_documents::{
    failure::Result,
    records::{OFFSETS, offset_row},
};

use super::lane::Batch;
use crate::support::{
    output::{Output, Rows},
    stderr::Stderr,
};

/// Prints records when their batch is acknowledged.
pub(crate) struct Offsets<'a> {
    output: &'a mut Output,
    rows: Rows,
}

impl<'a> Offsets<'a> {
    /// Starts the output.
    ///
    /// # Errors
    /// Exit 2 for an unknown column.
    pub(crate) fn begin(output: &'a mut Output) -> Result<Self> {
        let rows = output.begin(OFFSETS)?;
        Ok(Self { output, rows })
    }

    /// Prints the records of a batch.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn batch(&mut self, acked: &Acked, batch: &Batch) -> Result {
        for (offset, entry) in (acked.base_offset..).zip(&batch.entries) {
            let key = entry.record.key.clone();
            self.rows
                .row(self.output, &offset_row(acked.partition, offset, entry.timestamp_ms, key))?;
        }
        self.output.flush()
    }

    /// Completes the output.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn end(self, stderr: Stderr) -> Result {
        self.rows.end(self.output, &stderr)
    }
}
