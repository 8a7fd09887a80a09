//! Turns the options of the input into a reader.

use std::{io, os::unix::ffi::OsStrExt as _};

use prkdb_documents::failure::{Failure, Result};

use super::{
    args::{Escape, Format, InputArgs, OnError, RunArgs},
    inspect::unreadable_file,
    read::{
        ColumnName, Delimited, Frames, JsonLines, LineDialect, LineFormat, ObjectFields, Reader,
        Scanner, Table, TableOptions, TimestampFormat,
    },
};
use crate::support::input;

/// Format of the input, with its options.
#[derive(Clone, Debug)]
pub(crate) enum Parsing {
    /// Lines with a value, or with key, separator and value.
    Delimited {
        /// Between key and value; empty if the whole line is the value.
        separator: Vec<u8>,
        /// End of a record.
        terminator: u8,
        /// Replace C escapes.
        is_escaped: bool,
        /// Prefix of lines to skip.
        comment: Vec<u8>,
    },
    /// CSV or TSV.
    Table(TableOptions),
    /// JSON lines of keys and values.
    Jsonl {
        /// Prefix of lines to skip.
        comment: Vec<u8>,
    },
    /// JSON lines of events.
    Envelopes {
        /// Prefix of lines to skip.
        comment: Vec<u8>,
        /// Format of timestamps.
        format: TimestampFormat,
    },
    /// JSON lines that are values as a whole.
    Objects {
        /// Prefix of lines to skip.
        comment: Vec<u8>,
        /// Fields that contain the key and the timestamp.
        fields: ObjectFields,
    },
    /// Frames.
    Frames,
}

/// What the first bytes of an input have shown. It is not a part of [`Parsing`], whose text is in checkpoints.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Layout {
    /// Each record of JSON takes several lines.
    pub(crate) is_indented: bool,
    pub(crate) lines: LineDialect,
}

impl Parsing {
    /// Returns the terminator that a file of rejected records needs; `None` if records contain their own.
    pub(crate) fn terminator(&self) -> Option<u8> {
        match self {
            Self::Delimited { terminator, .. } => Some(*terminator),
            Self::Frames => None,
            _ => Some(b'\n'),
        }
    }

    /// Returns whether the input is text with lines.
    pub(crate) fn has_lines(&self) -> bool {
        self.terminator() == Some(b'\n')
    }

    /// Returns a reader of the records that the scanner finds; a table begins with its header row.
    ///
    /// # Errors
    /// Errors of the input, and `InvalidInput` if a column is missing in the header row.
    pub(crate) fn reader(
        &self,
        scanner: Scanner,
        Layout { is_indented, lines }: Layout,
    ) -> io::Result<Box<dyn Reader>> {
        Ok(match self {
            Self::Delimited { separator, terminator, is_escaped, comment } => Box::new(
                Delimited::new(scanner, separator.clone(), *terminator)
                    .escaped(*is_escaped)
                    .with_dialect(lines)
                    .comment(comment.clone()),
            ),
            Self::Table(options) => Box::new(Table::new(scanner, options.clone())?),
            Self::Jsonl { comment } => Box::new(
                JsonLines::new(scanner, comment.clone(), LineFormat::Keys).indented(is_indented),
            ),
            Self::Envelopes { comment, format } => Box::new(
                JsonLines::new(scanner, comment.clone(), LineFormat::Events(format.clone()))
                    .indented(is_indented),
            ),
            Self::Objects { comment, fields } => Box::new(JsonLines::new(
                scanner,
                comment.clone(),
                LineFormat::Objects(fields.clone()),
            )),
            Self::Frames => Box::new(Frames::new(scanner)),
        })
    }
}

impl InputArgs {
    /// Checks combinations of options that the parser of the command line cannot check.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn check(&self, run: &RunArgs, command: &str) -> Result {
        if self.is_pipe() && run.checkpoint.is_some() {
            let name = if self.is_stdin() { "standard input" } else { "a pipe" };
            let failure = Failure::usage(format!("--checkpoint: {name} cannot be read again"));
            return Err(failure.hint("specify a FILE, or skip records with --skip").into());
        }
        if self.is_stdin() {
            input::refuse_terminal(
                command,
                "specify a FILE, or pipe the records to standard input",
            )?;
        }
        if run.max_errors > 0 && run.on_error == OnError::Stop {
            return Err(Failure::usage("--max-errors: needs --on-error continue").into());
        }
        Ok(())
    }

    /// Refuses options that do not apply to the format, instead of ignoring them. `foreign` contains such options of
    /// the command.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn refuse_foreign_flags(
        &self,
        format: Format,
        foreign: &[(&'static str, bool)],
    ) -> Result {
        let has_columns = self.header_row || !self.key_column.is_empty();
        let has_separator = format.is_table() || format == Format::Delimited;
        let wrong = [
            ("--separator", self.separator.is_some() && !has_separator),
            ("--null", self.null && !format.is_plain()),
            (
                "--escape",
                self.escape == Some(Escape::C) && !format.is_plain() && format != Format::Tsv,
            ),
            ("--ragged-rows", self.ragged_rows && !format.is_table()),
            ("--header-row, --key-column", has_columns && !format.is_table()),
            ("--skip-lines", self.skip_lines > 0 && (self.null || format == Format::Frames)),
            ("--comment", self.comment.is_some() && format == Format::Frames),
        ];
        let Some((flag, _)) = wrong.iter().chain(foreign).find(|(_, is_wrong)| *is_wrong) else {
            return Ok(());
        };
        let blamed = || {
            Failure::usage(format!("{flag}: does not apply to the format of {}", self.name()))
                .hint("choose the format with --format")
        };
        let selects_columns =
            foreign.iter().any(|(flag, is_given)| *is_given && flag.contains("--value-column"));
        let cause =
            (format != Format::Frames).then(|| unreadable_file(self, selects_columns)).flatten();
        Err(cause.unwrap_or_else(blamed).into())
    }

    /// Returns the prefix of lines to skip; empty for none.
    pub(crate) fn comment(&self) -> Vec<u8> {
        self.comment.as_ref().map_or_default(|prefix| prefix.as_bytes().to_vec())
    }

    fn separator(&self, default: u8) -> Result<Vec<u8>> {
        let Some(text) = &self.separator else { return Ok(vec![default]) };
        input::unescape(text.as_bytes())
            .map_err(|why| Failure::usage(format!("--separator: {why}")).into())
    }

    fn terminator(&self) -> u8 {
        if self.null { 0 } else { b'\n' }
    }

    /// Returns the format of lines that are values.
    pub(crate) fn lines(&self) -> Parsing {
        Parsing::Delimited {
            separator: Vec::new(),
            terminator: self.terminator(),
            is_escaped: self.escape == Some(Escape::C),
            comment: self.comment(),
        }
    }

    /// Returns the format of lines with keys and values.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn delimited(&self) -> Result<Parsing> {
        let separator = self.separator(b',')?;
        let terminator = self.terminator();
        let is_escaped = self.escape == Some(Escape::C);
        let problem = if separator.is_empty() || separator.len() > 8 {
            Some("must have 1 to 8 bytes")
        } else if separator.contains(&terminator) {
            Some("contains the record terminator")
        } else if is_escaped && separator.contains(&b'\\') {
            Some("contains a backslash, which --escape c would interpret")
        } else {
            None
        };
        if let Some(problem) = problem {
            return Err(Failure::usage(format!("--separator: {problem}")).into());
        }
        let comment = self.comment();
        Ok(Parsing::Delimited { separator, terminator, is_escaped, comment })
    }

    /// Returns the options of a table; the caller adds the columns besides the key.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn table(&self, format: Format) -> Result<TableOptions> {
        let default = if format == Format::Tsv { b'\t' } else { b',' };
        let separator = match *self.separator(default)? {
            [byte] if byte != b'\n' && byte != b'"' && byte != b'\r' => byte,
            _ => {
                let message =
                    "--separator: must be one byte, and cannot be a quote or a line break";
                return Err(Failure::usage(message).into());
            }
        };
        let key_columns = self.key_column.iter().map(|name| column(name)).collect::<Result<_>>()?;
        Ok(TableOptions {
            separator,
            has_header: self.header_row,
            key_columns,
            key_separator: self.key_separator.as_bytes().to_vec(),
            value_column: None,
            timestamp_column: None,
            comment: self.comment(),
        })
    }
}

/// Parses the number or the name of a column.
///
/// # Errors
/// Exit 2.
pub(crate) fn column(text: &str) -> Result<ColumnName> {
    if text.is_empty() {
        return Err(Failure::usage("a column name cannot be empty").into());
    }
    match text.parse::<usize>() {
        Ok(0) => Err(Failure::usage("column numbers start at 1").into()),
        Ok(number) => Ok(ColumnName::Number(number)),
        Err(_) => Ok(ColumnName::Name(text.to_owned())),
    }
}
