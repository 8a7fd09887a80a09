//! Finds the end of a table's row, and splits the row into fields.

use super::scanner::Ends;
use crate::support::{input::unescape, output::formula};

/// Largest number of columns: each one takes memory, even if it is empty.
const COLUMNS_MAX: usize = 16_384;

/// How fields are written.
#[derive(Clone, Copy)]
pub(super) struct Syntax {
    pub(super) separator: u8,
    /// False in TSV, where quotes are ordinary characters.
    pub(super) has_quotes: bool,
    /// One space after a separator is not a part of the field.
    pub(super) has_spaces: bool,
}

/// The doubt about a TSV file with escapes, and the options that settle it.
pub(crate) const ESCAPES: (&str, &str) = (
    r"the fields have escapes such as \\, \t or \N",
    "pass --escape c to read the exports of PostgreSQL, MySQL and ClickHouse, or --escape none to keep the backslashes",
);
/// The doubt about a TSV file with quotes, and the options that settle it.
pub(crate) const QUOTES: (&str, &str) = (
    "the fields are in quotes, as a spreadsheet writes them",
    r"pass --format csv --separator '\t' to remove the quotes, or --format tsv to keep them",
);

/// Returns whether each backslash of a text begins an escape; `None` if it has no backslash.
pub(crate) fn has_only_escapes(text: &[u8]) -> Option<bool> {
    let mut bytes = text.get(memchr::memchr(b'\\', text)?..)?.iter();
    while bytes.any(|byte| *byte == b'\\') {
        if bytes.next().is_some_and(|next| !br"\tnrN0bfvx'".contains(next)) {
            return Some(false);
        }
    }
    Some(true)
}

/// Returns whether a line of TSV has quotes around a cell with a comma or a quote, as a spreadsheet writes them.
pub(crate) fn has_spreadsheet_quotes(line: &[u8]) -> bool {
    let needs_quotes = |cell: &[u8]| matches!(cell, [b'"', text @ .., b'"'] if text.contains(&b',') || text.array_windows().any(|it| it == b"\"\""));
    memchr::memchr(b'"', line).is_some()
        && line.split(|byte| *byte == b'\t').any(needs_quotes)
        && has_quoted_field(line, b'\t')
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    FieldStart,
    Plain,
    Quoted,
    /// After a quote inside quotes: it ends the field, or is the first half of a doubled one.
    AfterQuote,
}

/// Finds the end of a row: a line break outside of quotes.
pub(super) struct RowEnds<'a> {
    syntax: Syntax,
    /// The part of the prefix of comments that is still to be compared; empty if that is decided.
    comment: &'a [u8],
    state: State,
    is_one_line: bool,
}

impl<'a> RowEnds<'a> {
    pub(super) fn new(syntax: Syntax, comment: &'a [u8]) -> Self {
        Self { syntax, comment, state: State::FieldStart, is_one_line: false }
    }

    /// Compares the next bytes of the row with the prefix of comments. A comment has no quotes: it ends with its line.
    fn detect_comment(&mut self, bytes: &[u8]) {
        if bytes.starts_with(self.comment) {
            (self.syntax.has_quotes, self.state) = (false, State::Plain);
        }
        self.comment = self.comment.strip_prefix(bytes).unwrap_or_default();
    }
}

impl Ends for RowEnds<'_> {
    fn is_one_line(&self) -> bool {
        self.is_one_line
    }

    fn scan(&mut self, bytes: &[u8]) -> (usize, bool) {
        if !self.comment.is_empty() {
            self.detect_comment(bytes);
        }
        let Syntax { separator, has_quotes, has_spaces } = self.syntax;
        // Most rows have no quotes.
        if self.state != State::Quoted
            && let Some(at) = memchr::memchr2(b'\n', b'"', bytes)
            && bytes.get(at) == Some(&b'\n')
        {
            self.is_one_line = true;
            return (at + 1, true);
        }
        for (at, byte) in bytes.iter().enumerate() {
            self.state = match (self.state, *byte) {
                (State::Quoted, b'"') => State::AfterQuote,
                (State::Quoted, _) => State::Quoted,
                (State::AfterQuote | State::FieldStart, b'"') if has_quotes => State::Quoted,
                (_, b'\n') => return (at + 1, true),
                (State::FieldStart, b' ') if has_spaces => State::FieldStart,
                (_, byte) if byte == separator => State::FieldStart,
                _ => State::Plain,
            };
        }
        (bytes.len(), false)
    }
}

/// The fields of a row without quotes, in a buffer that is reused.
#[derive(Debug, Default)]
pub(super) struct Fields {
    /// A comma follows each field, so a row without quotes is copied as a whole.
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// Indexes of the fields that are null. Their text is empty.
    nulls: Vec<usize>,
    /// Indexes of the fields that were in quotes.
    quoted: Vec<usize>,
}

/// Returns whether a line is a row of CSV with a field in quotes.
pub(crate) fn has_quoted_field(line: &[u8], separator: u8) -> bool {
    let has_quote =
        line.starts_with(b"\"") || memchr::memmem::find(line, &[separator, b'"']).is_some();
    has_quote
        && Fields::default()
            .split(line, Syntax { separator, has_quotes: true, has_spaces: false })
            .is_ok()
}

impl Fields {
    /// Splits a row into fields, and removes their quotes.
    pub(super) fn split(&mut self, row: &[u8], syntax: Syntax) -> Result<(), String> {
        self.bytes.clear();
        self.ends.clear();
        self.quoted.clear();
        if syntax.has_spaces || (syntax.has_quotes && memchr::memchr(b'"', row).is_some()) {
            self.unquote(row, syntax)?;
        } else {
            self.bytes.extend_from_slice(row);
            for (at, byte) in self.bytes.iter_mut().enumerate() {
                if *byte == syntax.separator && self.ends.len() <= COLUMNS_MAX {
                    *byte = b',';
                    self.ends.push(at);
                }
            }
        }
        self.end();
        if self.count() > COLUMNS_MAX {
            return Err(format!("more than {COLUMNS_MAX} columns"));
        }
        Ok(())
    }

    /// Replaces the escapes in all fields. A field `\N` is null, as in the exports of SQL databases.
    pub(super) fn unescape(&mut self) -> Result<(), String> {
        self.nulls.clear();
        if memchr::memchr(b'\\', &self.bytes).is_none() {
            return Ok(());
        }
        let escaped = std::mem::take(self);
        for (index, field) in escaped.iter().enumerate() {
            if field == b"\\N" {
                self.nulls.push(index);
            } else {
                let text = unescape(field).map_err(|why| format!("column {}: {why}", index + 1))?;
                self.bytes.extend(text);
            }
            self.end();
        }
        Ok(())
    }

    /// Removes the markers that keep a spreadsheet from running the cells of our own CSV.
    pub(super) fn unmark_formulas(&mut self) {
        if !formula::has_marker(&self.bytes) {
            return;
        }
        let marked = std::mem::take(self);
        for field in marked.iter() {
            self.bytes.extend(formula::unescaped(field));
            self.end();
        }
        self.quoted = marked.quoted;
    }

    /// Returns whether a field was written as `""`.
    pub(super) fn is_empty_string(&self, index: usize) -> bool {
        self.get(index).is_empty() && self.quoted.contains(&index)
    }

    pub(super) fn has_nulls(&self) -> bool {
        !self.nulls.is_empty()
    }

    /// Returns a field; `None` if it is null.
    pub(super) fn non_null(&self, index: usize) -> Option<&[u8]> {
        self.nulls.binary_search(&index).is_err().then(|| self.get(index))
    }

    fn unquote(&mut self, row: &[u8], syntax: Syntax) -> Result<(), &'static str> {
        let Syntax { separator, has_quotes, has_spaces } = syntax;
        let mut state = State::FieldStart;
        let mut bytes = row.iter().peekable();
        while let Some(byte) = bytes.next() {
            state = match (state, *byte) {
                (State::FieldStart, b'"') if has_quotes => {
                    if self.ends.len() <= COLUMNS_MAX {
                        self.quoted.push(self.ends.len());
                    }
                    State::Quoted
                }
                (State::Quoted, b'"') => State::AfterQuote,
                (State::AfterQuote, b'"') | (State::Quoted, _) => {
                    self.bytes.push(*byte);
                    State::Quoted
                }
                (_, byte) if byte == separator => {
                    self.end();
                    bytes.next_if(|next| has_spaces && **next == b' ');
                    State::FieldStart
                }
                (State::AfterQuote, _) => {
                    return Err(
                        "text follows a closing quote; a quote inside a quoted field must be doubled",
                    );
                }
                (State::Plain, b'"') if has_quotes && self.is_blank() => {
                    return Err(
                        "a quote follows a space: it must be the first character of its field",
                    );
                }
                (_, byte) => {
                    self.bytes.push(byte);
                    State::Plain
                }
            };
        }
        if state == State::Quoted { Err("a quote is not closed") } else { Ok(()) }
    }

    /// Ends the current field; beyond the limit, one more field is enough to refuse the row.
    fn end(&mut self) {
        if self.ends.len() <= COLUMNS_MAX {
            self.ends.push(self.bytes.len());
            self.bytes.push(b',');
        }
    }

    /// Returns whether the current field contains only spaces so far.
    fn is_blank(&self) -> bool {
        let begin = self.ends.last().map_or(0, |end| end + 1);
        self.bytes.iter().skip(begin).all(|byte| *byte == b' ')
    }

    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    /// Returns all fields, with a comma after each.
    pub(super) fn joined(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns a field; an empty one if it does not exist.
    pub(super) fn get(&self, index: usize) -> &[u8] {
        let before = index.checked_sub(1).and_then(|before| self.ends.get(before));
        let end = self.ends.get(index).copied().unwrap_or_default();
        self.bytes.get(before.map_or(0, |end| end + 1)..end).unwrap_or_default()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.count()).map(|index| self.get(index))
    }

    /// Returns where each field ends in [`Self::joined`].
    pub(super) fn ends(&self) -> &[usize] {
        &self.ends
    }
}
