//! Reads events from JSON lines, in the format of `consume -o ndjson`: `{"key", "value", "headers": [["k", "v"]],
//! "timestamp", "partition"}`, with `_b64` for bytes.

use std::io;

use prkdb_documents::envelope::parse;

use super::{Item, Reader, Scanner, TimestampFormat, jsonl::Lines, printed::or_printed};
pub(super) use prkdb_documents::envelope::timestamp;

/// Reader of such lines.
pub struct Envelopes {
    lines: Lines,
    format: TimestampFormat,
}

const OTHER_OBJECTS: &str =
    "; --format lines stores each line as it is, --key-field F also takes its key from it";

impl Envelopes {
    /// Reads lines, and skips those with the prefix `comment`, unless it is empty.
    pub fn new(scanner: Scanner, comment: Vec<u8>, format: TimestampFormat) -> Self {
        Self { lines: Lines::new(scanner, comment), format }
    }
}

impl Reader for Envelopes {
    fn next(&mut self) -> io::Result<Option<Item>> {
        let format = &self.format;
        self.lines
            .next(|line| parse(line, format).or_else(|why| or_printed(line, why, OTHER_OBJECTS)))
    }

    fn skipped(&self) -> u64 {
        self.lines.skipped
    }

    fn may_wait(&self) -> bool {
        self.lines.may_wait()
    }
}
