//! Reads JSON lines.

use std::io;

use prkdb_documents::json_lines::LineFormat;

use super::{
    Item, Reader, Scanner,
    delimited::too_long,
    scanner::{Ends, Terminator},
};

/// Reader of such lines.
pub struct JsonLines {
    scanner: Scanner,
    comment: Vec<u8>,
    format: LineFormat,
    /// Number of skipped lines: empty ones and comments.
    skipped: u64,
    is_indented: bool,
    /// The last line, if it is skipped and has no line break. A cut record is rejected as invalid JSON.
    cut_line: Option<u64>,
}

/// An indented object ends with the first line that begins with neither `{` nor a space.
#[derive(Default)]
struct ObjectEnds {
    /// The first byte of the current line.
    first: Option<u8>,
}

impl Ends for ObjectEnds {
    fn scan(&mut self, bytes: &[u8]) -> (usize, bool) {
        for (at, byte) in bytes.iter().enumerate() {
            self.first.get_or_insert(*byte);
            if *byte == b'\n' && !matches!(self.first.take(), Some(b'{' | b' ' | b'\t')) {
                return (at + 1, true);
            }
        }
        (bytes.len(), false)
    }
}

impl JsonLines {
    /// Reads lines, and skips those with the prefix `comment`, unless it is empty.
    pub fn new(scanner: Scanner, comment: Vec<u8>, format: LineFormat) -> Self {
        Self { scanner, comment, format, skipped: 0, is_indented: false, cut_line: None }
    }

    /// Reads objects that take several lines each, as rpk prints them.
    #[must_use]
    pub fn indented(self, is_indented: bool) -> Self {
        Self { is_indented, ..self }
    }

    /// Returns the advice for a line with fields of the user's own.
    fn hint(&self) -> &'static str {
        match self.format {
            LineFormat::Keys => "; --key-field F stores each line under the key in its field F",
            _ => {
                "; --format lines stores each line as it is, --key-field F also takes its key from it"
            }
        }
    }
}

impl Reader for JsonLines {
    fn next(&mut self) -> io::Result<Option<Item>> {
        loop {
            let start = self.scanner.place;
            let is_read = if self.is_indented {
                self.scanner.next(&mut ObjectEnds::default())?
            } else {
                self.scanner.next(&mut Terminator(b'\n'))?
            };
            if !is_read {
                return Ok(None);
            }
            let line = self.scanner.content(b'\n');
            let is_comment = !self.comment.is_empty() && line.starts_with(&self.comment);
            let content = if self.scanner.is_too_long {
                Err(too_long())
            } else if line.trim_ascii().is_empty() || is_comment {
                self.skipped += 1;
                self.cut_line = self.scanner.unterminated_line;
                continue;
            } else {
                self.format.parse(line, self.hint())
            };
            self.scanner.place.record += 1;
            let raw = self.scanner.original();
            return Ok(Some(Item { start, end: self.scanner.place, content, raw }));
        }
    }

    fn skipped(&self) -> u64 {
        self.skipped
    }

    fn cut_line(&self) -> Option<u64> {
        self.cut_line
    }

    fn may_wait(&self) -> bool {
        self.scanner.may_wait(b'\n')
    }
}
