//! Tells whether the part of a file that a run has read is still the same.

use std::{
    cell::Cell,
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use chrono::{DateTime, SecondsFormat, Utc};
use flate2::CrcReader;
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_types::crc32c;

use super::read::{self, buffered, decoded};

/// Size of the samples at the start and the end of the processed input that are compared.
const SAMPLE_BYTES: u64 = 64 << 10;

/// The input file.
pub(crate) struct Input {
    pub(super) path: PathBuf,
    pub(super) size: u64,
    pub(super) mtime: String,
    has_lines: bool,
    /// The file is packed or UTF-16, so the offsets of its text say nothing of its bytes.
    is_decoded: bool,
    /// That text, and the offset up to which the last fingerprint has read it.
    text: Cell<Option<(CrcReader<read::Input>, u64)>>,
}

impl Input {
    /// Describes a file.
    ///
    /// # Errors
    /// 13 if it cannot be read.
    pub(crate) fn of(path: &Path, has_lines: bool) -> Result<Self> {
        let failed =
            |error: io::Error| Failure::io(format_args!("open {}", path.display()), &error);
        let path = fs::canonicalize(path).map_err(failed)?;
        let metadata = fs::metadata(&path).map_err(failed)?;
        let mtime = metadata.modified().map_err(failed)?;
        let mtime = DateTime::<Utc>::from(mtime).to_rfc3339_opts(SecondsFormat::Millis, true);
        let file = buffered(File::open(&path).map_err(failed)?);
        let is_decoded = decoded(file, has_lines).map_err(failed)?.1.is_decoded();
        Ok(Self { size: metadata.len(), mtime, path, has_lines, is_decoded, text: Cell::default() })
    }

    /// Returns checksums of the text before `end`.
    ///
    /// # Errors
    /// 13.
    pub(crate) fn fingerprint(&self, end: u64) -> Result<String> {
        let sums = if self.is_decoded { self.of_text(end) } else { self.of_bytes(end) };
        sums.map_err(|error| self.unreadable(&error))
    }

    /// Returns whether a stored fingerprint is that of the text before `end`.
    ///
    /// # Errors
    /// 13.
    pub(super) fn has_fingerprint(&self, stored: &str, end: u64) -> Result<bool> {
        // Version 0.1.0 stored checksums of the whole packed file.
        let of_file = || self.of_bytes(self.size).map_err(|error| self.unreadable(&error));
        Ok(self.fingerprint(end)? == stored || self.is_decoded && of_file()? == stored)
    }

    fn of_bytes(&self, end: u64) -> io::Result<String> {
        let (mut file, length) = (File::open(&self.path)?, end.min(SAMPLE_BYTES));
        let first = checksum(&mut file, 0, length)?;
        let last = checksum(&mut file, end - length, length)?;
        Ok(format!("{first:08x}-{last:08x}"))
    }

    fn of_text(&self, end: u64) -> io::Result<String> {
        let (mut text, at) = match self.text.take().filter(|(_, at)| *at <= end) {
            Some(open) => open,
            None => {
                (CrcReader::new(decoded(buffered(File::open(&self.path)?), self.has_lines)?.0), 0)
            }
        };
        io::copy(&mut text.by_ref().take(end - at), &mut io::sink())?;
        let sum = text.crc().sum();
        self.text.set(Some((text, end)));
        Ok(format!("text-{sum:08x}"))
    }

    fn unreadable(&self, error: &io::Error) -> Stop {
        Failure::io(format_args!("read {}", self.path.display()), error).into()
    }
}

fn checksum(file: &mut File, start: u64, length: u64) -> io::Result<u32> {
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(length).read_to_end(&mut bytes)?;
    Ok(crc32c(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_file_may_change_only_behind_the_text_that_was_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let packed = |text: &str| {
            fs::write(&file, zstd::encode_all(text.as_bytes(), 1).unwrap()).unwrap();
            Input::of(file.path(), true).unwrap()
        };
        let input = packed("a,1\nbad\n");
        let [_, forward, _, back] = [2, 4, 8, 4].map(|end| input.fingerprint(end).unwrap());
        assert_eq!(forward, back);
        assert!(input.has_fingerprint(&input.of_bytes(input.size).unwrap(), 4).unwrap());
        assert!(packed("a,1\nb,22\n").has_fingerprint(&back, 4).unwrap());
        assert!(!packed("a,9\nbad\n").has_fingerprint(&back, 4).unwrap());
    }
}
