//! Inspects the first rows of a table: its separator, a title, and whether the first row has names.
//!
//! A guess fills in what the options leave open. Where it contradicts them, it is only a warning.

use std::borrow::Cow;

use prkdb_documents::failure::{Failure, Result};

use super::{
    args::{Escape, InputArgs},
    inspect::Warning,
    job::Job,
    read::{
        ColumnName, FirstRow, Names, SAMPLE_ROWS, Sample, TableOptions, first_row,
        has_quoted_field, has_stray_returns, looks_like_names, names_of, other_separator,
        rival_separator,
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
) -> Result<Vec<Warning>> {
    let stray_returns = has_stray_returns(begin).then(|| {
        Warning::new(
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
    let warnings = [
        stray_returns,
        choose_separator(name, begin, options, job.input)?,
        title(name, begin, options, job.input)?,
        names(name, begin, options, job)?,
        quotes_in_tsv(begin, options, job),
        units(begin, options, job.input),
        escapes(begin, job),
    ];
    Ok(warnings.into_iter().flatten().collect())
}

/// Replaces the comma by the only separator that fits, unless an option has named one.
fn choose_separator(
    name: &str,
    begin: &[u8],
    options: &mut TableOptions,
    input: &InputArgs,
) -> Result<Option<Warning>> {
    if input.separator.is_some() || options.separator != b',' {
        return Ok(None);
    }
    let Some(other) = other_separator(begin, &options.comment, options.has_header) else {
        return two_separators(name, begin, &options.comment);
    };
    let shown = other.escape_ascii();
    if !options.has_header && options.columns().all(|column| *column == ColumnName::Number(1)) {
        let message = format!("{name}: it has one column, or several with '{shown}' between them");
        let hint = format!("pass --separator ',' for one column, or --separator '{shown}'");
        return Err(Failure::usage(message).hint(hint).into());
    }
    options.separator = other;
    Ok(Some(Warning::new(
        format!("the fields are split at '{shown}', since no comma separates them"),
        "use --separator to choose the separator",
    )))
}

/// Warns if another separator fits as well as the comma.
///
/// # Errors
/// Exit 2 if all commas may be decimal commas.
pub(super) fn two_separators(name: &str, begin: &[u8], comment: &[u8]) -> Result<Option<Warning>> {
    let Some(rival) = rival_separator(begin, comment) else { return Ok(None) };
    let shown = rival.escape_ascii();
    let separates = |[before, byte, after]: &[u8; 3]| {
        *byte == b',' && !(before.is_ascii_digit() && after.is_ascii_digit())
    };
    if begin.array_windows().any(separates) {
        return Ok(Some(Warning::new(
            format!("the fields are split at ',', but the separator could also be '{shown}'"),
            "use --separator to choose the separator",
        )));
    }
    let message =
        format!("{name}: its commas may be decimal commas, with '{shown}' between the fields");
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
) -> Result<Option<Warning>> {
    let sample = Sample::of(begin, options.separator, &options.comment);
    let Some(line) = sample.header_below_title().filter(|_| !input.header_row) else {
        return Ok(None);
    };
    let line = input.skip_lines + line;
    let is_in_first_row = |column: &ColumnName| matches!(column, ColumnName::Name(name) if sample.first_row_has(name));
    let is_record = !options.has_header && sample.is_table(false);
    if is_record || input.skip_lines > 0 || options.columns().any(is_in_first_row) {
        return Ok(Some(Warning::new(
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

/// Returns a warning if a TSV file has backslashes, and all of them are escapes.
fn escapes(begin: &[u8], job: &Job<'_>) -> Option<Warning> {
    if job.is_csv || job.input.escape != Escape::None {
        return None;
    }
    let mut bytes = begin.iter();
    let mut has_escape = false;
    while bytes.any(|byte| *byte == b'\\') {
        if bytes.next().is_some_and(|next| !br"\tnrN0bfvx'".contains(next)) {
            return None;
        }
        has_escape = true;
    }
    has_escape.then(|| {
        Warning::new(
            r"the fields have escapes such as \\, \t or \N, which are stored unchanged",
            "pass --escape c to read the exports of PostgreSQL, MySQL and ClickHouse",
        )
    })
}

/// Returns a warning if lines that are split at their first separator look like CSV.
pub(super) fn looks_like_csv(begin: &[u8], separator: u8) -> Option<Warning> {
    let mut lines = begin.split(|byte| *byte == b'\n').take(SAMPLE_ROWS);
    let what = if lines.any(|line| has_quoted_field(line.trim_ascii_end(), separator)) {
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
    Some(Warning::new(message, "pass --format delimited if this is intended"))
}

/// Returns a warning if a TSV file has quotes as a spreadsheet writes them: around all names, or around a cell with a comma or a quote.
fn quotes_in_tsv(begin: &[u8], options: &TableOptions, job: &Job<'_>) -> Option<Warning> {
    if job.is_csv || options.separator != b'\t' {
        return None;
    }
    let needs_quotes = |cell: &[u8]| matches!(cell, [b'"', text @ .., b'"'] if text.contains(&b',') || text.array_windows().any(|it| it == b"\"\""));
    let is_quoted = |line: &[u8]| {
        line.split(|byte| *byte == b'\t').any(needs_quotes) && has_quoted_field(line, b'\t')
    };
    let has_quoted_names =
        options.has_header && names_of(begin, b'\t', &options.comment) == Some(Names::Quoted);
    let mut lines =
        begin.split(|byte| *byte == b'\n').take(SAMPLE_ROWS).map(<[u8]>::trim_ascii_end);
    (has_quoted_names || lines.any(is_quoted)).then(|| {
        Warning::new(
            "the fields are in quotes, which are stored as part of the text in a TSV file",
            "pass --format csv --separator '\\t' to read them without the quotes",
        )
    })
}

/// Returns a warning if the first comma of a line is inside a JSON value, which shows that the line has another separator.
pub(super) fn comma_in_json(begin: &[u8], comment: &[u8]) -> Option<Warning> {
    let is_cut = |line: &[u8]| {
        let Some(key) = memchr::memchr(b',', line).and_then(|at| line.get(..at)) else {
            return false;
        };
        let opens = |(open, close)| {
            memchr::memchr_iter(open, key).count() > memchr::memchr_iter(close, key).count()
        };
        (comment.is_empty() || !line.starts_with(comment))
            && [(b'{', b'}'), (b'[', b']')].into_iter().any(opens)
    };
    begin.split(|byte| *byte == b'\n').take(SAMPLE_ROWS).any(is_cut).then(|| {
        Warning::new(
            "each line is split at its first comma, which seems to be inside a JSON value; select the separator with \
             --separator",
            "pass --separator , if this is intended",
        )
    })
}

/// Returns a warning if the row below the header has the units of the columns.
fn units(begin: &[u8], options: &TableOptions, input: &InputArgs) -> Option<Warning> {
    let sample = Sample::of(begin, options.separator, &options.comment);
    let line = input.skip_lines + sample.units_row().filter(|_| options.has_header)?;
    Some(Warning::new(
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
) -> Result<Option<Warning>> {
    let input = job.input;
    if !options.has_header {
        let warning = Warning::new(
            "the first row looks like the names of the columns, but is loaded as a record",
            "pass --header-row, or select the key column by name with --key-column",
        );
        return Ok(looks_like_names(begin, options.separator).then_some(warning));
    }
    let is_named =
        input.header_row || input.skip_lines > 0 || options.columns().any(ColumnName::is_name);
    match names_of(begin, options.separator, &options.comment) {
        Some(Names::Title) => {
            return Ok(Some(Warning::new(
                "the first row has a single field and may be a title, but is used as the names of the columns",
                "--skip-lines N skips the lines above the header",
            )));
        }
        // The quotes have their own warning.
        Some(Names::Quoted) if !job.is_csv && options.separator == b'\t' => return Ok(None),
        _ => {}
    }
    if is_named {
        return Ok(None);
    }
    match first_row(begin, options.separator, &options.comment) {
        FirstRow::Names => Ok(None),
        FirstRow::Unclear => Ok(Some(Warning::notice(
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
