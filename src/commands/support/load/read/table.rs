//! Reads CSV (RFC 4180) and TSV.

use std::io;

use super::{
    InputPosition, Item, Reader, Record, Scanner, TimestampFormat,
    delimited::too_long,
    json::FROM_WINDOWS,
    names::{alike, check_once, check_single, is_total},
    scanner::Ends,
};

/// Largest number of columns: each one takes memory, even if it is empty.
const COLUMNS_MAX: usize = 16_384;

/// A column, by its number from 1, or by its name in the header row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnName {
    /// Number, from 1.
    Number(usize),
    /// Name in the header row.
    Name(String),
}

impl ColumnName {
    /// Returns whether the column is given by name.
    pub fn is_name(&self) -> bool {
        matches!(self, Self::Name(_))
    }
}

/// Options of a table.
#[derive(Clone, Debug)]
pub struct TableOptions {
    /// Separator between fields.
    pub separator: u8,
    /// The first row is a header row.
    pub has_header: bool,
    /// Columns of the key; empty = records have no key.
    pub key_columns: Vec<ColumnName>,
    /// Separator between the columns of a key.
    pub key_separator: Vec<u8>,
    /// Column of the value; `None` = the row as a JSON object.
    pub value_column: Option<ColumnName>,
    /// Column of the timestamp, and its format.
    pub timestamp_column: Option<(ColumnName, TimestampFormat)>,
    /// Prefix of lines to skip; empty = none.
    pub comment: Vec<u8>,
}

/// Reader of a table.
pub struct Table {
    scanner: Scanner,
    options: TableOptions,
    header: Option<Header>,
    keys: Vec<usize>,
    value: Option<usize>,
    timestamp: Option<usize>,
    columns: usize,
    /// The first row may have more than `columns`, and then sets their number.
    is_open: bool,
    fields: Fields,
    skipped: u64,
    /// The line of the last row, if it is labelled as a total.
    total_line: Option<u64>,
}

/// The header row.
#[derive(Clone, Debug)]
struct Header {
    names: Vec<String>,
    /// Beginning of each member in a JSON object: `"name":`; empty for a column without a name.
    members: Vec<Vec<u8>>,
}

/// The fields of a row without quotes, in a buffer that is reused.
#[derive(Debug, Default)]
struct Fields {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

/// Finds the end of a row: a line break outside of quotes.
struct RowEnds {
    separator: u8,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    FieldStart,
    Plain,
    Quoted,
    /// After a quote inside quotes: it ends the field, or is the first half of a doubled one.
    AfterQuote,
}

impl State {
    /// Returns the state at the start of a row. In TSV, quotes are ordinary characters.
    fn begin(separator: u8) -> Self {
        if separator == b'\t' { Self::Plain } else { Self::FieldStart }
    }
}

impl Ends for RowEnds {
    fn scan(&mut self, bytes: &[u8]) -> (usize, bool) {
        for (at, byte) in bytes.iter().enumerate() {
            self.state = match (self.state, *byte) {
                (State::Quoted, b'"') => State::AfterQuote,
                (State::Quoted, _) | (State::AfterQuote | State::FieldStart, b'"') => State::Quoted,
                (_, b'\n') => return (at + 1, true),
                (_, byte) if byte == self.separator => State::begin(byte),
                _ => State::Plain,
            };
        }
        (bytes.len(), false)
    }
}

impl Table {
    /// Creates a reader, and reads the header row if there is one.
    ///
    /// # Errors
    /// `InvalidInput` for wrong columns, or those of the input.
    pub fn new(scanner: Scanner, options: TableOptions) -> io::Result<Self> {
        let mut table = Self {
            scanner,
            header: None,
            keys: Vec::new(),
            value: None,
            timestamp: None,
            columns: 0,
            is_open: false,
            fields: Fields::default(),
            skipped: 0,
            total_line: None,
            options,
        };
        if table.options.has_header && table.next_row()? {
            if let Some([separator]) = table.scanner.content(b'\n').strip_prefix(b"sep=") {
                // Spreadsheets can write the separator in a line above the table.
                table.options.separator = *separator;
                table.next_row()?;
            }
            table.read_fields().map_err(wrong)?;
            let header = Header::new(&table.fields).map_err(wrong)?;
            if header.names.len() == 1 {
                check_single(table.scanner.content(b'\n')).map_err(wrong)?;
            }
            table.header = Some(header);
        }
        table.resolve().map_err(wrong)?;
        Ok(table)
    }

    /// Lets the first row of a table without a header set the number of columns.
    #[must_use]
    pub fn with_further_columns(self, is_allowed: bool) -> Self {
        Self { is_open: is_allowed && self.header.is_none(), ..self }
    }

    /// Continues at a later position of the same input.
    ///
    /// # Errors
    /// Errors of the input.
    pub fn at(mut self, scanner: Scanner) -> io::Result<Self> {
        while self.is_open && self.next()?.is_some() {}
        Ok(Self { scanner, skipped: 0, ..self })
    }

    /// Returns the bytes of the header row; call it before reading another row.
    pub fn header_row(&self) -> Option<&[u8]> {
        self.header.as_ref().map(|_| self.scanner.raw.as_slice())
    }

    fn resolve(&mut self) -> Result<(), String> {
        let names = self.header.as_ref().map(|header| header.names.as_slice());
        if let Some(names) = names.filter(|_| self.options.value_column.is_none()) {
            // In a JSON object, every name must be unique.
            for name in names.iter().filter(|name| !name.is_empty()) {
                check_once(name, names)?;
            }
        }
        let find = |column: &ColumnName| match (column, names) {
            (ColumnName::Number(number), _) => Ok(number - 1),
            (ColumnName::Name(name), Some(names)) => {
                check_once(name, names)?;
                let found =
                    names.iter().position(|known| known == name).or_else(|| alike(name, names));
                found.ok_or_else(|| {
                    format!("no column '{name}' in the first row: {}", names.join(", "))
                })
            }
            (ColumnName::Name(name), None) => {
                Err(format!("no first row to find column '{name}' in"))
            }
        };
        self.keys = self.options.key_columns.iter().map(find).collect::<Result<_, _>>()?;
        self.value = self.options.value_column.as_ref().map(find).transpose()?;
        let timestamp = self.options.timestamp_column.as_ref();
        self.timestamp = timestamp.map(|(column, _)| find(column)).transpose()?;
        let used = self.keys.iter().chain(&self.value).chain(&self.timestamp);
        let needed = used.max().map_or(0, |last| last + 1);
        self.columns = names.map_or(needed, <[String]>::len);
        if needed > self.columns {
            return Err(format!(
                "column {needed} is asked for, the first row has {}",
                self.columns
            ));
        }
        Ok(())
    }

    /// Reads the next row that is neither empty nor a comment.
    fn next_row(&mut self) -> io::Result<bool> {
        loop {
            let separator = self.options.separator;
            let mut ends = RowEnds { separator, state: State::begin(separator) };
            if !self.scanner.next(&mut ends)? {
                return Ok(false);
            }
            let content = self.scanner.content(b'\n');
            let comment = &self.options.comment;
            let is_comment = !comment.is_empty() && content.starts_with(comment);
            // Spreadsheets write only separators for a row without content.
            let is_blank = self.columns > 1 && content.trim_ascii().is_empty();
            let is_empty = is_blank || content.iter().all(|byte| *byte == separator);
            if self.scanner.is_too_long || !(is_empty || is_comment) {
                return Ok(true);
            }
            self.skipped += 1;
        }
    }

    /// Splits the row into fields, and removes their quotes.
    fn read_fields(&mut self) -> Result<(), String> {
        self.split_fields()?;
        if self.fields.ends.len() > COLUMNS_MAX {
            return Err(format!("more than {COLUMNS_MAX} columns"));
        }
        Ok(())
    }

    fn split_fields(&mut self) -> Result<(), String> {
        self.fields.bytes.clear();
        self.fields.ends.clear();
        let mut state = State::begin(self.options.separator);
        for byte in self.scanner.content(b'\n') {
            state = match (state, *byte) {
                (State::FieldStart, b'"') => State::Quoted,
                (State::Quoted, b'"') => State::AfterQuote,
                (State::AfterQuote, b'"') => {
                    self.fields.bytes.push(b'"');
                    State::Quoted
                }
                (State::Quoted, byte) => {
                    self.fields.bytes.push(byte);
                    State::Quoted
                }
                (_, byte) if byte == self.options.separator => {
                    self.fields.end();
                    State::begin(byte)
                }
                (State::AfterQuote, _) => {
                    return Err(
                        "text follows a closing quote; a quote inside of quotes is doubled"
                            .to_owned(),
                    );
                }
                (State::Plain, b'"')
                    if self.options.separator != b'\t' && self.fields.is_blank() =>
                {
                    return Err(
                        "a quote follows a space: it must be the first character of its field"
                            .to_owned(),
                    );
                }
                (_, byte) => {
                    self.fields.bytes.push(byte);
                    State::Plain
                }
            };
        }
        if state == State::Quoted {
            return Err("a quote is not closed".to_owned());
        }
        self.fields.end();
        Ok(())
    }

    fn parse(&mut self) -> Result<Record, String> {
        if self.scanner.is_too_long {
            return Err(too_long());
        }
        self.read_fields()?;
        let fields = &self.fields;
        if self.is_open && fields.ends.len() >= self.columns {
            (self.columns, self.is_open) = (fields.ends.len(), false);
        }
        if fields.ends.len() != self.columns {
            return Err(format!("{} columns, expected {}", fields.ends.len(), self.columns));
        }
        let key = match self.keys.as_slice() {
            [] => None,
            [only] => Some(fields.get(*only).to_vec()),
            several => {
                let parts: Vec<&[u8]> = several.iter().map(|index| fields.get(*index)).collect();
                Some(parts.join(&*self.options.key_separator))
            }
        };
        let value = match (&self.value, &self.header) {
            (Some(index), _) => fields.get(*index).to_vec(),
            (None, Some(header)) => header.object(fields)?,
            (None, None) => return Err("no column for the value".to_owned()),
        };
        let timestamp_ms = match (&self.timestamp, &self.options.timestamp_column) {
            (Some(index), Some((_, format))) => Some(format.read(fields.get(*index))?),
            _ => None,
        };
        Ok(Record { key, value: Some(value), timestamp_ms, ..Record::default() })
    }
}

impl Fields {
    /// Ends the current field; beyond the limit, one more field is enough to refuse the row.
    fn end(&mut self) {
        if self.ends.len() <= COLUMNS_MAX {
            self.ends.push(self.bytes.len());
        }
    }

    /// Returns whether the current field contains only spaces so far.
    fn is_blank(&self) -> bool {
        let begin = self.ends.last().copied().unwrap_or_default();
        self.bytes.iter().skip(begin).all(|byte| *byte == b' ')
    }

    /// Returns a field; an empty one if it does not exist.
    fn get(&self, index: usize) -> &[u8] {
        let begin = index.checked_sub(1).and_then(|before| self.ends.get(before)).copied();
        let end = self.ends.get(index).copied().unwrap_or_default();
        self.bytes.get(begin.unwrap_or_default()..end).unwrap_or_default()
    }
}

impl Header {
    /// Parses the header row.
    fn new(fields: &Fields) -> Result<Self, String> {
        let mut header = Self { names: Vec::new(), members: Vec::new() };
        for index in 0..fields.ends.len() {
            let name = std::str::from_utf8(fields.get(index));
            let name = name.map_err(|_| format!("a column's name is not UTF-8{FROM_WINDOWS}"))?;
            let quoted = serde_json::to_string(name).map_err(|error| error.to_string())?;
            let member =
                if name.is_empty() { Vec::new() } else { format!("{quoted}:").into_bytes() };
            header.names.push(name.to_owned());
            header.members.push(member);
        }
        Ok(header)
    }

    /// Returns the row as a JSON object of strings, in the order of the header row.
    fn object(&self, fields: &Fields) -> Result<Vec<u8>, String> {
        let names: usize = self.members.iter().map(Vec::len).sum();
        let mut object =
            Vec::with_capacity(names + fields.bytes.len() + 3 * self.members.len() + 2);
        object.push(b'{');
        for (index, member) in self.members.iter().enumerate() {
            if member.is_empty() {
                if fields.get(index).is_empty() {
                    continue;
                }
                return Err(format!("column {} has a value and no name", index + 1));
            }
            if object.len() > 1 {
                object.push(b',');
            }
            let text = std::str::from_utf8(fields.get(index)).map_err(|_| {
                let name = self.names.get(index).map_or("", String::as_str);
                format!("column '{name}' is not UTF-8, which JSON needs{FROM_WINDOWS}")
            })?;
            object.extend_from_slice(member);
            serde_json::to_writer(&mut object, text).map_err(|error| error.to_string())?;
        }
        object.push(b'}');
        Ok(object)
    }
}

impl Reader for Table {
    fn next(&mut self) -> io::Result<Option<Item>> {
        let start = self.scanner.place;
        if !self.next_row()? {
            return Ok(None);
        }
        // A record begins after the empty lines before it, but a resumed run may start at those.
        let length = u64::try_from(self.scanner.raw.len()).unwrap_or(0);
        let lines =
            u64::try_from(memchr::memchr_iter(b'\n', &self.scanner.raw).count()).unwrap_or(0);
        let start = if self.scanner.is_too_long {
            start
        } else {
            let end = self.scanner.place;
            InputPosition { offset: end.offset - length, line: end.line - lines, ..start }
        };
        self.scanner.place.record += 1;
        let content = self.parse();
        self.total_line =
            (content.is_ok() && is_total(self.fields.get(0))).then_some(start.line + 1);
        let raw = std::mem::take(&mut self.scanner.raw);
        Ok(Some(Item { start, end: self.scanner.place, content, raw }))
    }

    fn skipped(&self) -> u64 {
        self.skipped
    }

    fn doubt(&self) -> Option<String> {
        let line = self.total_line?;
        Some(format!("line {line} looks like a row of totals, and is taken for a record"))
    }

    fn may_wait(&self) -> bool {
        // This ignores line breaks inside quotes: they are rare, and only cost a wait.
        self.scanner.may_wait(b'\n')
    }
}

fn wrong(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message.into())
}
