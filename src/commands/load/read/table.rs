//! Reads CSV (RFC 4180) and TSV.

use std::io;

use super::{
    InputPosition, Item, Reader, Record, Scanner, TimestampFormat,
    delimited::too_long,
    header::{Header, Order},
    names::{alike, check_once, check_single, has_spaced_separators, is_total},
    row::{ESCAPES, Fields, QUOTES, RowEnds, Syntax, has_only_escapes, has_spreadsheet_quotes},
};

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
#[derive(Clone, Debug, Default)]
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

impl TableOptions {
    /// Returns the columns that the options name.
    pub(crate) fn columns(&self) -> impl Iterator<Item = &ColumnName> {
        let time = self.timestamp_column.as_ref().map(|(column, _)| column);
        self.key_columns.iter().chain(&self.value_column).chain(time)
    }
}

/// What is known of a table's syntax. It is no part of [`TableOptions`], whose text is in checkpoints.
#[derive(Clone, Copy, Debug, Default)]
pub struct Dialect {
    /// Fields can be in quotes even if tabs separate them.
    pub is_csv: bool,
    /// An option names the separator, so a line `sep=` does not change it.
    pub is_separator_named: bool,
    /// Fields have C escapes.
    pub has_escapes: bool,
    /// A row needs only the selected columns, and may have any number of others.
    pub has_ragged_rows: bool,
    /// Neither an option nor the first rows show what a backslash means, so a row with escapes is rejected.
    pub doubts_escapes: bool,
    /// No option shows what quotes mean in this TSV file, so a row with the quotes of a spreadsheet is rejected.
    pub doubts_quotes: bool,
}

/// Reader of a table.
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the input")]
pub struct Table {
    scanner: Scanner,
    options: TableOptions,
    dialect: Dialect,
    /// No row was read yet.
    is_at_start: bool,
    /// Where the current row begins.
    row_start: InputPosition,
    /// The first line that repeats the header row.
    repeated_line: Option<u64>,
    /// The line of a header with other columns, or another order of them. The rows below it are rejected.
    other_header_line: Option<u64>,
    /// A space follows each separator.
    has_spaces: bool,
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
    /// An empty value deletes its key.
    has_empty_tombstone: bool,
    /// The first line in which `""` deletes a key.
    empty_string_line: Option<u64>,
}

impl Table {
    /// Creates a reader, and reads the header row if there is one.
    ///
    /// # Errors
    /// `InvalidInput` for wrong columns, or those of the input.
    pub fn new(scanner: Scanner, options: TableOptions) -> io::Result<Self> {
        Self::with_dialect(scanner, options, Dialect::default())
    }

    /// As [`Table::new`].
    ///
    /// # Errors
    /// As there.
    pub fn with_dialect(
        scanner: Scanner,
        options: TableOptions,
        dialect: Dialect,
    ) -> io::Result<Self> {
        let mut table = Self {
            dialect,
            is_at_start: true,
            row_start: InputPosition::default(),
            repeated_line: None,
            other_header_line: None,
            has_spaces: false,
            scanner: scanner.drops_all_returns(),
            header: None,
            keys: Vec::new(),
            value: None,
            timestamp: None,
            columns: 0,
            is_open: false,
            fields: Fields::default(),
            skipped: 0,
            total_line: None,
            has_empty_tombstone: false,
            empty_string_line: None,
            options,
        };
        if table.options.has_header {
            if !table.next_row()? {
                // An empty input has no records, so no column needs to be found.
                return Ok(table);
            }
            table.has_spaces =
                has_spaced_separators(table.scanner.content(b'\n'), table.options.separator);
            table.read_fields().map_err(wrong)?;
            let header = Header::new(&table.fields, table.scanner.content(b'\n')).map_err(wrong)?;
            if header.names.len() == 1 && !dialect.is_separator_named {
                check_single(table.scanner.content(b'\n')).map_err(wrong)?;
            }
            table.header = Some(header);
        }
        table.resolve().map_err(wrong)?;
        Ok(table)
    }

    /// Sets whether an option has selected the value column. Then the first row of a table without a header sets the number of
    /// columns, and other columns may be dropped.
    ///
    /// # Errors
    /// `InvalidInput` if the default value column would drop a column.
    pub fn with_further_columns(self, is_allowed: bool) -> io::Result<Self> {
        if let Some(why) = self.dropped_columns().filter(|_| !is_allowed) {
            return Err(wrong(why));
        }
        Ok(Self {
            is_open: is_allowed && self.header.is_none() && !self.dialect.has_ragged_rows,
            ..self
        })
    }

    /// Sets whether an empty value deletes its key, so that the reader can warn of empty strings.
    #[must_use]
    pub fn with_empty_tombstone(self, has_empty_tombstone: bool) -> Self {
        Self { has_empty_tombstone, ..self }
    }

    /// Continues at a later position of the same input.
    ///
    /// # Errors
    /// Errors of the input.
    pub fn at(mut self, scanner: Scanner) -> io::Result<Self> {
        while (self.is_open || self.is_at_start) && self.next()?.is_some() {}
        Ok(Self { scanner: scanner.drops_all_returns(), skipped: 0, ..self })
    }

    /// Returns the bytes of the header row; call it before reading another row.
    pub fn header_row(&self) -> Option<&[u8]> {
        self.header.as_ref().map(|_| self.scanner.raw.as_slice())
    }

    /// Describes a selected column number that is also the name of another column.
    fn ambiguous_number(&self) -> Option<String> {
        let names = &self.header.as_ref()?.names;
        self.options.columns().find_map(|column| {
            let ColumnName::Number(number) = column else { return None };
            let name = number.to_string();
            let position = names.iter().position(|known| *known == name)? + 1;
            (position != *number).then(|| {
                format!("a number selects a column by its position: write {position} for the column named '{name}'")
            })
        })
    }

    /// Describes the columns that the default value column would drop.
    fn dropped_columns(&self) -> Option<String> {
        self.value?;
        let is_used = |at: &usize| self.keys.contains(at) || self.value == Some(*at);
        let Some(Header { names, .. }) = &self.header else {
            let number = (0..self.columns).find(|at| !is_used(at))? + 1;
            return Some(format!(
                "the value is only column 2, so column {number} would not be stored; select the value with --value-column"
            ));
        };
        let mut dropped =
            names.iter().enumerate().filter(|(at, name)| !is_used(at) && !name.is_empty());
        let (_, first) = dropped.next()?;
        let dropped = match dropped.count() {
            0 => format!("column '{first}'"),
            more => format!("column '{first}' and {more} more"),
        };
        Some(format!(
            "the value is only column 2, so {dropped} would not be stored; pass --value-column 2 if this is intended, or select \
             the key column by name to store the whole row"
        ))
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
                Err(format!("cannot find column '{name}': the input has no header row"))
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
            let advice = self.ambiguous_number().map_or_default(|it| format!("; {it}"));
            return Err(format!(
                "column {needed} is selected, but the first row has {}{advice}",
                self.columns
            ));
        }
        if self.dialect.has_ragged_rows {
            self.columns = needed;
        }
        Ok(())
    }

    /// Reads the next row that is not empty, a comment or the header of a joined file.
    fn next_row(&mut self) -> io::Result<bool> {
        loop {
            self.row_start = self.scanner.place;
            let separator = self.options.separator;
            let mut ends = RowEnds::new(self.syntax(), &self.options.comment);
            if !self.scanner.next(&mut ends)? {
                return Ok(false);
            }
            let content = self.scanner.content(b'\n');
            let comment = &self.options.comment;
            let is_comment = !comment.is_empty() && content.starts_with(comment);
            // Spreadsheets write only separators for a row without content.
            let is_blank = self.columns > 1 && content.trim_ascii().is_empty();
            let is_empty = is_blank || content.iter().all(|byte| *byte == separator);
            match content {
                _ if !self.scanner.is_too_long && (is_empty || is_comment) => self.skipped += 1,
                // Spreadsheets can write the separator in a line above the table.
                [b's', b'e', b'p', b'=', named] if self.is_at_start => {
                    if !self.dialect.is_separator_named {
                        self.options.separator = *named;
                    }
                }
                _ if self.header.as_ref().is_some_and(|header| header.is_repeated_by(content)) => {
                    self.skip_header();
                }
                _ => {
                    self.is_at_start = false;
                    return Ok(true);
                }
            }
        }
    }

    fn skip_header(&mut self) {
        self.repeated_line.get_or_insert(self.row_start.line + 1);
        self.other_header_line = None;
        self.skipped += 1;
    }

    fn syntax(&self) -> Syntax {
        let separator = self.options.separator;
        Syntax {
            separator,
            has_quotes: self.dialect.is_csv || separator != b'\t',
            has_spaces: self.has_spaces,
        }
    }

    fn read_fields(&mut self) -> Result<(), String> {
        self.fields.split(self.scanner.content(b'\n'), self.syntax())?;
        if self.dialect.is_csv {
            self.fields.unmark_formulas();
        }
        if self.dialect.has_escapes { self.fields.unescape() } else { Ok(()) }
    }

    /// Returns the line and the fields of the next row, for a caller that picks the columns itself.
    pub(crate) fn next_fields(&mut self) -> Result<Option<(u64, Vec<&[u8]>)>, String> {
        if !self.next_row().map_err(|error| error.to_string())? {
            return Ok(None);
        }
        let line = self.row_start.line + 1;
        self.read_fields().map_err(|why| format!("line {line}: {why}"))?;
        Ok(Some((line, self.fields.iter().collect())))
    }

    /// Rejects a row of TSV whose escapes or quotes have two meanings.
    fn check_dialect(&mut self) -> Result<(), String> {
        let row = self.scanner.content(b'\n');
        match self.dialect.doubts_escapes.then(|| has_only_escapes(row)).flatten() {
            Some(true) => return Err(format!("{}; {}", ESCAPES.0, ESCAPES.1)),
            // No program that writes escapes has written this file.
            Some(false) => self.dialect.doubts_escapes = false,
            None => {}
        }
        if self.dialect.doubts_quotes && has_spreadsheet_quotes(row) {
            return Err(format!("{}; {}", QUOTES.0, QUOTES.1));
        }
        Ok(())
    }

    /// Returns the record of the current row; `None` for the header of a joined file.
    fn parse(&mut self) -> Result<Option<Record>, String> {
        if self.scanner.is_too_long {
            return Err(too_long());
        }
        self.check_dialect()?;
        self.read_fields()?;
        if let Some(header) = &self.header {
            let order = header.order_of(&self.fields);
            if order == Some(Order::Same) {
                return Ok(None);
            }
            if order.is_some()
                || (!self.dialect.has_ragged_rows && header.is_resembled_by(&self.fields))
            {
                self.other_header_line = Some(self.row_start.line + 1);
            }
        }
        if let Some(line) = self.other_header_line {
            return Err(format!(
                "the header in line {line} has other columns, or has them in another order; load each file separately, or pass --ragged-rows and --value-column if that line is a record with only some of the names"
            ));
        }
        let fields = &self.fields;
        if self.is_open && fields.count() >= self.columns {
            (self.columns, self.is_open) = (fields.count(), false);
        }
        let is_tolerated = self.dialect.has_ragged_rows && fields.count() > self.columns;
        if fields.count() != self.columns && !is_tolerated {
            let is_pair = self.header.is_none()
                && self.scanner.place.record == 0
                && fields.count() > self.columns;
            let advice = if is_pair { "; select the value with --value-column" } else { "" };
            return Err(format!("{} columns, expected {}{advice}", fields.count(), self.columns));
        }
        let key = match self.keys.as_slice() {
            [] => None,
            [only] => fields.non_null(*only).map(<[u8]>::to_vec),
            several => {
                let parts: Vec<&[u8]> = several.iter().map(|index| fields.get(*index)).collect();
                Some(parts.join(self.options.key_separator.as_slice()))
            }
        };
        if self.has_empty_tombstone && self.value.is_some_and(|at| fields.is_empty_string(at)) {
            self.empty_string_line.get_or_insert(self.row_start.line + 1);
        }
        let value = match (&self.value, &self.header) {
            (Some(index), _) => fields.non_null(*index).map(<[u8]>::to_vec),
            (None, Some(header)) => Some(header.object(fields)?),
            (None, None) => return Err("no column for the value".to_owned()),
        };
        let time = match (&self.timestamp, &self.options.timestamp_column) {
            (Some(index), Some((_, format))) => Some(format.read(fields.get(*index))?),
            _ => None,
        };
        Ok(Some(Record { key, value, ..Record::default() }.at(time)))
    }
}

impl Reader for Table {
    fn next(&mut self) -> io::Result<Option<Item>> {
        let content = loop {
            if !self.next_row()? {
                return Ok(None);
            }
            match self.parse().transpose() {
                Some(content) => break content,
                None => self.skip_header(),
            }
        };
        let start = self.row_start;
        self.scanner.place.record += 1;
        self.total_line =
            (content.is_ok() && is_total(self.fields.get(0))).then_some(start.line + 1);
        let raw = self.scanner.original();
        Ok(Some(Item { start, end: self.scanner.place, content, raw }))
    }

    fn skipped(&self) -> u64 {
        self.skipped
    }

    fn is_in_doubt(&self) -> bool {
        self.other_header_line.is_some()
    }

    fn doubts(&self, is_at_end: bool) -> Vec<String> {
        let doubts = [
            (self.repeated_line, "repeats the header, as in joined files: such lines are skipped"),
            (
                self.total_line.filter(|_| is_at_end),
                "looks like a row of totals, but is loaded as a record",
            ),
            (
                self.empty_string_line,
                "has the empty string \"\" as its value, which --tombstone '' treats like an empty cell",
            ),
        ];
        doubts
            .into_iter()
            .filter_map(|(line, text)| Some(format!("line {} {text}", line?)))
            .chain(self.ambiguous_number())
            .collect()
    }

    fn cut_line(&self) -> Option<u64> {
        self.scanner.unterminated_line
    }

    fn may_wait(&self) -> bool {
        // This ignores line breaks inside quotes: they are rare, and only cost a wait.
        self.scanner.may_wait(b'\n')
    }
}

fn wrong(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message.into())
}
