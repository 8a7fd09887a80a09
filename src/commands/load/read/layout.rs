//! Finds the separator of a table, and its header below a title, by the first rows.

use super::names::{FirstRow, first_row, has_numbers_below, is_label};

/// How many rows are compared.
pub(crate) const SAMPLE_ROWS: usize = 24;
/// The separators that are tried if the comma does not fit.
const OTHER_SEPARATORS: [u8; 3] = *b";\t|";

struct Row {
    /// The number of its first line, from 1.
    line: u64,
    /// The number of its fields.
    fields: usize,
    /// The number of its fields without the empty ones at its end.
    width: usize,
    /// The fields, without quotes and with tabs between them.
    text: Vec<u8>,
}

/// The first rows of a table, without comments and empty rows.
pub(crate) struct Sample(Vec<Row>);

impl Sample {
    /// Splits the first bytes of a table. Returns no rows if the table names its separator.
    pub(crate) fn of(begin: &[u8], separator: u8, comment: &[u8]) -> Self {
        if begin.starts_with(b"sep=") {
            return Self(Vec::new());
        }
        let mut reader = csv::ReaderBuilder::new();
        reader.has_headers(false).flexible(true).delimiter(separator).quoting(separator != b'\t');
        let (mut reader, mut record) = (reader.from_reader(begin), csv::ByteRecord::new());
        let mut rows = Vec::new();
        while rows.len() < SAMPLE_ROWS && reader.read_byte_record(&mut record).unwrap_or(false) {
            let start = record.position().map_or(0, csv::Position::byte);
            let (before, rest) =
                begin.split_at(usize::try_from(start).unwrap_or(0).min(begin.len()));
            // The reader counts the empty lines before a row as a part of it.
            let blank = rest.iter().take_while(|byte| matches!(byte, b'\r' | b'\n'));
            let line = 1 + before.iter().chain(blank).filter(|byte| **byte == b'\n').count() as u64;
            let fields: Vec<&[u8]> = record.iter().collect();
            let width = fields
                .iter()
                .rposition(|field| !field.trim_ascii().is_empty())
                .map_or(0, |last| last + 1);
            let text = fields.join(&b'\t');
            if width > 0 && (comment.is_empty() || !text.starts_with(comment)) {
                rows.push(Row { line, fields: fields.len(), width, text });
            }
        }
        // The last row may go on after these bytes.
        if rows.len() > 2 && reader.is_done() && !begin.ends_with(b"\n") {
            rows.pop();
        }
        Self(rows)
    }

    /// Returns the line of the row that looks like the header, if narrower rows are above it.
    pub(crate) fn header_below_title(&self) -> Option<u64> {
        let widest = self.0.iter().map(|row| row.width).max()?;
        let at = self.0.iter().position(|row| row.width == widest)?;
        let (title @ [first, ..], table @ [header, next, ..]) = self.0.split_at(at) else {
            return None;
        };
        let is_even = table.iter().all(|row| row.fields == header.fields);
        // A header whose last names are empty, above records that fill those columns, is no title.
        let is_header = first.fields == header.fields && 2 * first.width > widest;
        let is_after_gap = title.last().is_some_and(|last| last.line + 1 < header.line);
        // Names may look like values, as years do.
        let has_names = is_after_gap
            || match first_row(&[&*header.text, &*next.text].join(&b'\n'), b'\t', b"") {
                FirstRow::Names => true,
                FirstRow::Unclear => title.iter().all(|row| row.width == 1),
                FirstRow::Record => false,
            };
        (is_even && !is_header && has_names).then_some(header.line)
    }

    /// Returns the line below the header if it has no digit, and text only in columns that have numbers further down.
    pub(crate) fn units_row(&self) -> Option<u64> {
        let [_, units, records @ ..] = self.0.as_slice() else { return None };
        let field =
            |row: &'_ Row, at| row.text.split(|byte| *byte == b'\t').nth(at).map(<[u8]>::to_vec);
        let is_number = |field: Vec<u8>| {
            field.iter().any(u8::is_ascii_digit) && !field.iter().any(u8::is_ascii_alphabetic)
        };
        let is_unit = |(at, text): (usize, &[u8])| {
            matches!(text.trim_ascii(), b"" | b"-")
                || records.iter().all(|record| field(record, at).is_some_and(is_number))
        };
        let has_units = units.text.split(|byte| *byte == b'\t').enumerate().all(is_unit);
        let has_digit = units.text.iter().any(u8::is_ascii_digit);
        (has_units && !has_digit && !records.is_empty()).then_some(units.line)
    }

    /// Returns whether the first row has only names, and a column has only numbers or times in the other rows.
    pub(crate) fn has_names_above_numbers(&self) -> bool {
        let rows: Vec<Vec<&[u8]>> =
            self.0.iter().map(|row| row.text.split(|byte| *byte == b'\t').collect()).collect();
        let Some(names) = rows.first() else { return false };
        let column =
            |at: usize| rows.iter().map(move |row| row.get(at).copied().unwrap_or_default());
        // A slash separates units, as in `price/kg`. In the first column, it more likely belongs to a key.
        let is_name = |at: usize, name: &[u8]| {
            is_label(name) || (at > 0 && name.split(|byte| *byte == b'/').all(is_label))
        };
        names.iter().enumerate().all(|(at, name)| name.is_empty() || is_name(at, name))
            && names
                .iter()
                .enumerate()
                .any(|(at, name)| !name.is_empty() && has_numbers_below(column(at)))
    }

    /// Returns whether a field of the first row is this name.
    pub(crate) fn first_row_has(&self, name: &str) -> bool {
        let mut fields =
            self.0.iter().take(1).flat_map(|row| row.text.split(|byte| *byte == b'\t'));
        fields.any(|field| field == name.as_bytes())
    }

    /// Returns whether the rows all have the same number of fields, and more than one.
    pub(crate) fn is_table(&self, may_have_title: bool) -> bool {
        let start = self.header_below_title().filter(|_| may_have_title).unwrap_or(0);
        let mut counts = self.0.iter().filter(|row| row.line >= start).map(|row| row.fields);
        counts.next().is_some_and(|first| first > 1 && counts.all(|count| count == first))
    }
}

/// Returns the separator of a first line such as `sep=;`, which spreadsheets write, and the text after that line.
pub(crate) fn separator_line(begin: &[u8]) -> Option<(u8, &[u8])> {
    let (separator, rest) = begin.strip_prefix(b"sep=")?.split_first()?;
    let returns = rest.iter().take_while(|byte| **byte == b'\r').count();
    let rest = rest.get(returns..)?.strip_prefix(b"\n")?;
    (!b"\r\n".contains(separator)).then_some((*separator, rest))
}

/// Returns the one separator that fits the first rows, if the comma does not.
pub(crate) fn other_separator(begin: &[u8], comment: &[u8], has_header: bool) -> Option<u8> {
    let with_commas = Sample::of(begin, b',', comment);
    if has_only_quoted_commas(begin) {
        let fits = |it: &u8| Sample::of(begin, *it, comment).is_table(false);
        let mut fitting = OTHER_SEPARATORS.into_iter().filter(fits);
        if let (Some(separator), None) = (fitting.next(), fitting.next()) {
            return Some(separator);
        }
    }
    // Without names, a comma in the first row is more likely the separator than a part of a field.
    let has_comma = with_commas.0.first().is_some_and(|row| row.fields > 1);
    if has_comma && !has_header {
        return None;
    }
    // With decimal commas, the header of `a;b` also looks like a title above two columns.
    for may_have_title in [false, true] {
        if with_commas.is_table(may_have_title) {
            return None;
        }
        let fits = |it: &u8| Sample::of(begin, *it, comment).is_table(may_have_title);
        let mut fitting = OTHER_SEPARATORS.into_iter().filter(fits);
        if let Some(separator) = fitting.next() {
            return fitting.next().is_none().then_some(separator);
        }
    }
    None
}

/// Returns whether the first lines have commas, but only between pairs of quotes.
fn has_only_quoted_commas(begin: &[u8]) -> bool {
    let mut has_comma = false;
    for line in begin.split(|byte| *byte == b'\n').take(SAMPLE_ROWS) {
        let parts: Vec<&[u8]> = line.split(|byte| *byte == b'"').collect();
        let is_quoted = |index: usize| index % 2 == 1 && index + 1 < parts.len();
        for (index, _) in parts.iter().enumerate().filter(|(_, part)| part.contains(&b',')) {
            if !is_quoted(index) {
                return false;
            }
            has_comma = true;
        }
    }
    has_comma
}

/// Returns a separator that fits all rows, and comes before the first comma of each. `|` is none: it joins
/// the parts of keys.
pub(crate) fn rival_separator(begin: &[u8], comment: &[u8]) -> Option<u8> {
    b";\t".iter().copied().find(|separator| {
        let sample = Sample::of(begin, *separator, comment);
        let comes_first =
            |row: &Row| row.text.iter().find(|byte| b",\t".contains(byte)) == Some(&b'\t');
        sample.is_table(false)
            && sample.0.iter().all(comes_first)
            && sample.0.first().is_some_and(|row| row.text.contains(&b','))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_separator_is_taken_only_if_no_other_fits() {
        for (text, separator) in [
            ("\"id\";\"job\"\n1;\"baker\"\n", Some(b';')),
            ("id;price\r\n1;2,50\r\n2;3\r\n", Some(b';')),
            ("id;price\na;2,50\nb;3,75\n", Some(b';')),
            ("id;name, first\n1;Ann\n", Some(b';')),
            ("id\tname\n1\t5\" pipe\n", Some(b'\t')),
            ("Report\n\nid|name\n1|Ann\n", Some(b'|')),
            ("id,tags\n1,a;b\n2,c;d\n", None),
            ("a;b|c\n1;2|3\n", None),
            ("\"a;b\"\n1\n", None),
            ("note\na;b\n", None),
            ("sep=|\na;b|c\n", None),
        ] {
            assert_eq!(other_separator(text.as_bytes(), b"", true), separator, "{text}");
        }
        assert_eq!(other_separator(b"k1,a|b\nk2,c|d,e\n", b"", false), None);
    }

    #[test]
    fn a_row_of_units_is_told_from_a_record_with_gaps() {
        for (text, line) in [
            ("id,weight,price\n,kg,$\na,1.5,2\nb,3,4\n", Some(2)),
            ("time,speed\ns,m/s\n1,2\n", Some(2)),
            ("id,weight\nann,n/a\nbob,3\n", None),
            ("id,weight\n,7\nbob,3\n", None),
            ("id,name\nann,Ann\n", None),
        ] {
            assert_eq!(Sample::of(text.as_bytes(), b',', b"").units_row(), line, "{text}");
        }
    }

    #[test]
    fn a_header_is_found_below_titles_and_notes() {
        for (text, line) in [
            ("Report\nid,name\n1,Ann\n", Some(2)),
            ("Report,,\r\n,,\r\nid,name,age\r\n1,Ann,\r\n", Some(3)),
            (
                "Source,Us,\r\n\r\nMade,today,\r\n\r\nLand,Code,2022,2023,\r\nAa,AA,1,2,\r\n",
                Some(5),
            ),
            ("id,name\n1,Ann\n", None),
            ("# made\nid,name\n1,Ann\n", None),
            ("id,name\n1,Ann,7\n2,Bob,8\n", None),
            ("id,name,\nann,Ann,x\n2,Bob,y\n", None),
        ] {
            let found = Sample::of(text.as_bytes(), b',', b"#").header_below_title();
            assert_eq!(found, line, "{text}");
        }
    }
}
