//! Prints records.

use std::io::Write as _;

use prkdb_documents::{
    escape::is_printable,
    failure::{Failure, Result},
    records::{AsObject, FIELDS, Field, RECORDS, RECORDS_SHOWN, Shown},
};
use prkdb_types::RecordView;

use super::template::Template;
use crate::support::{
    output::{Cell, Format, Output, Rows, escape_bytes, escape_into},
    stderr::Stderr,
};

/// Prints records.
pub(crate) struct Printer {
    collection: String,
    form: Form,
    /// Buffer for one record.
    line: Vec<u8>,
}

enum Form {
    Rows { rows: Rows, fields: Vec<Field> },
    Template { template: Template, bytes: Vec<u8> },
}

impl Printer {
    /// Starts the output.
    ///
    /// # Errors
    /// Exit 2 for an unknown column, or for an output format that cannot be combined with `--format`.
    pub(crate) fn begin(
        output: &mut Output,
        collection: &str,
        template: Option<Template>,
    ) -> Result<Self> {
        let format = output.options.format;
        let form = if let Some(template) = template {
            if !matches!(format, Format::Table | Format::Plain) {
                return Err(
                    Failure::usage("--format: cannot be used with another output format").into()
                );
            }
            Form::Template { template, bytes: Vec::new() }
        } else {
            let count = if format.is_json() { RECORDS.columns.len() } else { RECORDS_SHOWN };
            let rows = output.begin_first(RECORDS, count)?;
            let fields = rows.shown().iter().filter_map(|index| FIELDS.get(*index).copied());
            let fields = fields.collect();
            Form::Rows { rows, fields }
        };
        Ok(Self { collection: collection.to_owned(), form, line: Vec::new() })
    }

    /// Prints a record.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn record(
        &mut self,
        output: &mut Output,
        partition: u32,
        record: &RecordView<'_>,
    ) -> Result {
        let collection = self.collection.as_str();
        let (rows, fields) = match &mut self.form {
            Form::Template { template, bytes } => {
                bytes.clear();
                if output.is_terminal {
                    template.add_escaped(bytes, collection, partition, record);
                } else {
                    template.add(bytes, collection, partition, record);
                }
                return output.bytes(bytes);
            }
            Form::Rows { rows, fields } => (rows, fields),
        };
        let time = output.options.time;
        let shown = Shown { collection, partition, record, time };
        match output.options.format {
            _ if output.takes_json_lines() => {
                output.json_line(RECORDS.schema, |line| shown.add_to_line(line, fields))
            }
            format @ (Format::Json | Format::Ndjson) => {
                let schema = (format == Format::Ndjson).then_some(RECORDS.schema);
                rows.item(output, &AsObject { schema, fields, shown, preview: usize::MAX })
            }
            Format::Plain => {
                self.line.clear();
                add_line(&shown, &mut self.line, fields);
                rows.line(output, &self.line)
            }
            _ => {
                let cells: Vec<Cell> = FIELDS.iter().map(|field| cell(&shown, *field)).collect();
                rows.row(output, &cells)
            }
        }
    }

    /// Flushes the output, since the next record may take a while.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn flush(&mut self, output: &mut Output) -> Result {
        match &mut self.form {
            Form::Rows { rows, .. } => rows.flush(output),
            Form::Template { .. } => output.flush(),
        }
    }

    /// Completes the output.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn end(self, output: &mut Output, stderr: Stderr) -> Result {
        match self.form {
            Form::Rows { rows, .. } => rows.end(output, &stderr),
            Form::Template { .. } => output.flush(),
        }
    }
}

fn add_line(shown: &Shown<'_>, line: &mut Vec<u8>, fields: &[Field]) {
    for (index, field) in fields.iter().enumerate() {
        if index > 0 {
            line.push(b'\t');
        }
        // Writing to a Vec cannot fail.
        let _written = match field {
            Field::Partition => write!(line, "{}", shown.partition),
            Field::Offset => write!(line, "{}", shown.record.offset),
            Field::Timestamp => line
                .write_all(shown.time.text_in(shown.record.timestamp_ms, &mut [0; 24]).as_bytes()),
            Field::Key => {
                add_bytes(line, shown.record.key);
                Ok(())
            }
            Field::Value => {
                add_bytes(line, shown.record.value);
                Ok(())
            }
            Field::Collection => write!(line, "{}", shown.collection),
            Field::Headers => {
                let mut text = String::new();
                add_headers(shown, &mut text);
                line.write_all(text.as_bytes())
            }
        };
    }
    line.push(b'\n');
}

/// Appends headers as `name=value`, separated by commas; a hyphen if there are none.
fn add_headers(shown: &Shown<'_>, line: &mut String) {
    let before = line.len();
    for (name, value) in shown.record.headers() {
        if line.len() > before {
            line.push(',');
        }
        escape_into(line, name.as_bytes());
        line.push('=');
        escape_into(line, value.unwrap_or_default());
    }
    if line.len() == before {
        line.push('-');
    }
}

fn cell(shown: &Shown<'_>, field: Field) -> Cell {
    let bytes =
        |bytes: Option<&[u8]>| bytes.map_or(Cell::Absent, |bytes| Cell::Bytes(bytes.to_vec()));
    match field {
        Field::Partition => Cell::Number(u64::from(shown.partition)),
        Field::Offset => Cell::Number(shown.record.offset),
        Field::Timestamp => Cell::Time(shown.record.timestamp_ms),
        Field::Key => bytes(shown.record.key),
        Field::Value => bytes(shown.record.value),
        Field::Collection => Cell::Text(shown.collection.to_owned()),
        Field::Headers => {
            let mut text = String::new();
            add_headers(shown, &mut text);
            if text == "-" { Cell::Absent } else { Cell::Text(text) }
        }
    }
}

/// Appends bytes like a cell of the format `plain`; a hyphen for `None`.
fn add_bytes(line: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        None | Some(b"") => line.push(b'-'),
        Some(b"-") => line.extend_from_slice(b"\\x2d"),
        Some(bytes) if is_printable(bytes) => line.extend_from_slice(bytes),
        Some(bytes) => line.extend_from_slice(escape_bytes(bytes).as_bytes()),
    }
}
