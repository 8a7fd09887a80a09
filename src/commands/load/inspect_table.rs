//! Inspects the first rows of a table: its separator, a title, and whether the first row has names.
//!
//! A guess fills in what the options leave open. A table with two reasonable meanings is refused, and a sign that correct
//! files have too causes only a notice.

use std::borrow::Cow;

use prkdb_documents::failure::{Failure, Result};

use super::{
    args::{Escape, InputArgs},
    inspect::Notice,
    job::Job,
    parsing::Parsing,
    read::{
        COMMA_IN_JSON, ColumnName, Dialect, ESCAPES, FirstRow, Names, QUOTES, SAMPLE_ROWS, Sample,
        TableOptions, first_row, has_only_escapes, has_quoted_field, has_spreadsheet_quotes,
        has_stray_returns, is_inside_json, looks_like_names, names_of, other_separator,
        rival_separator, separator_line,
    },
};

/// Inspects a table, and sets its separator.
///
/// # Errors
/// Exit 2 for a table that would be stored as something else.
pub(super) fn inspect(
    name: &str,
    begin: &[u8],
    options: &mut TableOptions,
    job: &Job<'_>,
) -> Result<Vec<Notice>> {
    let stray_returns = has_stray_returns(begin).then(|| {
        Notice::new(
            "the rows have a carriage return in their middle, which stays a part of its field",
            r"tr -d '\r' removes it",
        )
    });
    // The guesses below would take such a CR for the end of a row.
    let mut begin = Cow::from(begin);
    if stray_returns.is_some() {
        begin.to_mut().retain(|byte| *byte != b'\r');
    }
    let begin = &*begin;
    let notices = [
        stray_returns,
        choose_separator(name, begin, options, job.input)?,
        title(name, begin, options, job.input)?,
        names(name, begin, options, job)?,
        units(begin, options, job.input),
    ];
    if doubts_quotes(options, job) && has_quotes(begin, options) {
        return Err(refusal(name, QUOTES).into());
    }
    if !job.is_csv && job.input.escape.is_none() && has_only_escapes(begin) == Some(true) {
        return Err(refusal(name, ESCAPES).into());
    }
    Ok(notices.into_iter().flatten().collect())
}

/// Returns the syntax of a table. What the sample has not settled is checked again in each row.
pub(super) fn dialect(begin: &[u8], parsing: &Parsing, job: &Job<'_>) -> Dialect {
    Dialect {
        is_csv: job.is_csv,
        is_separator_named: job.input.separator.is_some(),
        has_escapes: job.input.escape == Some(Escape::C),
        has_ragged_rows: job.input.ragged_rows,
        doubts_escapes: !job.is_csv
            && job.input.escape.is_none()
            && has_only_escapes(begin).is_none(),
        doubts_quotes: matches!(parsing, Parsing::Table(options) if doubts_quotes(options, job)),
    }
}

fn refusal(name: &str, (why, hint): (&str, &str)) -> Failure {
    Failure::usage(format!("{name}: {why}")).hint(hint)
}

/// Replaces the comma by the only separator that fits, unless an option has named one.
fn choose_separator(
    name: &str,
    begin: &[u8],
    options: &mut TableOptions,
    input: &InputArgs,
) -> Result<Option<Notice>> {
    if input.separator.is_some() || options.separator != b',' {
        return Ok(None);
    }
    let Some(other) = other_separator(begin, &options.comment, options.has_header) else {
        return check_one_separator(name, begin, &options.comment).map(|()| None);
    };
    let shown = other.escape_ascii();
    if !options.has_header && options.columns().all(|column| *column == ColumnName::Number(1)) {
        let message = format!("{name}: it has one column, or several with '{shown}' between them");
        let hint = format!("pass --separator ',' for one column, or --separator '{shown}'");
        return Err(Failure::usage(message).hint(hint).into());
    }
    options.separator = other;
    Ok(Some(Notice::new(
        format!("the fields are split at '{shown}', since no comma separates them"),
        "use --separator to choose the separator",
    )))
}

/// Refuses an input in which another separator fits as well as the comma.
///
/// # Errors
/// Exit 2.
pub(super) fn check_one_separator(name: &str, begin: &[u8], comment: &[u8]) -> Result {
    let Some(rival) = rival_separator(begin, comment) else { return Ok(()) };
    let shown = rival.escape_ascii();
    let message = format!("{name}: the separator can be ',' or '{shown}'");
    Err(Failure::usage(message)
        .hint(format!("pass --separator '{shown}' or --separator ','"))
        .into())
}

/// Refuses a table whose header is below a title, unless the first row fits the options.
fn title(
    name: &str,
    begin: &[u8],
    options: &TableOptions,
    input: &InputArgs,
) -> Result<Option<Notice>> {
    let sample = Sample::of(begin, options.separator, &options.comment);
    let Some(line) = sample.header_below_title().filter(|_| !input.header_row) else {
        return Ok(None);
    };
    let line = input.skip_lines + line;
    let is_in_first_row = |column: &ColumnName| matches!(column, ColumnName::Name(name) if sample.first_row_has(name));
    let is_record = !options.has_header && sample.is_table(false);
    if is_record || input.skip_lines > 0 || options.columns().any(is_in_first_row) {
        return Ok(Some(Notice::new(
            format!(
                "the rows above line {line} have fewer values, and are read as part of the table"
            ),
            "--skip-lines N skips a title",
        )));
    }
    let message =
        format!("{name}: line {line} looks like the header, and the lines above it like a title");
    let hint = format!(
        "pass --skip-lines {} to start there, or --header-row if the first row has the names",
        line - 1
    );
    Err(Failure::usage(message).hint(hint).into())
}

/// Returns a notice if lines that are split at their first separator look like CSV.
pub(super) fn looks_like_csv(begin: &[u8], separator: u8) -> Option<Notice> {
    let mut lines = begin.split(|byte| *byte == b'\n').take(SAMPLE_ROWS);
    let what = if lines
        .any(|line| !line.starts_with(b"\"") && has_quoted_field(line.trim_ascii_end(), separator))
    {
        "quotes"
    } else if looks_like_names(begin, separator) {
        "a header"
    } else {
        return None;
    };
    let shown = if separator == b',' {
        "comma".to_owned()
    } else {
        format!("'{}'", separator.escape_ascii())
    };
    let message = format!(
        "the input looks like CSV with {what}, but each line is only split at its first {shown}; \
         pass --format csv to read it as CSV"
    );
    Some(Notice::new(message, "pass --format delimited if this is intended"))
}

/// Returns whether the input is TSV, and no option shows what its quotes mean. A file with escapes has no quoted cells.
fn doubts_quotes(options: &TableOptions, job: &Job<'_>) -> bool {
    !job.is_csv
        && options.separator == b'\t'
        && !job.is_format_named
        && job.input.escape != Some(Escape::C)
}

/// Returns whether a TSV file has quotes as a spreadsheet writes them: around all names, or around a cell with a comma or a quote.
fn has_quotes(begin: &[u8], options: &TableOptions) -> bool {
    let has_quoted_names =
        options.has_header && names_of(begin, b'\t', &options.comment) == Some(Names::Quoted);
    let mut lines =
        begin.split(|byte| *byte == b'\n').take(SAMPLE_ROWS).map(<[u8]>::trim_ascii_end);
    has_quoted_names || lines.any(has_spreadsheet_quotes)
}

/// Refuses lines whose first comma is inside a JSON value.
///
/// # Errors
/// Exit 2.
pub(super) fn check_first_comma(name: &str, begin: &[u8], comment: &[u8]) -> Result {
    let is_cut = |line: &[u8]| {
        let key = memchr::memchr(b',', line).and_then(|at| line.get(..at));
        (comment.is_empty() || !line.starts_with(comment))
            && !line.starts_with(b"\"")
            && key.is_some_and(is_inside_json)
    };
    if begin.split(|byte| *byte == b'\n').take(SAMPLE_ROWS).any(is_cut) {
        return Err(refusal(name, COMMA_IN_JSON).into());
    }
    Ok(())
}

/// Returns a notice if the row below the header has the units of the columns.
fn units(begin: &[u8], options: &TableOptions, input: &InputArgs) -> Option<Notice> {
    let sample = Sample::of(begin, options.separator, &options.comment);
    let line = input.skip_lines + sample.units_row().filter(|_| options.has_header)?;
    Some(Notice::new(
        format!("line {line} looks like a row of units, but is loaded as a record"),
        "remove the line if it is not a record",
    ))
}

/// Inspects a table whose first row may be a record or a header.
fn names(
    name: &str,
    begin: &[u8],
    options: &TableOptions,
    job: &Job<'_>,
) -> Result<Option<Notice>> {
    let input = job.input;
    if input.no_header_row || (!options.has_header && job.run.skip > 0) {
        return Ok(None);
    }
    if !options.has_header {
        let (separator, table) = match separator_line(begin) {
            Some((named, rest)) => {
                (if input.separator.is_some() { options.separator } else { named }, rest)
            }
            None => (options.separator, begin),
        };
        let hint = "pass --header-row if it is a header, or --no-header-row if it is a record";
        let first = table.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let first: Vec<u8> = first.iter().copied().filter(|byte| *byte != b'"').collect();
        if first.trim_ascii_end().eq_ignore_ascii_case(b"key,value") {
            return Err(
                refusal(name, ("the first row looks like the header of a scan", hint)).into()
            );
        }
        // A sample omits a last row without a line break, but even a part of a row shows whether it has a number.
        if Sample::of(&[table, b"\n"].concat(), separator, &options.comment)
            .has_names_above_numbers()
        {
            let why = "the first row looks like the names of the columns, because the rows below it have numbers or times";
            return Err(refusal(name, (why, hint)).into());
        }
        let notice = Notice::new(
            "the first row looks like the names of the columns, but is loaded as a record",
            "pass --header-row, or select the key column by name with --key-column",
        );
        return Ok(looks_like_names(begin, options.separator).then_some(notice));
    }
    let is_named =
        input.header_row || input.skip_lines > 0 || options.columns().any(ColumnName::is_name);
    match names_of(begin, options.separator, &options.comment) {
        Some(Names::Title) => {
            return Ok(Some(Notice::new(
                "the first row has a single field and may be a title, but is used as the names of the columns",
                "--skip-lines N skips the lines above the header",
            )));
        }
        // The quotes have their own check.
        Some(Names::Quoted) if !job.is_csv && options.separator == b'\t' => return Ok(None),
        _ => {}
    }
    if is_named {
        return Ok(None);
    }
    match first_row(begin, options.separator, &options.comment) {
        FirstRow::Names => Ok(None),
        FirstRow::Unclear => Ok(Some(Notice::new(
            "the first row is used as the names of the columns, and is not loaded as a record",
            "pass --header-row if it is a header; if it is a record, select the value column by number with \
                   --value-column",
        ))),
        FirstRow::Record => {
            let message = format!(
                "{name}: the first row looks like a record, not like the names of the columns"
            );
            Err(Failure::usage(message)
                .hint(
                    "add a header row, or select the value column by number with --value-column; pass --header-row \
                     if the row is a header",
                )
                .into())
        }
    }
}
