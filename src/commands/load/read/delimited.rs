//! Reads lines with key, separator and value, or only a value. Nothing is trimmed, and only a line that is a row of
//! CSV is unquoted.

use std::io;

use memchr::memmem;

use super::{
    Item, Reader, Record, Scanner,
    row::{Fields, Syntax},
    scanner::Terminator,
};
use crate::support::{
    input::{unescape, unescape_before},
    output::formula,
};

/// Why a line is not split at the default separator, and the way out.
pub(crate) const COMMA_IN_JSON: (&str, &str) = (
    "the first comma of a line is inside a JSON value",
    "select the separator with --separator, or pass --separator , if this is intended",
);

/// What the options leave open about lines.
#[derive(Clone, Copy, Debug, Default)]
pub struct LineDialect {
    /// No option gives the format, so the lines may have been written as CSV.
    pub may_be_csv: bool,
    /// Neither an option nor the input gives the separator.
    pub has_default_separator: bool,
}

/// Returns whether a key ends inside a JSON object or array, which shows that its line has another separator.
pub(crate) fn is_inside_json(key: &[u8]) -> bool {
    let opens = |(open, close)| {
        memchr::memchr_iter(open, key).count() > memchr::memchr_iter(close, key).count()
    };
    memchr::memchr2(b'{', b'[', key).is_some()
        && [(b'{', b'}'), (b'[', b']')].into_iter().any(opens)
}

/// Reader of such lines.
pub struct Delimited {
    scanner: Scanner,
    /// Between key and value; empty if the whole line is the value.
    separator: Vec<u8>,
    /// The separator as it appears in errors.
    shown: String,
    terminator: u8,
    is_escaped: bool,
    comment: Vec<u8>,
    skipped: u64,
    dialect: LineDialect,
}

impl Delimited {
    /// Reads lines whose first separator ends the key.
    pub fn new(scanner: Scanner, separator: Vec<u8>, terminator: u8) -> Self {
        let shown = crate::support::output::escape_bytes(&separator);
        Self {
            scanner,
            separator,
            shown,
            terminator,
            is_escaped: false,
            comment: Vec::new(),
            skipped: 0,
            dialect: LineDialect::default(),
        }
    }

    /// Reads lines that are values without a key.
    pub fn lines(scanner: Scanner, terminator: u8) -> Self {
        Self::new(scanner, Vec::new(), terminator)
    }

    /// Replaces C escapes in keys and values.
    #[must_use]
    pub fn escaped(mut self, is_escaped: bool) -> Self {
        self.is_escaped = is_escaped;
        self
    }

    /// Skips lines with this prefix, unless it is empty.
    #[must_use]
    pub fn comment(mut self, prefix: Vec<u8>) -> Self {
        self.comment = prefix;
        self
    }

    /// Sets what the options leave open.
    #[must_use]
    pub fn with_dialect(self, dialect: LineDialect) -> Self {
        let scanner =
            if dialect.may_be_csv { self.scanner.drops_all_returns() } else { self.scanner };
        Self { scanner, dialect, ..self }
    }

    /// Reads a line as CSV if it begins with a quote, or has the formula marker of our own CSV. `None` for other lines.
    fn parse_csv(&self, line: &[u8]) -> Option<Result<Record, String>> {
        let [separator] = *self.separator else { return None };
        let is_quoted = line.starts_with(b"\"");
        if !self.dialect.may_be_csv || self.is_escaped || !(is_quoted || formula::has_marker(line))
        {
            return None;
        }
        let mut fields = Fields::default();
        fields.split(line, Syntax { separator, has_quotes: true, has_spaces: false }).ok()?;
        fields.unmark_formulas();
        match fields.count() {
            2 => Some(Ok(Record::new(fields.get(0).to_vec(), fields.get(1).to_vec()))),
            count => is_quoted.then(|| Err(format!(
                "the line is CSV with {count} instead of 2 fields; pass --format csv and select its columns, or --format delimited to keep the quotes"
            ))),
        }
    }

    fn parse(&self) -> Result<Record, String> {
        if self.scanner.is_too_long {
            return Err(too_long());
        }
        let content = self.scanner.content(self.terminator);
        if self.separator.is_empty() {
            let unescaped = |content| unescape(content).map_err(|why| format!("value: {why}"));
            let value = if self.is_escaped { unescaped(content)? } else { content.to_vec() };
            return Ok(Record::event(value));
        }
        if let Some(row) = self.parse_csv(content) {
            return row;
        }
        let at = self.find_separator(content);
        let at = at.ok_or_else(|| format!("no separator '{}' in record", self.shown))?;
        let (key, rest) = content.split_at_checked(at).unwrap_or((content, b""));
        if self.dialect.has_default_separator && is_inside_json(key) {
            return Err(format!("{}; {}", COMMA_IN_JSON.0, COMMA_IN_JSON.1));
        }
        let value = rest.get(self.separator.len()..).unwrap_or_default();
        let (key, value) = if self.is_escaped {
            let key = unescape_before(key, &self.separator).map_err(|why| format!("key: {why}"))?;
            (key, unescape(value).map_err(|why| format!("value: {why}"))?)
        } else {
            (key.to_vec(), value.to_vec())
        };
        Ok(Record::new(key, value))
    }

    /// Returns the position of the first separator; with escapes, one after a backslash belongs to the key.
    fn find_separator(&self, content: &[u8]) -> Option<usize> {
        if !self.is_escaped {
            return memmem::find(content, &self.separator);
        }
        let mut at = 0;
        while let Some(rest) = content.get(at..).filter(|rest| !rest.is_empty()) {
            if rest.starts_with(&self.separator) {
                return Some(at);
            }
            at += match rest.strip_prefix(b"\\") {
                Some(next) if next.starts_with(&self.separator) => 1 + self.separator.len(),
                Some(_) => 2,
                None => 1,
            };
        }
        None
    }
}

impl Reader for Delimited {
    fn next(&mut self) -> io::Result<Option<Item>> {
        loop {
            let start = self.scanner.place;
            if !self.scanner.next(&mut Terminator(self.terminator))? {
                return Ok(None);
            }
            let content = self.scanner.content(self.terminator);
            let is_comment = !self.comment.is_empty() && content.starts_with(&self.comment);
            if !self.scanner.is_too_long && (content.is_empty() || is_comment) {
                self.skipped += 1;
                continue;
            }
            self.scanner.place.record += 1;
            let content = self.parse();
            let raw = self.scanner.original();
            return Ok(Some(Item { start, end: self.scanner.place, content, raw }));
        }
    }

    fn skipped(&self) -> u64 {
        self.skipped
    }

    fn cut_line(&self) -> Option<u64> {
        self.scanner.unterminated_line
    }

    fn may_wait(&self) -> bool {
        self.scanner.may_wait(self.terminator)
    }
}

/// Returns the reason for rejecting a record that is too long.
pub(super) fn too_long() -> String {
    format!("record is longer than {} bytes; not kept", super::RECORD_BYTES_MAX)
}
