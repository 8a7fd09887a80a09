//! Inspects the first bytes of an input. Refuses input that would be stored as something else, and warns if that is
//! uncertain.

use std::{
    borrow::Cow,
    io::{self, BufRead as _},
};

use prkdb_documents::failure::{Failure, Result};

use super::{
    args::{Format, InputArgs},
    job::{Job, Kind},
    parsing::Parsing,
    read::{
        ColumnName, FirstRow, Foreign, Input, JsonLayout, Names, Sample, TableOptions, first_row,
        foreign, looks_like_names, names_of, other_separator, starts_with_value,
    },
    source::From,
};
use prkdb_types::shell::quoted;

const WHOLE_ARRAY: Foreign = Foreign { what: "it is a JSON array", convert: Some("jq -c '.[]'") };
const WHOLE_OBJECT: Foreign =
    Foreign { what: "it is JSON over several lines", convert: Some("jq -c .") };

/// Warning about an input that is read nevertheless.
#[derive(Debug)]
pub(crate) struct Warning {
    /// Describes how the input is stored.
    pub(crate) message: Cow<'static, str>,
    /// The remedy, if that is not intended; may be empty.
    pub(crate) hint: &'static str,
}

/// How an input is read, after a look at its first rows.
pub(crate) struct Inspected {
    pub(crate) parsing: Parsing,
    pub(crate) warnings: Vec<Warning>,
}

/// Inspects the beginning of an input.
///
/// # Errors
/// Exit 2 for an input that would be stored as something else, with a command that helps.
pub(crate) fn inspect(
    (name, from): (&str, &From<'_>),
    input: &mut Input,
    job: &Job<'_>,
) -> Result<Inspected> {
    let failed = |error: &io::Error| Failure::io(format_args!("read {name}"), error);
    if job.parsing.terminator() == Some(b'\n')
        && let Some(kind) = foreign(input).map_err(|error| failed(&error))?
    {
        return Err(refused(name, from, job, kind).into());
    }
    let begin = input.fill_buf().map_err(|error| failed(&error))?;
    let (mut parsing, mut warnings) = (job.parsing.clone(), Vec::new());
    match &mut parsing {
        Parsing::Table(options) => match JsonLayout::of(begin) {
            Some(JsonLayout::Array | JsonLayout::ArrayOnOneLine) => {
                return Err(refused(name, from, job, WHOLE_ARRAY).into());
            }
            Some(JsonLayout::Object) => return Err(refused(name, from, job, WHOLE_OBJECT).into()),
            Some(JsonLayout::Lines { .. }) | None => {
                warnings.extend(choose_separator(begin, options, job.input));
                refuse_title(name, begin, options, job.input)?;
                warnings.extend(table(name, begin, options, job.input)?);
                warnings.extend(units(begin, options, job.input));
            }
        },
        Parsing::Delimited { .. } if job.is_guessed => {
            warnings.extend(json((name, from), begin, job)?);
        }
        _ => {}
    }
    Ok(Inspected { parsing, warnings })
}

/// Replaces the comma by the only separator that fits, unless an option has named one.
fn choose_separator(
    begin: &[u8],
    options: &mut TableOptions,
    input: &InputArgs,
) -> Option<Warning> {
    if input.separator.is_some() || options.separator != b',' {
        return None;
    }
    options.separator = other_separator(begin, &options.comment, options.has_header)?;
    let shown = options.separator.escape_ascii();
    Some(Warning {
        message: format!("the fields are split at '{shown}', since no comma separates them").into(),
        hint: "--separator names the separator",
    })
}

/// Refuses a table whose header is below a title: the title would become the names of the columns.
fn refuse_title(name: &str, begin: &[u8], options: &TableOptions, input: &InputArgs) -> Result {
    let sample = Sample::of(begin, options.separator, &options.comment);
    let Some(line) = sample.header_below_title().filter(|_| !input.header_row) else {
        return Ok(());
    };
    let line = input.skip_lines + line;
    let message =
        format!("{name}: line {line} looks like the header, and the lines above it like a title");
    let hint = format!(
        "pass --skip-lines {} to start there, or --header-row if the first row has the names",
        line - 1
    );
    Err(Failure::usage(message).hint(hint).into())
}

/// Returns a warning if the row below the header has the units of the columns.
fn units(begin: &[u8], options: &TableOptions, input: &InputArgs) -> Option<Warning> {
    let sample = Sample::of(begin, options.separator, &options.comment);
    let line = input.skip_lines + sample.units_row().filter(|_| options.has_header)?;
    Some(Warning {
        message: format!("line {line} looks like a row of units, and is taken for a record").into(),
        hint: "remove the line if it is no record",
    })
}

/// Inspects a table whose first row may be a record or a header.
fn table(
    name: &str,
    begin: &[u8],
    options: &TableOptions,
    input: &InputArgs,
) -> Result<Option<Warning>> {
    if !options.has_header {
        let warning = Warning {
            message: "the first row looks like the names of the columns, and is taken for a record"
                .into(),
            hint: "pass --header-row, or name the column of the key: --key-column",
        };
        return Ok(looks_like_names(begin, options.separator).then_some(warning));
    }
    let time = options.timestamp_column.as_ref().map(|(column, _)| column);
    let columns = options.key_columns.iter().chain(&options.value_column).chain(time);
    let is_named =
        input.header_row || input.skip_lines > 0 || columns.into_iter().any(ColumnName::is_name);
    if let Some(warning) = doubtful_names(begin, options.separator, &options.comment) {
        return Ok(Some(warning));
    }
    if is_named {
        return Ok(None);
    }
    match first_row(begin, options.separator, &options.comment) {
        FirstRow::Names => Ok(None),
        FirstRow::Unclear => Ok(Some(Warning {
            message: "the first row is taken for the names of the columns, not for a record".into(),
            hint: "pass --header-row if it has the names; if it is a record, name the column of the value by its \
                   number: --value-column",
        })),
        FirstRow::Record => {
            let message = format!(
                "{name}: the first row looks like a record, not like the names of the columns"
            );
            Err(Failure::usage(message)
                .hint(
                    "write a row with the names above it, or name the column of the value by its number: \
                     --value-column; pass --header-row if the row has the names",
                )
                .into())
        }
    }
}

/// Returns a warning if a header row looks unusual.
fn doubtful_names(begin: &[u8], separator: u8, comment: &[u8]) -> Option<Warning> {
    match names_of(begin, separator, comment)? {
        Names::Title => Some(Warning {
            message: "the first row has a single name, as a title has, and is taken for the names of the columns".into(),
            hint: "--skip-lines N skips the lines above the names",
        }),
        Names::Quoted if separator == b'\t' => Some(Warning {
            message: "the fields are in quotes, which belong to the text of a TSV file".into(),
            hint: "pass --format csv --separator '\\t' to read them without the quotes",
        }),
        Names::Quoted | Names::Plain => None,
    }
}

/// Inspects lines whose format was not given.
fn json((name, from): (&str, &From<'_>), begin: &[u8], job: &Job<'_>) -> Result<Option<Warning>> {
    let is_file = matches!(from, From::File(_));
    let is_event = matches!(job.kind, Kind::Events { .. });
    let layout = JsonLayout::of(begin);
    if layout.is_none() && job.input.is_json() && !starts_with_value(begin) {
        let message = format!("{name}: its first line is not JSON");
        return Err(Failure::usage(message)
            .hint("write a JSON value on each line; --format lines stores lines as they are")
            .into());
    }
    // The end of the buffer may split a character.
    let is_other_encoding = str::from_utf8(begin).is_err_and(|error| error.error_len().is_some());
    let kind = match layout {
        Some(JsonLayout::Lines { is_consumed: false }) if is_event && is_other_encoding => {
            return Ok(Some(Warning {
                message: "the lines look like JSON but are not UTF-8, and are stored unchanged"
                    .into(),
                hint: "iconv -f WINDOWS-1252 -t UTF-8 converts a file of an older Windows program",
            }));
        }
        None | Some(JsonLayout::Lines { is_consumed: false }) if is_event => return Ok(None),
        None => return Ok(None),
        Some(JsonLayout::Lines { .. }) if is_event => {
            return Ok(Some(Warning {
                message:
                    "the lines are records as consume prints them, and each is stored as a value"
                        .into(),
                hint: "pass --format jsonl to store the records themselves",
            }));
        }
        Some(JsonLayout::Lines { .. }) => {
            let message = format!("{name}: its lines are JSON objects, not keys and values");
            return Err(Failure::usage(message).hint("pass --format jsonl").into());
        }
        Some(JsonLayout::ArrayOnOneLine) if is_event && !is_file => {
            return Ok(Some(Warning {
                message: "the input is one JSON array, and is stored as one record".into(),
                hint: "jq -c '.[]' makes a line, and so a record, of each element",
            }));
        }
        Some(JsonLayout::Array | JsonLayout::ArrayOnOneLine) => WHOLE_ARRAY,
        Some(JsonLayout::Object) => WHOLE_OBJECT,
    };
    Err(refused(name, from, job, kind).into())
}

/// Refuses an input whose lines are no records, with a command that converts it.
fn refused(name: &str, from: &From<'_>, job: &Job<'_>, kind: Foreign) -> Failure {
    let failure = Failure::usage(format!("{name}: {}", kind.what));
    let Some(convert) = kind.convert else { return failure.hint("save it as CSV or JSON lines") };
    let (file, format) = match from {
        From::File(path) => (quoted(path.as_os_str()), Format::of_file(path)),
        From::Stdin | From::Bytes(_) => ("FILE".to_owned(), None),
    };
    let is_json = kind == WHOLE_ARRAY || kind == WHOLE_OBJECT;
    let (to, format) = match job.kind {
        Kind::Puts { .. } if is_json => ("batch-put -c", Some(Format::Jsonl)),
        Kind::Puts { .. } => ("batch-put -c", format),
        Kind::Events { .. } => ("produce", format.filter(|_| !is_json)),
    };
    let to = format!("{to} {}", quoted(job.collection.as_ref()));
    let format = format.map(|format| format!(" --format {}", format.name())).unwrap_or_default();
    failure.hint(format!("{convert} {file} | prkdb {to}{format}"))
}
