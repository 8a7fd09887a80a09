//! `prkdb produce`: appends events from a file or standard input.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _, time::Duration};

use prkdb_client::Client;
use prkdb_documents::{
    failure::{Failure, Result},
    values,
};
use prkdb_types::Compression;

use crate::load::{
    self, Format, InputArgs, InputZone, Job, JsonLines, Kind, Parsing, RunArgs, Sending, Tally,
    column,
    read::{ColumnName, Header, ObjectFields, Shape, TimestampFormat},
};
use crate::support::{complete, session::Session};

const EXAMPLES: &str = "\
Examples:
  prkdb produce events events.jsonl --create
  prkdb produce events data.csv --key-column id --checkpoint c.json
  echo 'door opened' | prkdb produce events --key door-7 --header room=lab
  prkdb produce events readings.jsonl --key-field sensor --timestamp-field at --print-offsets

Duplicates are kept, and a key is optional. A run that is resumed with --checkpoint appends no record twice.";

const KEY_FIELD: &str = "jsonl: the line is the value, and this field of it is the key; a.b is a field inside a field. Without it, lines are \
    {\"key\",\"value\",\"headers\":[[\"k\",\"v\"]],\"timestamp\",\"partition\"}, with key_b64, value_b64, \
    headers_b64 for bytes";

/// Number of partitions of `--create` without a value.
const PARTITIONS: &str = "3";
/// Upper limit of `--batch-size`.
const BATCH_SIZE_MAX: i64 = 1_000_000;

/// Arguments of `produce`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Collection to append to
    #[arg(add = complete::collections())]
    collection: String,
    /// Input options.
    #[command(flatten)]
    input: InputArgs,
    /// Format of the file [default: detected from its content and extension, otherwise lines]
    #[arg(long, value_name = "FMT", value_enum, default_value = "auto")]
    format: FormatArg,
    /// Column that contains the value [default: the whole row as a JSON object, with field names from the first row]
    #[arg(long, value_name = "C")]
    value_column: Option<String>,
    /// Column that contains the timestamp
    #[arg(long, value_name = "C")]
    timestamp_column: Option<String>,
    /// Field of the key.
    #[arg(long, value_name = "F", help = KEY_FIELD)]
    key_field: Option<String>,
    /// For jsonl: use this field as the timestamp, and the whole line as the value
    #[arg(long, value_name = "F")]
    timestamp_field: Option<String>,
    /// Timestamp format, as in strftime. A time without a zone is UTC, unless you pass --time local [default: RFC 3339,
    /// or a Unix timestamp of 10, 13 or 16 digits]
    #[arg(long, value_name = "STRFTIME", value_parser = TimestampFormat::parse)]
    timestamp_format: Option<TimestampFormat>,
    /// Key of every record
    #[arg(
        long,
        value_name = "K",
        allow_hyphen_values = true,
        conflicts_with_all = ["key_column", "key_field"]
    )]
    key: Option<OsString>,
    /// Write every record to this partition. If the collection has a key index, each key must belong to that partition
    #[arg(long, value_name = "P")]
    partition: Option<u32>,
    /// Ignore the field "partition" of JSON lines, so that the key of a record decides its partition
    #[arg(long, conflicts_with = "partition")]
    repartition: bool,
    /// Timestamp of every record [default: the time when it is read; with --checkpoint, the start of the run]
    #[arg(long, value_name = "T", conflicts_with_all = ["timestamp_column", "timestamp_field"])]
    timestamp: Option<String>,
    /// Header of every record; may be repeated
    #[arg(long = "header", value_name = "K=V")]
    headers: Vec<OsString>,
    /// Text that represents a null key
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    null_key: Option<OsString>,
    /// Text that represents a null value (a tombstone)
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    tombstone: Option<OsString>,
    /// Compression format of the batches
    #[arg(long, value_name = "CODEC", value_enum, default_value = "none")]
    compression: CompressionArg,
    /// Maximum number of records in a batch; limited to 4096 if the collection has a key index
    #[arg(long, value_name = "N", default_value_t = 10_000,
        value_parser = clap::value_parser!(u32).range(1..=BATCH_SIZE_MAX))]
    batch_size: u32,
    /// How long to wait for more records from a pipe before sending a batch
    #[arg(long, value_name = "DUR", default_value = "0ms", value_parser = values::duration)]
    linger: Duration,
    /// Maximum unacknowledged batches per partition, up to 16; records stay in order
    #[arg(long, value_name = "N", default_value_t = 4,
        value_parser = clap::value_parser!(u16).range(1..=16))]
    in_flight: u16,
    /// Create the collection if it does not exist [default: with 3 partitions]
    #[arg(long, value_name = "PARTITIONS", num_args = 0..=1, require_equals = true,
        default_missing_value = PARTITIONS, value_parser = clap::value_parser!(u32).range(1..))]
    create: Option<u32>,
    /// Print partition, offset, time and key of each record
    #[arg(long, conflicts_with = "dry_run")]
    print_offsets: bool,
    /// Options of the run.
    #[command(flatten)]
    run: RunArgs,
}

/// `--format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum FormatArg {
    /// Detect the format from the content and the extension; otherwise use lines.
    Auto,
    /// Each line is a value.
    Lines,
    /// Each line has a key, a separator and a value.
    Delimited,
    /// Comma-separated values, as in RFC 4180.
    Csv,
    /// Tabs between the fields; quotes are ordinary characters.
    Tsv,
    /// One JSON object per line.
    Jsonl,
    /// Length-prefixed keys and values.
    Frames,
}

/// `--compression`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum CompressionArg {
    /// No compression.
    None,
    /// LZ4.
    Lz4,
    /// Zstandard.
    Zstd,
    /// Gzip.
    Gzip,
    /// Snappy.
    Snappy,
}

/// Runs `produce`.
///
/// # Errors
/// As [`load::run()`]; 3 if the collection does not exist and `--create` is not set.
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    load::run(session, &args.job(session)?)
}

/// Appends the records of a table in memory, as the command does with a file.
///
/// # Errors
/// As [`run`].
pub async fn from_memory(
    session: &Session,
    client: &Client,
    bytes: Vec<u8>,
    args: &Args,
) -> Result<Tally> {
    load::from_memory(session, client, bytes, &args.job(session)?).await
}

impl Args {
    fn job(&self, session: &Session) -> Result<Job<'_>> {
        self.input.check(&self.run, "produce")?;
        Ok(Job {
            restore_point: None,
            input: &self.input,
            run: &self.run,
            parsing: self.parsing()?,
            is_guessed: self.format == FormatArg::Auto && self.input.is_plain(),
            is_format_named: self.format != FormatArg::Auto,
            is_csv: self.format() == Format::Csv,
            picks_columns: self.value_column.is_some(),
            keeps_last: false,
            shape: self.shape(session)?,
            zone: InputZone::of(&session.settings),
            collection: self.collection.clone(),
            sending: Sending {
                batch_records: self.batch_size,
                window: self.in_flight,
                compression: match self.compression {
                    CompressionArg::None => Compression::None,
                    CompressionArg::Lz4 => Compression::Lz4,
                    CompressionArg::Zstd => Compression::Zstd,
                    CompressionArg::Gzip => Compression::Gzip,
                    CompressionArg::Snappy => Compression::Snappy,
                },
                linger: Some(self.linger),
            },
            kind: Kind::Events {
                create: self.create,
                prints_offsets: self.print_offsets,
                repartitions: self.repartition,
            },
        })
    }

    /// Returns the detected format, and whether each JSON line is a value as a whole.
    fn detected_format(&self) -> (Format, bool) {
        let named = self.input.format_by_extension();
        let has_fields = self.key_field.is_some() || self.timestamp_field.is_some();
        let is_table = named.is_some_and(Format::is_table);
        match self.input.has_json_lines() {
            Some(JsonLines { is_consumed }) if named.is_none() && (is_consumed || has_fields) => {
                (Format::Jsonl, false)
            }
            Some(_) if is_table || self.input.is_json() => (Format::Jsonl, true),
            _ => (named.unwrap_or(Format::Lines), false),
        }
    }

    fn format(&self) -> Format {
        match self.format {
            FormatArg::Auto => self.detected_format().0,
            FormatArg::Lines => Format::Lines,
            FormatArg::Delimited => Format::Delimited,
            FormatArg::Csv => Format::Csv,
            FormatArg::Tsv => Format::Tsv,
            FormatArg::Jsonl => Format::Jsonl,
            FormatArg::Frames => Format::Frames,
        }
    }

    /// Returns the time of `--timestamp`.
    fn timestamp_ms(&self, session: &Session) -> std::result::Result<Option<i64>, String> {
        let Some(text) = &self.timestamp else { return Ok(None) };
        let time = self.times().read(text.as_bytes())?;
        let zone = InputZone::of(&session.settings);
        if let Some((why, _)) = zone.doubt(time) {
            return Err(why.to_owned());
        }
        zone.ms(time).map(Some)
    }

    fn times(&self) -> TimestampFormat {
        self.timestamp_format.clone().unwrap_or_default()
    }

    fn parsing(&self) -> Result<Parsing> {
        let format = self.format();
        let has_columns = self.value_column.is_some() || self.timestamp_column.is_some();
        let has_fields = self.key_field.is_some() || self.timestamp_field.is_some();
        let has_own_key = matches!(format, Format::Delimited | Format::Frames);
        let foreign = [
            ("--value-column, --timestamp-column", has_columns && !format.is_table()),
            ("--key-field, --timestamp-field", has_fields && format != Format::Jsonl),
            ("--key", self.key.is_some() && has_own_key),
        ];
        self.input.refuse_foreign_flags(format, &foreign)?;
        let comment = self.input.comment();
        match format {
            Format::Lines => Ok(self.input.lines()),
            Format::Delimited => self.input.delimited(),
            Format::Csv | Format::Tsv => self.table(format),
            Format::Jsonl
                if has_fields || self.format == FormatArg::Auto && self.detected_format().1 =>
            {
                let fields = ObjectFields {
                    key: self.key_field.clone(),
                    timestamp: self.timestamp_field.clone(),
                    format: self.times(),
                };
                Ok(Parsing::Objects { comment, fields })
            }
            Format::Jsonl => Ok(Parsing::Envelopes { comment, format: self.times() }),
            Format::Frames => Ok(Parsing::Frames),
        }
    }

    fn table(&self, format: Format) -> Result<Parsing> {
        let mut table = self.input.table(format)?;
        table.value_column = self.value_column.as_deref().map(column).transpose()?;
        let timestamp_column = self.timestamp_column.as_deref().map(column).transpose()?;
        table.timestamp_column = timestamp_column.map(|column| (column, self.times()));
        let mut named = table.key_columns.iter().chain(&table.value_column);
        let is_time_named =
            table.timestamp_column.as_ref().is_some_and(|(column, _)| column.is_name());
        let is_named = named.any(ColumnName::is_name) || is_time_named;
        // Without a value column, the value is a JSON object, and the first row contains the names of its fields.
        table.has_header = table.has_header || is_named || table.value_column.is_none();
        Ok(Parsing::Table(table))
    }

    fn shape(&self, session: &Session) -> Result<Shape> {
        let bytes = |text: &OsString| text.as_bytes().to_vec();
        if self.key.as_ref().is_some_and(|key| key.is_empty()) {
            return Err(Failure::usage("--key: must have at least one byte").into());
        }
        let wrong_time = |why| Failure::usage(format!("--timestamp: {why}"));
        Ok(Shape {
            null_key: self.null_key.as_ref().map(bytes),
            tombstone: self.tombstone.as_ref().map(bytes),
            key: self.key.as_ref().map(bytes),
            partition: self.partition,
            timestamp_ms: self.timestamp_ms(session).map_err(wrong_time)?,
            headers: self.headers.iter().map(header).collect::<Result<_>>()?,
            ttl: None,
            is_exact: matches!(self.parsing()?, Parsing::Envelopes { .. }),
        })
    }
}

/// Parses `name=value`; the value can contain any bytes, including `=`.
fn header(text: &OsString) -> Result<Header> {
    let wrong = |why: &str| Failure::usage(format!("--header: {why}"));
    let bytes = text.as_bytes();
    let at = memchr::memchr(b'=', bytes).ok_or_else(|| wrong("write NAME=VALUE"))?;
    let (name, rest) = bytes.split_at_checked(at).unwrap_or_default();
    let name = std::str::from_utf8(name).map_err(|_| wrong("the name is not UTF-8"))?;
    if name.is_empty() {
        return Err(wrong("the name is empty").into());
    }
    Ok((name.to_owned(), rest.get(1..).map(<[u8]>::to_vec)))
}
