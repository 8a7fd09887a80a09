//! Inspects the first bytes of an input. Refuses input that would be stored as something else, and prints a notice about
//! signs that correct files have too.

use std::borrow::Cow;

use prkdb_documents::{
    failure::{Failure, Result},
    json_lines::is_dump,
    keys::{CHANGES, CHANGES_SHOWN, ROWS, ROWS_SHOWN},
    records::{RECORDS, RECORDS_SHOWN},
};

use super::{
    args::{Format, InputArgs},
    command_line::converted_command,
    inspect_table,
    job::{Job, Kind},
    open::From,
    parsing::{Layout, Parsing},
    read::{
        Coding, ColumnName, Dialect, Foreign, JsonLayout, LineDialect, foreign, separator_line,
        starts_with_array, starts_with_value,
    },
};
use crate::support::stderr::Stderr;
use prkdb_types::shell::quoted;

const WHOLE_ARRAY: Foreign = Foreign { what: "it is a JSON array", convert: Some("jq -c '.[]'") };
const WHOLE_OBJECT: Foreign =
    Foreign { what: "it is JSON over several lines", convert: Some("jq -c .") };

/// Notice about an input that is read nevertheless.
#[derive(Debug)]
pub(crate) struct Notice {
    /// Describes how the input is stored.
    pub(crate) message: Cow<'static, str>,
    /// The remedy, if that is not intended; may be empty.
    pub(crate) hint: &'static str,
}

impl Notice {
    pub(super) fn new(message: impl Into<Cow<'static, str>>, hint: &'static str) -> Self {
        Self { message: message.into(), hint }
    }

    pub(super) fn print(&self, stderr: Stderr) {
        stderr.notice(&self.message);
        if !self.hint.is_empty() {
            stderr.hint(self.hint);
        }
    }
}

/// How an input is read, after a look at its first rows.
pub(crate) struct Inspected {
    pub(crate) parsing: Parsing,
    pub(crate) layout: Layout,
    pub(crate) dialect: Dialect,
    /// The first line only gives the separator of plain lines.
    pub(crate) has_separator_line: bool,
    pub(crate) notices: Vec<Notice>,
}

/// Judges an input by its sample. Its errors have exit code 2, and name a command or an option that helps.
pub(super) struct Judge<'a> {
    pub(super) name: &'a str,
    pub(super) from: &'a From<'a>,
    pub(super) coding: Coding,
    pub(super) job: &'a Job<'a>,
}

impl Judge<'_> {
    /// Refuses an input that is no text.
    pub(super) fn kind(&self, begin: &[u8]) -> Result<Option<Notice>> {
        let expects_nul = match &self.job.parsing {
            Parsing::Frames => return Ok(None),
            Parsing::Delimited { separator, terminator, .. } => {
                *terminator == 0 || separator.contains(&0)
            }
            Parsing::Table(options) => options.separator == 0,
            _ => false,
        };
        if let Some(kind) = foreign(begin, !expects_nul) {
            return Err(self.refused(kind).into());
        }
        // No list of formats is complete, but nearly all binary ones contain NUL.
        let Some(at) = memchr::memchr(0, begin).filter(|_| !expects_nul) else { return Ok(None) };
        let message = format!("{}: byte {at} is NUL, so it does not look like text", self.name);
        // A log can have a run of NUL where its machine crashed.
        let begins_as_text = memchr::memchr(b'\n', begin).is_some_and(|end| end < at);
        if self.job.is_format_named || begins_as_text && is_utf_8(begin) {
            return Ok(Some(Notice::new(message, "")));
        }
        let hint = "decompress or convert it; pass -0 if its records end with NUL, or --format to read it unchanged";
        Err(Failure::usage(message).hint(hint).into())
    }

    /// Decides how the records are read, or refuses them.
    pub(super) fn records(&self, mut begin: &[u8]) -> Result<Inspected> {
        let Self { name, job, .. } = *self;
        let (mut parsing, mut has_separator_line) = (job.parsing.clone(), false);
        let may_be_csv = !job.is_format_named && parsing.has_lines();
        if let Parsing::Delimited { separator, .. } = &mut parsing
            && let Some((named, rest)) =
                separator_line(begin).filter(|_| may_be_csv && !separator.is_empty())
            && (job.input.separator.is_none() || *separator == [named])
        {
            (*separator, begin, has_separator_line) = (vec![named], rest, true);
        }
        let has_default_separator = job.input.separator.is_none() && !has_separator_line;
        self.own_table(begin)?;
        let (layout, is_dump) = (JsonLayout::of(begin), is_dump(begin));
        let is_indented = is_dump && layout == Some(JsonLayout::Object);
        let mut notices = Vec::new();
        let is_event = matches!(job.kind, Kind::Events { .. });
        match &mut parsing {
            Parsing::Table(options) => match layout {
                Some(JsonLayout::Array | JsonLayout::ArrayOnOneLine) => {
                    return Err(self.refused(WHOLE_ARRAY).into());
                }
                Some(JsonLayout::Object) => return Err(self.refused(WHOLE_OBJECT).into()),
                Some(JsonLayout::Lines { .. }) | None => {
                    notices = inspect_table::inspect(name, begin, options, job)?;
                }
            },
            // The separator would cut the array in two.
            Parsing::Delimited { .. }
                if !is_event
                    && !job.is_format_named
                    && (starts_with_array(begin) || layout == Some(JsonLayout::Array)) =>
            {
                return Err(self.refused(WHOLE_ARRAY).into());
            }
            Parsing::Delimited { .. } if job.is_guessed && is_indented => {
                let message = format!("{name}: it has records as rpk prints them");
                return Err(Failure::usage(message).hint("pass --format jsonl").into());
            }
            Parsing::Delimited { .. } | Parsing::Objects { .. }
                if job.is_guessed && is_dump && is_event =>
            {
                notices.push(Notice::new(
                    "the lines are records of kcat or rpk, and each is stored as a value",
                    "pass --format jsonl to store the records themselves",
                ));
            }
            Parsing::Delimited { separator, comment, .. } if job.is_guessed => {
                notices.extend(self.json(begin)?);
                if !separator.is_empty() && has_default_separator {
                    inspect_table::check_one_separator(name, begin, comment)?;
                    notices.extend(inspect_table::looks_like_csv(begin, b','));
                }
            }
            // With other separators, such as `=` or a space, the first line often looks like names.
            Parsing::Delimited { separator, terminator: b'\n', .. } if !job.is_format_named => {
                if let [separator @ (b';' | b'|' | b'\t')] = **separator {
                    notices.extend(inspect_table::looks_like_csv(begin, separator));
                }
            }
            _ => {}
        }
        if let Parsing::Delimited { separator, comment, .. } = &parsing
            && !separator.is_empty()
            && has_default_separator
        {
            inspect_table::check_first_comma(name, begin, comment)?;
        }
        let layout =
            Layout { is_indented, lines: LineDialect { may_be_csv, has_default_separator } };
        let dialect = inspect_table::dialect(begin, &parsing, job);
        Ok(Inspected { parsing, layout, dialect, has_separator_line, notices })
    }

    /// Refuses the table that a command prints, whose header and rows would be stored as data.
    fn own_table(&self, text: &[u8]) -> Result {
        let job = self.job;
        let reads_header = matches!(&job.parsing, Parsing::Table(options)
            if job.input.header_row || options.columns().any(ColumnName::is_name));
        if job.is_format_named || reads_header {
            return Ok(());
        }
        let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default().trim_ascii_end();
        let readers = [
            ("scan", ROWS, ROWS_SHOWN),
            ("watch", CHANGES, CHANGES_SHOWN),
            ("consume", RECORDS, RECORDS_SHOWN),
        ];
        let separator = b"\t,".iter().copied().find(|byte| line.contains(byte)).unwrap_or(b' ');
        let fields = || line.split(|byte| *byte == separator).filter(|field| !field.is_empty());
        let is_plain = separator == b'\t';
        // CSV and TSV have their own detection of headers, and can be loaded correctly.
        let stores_header = matches!(job.parsing, Parsing::Delimited { .. })
            && !job.input.header_row
            && job.run.skip == 0
            && job.input.skip_lines == 0;
        for (reader, listing, shown) in readers {
            let names = || listing.columns.iter().map(|column| column.name.as_bytes());
            let is_default = fields().eq(names().take(shown));
            let is_stored = stores_header
                && fields().count() > 1
                && fields().all(|field| names().any(|name| name == field));
            if is_default && (is_plain || is_stored) {
                let message = format!(
                    "{}: it is the table that {reader} prints, which cannot be loaded again",
                    self.name
                );
                let loader = job.kind.command();
                let hint =
                    format!("prkdb {reader} ... -o ndjson | prkdb {loader} ... --format jsonl");
                return Err(Failure::usage(message).hint(hint).into());
            }
            if is_stored {
                let message =
                    format!("{}: its first line is a header that {reader} prints", self.name);
                let hint = "copy the output of prkdb with -o ndjson and --format jsonl; for other input, pass --skip-lines 1, or --format to store the line";
                return Err(Failure::usage(message).hint(hint).into());
            }
        }
        Ok(())
    }

    /// Inspects lines whose format was not given.
    fn json(&self, begin: &[u8]) -> Result<Option<Notice>> {
        let Self { name, from, job, .. } = *self;
        let is_file = matches!(from, From::File(..));
        let is_event = matches!(job.kind, Kind::Events { .. });
        let layout = JsonLayout::of(begin);
        if layout.is_none() && job.input.is_json() && !starts_with_value(begin) {
            let message = format!("{name}: its first line is not JSON");
            return Err(Failure::usage(message)
                .hint("write a JSON value on each line; --format lines stores lines as they are")
                .into());
        }
        let kind = match layout {
            Some(JsonLayout::Lines { is_consumed: false }) if is_event && !is_utf_8(begin) => {
                return Ok(Some(Notice::new(
                    "the lines look like JSON but are not UTF-8, and are stored unchanged",
                    "iconv -f WINDOWS-1252 -t UTF-8 converts a file of an older Windows program",
                )));
            }
            None | Some(JsonLayout::Lines { is_consumed: false }) if is_event => return Ok(None),
            None => return Ok(None),
            Some(JsonLayout::Lines { .. }) if is_event => {
                return Ok(Some(Notice::new(
                    "the lines are records as consume prints them, and each is stored as a value",
                    "pass --format jsonl to store the records themselves",
                )));
            }
            Some(JsonLayout::Lines { .. }) => {
                let message = format!("{name}: its lines are JSON objects, not keys and values");
                return Err(Failure::usage(message).hint("pass --format jsonl").into());
            }
            Some(JsonLayout::ArrayOnOneLine) if is_event && !is_file => {
                return Ok(Some(Notice::new(
                    "the input is one JSON array, and is stored as one record",
                    "jq -c '.[]' puts each element on its own line, so that it becomes a record",
                )));
            }
            Some(JsonLayout::Array | JsonLayout::ArrayOnOneLine) => WHOLE_ARRAY,
            Some(JsonLayout::Object) => WHOLE_OBJECT,
        };
        Err(self.refused(kind).into())
    }

    /// Refuses an input whose lines are no records, with a command that converts it.
    fn refused(&self, kind: Foreign) -> Failure {
        let Self { name, from, coding, job } = *self;
        let format = match (job.kind, from) {
            (Kind::Puts { .. }, _) if is_json(kind) => Some(Format::Jsonl),
            (_, From::File(path, _)) if !is_json(kind) && !job.is_format_named => {
                Format::of_file(path)
            }
            _ => None,
        };
        refusal(name, job.input, coding, kind, format)
    }
}

fn is_json(kind: Foreign) -> bool {
    kind == WHOLE_ARRAY || kind == WHOLE_OBJECT
}

/// Returns the error for an input that must be converted. Its hint reads the result in `format`.
fn refusal(
    name: &str,
    input: &InputArgs,
    coding: Coding,
    kind: Foreign,
    format: Option<Format>,
) -> Failure {
    let failure = Failure::usage(format!("{name}: {}", kind.what));
    let Some(convert) = kind.convert else {
        return failure.hint("save it as CSV or JSON lines");
    };
    let file = if input.is_stdin() { "FILE".to_owned() } else { quoted(input.file.as_os_str()) };
    let mut steps = coding.commands().chain([convert]);
    let first = format!("{} {file}", steps.next().unwrap_or_default());
    let text = steps.fold(first, |line, step| line + " | " + step.trim_end_matches(" <"));
    failure.hint(converted_command(&text, input, is_json(kind), format))
}

/// Returns the error for a file that no format can read. Its format could not be detected, so its options only seem to be
/// wrong.
/// `selects_columns`: an option of the command selects a column besides the key.
pub(super) fn unreadable_file(input: &InputArgs, selects_columns: bool) -> Option<Failure> {
    let (begin, coding) = input.sample()?;
    let kind = foreign(&begin, !input.null).or_else(|| match JsonLayout::of(&begin)? {
        JsonLayout::Array | JsonLayout::ArrayOnOneLine => Some(WHOLE_ARRAY),
        JsonLayout::Object => Some(WHOLE_OBJECT),
        JsonLayout::Lines { .. } => None,
    })?;
    let has_columns = selects_columns || !input.key_column.is_empty();
    let format = if is_json(kind) {
        Some(Format::Jsonl)
    } else {
        Format::of_file(&input.file).or(has_columns.then_some(Format::Csv))
    };
    let failure = refusal(&input.name(), input, coding, kind, format);
    if is_json(kind) && (selects_columns || input.key_column.len() > 1) {
        // No command with options for fields would store the same records.
        return Some(failure.hint(
            r#"JSON has no columns; use jq to write each record as a line {"key": ..., "value": ...}, and pass --format jsonl"#,
        ));
    }
    Some(failure)
}

/// The end of a sample may split a character.
fn is_utf_8(sample: &[u8]) -> bool {
    !str::from_utf8(sample).is_err_and(|error| error.error_len().is_some())
}
