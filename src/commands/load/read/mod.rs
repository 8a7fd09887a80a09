//! Reads records from a file or a stream, in several formats.
//!
//! A reader returns an [`Item`] for each record, or the reason why it is invalid. Each item contains its position, so
//! that errors can name the line, and a resumed run can find its place. Memory is limited: a record above
//! [`RECORD_BYTES_MAX`] is skipped and rejected. A [`Shape`] adds what the options say about every record, such as a
//! common key.

mod decode;
mod delimited;
mod frames;
mod header;
mod jsonl;
mod kind;
mod layout;
mod names;
mod row;
mod scanner;
mod shape;
mod sniff;
mod table;

#[cfg(test)]
mod event_tests;
#[cfg(test)]
mod tests;

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read},
    path::Path,
};

use prkdb_documents::{json_value as json, timestamp};

pub(crate) use delimited::{COMMA_IN_JSON, is_inside_json};
pub use delimited::{Delimited, LineDialect};
pub use frames::Frames;
pub use jsonl::JsonLines;
pub use prkdb_documents::json_lines::{LineFormat, ObjectFields};
pub use scanner::Scanner;
pub use shape::Shape;
pub use table::{ColumnName, Dialect, Table, TableOptions};
pub use timestamp::TimestampFormat;

pub(crate) use decode::{Coding, decoded, has_stray_returns, inner_returns, with_line_feeds};
pub(crate) use kind::{Foreign, foreign};
pub(crate) use layout::{SAMPLE_ROWS, Sample, other_separator, rival_separator, separator_line};
pub(crate) use names::{FirstRow, Names, first_row, looks_like_names, names_of, spaced_name};
pub(crate) use row::{ESCAPES, QUOTES, has_only_escapes, has_quoted_field, has_spreadsheet_quotes};
pub(crate) use sniff::{JsonLayout, starts_with_array, starts_with_value};

pub use prkdb_documents::envelope::{Header, Record};

/// Longest record in the input: twice the largest value, because of escapes and base64.
pub const RECORD_BYTES_MAX: usize = 34 << 20;

/// The number of first bytes by which an input is judged. They fill its buffer.
pub(crate) const SAMPLE_BYTES: usize = 256 << 10;

/// Byte order mark, which some editors write at the start of a file.
const BOM: &[u8] = b"\xef\xbb\xbf";

/// A position between two records of the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InputPosition {
    /// Number of bytes before it.
    pub offset: u64,
    /// Number of records before it, including rejected ones.
    pub record: u64,
    /// Number of lines before it.
    pub line: u64,
}

/// A record in the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// Position of its start.
    pub start: InputPosition,
    /// Position of its end.
    pub end: InputPosition,
    /// The record, or the reason why it is invalid.
    pub content: Result<Record, String>,
    /// Its original bytes with the terminator; empty if it was too long, or if they are not kept.
    pub raw: Vec<u8>,
}

/// Reads the records of an input.
pub trait Reader: Send {
    /// Returns the next item; `None` at the end.
    ///
    /// # Errors
    /// Errors of the input.
    fn next(&mut self) -> io::Result<Option<Item>>;

    /// Returns the number of skipped lines: empty ones and comments.
    fn skipped(&self) -> u64;

    /// Returns whether the last item was rejected because it shows that the input may have another meaning.
    fn is_in_doubt(&self) -> bool {
        false
    }

    /// Returns the number of the last line if the input has ended inside it, and the format cannot show that it is complete.
    fn cut_line(&self) -> Option<u64> {
        None
    }

    /// Returns notices about the rows that were read so far.
    fn doubts(&self, _is_at_end: bool) -> Vec<String> {
        Vec::new()
    }

    /// Returns whether the next item may not be available yet.
    fn may_wait(&self) -> bool;
}

/// The input of a reader.
pub type Input = BufReader<Box<dyn Read + Send>>;

/// Makes an input of any reader.
pub(crate) fn buffered(input: impl Read + Send + 'static) -> Input {
    BufReader::with_capacity(SAMPLE_BYTES, Box::new(input))
}

/// Returns a sample without its byte order mark. The functions that inspect a sample expect that.
pub(crate) fn without_bom(sample: &[u8]) -> &[u8] {
    sample.strip_prefix(BOM).unwrap_or(sample)
}

/// Reads a small text file, or standard input for `-`, with the encodings and line breaks that a load accepts. Returns
/// `None` if it has more than `bytes_max` bytes.
pub(crate) fn whole_text(path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let input =
        if path.as_os_str() == "-" { buffered(io::stdin()) } else { buffered(File::open(path)?) };
    let mut text = Vec::new();
    with_line_feeds(decoded(input, true)?.0)?.0.take(bytes_max + 1).read_to_end(&mut text)?;
    Ok((text.len() as u64 <= bytes_max).then(|| without_bom(&text).to_vec()))
}

/// Skips the first lines of an input, and returns the position after them.
pub(crate) fn skip_lines(input: &mut Input, count: u64) -> io::Result<InputPosition> {
    let mut place = InputPosition::default();
    while place.line < count {
        match input.skip_until(b'\n')? {
            0 => break,
            bytes => (place.offset, place.line) = (place.offset + bytes as u64, place.line + 1),
        }
    }
    Ok(place)
}
