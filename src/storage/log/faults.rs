//! Errors for damaged bytes of a segment.

use std::path::Path;

use super::{
    body::BodyFault,
    header::{FORMAT, HeaderFault},
    segments::Segment,
};
use crate::StorageError;

impl Segment {
    /// Returns the error for damage at `position`.
    pub fn corrupt(&self, position: u64, expected: &str, found: &str) -> StorageError {
        self.noted(corrupt(&self.path, position, expected, found))
    }

    /// Every error for damage in a segment passes here, so the shard learns of it whatever the caller does with the error.
    fn noted(&self, error: StorageError) -> StorageError {
        if let (Some(met), StorageError::Corrupt { .. }) = (self.met.get(), &error) {
            met.note(error.to_string());
        }
        error
    }

    /// Returns the error for bytes that are no header.
    pub fn header_fault(&self, position: u64, fault: HeaderFault) -> StorageError {
        self.noted(header_fault(&self.path, position, fault))
    }

    /// Returns the error for a body that does not verify.
    pub fn body_fault(&self, position: u64, fault: BodyFault) -> StorageError {
        match fault {
            BodyFault::Checksum { expected, found } => self.corrupt(
                position,
                &format!("body checksum {expected:08x}"),
                &format!("{found:08x}"),
            ),
            BodyFault::Shape => {
                self.corrupt(position, "a body as its header says", "fields that contradict it")
            }
            BodyFault::Batch { frame } => self.corrupt(
                position,
                &format!("a batch that verifies in frame {frame}"),
                "a checksum mismatch",
            ),
        }
    }
}

fn corrupt(path: &Path, position: u64, expected: &str, found: &str) -> StorageError {
    StorageError::Corrupt {
        path: path.to_path_buf(),
        position,
        expected: expected.to_owned(),
        found: found.to_owned(),
    }
}

/// Returns the error for bytes of a file that are no header.
pub(super) fn header_fault(path: &Path, position: u64, fault: HeaderFault) -> StorageError {
    match fault {
        HeaderFault::Format(found) => {
            StorageError::NewerFormat { path: path.to_path_buf(), found, known: FORMAT }
        }
        HeaderFault::Zero => corrupt(path, position, "an entry", "zeros"),
        HeaderFault::Magic => corrupt(path, position, "an entry", "other bytes"),
        HeaderFault::Field => corrupt(path, position, "an entry", "a field out of range"),
        HeaderFault::Checksum { expected, found } => corrupt(
            path,
            position,
            &format!("header checksum {expected:08x}"),
            &format!("{found:08x}"),
        ),
    }
}
