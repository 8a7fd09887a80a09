//! Writes results in the selected output format.

use std::{
    io::{self, BufWriter, IsTerminal as _, Write},
    sync::Once,
};

use prkdb_documents::{
    escape::escape_json,
    exit,
    failure::{Failure, Result, Stop},
    json_text::JsonLine,
};
use serde::Serialize;

use super::{
    Object,
    cell::{TimeStyle, UnitStyle},
    json,
};
use crate::support::stderr::Stderr;

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Aligned columns with units, for people.
    Table,
    /// Tab-separated lines; the default if stdout is not a terminal.
    Plain,
    /// One JSON document.
    Json,
    /// One JSON object on each line.
    #[value(alias = "jsonl")]
    Ndjson,
    /// RFC 4180, with LF at the end of each line.
    Csv,
    /// Exact bytes; only `get`.
    Raw,
    /// The text of /metrics; only `metrics`.
    Prometheus,
}

impl Format {
    /// Returns whether it is one of the two JSON forms.
    pub fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Ndjson)
    }
}

/// Options of the output.
#[derive(Clone, Debug)]
pub struct OutputOptions {
    /// Output format.
    pub format: Format,
    /// Print a header row for tables, plain lines and CSV.
    pub has_headers: bool,
    /// Columns to print, in order; empty = the default of the command.
    pub columns: Vec<String>,
    /// Column to sort by, and whether in descending order.
    pub sort: Option<(String, bool)>,
    /// Largest number of rows.
    pub limit: Option<u64>,
    /// Form of sizes and durations.
    pub units: UnitStyle,
    /// Form of times.
    pub time: TimeStyle,
    /// Use colours.
    pub is_coloured: bool,
    /// Print no confirmations such as `OK`.
    pub is_quiet: bool,
    /// In CSV, mark the cells that a spreadsheet would run as text. Without an option, they are marked with a warning.
    pub escapes_formulas: Option<bool>,
    /// Write integers in JSON as strings.
    pub has_int_strings: bool,
    /// Width of the terminal, if stdout is one.
    pub width: Option<u16>,
}

impl OutputOptions {
    /// Returns options for plain lines with a header, all columns, and times in UTC.
    pub fn plain() -> Self {
        Self {
            format: Format::Plain,
            has_headers: true,
            columns: Vec::new(),
            sort: None,
            limit: None,
            units: UnitStyle::Raw,
            time: TimeStyle::Utc,
            is_coloured: false,
            is_quiet: false,
            escapes_formulas: None,
            has_int_strings: false,
            width: None,
        }
    }
}

/// Output of a command.
pub struct Output {
    /// Options.
    pub options: OutputOptions,
    /// Whether stdout is a terminal.
    pub is_terminal: bool,
    writer: Box<dyn Write>,
    /// Buffer for a document, which is written as a whole.
    scratch: Vec<u8>,
    /// Number of bytes that were printed, including those that are still buffered.
    position: u64,
    /// The reader has closed the output, so further output is discarded.
    is_closed: bool,
    /// A closed output ends the command.
    stops_when_closed: bool,
    pub(super) applied: Applied,
    pub(super) has_formula: bool,
}

/// The options of lists that the command has applied.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Applied {
    pub(super) columns: bool,
    pub(super) sort: bool,
    pub(super) limit: bool,
}

impl Output {
    /// Writes to stdout.
    pub fn stdout(options: OutputOptions) -> Self {
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        // The lock is held until the program ends: nothing else writes to stdout.
        let writer = Box::new(BufWriter::with_capacity(64 << 10, stdout.lock()));
        Self { is_terminal, ..Self::to(writer, options) }
    }

    /// Writes elsewhere; stdout counts as no terminal.
    pub fn to(writer: Box<dyn Write>, options: OutputOptions) -> Self {
        Self {
            options,
            is_terminal: false,
            writer,
            scratch: Vec::new(),
            position: 0,
            is_closed: false,
            stops_when_closed: false,
            applied: Applied::default(),
            has_formula: false,
        }
    }

    /// Ends the command with exit code 0 when the reader closes the output. This is for commands whose only effect is
    /// a long or endless output. All other commands continue, and keep their exit code.
    pub fn stop_when_closed(&mut self) {
        self.stops_when_closed = true;
    }

    /// Returns the number of bytes that were printed, including those that are still buffered.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Warns if a cell of CSV was marked as text although no option has asked for that. A process warns only once.
    pub fn warn_of_formulas(&self, stderr: Stderr) {
        static WARNING: Once = Once::new();
        if self.has_formula && self.options.escapes_formulas.is_none() {
            WARNING.call_once(|| stderr.warning(
                "cells that a spreadsheet would run as formulas were marked as text; batch-put and produce remove the marker, but other programs need --no-escape-formulas",
            ));
        }
    }

    /// Returns `--limit`, which the caller must then apply.
    pub fn take_limit(&mut self) -> Option<u64> {
        self.applied.limit = true;
        self.options.limit
    }

    /// Returns the options of lists that were given, but that the command has not applied.
    pub fn ignored_options(&self) -> Vec<&'static str> {
        let formulas = if self.options.escapes_formulas == Some(true) {
            "--escape-formulas"
        } else {
            "--no-escape-formulas"
        };
        let options = [
            ("--columns", !self.options.columns.is_empty() && !self.applied.columns),
            ("--sort", self.options.sort.is_some() && !self.applied.sort),
            ("--limit", self.options.limit.is_some() && !self.applied.limit),
            (
                formulas,
                self.options.escapes_formulas.is_some() && self.options.format != Format::Csv,
            ),
        ];
        options.into_iter().filter_map(|(name, is_ignored)| is_ignored.then_some(name)).collect()
    }

    /// Writes bytes as they are.
    ///
    /// # Errors
    /// Exit 13. A closed output is not an error, but see [`Output::stop_when_closed`].
    pub fn bytes(&mut self, bytes: &[u8]) -> Result {
        self.position += bytes.len() as u64;
        if self.is_terminal && self.options.format.is_json() {
            let escaped = escape_json(bytes);
            return self.write(|writer| writer.write_all(&escaped));
        }
        self.write(|writer| writer.write_all(bytes))
    }

    fn write(&mut self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result {
        if !self.is_closed {
            match write(&mut self.writer) {
                Ok(()) => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => self.is_closed = true,
                Err(error) => return Err(failed(&error)),
            }
        }
        if self.stops_when_closed { Err(Stop::Quiet(exit::OK)) } else { Ok(()) }
    }

    fn write_scratch(&mut self) -> Result {
        let scratch = std::mem::take(&mut self.scratch);
        let written = self.bytes(&scratch);
        self.scratch = scratch;
        written
    }

    /// Writes one line of text for people, such as `OK`; nothing with `--quiet`.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn confirmation(&mut self, text: &str) -> Result {
        if self.options.is_quiet { Ok(()) } else { self.line(text) }
    }

    /// Prints the result of a change: a JSON document, or a line of text unless `--quiet` is set.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn done(&mut self, document: &Object, text: &str) -> Result {
        if self.options.format.is_json() {
            self.document(document)
        } else {
            self.confirmation(text)
        }
    }

    /// Prints a line.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn line(&mut self, text: &str) -> Result {
        self.bytes(text.as_bytes())?;
        self.bytes(b"\n")
    }

    /// Prints a document: on several lines with `json`, on one with `ndjson`.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn document(&mut self, document: &impl Serialize) -> Result {
        let is_pretty = self.options.format == Format::Json;
        let has_int_strings = self.options.has_int_strings;
        self.scratch.clear();
        let written = json::write(&mut self.scratch, document, is_pretty, has_int_strings);
        written.map_err(|error| failed(&error.into()))?;
        self.scratch.push(b'\n');
        self.write_scratch()
    }

    /// Returns whether rows can be printed with [`Output::json_line`], which is faster than a document.
    pub fn takes_json_lines(&self) -> bool {
        self.options.format == Format::Ndjson && !self.options.has_int_strings
    }

    /// Prints an object on one line.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn json_line(
        &mut self,
        schema: &str,
        add_members: impl FnOnce(&mut JsonLine<'_>),
    ) -> Result {
        self.scratch.clear();
        let mut line = JsonLine::begin(&mut self.scratch, schema);
        add_members(&mut line);
        line.end();
        self.write_scratch()
    }

    /// Flushes all output so far.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn flush(&mut self) -> Result {
        self.write(|writer| writer.flush())
    }
}

fn failed(error: &io::Error) -> Stop {
    Failure::io("write to standard output", error).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Broken(io::ErrorKind);

    impl Write for Broken {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(self.0.into())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn end(kind: io::ErrorKind) -> Stop {
        let mut output = Output::to(Box::new(Broken(kind)), OutputOptions::plain());
        output.stop_when_closed();
        output.line("x").unwrap_err()
    }

    #[test]
    fn a_reader_that_went_away_is_no_error() {
        assert!(matches!(end(io::ErrorKind::BrokenPipe), Stop::Quiet(exit::OK)));
    }

    #[test]
    fn a_full_disk_is_an_error() {
        let Stop::Failed(failure) = end(io::ErrorKind::StorageFull) else { panic!("no failure") };
        assert_eq!(failure.exit(), exit::IO);
    }
}
