//! Lists of rows, in every output format, complete or as a stream.

use prkdb_documents::{
    Listing,
    failure::{Failure, Result},
};
use serde::Serialize;

use super::{
    cell::{Cell, CellView, Column},
    json,
    line::Line,
    object::Object,
    order::compare,
    table::{self, TableStyle},
    writer::{Format, Output, OutputOptions},
};
use crate::support::stderr::Stderr;

/// A row: one cell for each column.
pub(crate) type Row = Vec<Cell>;

/// Number of rows of a table that are aligned together; longer streams are aligned in parts.
const TABLE_PAGE: usize = 1000;

/// A list that is being printed.
pub struct Rows {
    listing: Listing,
    /// Indexes of the printed columns, in order.
    shown: Vec<usize>,
    /// The rows of a table that are not printed yet.
    page: Vec<Vec<String>>,
    /// Widths of the columns in the previous part of a table.
    widths: Vec<usize>,
    line: Line,
    count: u64,
    has_begun: bool,
}

impl Output {
    /// Prints a complete list, sorted and limited as the options say.
    ///
    /// # Errors
    /// Exit 2 for an unknown column; else as [`Output::bytes`].
    pub fn list(&mut self, listing: Listing, rows: Vec<Row>, stderr: &Stderr) -> Result {
        self.list_first(listing, listing.columns.len(), rows, stderr)
    }

    /// Like [`Output::list`], but only prints the first columns by default.
    ///
    /// # Errors
    /// As [`Output::list`].
    pub fn list_first(
        &mut self,
        listing: Listing,
        count: usize,
        rows: Vec<Row>,
        stderr: &Stderr,
    ) -> Result {
        let stream = self.begin_first(listing, count)?;
        self.list_into(stream, rows, &Object::default(), *stderr)
    }

    /// Like [`Output::list`]. With `-o json`, the document has `fields` after its items.
    ///
    /// # Errors
    /// As [`Output::list`].
    pub fn list_with(
        &mut self,
        listing: Listing,
        rows: Vec<Row>,
        fields: &Object,
        stderr: &Stderr,
    ) -> Result {
        let stream = self.begin(listing)?;
        self.list_into(stream, rows, fields, *stderr)
    }

    fn list_into(
        &mut self,
        mut stream: Rows,
        mut rows: Vec<Row>,
        fields: &Object,
        stderr: Stderr,
    ) -> Result {
        if let Some((name, is_downwards)) = self.options.sort.clone() {
            let index = position(&stream.listing, &name)?;
            rows.sort_by(|a, b| {
                let order = compare(a.get(index), b.get(index));
                if is_downwards { order.reverse() } else { order }
            });
        }
        self.applied.sort = true;
        for row in rows {
            stream.row(self, &row)?;
        }
        stream.end_with(self, &stderr, fields)
    }

    /// Starts a list whose rows follow one by one.
    ///
    /// # Errors
    /// Exit 2 for an unknown column, and for `-o raw` or `prometheus`.
    pub fn begin(&mut self, listing: Listing) -> Result<Rows> {
        self.begin_first(listing, listing.columns.len())
    }

    /// Like [`Output::begin`], but only prints the first columns by default.
    ///
    /// # Errors
    /// As [`Output::begin`].
    pub fn begin_first(&mut self, listing: Listing, count: usize) -> Result<Rows> {
        self.refuse_special_formats()?;
        (self.applied.columns, self.applied.limit) = (true, true);
        let shown = if self.options.columns.is_empty() {
            (0..count.min(listing.columns.len())).collect()
        } else {
            let names = self.options.columns.iter();
            names.map(|name| position(&listing, name)).collect::<Result<_>>()?
        };
        let (page, widths) = (Vec::new(), Vec::new());
        let line = Line::new(self);
        Ok(Rows { listing, shown, page, widths, line, count: 0, has_begun: false })
    }

    /// Refuses output formats that only some commands support.
    ///
    /// # Errors
    /// Exit 2.
    pub fn refuse_special_formats(&self) -> Result {
        let name = match self.options.format {
            Format::Raw => "raw",
            Format::Prometheus => "prometheus",
            _ => return Ok(()),
        };
        Err(Failure::usage(format!("output format '{name}': this command does not support it"))
            .hint("one of: table, plain, json, ndjson, csv")
            .into())
    }
}

impl Rows {
    /// Prints a row, unless `--limit` rows have been printed.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn row(&mut self, output: &mut Output, row: &[Cell]) -> Result {
        self.row_of(output, |column| match row.get(column) {
            Some(Cell::Bytes(bytes)) => CellView::Stored(bytes),
            cell => CellView::Other(cell.cloned().unwrap_or(Cell::Absent)),
        })
    }

    /// As [`Rows::row`]. `cell` gets the index of each printed column.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn row_of<'a>(
        &mut self,
        output: &mut Output,
        cell: impl Fn(usize) -> CellView<'a>,
    ) -> Result {
        if output.options.limit.is_some_and(|limit| self.count >= limit) {
            return Ok(());
        }
        let OutputOptions { format, units, time, .. } = output.options;
        if !matches!(format, Format::Table | Format::Json | Format::Ndjson) {
            return self.line(output, |line, column| line.view(cell(column)));
        }
        self.count += 1;
        if format == Format::Table {
            self.page.push(self.shown.iter().map(|at| cell(*at).text(units, time)).collect());
            return if self.page.len() == TABLE_PAGE { self.flush_page(output) } else { Ok(()) };
        }
        let columns = self.listing.columns;
        let cells = self.shown.iter().filter_map(|at| Some((cell(*at), columns.get(*at)?)));
        if output.takes_json_lines() {
            return output.json_line(self.listing.schema, |line| {
                cells.for_each(|(cell, column)| cell.add_to_line(line, column, time));
            });
        }
        let schema = (format == Format::Ndjson).then_some(self.listing.schema);
        let mut object = schema.map_or_else(Object::default, Object::document);
        cells.for_each(|(cell, column)| cell.into_cell().add_to(&mut object, column, time));
        if format == Format::Json {
            self.json_item(output, &object)
        } else {
            output.document(&object)
        }
    }

    /// Prints a row that is already an object, in one of the JSON formats. With `ndjson` it must begin with its
    /// schema.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn item(&mut self, output: &mut Output, object: &impl Serialize) -> Result {
        self.count += 1;
        match output.options.format {
            Format::Json => self.json_item(output, object),
            _ => output.document(object),
        }
    }

    /// Prints a row in the format `plain` or `csv`. `add_field` gets the index of each printed column. The caller applies `--limit`.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn line(&mut self, output: &mut Output, add_field: impl Fn(&mut Line, usize)) -> Result {
        self.count += 1;
        self.header(output)?;
        let line = self.line.build(|line| self.shown.iter().for_each(|at| add_field(line, *at)));
        let written = output.bytes(line);
        output.has_formula |= self.line.has_formula;
        written
    }

    /// Flushes all rows so far, since the next one may take a while.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn flush(&mut self, output: &mut Output) -> Result {
        match output.options.format {
            Format::Table if self.page.is_empty() => {}
            Format::Table => self.flush_page(output)?,
            Format::Plain | Format::Csv => self.header(output)?,
            _ => {}
        }
        output.flush()
    }

    /// Returns the indexes of the printed columns, in order.
    pub fn shown(&self) -> &[usize] {
        &self.shown
    }

    /// Completes the list.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn end(self, output: &mut Output, stderr: &Stderr) -> Result {
        self.end_with(output, stderr, &Object::default())
    }

    /// Like [`Rows::end`]. The document of the format `json` gets further members after its items.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub fn end_with(mut self, output: &mut Output, stderr: &Stderr, members: &Object) -> Result {
        match output.options.format {
            Format::Table => self.flush_page(output)?,
            Format::Json => self.end_json(output, members)?,
            Format::Ndjson => {}
            _ => self.header(output)?,
        }
        output.flush()?;
        if self.count == 0 && output.options.format == Format::Table {
            stderr.notice(self.listing.empty);
        }
        Ok(())
    }

    fn end_json(&self, output: &mut Output, members: &Object) -> Result {
        if self.has_begun {
            output.bytes(b"\n  ]")?;
        } else {
            let schema = serde_json::Value::from(self.listing.schema);
            output.bytes(format!("{{\n  \"schema\": {schema},\n  \"items\": []").as_bytes())?;
        }
        let mut text = Vec::new();
        json::write(&mut text, members, true, output.options.has_int_strings)
            .map_err(|error| Failure::io("write to standard output", &error.into()))?;
        // The members continue the open document, so they lose their opening brace.
        match text.as_slice() {
            [b'{', rest @ ..] if rest != b"}" => output.bytes(&[b",", rest, b"\n"].concat()),
            _ => output.bytes(b"\n}\n"),
        }
    }

    fn columns(&self) -> Vec<Column> {
        self.shown.iter().filter_map(|index| self.listing.columns.get(*index).copied()).collect()
    }

    fn json_item(&mut self, output: &mut Output, object: &impl Serialize) -> Result {
        let schema = serde_json::Value::from(self.listing.schema);
        let before = if self.has_begun {
            ",\n".to_owned()
        } else {
            format!("{{\n  \"schema\": {schema},\n  \"items\": [\n")
        };
        self.has_begun = true;
        output.bytes(before.as_bytes())?;
        let mut text = Vec::new();
        json::write(&mut text, object, true, output.options.has_int_strings)
            .map_err(|error| Failure::io("write to standard output", &error.into()))?;
        let text = String::from_utf8_lossy(&text);
        // Line breaks in strings are escaped, so each line break belongs to the layout.
        output.bytes(format!("    {}", text.replace('\n', "\n    ")).as_bytes())
    }

    fn header(&mut self, output: &mut Output) -> Result {
        // A single column of names is usually piped into another program: a header would look like a name.
        let is_bare = self.shown.len() == 1 && output.options.format == Format::Plain;
        if self.has_begun || !output.options.has_headers || is_bare {
            return Ok(());
        }
        self.has_begun = true;
        let columns = self.columns();
        let add_names =
            |line: &mut Line| columns.iter().for_each(|it| line.escaped(it.name.as_bytes()));
        output.bytes(self.line.build(add_names))
    }

    fn flush_page(&mut self, output: &mut Output) -> Result {
        let has_header = !self.has_begun && output.options.has_headers;
        if self.page.is_empty() && !has_header {
            return Ok(());
        }
        let style = TableStyle {
            width: output.options.width.filter(|_| output.is_terminal),
            has_header,
            is_coloured: output.options.is_coloured,
        };
        let mut page = std::mem::take(&mut self.page);
        let is_chosen = !output.options.columns.is_empty();
        while !self.has_begun
            && !is_chosen
            && let Some(at) = table::too_much(&self.columns(), &page, style)
        {
            self.shown.remove(at);
            page.iter_mut().for_each(|row| drop(row.remove(at)));
        }
        self.has_begun = true;
        let text = table::render(&self.columns(), &page, style, &mut self.widths);
        output.bytes(text.as_bytes())
    }
}

fn position(listing: &Listing, name: &str) -> Result<usize> {
    let found = listing.columns.iter().position(|column| column.name.eq_ignore_ascii_case(name));
    found.ok_or_else(|| {
        let names: Vec<_> = listing.columns.iter().map(|column| column.name).collect();
        Failure::usage(format!("unknown column '{name}'"))
            .hint(format!("one of: {}", names.join(", ")))
            .into()
    })
}

#[cfg(test)]
mod tests {
    use std::{cell::RefCell, io, rc::Rc};

    use super::*;
    use crate::support::output::Kind;
    use prkdb_documents::failure::Stop;

    const LISTING: Listing = Listing {
        schema: "prkdb.things/1",
        columns: &[
            Column::new("NAME", "name", Kind::Bytes),
            Column::new("SIZE", "size", Kind::Size),
        ],
        empty: "(no things)",
    };

    #[derive(Clone, Default)]
    struct Shared(Rc<RefCell<Vec<u8>>>);

    impl io::Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.borrow_mut().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn rows() -> Vec<Row> {
        let row = |name: &[u8], size| vec![Cell::Bytes(name.to_vec()), Cell::Size(size)];
        vec![row(b"b\tc", 2048), row(b"\xff", 1)]
    }

    fn try_print(options: OutputOptions, rows: Vec<Row>) -> Result<String> {
        let shared = Shared::default();
        let mut output = Output::to(Box::new(shared.clone()), options);
        output.list(LISTING, rows, &Stderr { is_quiet: true, ..Stderr::plain() })?;
        let bytes = shared.0.borrow().clone();
        Ok(String::from_utf8(bytes).unwrap())
    }

    fn print(format: Format, rows: Vec<Row>) -> String {
        try_print(OutputOptions { format, ..OutputOptions::plain() }, rows).unwrap()
    }

    #[test]
    fn plain_lines_have_the_same_number_of_tabs() {
        assert_eq!(print(Format::Plain, rows()), "NAME\tSIZE\nb\\tc\t2048\n\\xff\t1\n");
        assert_eq!(print(Format::Plain, vec![]), "NAME\tSIZE\n");
    }

    #[test]
    fn json_is_one_document_also_when_empty() {
        let document: serde_json::Value =
            serde_json::from_str(&print(Format::Json, rows())).unwrap();
        assert_eq!(document["items"][0]["name"], "b\tc");
        assert_eq!(document["items"][1]["name_b64"], "/w==");
        let empty: serde_json::Value = serde_json::from_str(&print(Format::Json, vec![])).unwrap();
        assert_eq!(empty["items"], serde_json::json!([]));
    }

    #[test]
    fn ndjson_is_one_object_for_each_row() {
        assert_eq!(
            print(Format::Ndjson, rows()),
            "{\"schema\":\"prkdb.things/1\",\"name\":\"b\\tc\",\"size_bytes\":2048}\n\
             {\"schema\":\"prkdb.things/1\",\"name_b64\":\"/w==\",\"size_bytes\":1}\n"
        );
    }

    #[test]
    fn columns_reorder_and_sort_turns_round() {
        let options = OutputOptions {
            columns: vec!["size".into(), "name".into()],
            sort: Some(("size".into(), false)),
            limit: Some(1),
            has_headers: false,
            ..OutputOptions::plain()
        };
        assert_eq!(try_print(options, rows()).unwrap(), "1\t\\xff\n");
    }

    #[test]
    fn an_unknown_column_is_a_usage_error_that_names_the_others() {
        let options = OutputOptions { columns: vec!["age".into()], ..OutputOptions::plain() };
        let Err(Stop::Failed(failure)) = try_print(options, rows()) else { panic!("accepted") };
        assert_eq!(failure.exit(), 2);
        assert_eq!(failure.hint_text().unwrap(), "one of: NAME, SIZE");
    }

    #[test]
    fn csv_keeps_bytes_and_quotes_what_needs_it() {
        let row = vec![Cell::Bytes(b"a,\"b\"".to_vec()), Cell::Size(1)];
        assert_eq!(print(Format::Csv, vec![row]), "NAME,SIZE\n\"a,\"\"b\"\"\",1\n");
        for text in [126, 127, 128, 300].map(|count| "\"".repeat(count) + "x") {
            let row = vec![Cell::Bytes(text.clone().into()), Cell::Size(1)];
            let expected = format!("NAME,SIZE\n\"{}\",1\n", text.replace('"', "\"\""));
            assert_eq!(print(Format::Csv, vec![row]), expected);
        }
    }
}
