//! Options of all commands that read records and send them.

use std::{
    ffi::OsString,
    fs::File,
    io::Read as _,
    num::NonZeroU64,
    path::{Path, PathBuf},
};

use prkdb_documents::values;

use super::read::{Coding, JsonLayout, SAMPLE_BYTES, buffered, decoded, skip_lines, without_bom};
use crate::support::input;

/// Largest number of records in a batch for a collection with a key index.
pub(crate) const BATCH_RECORDS_MAX: u32 = prkdb_types::limits::MAX_KEYED_BATCH_RECORDS;

/// Options of the input.
#[derive(Clone, Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub struct InputArgs {
    /// File to read; '-' is standard input
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// Separator between key and value, or between fields; can contain \t \0 \n \\ \xNN [default: ',', or a tab for
    /// tsv; in csv, ; | and tab are also detected]
    #[arg(long, value_name = "STR", allow_hyphen_values = true)]
    pub separator: Option<OsString>,
    /// Records end with NUL instead of a line break
    #[arg(short = '0', long)]
    pub null: bool,
    /// Escape sequences in keys and values [default: none, but a TSV file with escapes needs this option]
    #[arg(long, value_name = "KIND", value_enum)]
    pub escape: Option<Escape>,
    /// Skip lines that begin with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub comment: Option<OsString>,
    /// Skip the first N lines, such as a title above a table
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub skip_lines: u64,
    /// Treat the first row as column names; implied if a column is selected by name
    #[arg(long)]
    pub header_row: bool,
    /// Treat the first row as a record, even if it looks like column names
    #[arg(long, conflicts_with = "header_row")]
    pub no_header_row: bool,
    /// Accept rows with any number of columns if they contain the selected columns; requires a value column
    #[arg(long)]
    pub ragged_rows: bool,
    /// Columns that form the key, by name or by number starting at 1
    #[arg(long, value_name = "C[,C...]", value_delimiter = ',')]
    pub key_column: Vec<String>,
    /// Separator between two key columns
    #[arg(long, value_name = "STR", default_value = "|")]
    pub key_separator: OsString,
}

/// Options of the run.
#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    /// Maximum size of a batch in bytes
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = values::size)]
    pub batch_bytes: u64,
    /// Maximum records per second. A low rate also reduces the batch size, which --resume keeps
    #[arg(long, value_name = "N/s", value_parser = values::rate)]
    pub rate: Option<NonZeroU64>,
    /// What to do when a record is rejected
    #[arg(long, value_name = "WHAT", value_enum, default_value = "stop")]
    pub on_error: OnError,
    /// With --on-error continue: stop after N rejected records; 0 = never
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub max_errors: u64,
    /// Write rejected records to this file, and the reasons to FILE.reasons
    #[arg(long, value_name = "FILE")]
    pub rejects: Option<PathBuf>,
    /// File that stores the progress for --resume; removed when the command succeeds
    #[arg(long, value_name = "FILE")]
    pub checkpoint: Option<PathBuf>,
    /// Resume an interrupted run from its --checkpoint
    #[arg(long, requires = "checkpoint")]
    pub resume: bool,
    /// Skip the first N records
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub skip: u64,
    /// Read and validate the input without sending it
    #[arg(long)]
    pub dry_run: bool,
    /// Succeed if the input has no records
    #[arg(long)]
    pub allow_empty: bool,
}

/// `--escape`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Escape {
    /// No escapes: all bytes are taken unchanged.
    None,
    /// C escapes; a backslash before the separator makes it part of the key. In TSV, \N is null.
    C,
}

/// `--on-error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum OnError {
    /// Send the preceding records, and then stop.
    Stop,
    /// Skip the record.
    Continue,
}

impl InputArgs {
    /// Returns whether the input is standard input.
    pub(crate) fn is_stdin(&self) -> bool {
        self.file.as_os_str() == "-"
    }

    /// Returns whether the input can be read only once. A named pipe loses its records if it is opened to find out.
    pub(crate) fn is_pipe(&self) -> bool {
        self.is_stdin() || input::is_pipe(&self.file)
    }

    /// Returns the name of the input for messages.
    pub(crate) fn name(&self) -> String {
        if self.is_stdin() { "stdin".to_owned() } else { self.file.display().to_string() }
    }

    /// Returns the format that the file's extension means.
    pub(crate) fn format_by_extension(&self) -> Option<Format> {
        Format::of_extension(&self.unpacked_name())
    }

    /// Returns whether the extension means JSON, which may be one document or JSON lines.
    pub(crate) fn is_json(&self) -> bool {
        self.unpacked_name().extension().is_some_and(|it| it.eq_ignore_ascii_case("json"))
    }

    /// Returns whether the file has the extension of gzip or zstd.
    pub(super) fn has_compressed_name(&self) -> bool {
        let extension = self.file.extension().unwrap_or_default();
        ["gz", "gzip", "zst", "zstd"].iter().any(|it| extension.eq_ignore_ascii_case(it))
    }

    /// Returns the file's name without the extension of gzip or zstd.
    fn unpacked_name(&self) -> PathBuf {
        if self.has_compressed_name() { self.file.with_extension("") } else { self.file.clone() }
    }

    /// Returns whether neither the file's extension nor an option says how its lines are read.
    pub(crate) fn is_plain(&self) -> bool {
        let has_flag = self.null || self.separator.is_some() || self.escape == Some(Escape::C);
        !has_flag && self.format_by_extension().is_none()
    }

    /// Returns whether the file contains JSON lines, whatever its name is. `None` for a pipe, which can only be read
    /// once, and if an option describes the lines.
    pub(crate) fn has_json_lines(&self) -> Option<JsonLines> {
        if self.null || self.separator.is_some() || self.escape == Some(Escape::C) {
            return None;
        }
        match JsonLayout::of(&self.sample()?.0)? {
            JsonLayout::Lines { is_consumed } => Some(JsonLines { is_consumed }),
            _ => None,
        }
    }

    /// Returns the first bytes of a file's text. `None` for a pipe, and for an error, which the run then reports.
    pub(super) fn sample(&self) -> Option<(Vec<u8>, Coding)> {
        if self.is_pipe() {
            return None;
        }
        let (mut file, coding) = decoded(buffered(File::open(&self.file).ok()?), true).ok()?;
        skip_lines(&mut file, self.skip_lines).ok()?;
        let mut begin = Vec::new();
        file.take(SAMPLE_BYTES as u64).read_to_end(&mut begin).ok()?;
        Some((without_bom(&begin).to_vec(), coding))
    }
}

/// JSON objects, one on each line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JsonLines {
    /// They are records in the format that `consume` prints.
    pub(crate) is_consumed: bool,
}

/// The format of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Each line is a value.
    Lines,
    /// Key, separator, value.
    Delimited,
    /// RFC 4180.
    Csv,
    /// Tabs between the fields; quotes are ordinary characters.
    Tsv,
    /// JSON objects.
    Jsonl,
    /// Keys and values after their lengths.
    Frames,
}

impl Format {
    fn of_extension(path: &Path) -> Option<Self> {
        let extension = path.extension().and_then(|extension| extension.to_str())?;
        match extension.to_ascii_lowercase().as_str() {
            "csv" => Some(Self::Csv),
            "tsv" => Some(Self::Tsv),
            "jsonl" | "ndjson" => Some(Self::Jsonl),
            "frames" => Some(Self::Frames),
            _ => None,
        }
    }

    /// Returns the format that a file's extension means, without that of a compression.
    pub(crate) fn of_file(path: &Path) -> Option<Self> {
        Self::of_extension(path).or_else(|| Self::of_extension(Path::new(path.file_stem()?)))
    }

    /// Returns the name of the format in options.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Lines => "lines",
            Self::Delimited => "delimited",
            Self::Csv => "csv",
            Self::Tsv => "tsv",
            Self::Jsonl => "jsonl",
            Self::Frames => "frames",
        }
    }

    /// Returns whether the format has rows and columns.
    pub(crate) fn is_table(self) -> bool {
        matches!(self, Self::Csv | Self::Tsv)
    }

    /// Returns whether an option can change the end of a record.
    pub(crate) fn is_plain(self) -> bool {
        matches!(self, Self::Lines | Self::Delimited)
    }
}
