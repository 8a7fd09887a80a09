//! `prkdb batch-put`: stores values from a file or standard input.

use std::{ffi::OsString, time::Duration};

use prkdb_client::{Client, Ttl};
use prkdb_documents::{
    failure::{Failure, Result},
    values,
};
use prkdb_types::Compression;

use crate::load::{
    self, Condition, Format, InputArgs, Job, Kind, Parsing, RunArgs, Sending, SyncArgs, Tally,
    args::{BATCH_RECORDS_MAX, OnError},
    column,
    read::{ColumnName, ObjectFields, Shape},
};
use crate::support::{collection_arg::CollectionArg, session::Session};

const EXAMPLES: &str = "\
Examples:
  prkdb batch-put data.txt --separator=,
  prkdb batch-put data.csv --key-column id --checkpoint c.json
  prkdb batch-put data.csv --key-column id --checkpoint c.json --resume
  prkdb scan -o ndjson | prkdb batch-put --format jsonl -c copy
  prkdb batch-put --atomic data.txt --if-version lock absent
  prkdb batch-put -c planes planes.csv --key-column id --sync --max-delete 5%

Without --atomic, each batch is applied atomically, but the command as a whole is not.

With --atomic, the whole input is read first, and is then written in one transaction. The collection must be in one shard, \
and all values get its default time to live. The input can have up to 65,536 keys, and must fit into one message (8 MiB by \
default). If a condition does not hold, the exit code is 7. --dry-run then connects to the node, and checks the conditions too.

With --sync, the whole file and the whole plan are checked before the first write, and an unchanged file writes nothing. \
--dry-run then connects to the node, and prints the action for each key that is not unchanged. If the plan is refused, the exit \
code is 7. After the first write, every failure other than a signal exits with code 8; repeat the command to continue. With \
--atomic, the limits of the transaction apply only to the changes.";

/// Time to wait for more records of a pipe before an incomplete batch is sent.
const LINGER: Duration = Duration::from_millis(100);

/// Arguments of `batch-put`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Target collection.
    #[command(flatten)]
    collection: CollectionArg,
    /// Format of the file [default: detected from its content and extension, otherwise delimited]
    #[arg(long, value_name = "FMT", value_enum, default_value = "auto")]
    format: FormatArg,
    /// Input options.
    #[command(flatten)]
    input: InputArgs,
    /// Column that contains the value [default: 2; if the key column is selected by name, the whole row as a JSON
    /// object]
    #[arg(long, value_name = "C")]
    value_column: Option<String>,
    /// For jsonl: use this field as the key, and the whole line as the value; a.b selects a nested field
    #[arg(long, value_name = "F")]
    key_field: Option<String>,
    /// With --key-column, --key-field or --sync: if different rows have the same key, keep the last row [default: fail]
    #[arg(long, conflicts_with = "if_absent")]
    keep_last: bool,
    /// Time to live of the values, such as 30s or 1h, or 'never' [default: the collection's setting]
    ///
    /// A JSON line can have its own time to live in the field "ttl_ms": milliseconds, or "never". If that field is
    /// null, this option or the default of the collection applies. In a line that PrkDB has printed, null means that
    /// the value does not expire unless you pass this option.
    #[expect(clippy::doc_markdown, reason = "the comments are the help, which is plain text")]
    #[arg(long, value_name = "DUR", value_parser = values::ttl)]
    ttl: Option<Ttl>,
    /// Write only keys that do not exist, and reject deletions. With --atomic, write nothing if one of the keys exists
    #[arg(long, conflicts_with_all = ["checkpoint", "resume"])]
    if_absent: bool,
    /// Write all records in one transaction, or none of them
    #[arg(long, conflicts_with_all = ["ttl", "checkpoint", "resume", "rate", "batch_size", "batch_bytes", "concurrency"])]
    atomic: bool,
    /// With --atomic: write only if KEY has version N, or does not exist. KEY need not be in the input; can be repeated
    #[arg(long, num_args = 2, value_names = ["KEY", "N|absent"], allow_hyphen_values = true)]
    if_version: Vec<OsString>,
    /// Maximum number of records in a batch, up to 4096
    #[arg(long, value_name = "N", default_value_t = 1000,
        value_parser = clap::value_parser!(u32).range(1..=i64::from(BATCH_RECORDS_MAX)))]
    batch_size: u32,
    /// Maximum unacknowledged batches per partition, up to 16; records stay in order
    #[arg(long, value_name = "N", default_value_t = 4,
        value_parser = clap::value_parser!(u16).range(1..=16))]
    concurrency: u16,
    #[command(flatten)]
    sync: SyncArgs,
    #[command(flatten)]
    restore_point: crate::archive::RestorePointArg,
    /// Options of the run.
    #[command(flatten)]
    run: RunArgs,
}

/// `--format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum FormatArg {
    /// Detect the format from the content and the extension; otherwise use delimited.
    Auto,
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

/// Runs `batch-put`.
///
/// # Errors
/// As [`load::run()`].
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    let conditions = args.conditions()?;
    let rules = args.sync.rules(&args.input, &args.run, args.ttl, args.keep_last)?;
    let job = args.job(args.collection.name(session)?)?;
    if let Some(rules) = rules {
        load::run_sync(session, job, &rules, args.atomic.then_some(&conditions))
    } else if args.atomic {
        load::run_atomic(session, &job, &conditions)
    } else {
        load::run(session, &job)
    }
}

/// Puts records from memory into a collection, as the command does from a file.
///
/// # Errors
/// As [`run`].
pub async fn from_memory(
    session: &Session,
    client: &Client,
    collection: &str,
    bytes: Vec<u8>,
    args: &Args,
) -> Result<Tally> {
    load::from_memory(session, client, bytes, &args.job(collection.to_owned())?).await
}

impl Args {
    /// Returns the conditions of `--if-version`, and checks the rules of `--atomic` that clap cannot check.
    fn conditions(&self) -> Result<Vec<Condition>> {
        // clap would ignore `requires` if an option is given that conflicts with `--atomic`.
        if !self.atomic && !self.if_version.is_empty() {
            return Err(Failure::usage("--if-version: needs --atomic").into());
        }
        if self.atomic && self.run.on_error == OnError::Continue {
            let message = "--on-error continue: cannot be used with --atomic, which writes all records or none";
            return Err(Failure::usage(message).into());
        }
        let (pairs, _) = self.if_version.as_chunks();
        pairs.iter().map(|[key, version]| Condition::parse(key, version)).collect()
    }

    fn job(&self, collection: String) -> Result<Job<'_>> {
        self.input.check(&self.run, "batch-put")?;
        Ok(Job {
            input: &self.input,
            run: &self.run,
            parsing: self.parsing()?,
            is_guessed: self.format == FormatArg::Auto && self.input.is_plain(),
            is_format_named: self.format != FormatArg::Auto,
            is_csv: self.format() == Format::Csv,
            picks_columns: self.value_column.is_some(),
            keeps_last: self.keep_last,
            shape: Shape { ttl: self.ttl, ..Shape::default() },
            zone: load::InputZone::Utc,
            collection,
            sending: Sending {
                batch_records: self.batch_size,
                window: self.concurrency,
                compression: Compression::None,
                linger: Some(LINGER),
            },
            restore_point: Some(self.restore_point),
            kind: Kind::Puts { if_absent: self.if_absent },
        })
    }

    fn format(&self) -> Format {
        match self.format {
            FormatArg::Auto if self.input.has_json_lines().is_some() => Format::Jsonl,
            FormatArg::Auto => {
                let unnamed =
                    if self.key_field.is_some() { Format::Jsonl } else { Format::Delimited };
                self.input.format_by_extension().unwrap_or(unnamed)
            }
            FormatArg::Delimited => Format::Delimited,
            FormatArg::Csv => Format::Csv,
            FormatArg::Tsv => Format::Tsv,
            FormatArg::Jsonl => Format::Jsonl,
            FormatArg::Frames => Format::Frames,
        }
    }

    fn parsing(&self) -> Result<Parsing> {
        let format = self.format();
        let has_value_column = self.value_column.is_some();
        let foreign = [
            ("--value-column", has_value_column && !format.is_table()),
            ("--key-field", self.key_field.is_some() && format != Format::Jsonl),
        ];
        self.input.refuse_foreign_flags(format, &foreign)?;
        match format {
            Format::Lines | Format::Delimited => self.input.delimited(),
            Format::Csv | Format::Tsv => self.table(format),
            Format::Jsonl if self.key_field.is_some() => {
                let fields =
                    ObjectFields { key: self.key_field.clone(), ..ObjectFields::default() };
                Ok(Parsing::Objects { comment: self.input.comment(), fields })
            }
            Format::Jsonl => Ok(Parsing::Jsonl { comment: self.input.comment() }),
            Format::Frames => Ok(Parsing::Frames),
        }
    }

    fn table(&self, format: Format) -> Result<Parsing> {
        let mut table = self.input.table(format)?;
        if table.key_columns.is_empty() {
            table.key_columns.push(ColumnName::Number(1));
        }
        let has_named_key = table.key_columns.iter().any(ColumnName::is_name);
        table.value_column = match &self.value_column {
            Some(name) => Some(column(name)?),
            None if has_named_key => None,
            None => Some(ColumnName::Number(2)),
        };
        let has_named_value = table.value_column.as_ref().is_some_and(ColumnName::is_name);
        table.has_header = table.has_header || has_named_key || has_named_value;
        Ok(Parsing::Table(table))
    }
}
