//! Prints records.

use prkdb_documents::{
    failure::Result,
    records::{AsObject, FIELDS, Field, RECORDS, RECORDS_SHOWN, Shown},
};
use prkdb_types::RecordView;

use crate::support::{
    output::{Cell, CellView, Format, Line, Output, Rows, escape_into},
    stderr::Stderr,
    template::{Fields, Template, TemplatePrinter},
};

/// Prints records.
pub(crate) struct Printer {
    collection: String,
    form: Form,
}

enum Form {
    Rows { rows: Rows, fields: Vec<Field> },
    Template(TemplatePrinter),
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
            Form::Template(TemplatePrinter::new(template, output)?)
        } else {
            let count = if format.is_json() { RECORDS.columns.len() } else { RECORDS_SHOWN };
            let rows = output.begin_first(RECORDS, count)?;
            let fields = rows.shown().iter().filter_map(|index| FIELDS.get(*index).copied());
            let fields = fields.collect();
            Form::Rows { rows, fields }
        };
        Ok(Self { collection: collection.to_owned(), form })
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
            Form::Template(printer) => {
                return printer.print(output, &Fields::of_record(collection, partition, record));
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
            Format::Plain | Format::Csv => {
                rows.line(output, |line, column| add_field(&shown, line, column))
            }
            _ => rows.row_of(output, |column| {
                FIELDS.get(column).map_or(CellView::Other(Cell::Absent), |it| cell(&shown, *it))
            }),
        }
    }

    /// Flushes the output, since the next record may take a while.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn flush(&mut self, output: &mut Output) -> Result {
        match &mut self.form {
            Form::Rows { rows, .. } => rows.flush(output),
            Form::Template(_) => output.flush(),
        }
    }

    /// Completes the output.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn end(self, output: &mut Output, stderr: Stderr) -> Result {
        match self.form {
            Form::Rows { rows, .. } => rows.end(output, &stderr),
            Form::Template(_) => output.flush(),
        }
    }
}

fn add_field(shown: &Shown<'_>, line: &mut Line, column: usize) {
    match FIELDS.get(column) {
        Some(Field::Collection) => line.escaped(shown.collection.as_bytes()),
        Some(field) => line.view(cell(shown, *field)),
        None => {}
    }
}

/// Appends headers as `name=value`, separated by commas.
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
}

#[inline]
fn cell<'a>(shown: &Shown<'a>, field: Field) -> CellView<'a> {
    let stored = |bytes: Option<_>| bytes.map_or(CellView::Other(Cell::Absent), CellView::Stored);
    match field {
        Field::Partition => CellView::Number(shown.partition.into()),
        Field::Offset => CellView::Number(shown.record.offset),
        Field::Timestamp => CellView::Other(Cell::Time(shown.record.timestamp_ms)),
        Field::Key => stored(shown.record.key),
        Field::Value => stored(shown.record.value),
        Field::Collection => CellView::Other(shown.collection.into()),
        Field::Headers => {
            let mut text = String::new();
            add_headers(shown, &mut text);
            CellView::Other(if text.is_empty() { Cell::Absent } else { Cell::Text(text) })
        }
    }
}
