//! Tells the names of a table's columns and its totals from records, and checks the names.

/// Form of a field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldKind {
    Number,
    /// A date, a time, or both.
    Time,
    /// Lower-case letters, digits and underscores.
    Small,
    Other,
}

impl FieldKind {
    fn of(field: &[u8]) -> Self {
        let text = std::str::from_utf8(field).unwrap_or_default();
        let is_small = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        let is_of_time = |c: char| c.is_ascii_digit() || "-/.: TZ+".contains(c);
        match text {
            _ if text.parse::<f64>().is_ok() => Self::Number,
            _ if text.starts_with(|c: char| c.is_ascii_digit()) && text.chars().all(is_of_time) => {
                Self::Time
            }
            _ if !text.is_empty() && text.chars().all(is_small) => Self::Small,
            _ => Self::Other,
        }
    }
}

/// Result of the comparison of the first two rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstRow {
    /// The first row is a header row.
    Names,
    /// It is a record: it has numbers or times in the same columns as the second row.
    Record,
    /// It can be either.
    Unclear,
}

fn fields(row: &[u8], separator: u8) -> Vec<Vec<u8>> {
    let bare = |field: &[u8]| field.iter().copied().filter(|byte| *byte != b'"').collect();
    row.split(|byte| *byte == separator).map(bare).collect()
}

/// Returns whether a cell is empty, or has a usual marker for a missing or infinite number.
fn is_missing(cell: &[u8]) -> bool {
    const MARKERS: [&str; 9] = ["", "-", "na", "n/a", "nan", "none", "null", "inf", "infinity"];
    MARKERS.iter().any(|marker| cell.eq_ignore_ascii_case(marker.as_bytes()))
}

/// Returns whether a column has only numbers, amounts or times below its first row, and at least two. Missing values are
/// ignored, and are not names either.
pub(super) fn has_numbers_below<'a>(cells: impl Iterator<Item = &'a [u8]>) -> bool {
    let is_value = |cell: &[u8]| {
        let text = String::from_utf8_lossy(cell).replace(',', ".");
        let number = text.trim_matches(['$', '€', '£', '¥', '%', ' ']).as_bytes();
        number.iter().any(u8::is_ascii_digit)
            && matches!(FieldKind::of(number), FieldKind::Number | FieldKind::Time)
    };
    let mut cells = cells.map(<[u8]>::trim_ascii);
    let has_name = cells.next().is_some_and(|name| !is_missing(name));
    let filled: Vec<&[u8]> = cells.filter(|cell| !is_missing(cell)).collect();
    has_name && filled.len() >= 2 && filled.into_iter().all(is_value)
}

/// Returns whether a cell can be the name of a column, in any language.
pub(super) fn is_label(cell: &[u8]) -> bool {
    let text = String::from_utf8_lossy(cell.trim_ascii());
    text.starts_with(|it: char| it.is_alphabetic() || it == '_')
        && text
            .chars()
            .all(|it| it.is_alphanumeric() || !it.is_ascii() || "_-. ()[]$%".contains(it))
}

fn is_name(field: &[u8]) -> bool {
    field.first().is_some_and(u8::is_ascii_alphabetic)
        && field.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_- ".contains(byte))
}

/// Returns whether the first row contains names, and the second one something else.
pub(crate) fn looks_like_names(begin: &[u8], separator: u8) -> bool {
    let mut rows = rows(begin, separator, b"");
    let (Some((first, separator)), Some((second, _))) = (rows.next(), rows.next()) else {
        return false;
    };
    let (names, values) = (fields(first, separator), fields(second, separator));
    let differs = |(name, value): (&Vec<u8>, &Vec<u8>)| FieldKind::of(name) != FieldKind::of(value);
    !second.is_empty()
        && names.iter().all(|name| is_name(name))
        && names.iter().zip(&values).any(differs)
}

/// Form of a header row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Names {
    /// Usual names.
    Plain,
    /// Only one of several fields is not empty, as in a title.
    Title,
    /// All names are in quotes.
    Quoted,
}

/// Returns the first rows with their separator, without comments and empty rows.
fn rows<'a>(
    begin: &'a [u8],
    mut separator: u8,
    comment: &'a [u8],
) -> impl Iterator<Item = (&'a [u8], u8)> {
    let rows = begin.split(|byte| *byte == b'\n').map(|row| row.strip_suffix(b"\r").unwrap_or(row));
    rows.filter_map(move |row| {
        if let Some([other]) = row.strip_prefix(b"sep=") {
            separator = *other;
            return None;
        }
        let is_comment = !comment.is_empty() && row.starts_with(comment);
        let has_text = row.iter().any(|byte| *byte != separator);
        (!is_comment && has_text).then_some((row, separator))
    })
}

/// Returns the form of the header row; `None` if there is no row.
pub(crate) fn names_of(begin: &[u8], separator: u8, comment: &[u8]) -> Option<Names> {
    let (row, separator) = rows(begin, separator, comment).next()?;
    let names: Vec<&[u8]> = row.split(|byte| *byte == separator).collect();
    let is_quoted =
        |name: &&[u8]| name.len() > 1 && name.starts_with(b"\"") && name.ends_with(b"\"");
    let count = names.iter().filter(|name| !name.trim_ascii().is_empty()).count();
    Some(match count {
        1 if names.len() > 2 => Names::Title,
        _ if names.iter().all(is_quoted) => Names::Quoted,
        _ => Names::Plain,
    })
}

/// Compares the first row with the second one, without comments and empty rows.
pub(crate) fn first_row(begin: &[u8], separator: u8, comment: &[u8]) -> FirstRow {
    let mut rows = rows(begin, separator, comment).map(|(row, separator)| fields(row, separator));
    let Some(names) = rows.next() else { return FirstRow::Names };
    let values = rows.next();
    let kinds = |row: &[Vec<u8>]| row.iter().map(|field| FieldKind::of(field)).collect::<Vec<_>>();
    let first = kinds(&names);
    let is_alike = values.as_ref().is_some_and(|values| kinds(values) == first);
    let has_values = first.iter().any(|kind| matches!(kind, FieldKind::Number | FieldKind::Time));
    match (is_alike, has_values) {
        (true, true) => FirstRow::Record,
        (false, false) if names.iter().all(|name| name.is_empty() || is_name(name)) => {
            FirstRow::Names
        }
        _ => FirstRow::Unclear,
    }
}

/// Returns the one column whose name differs only in case and in spaces around it.
pub(super) fn alike(name: &str, names: &[String]) -> Option<usize> {
    let is_alike = |known: &String| known.trim().eq_ignore_ascii_case(name.trim());
    names.iter().position(is_alike).filter(|at| names.iter().rposition(is_alike) == Some(*at))
}

/// Splits a header row at the separators that are not in quotes.
fn raw_names(row: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let mut is_quoted = false;
    row.split(move |byte| {
        is_quoted ^= *byte == b'"';
        *byte == separator && !is_quoted
    })
}

/// Returns whether a space follows every separator of a header row.
pub(super) fn has_spaced_separators(row: &[u8], separator: u8) -> bool {
    let mut later = raw_names(row, separator).skip(1).peekable();
    later.peek().is_some() && later.all(|name| name.starts_with(b" "))
}

/// Returns the first name that begins or ends with a space, which is part of the name.
pub(crate) fn spaced_name(row: &[u8], separator: u8) -> Option<String> {
    let row = row.trim_ascii_end();
    let has_spaces = has_spaced_separators(row, separator);
    let names = raw_names(row, separator)
        .enumerate()
        .map(|(at, name)| name.get(usize::from(has_spaces && at > 0)..).unwrap_or(name));
    let mut spaced = names.filter(|name| name.starts_with(b" ") || name.ends_with(b" "));
    spaced.next().map(|name| String::from_utf8_lossy(name).into_owned())
}

/// Returns whether the first field of a row labels it as a total.
pub(super) fn is_total(field: &[u8]) -> bool {
    const LABELS: [&str; 8] =
        ["total", "totals", "grand total", "sum", "summe", "gesamt", "totaal", "totale"];
    let label = field.trim_ascii();
    let label = label.strip_suffix(b":").unwrap_or(label);
    LABELS.iter().any(|known| label.eq_ignore_ascii_case(known.as_bytes()))
}

/// Refuses a name that several columns have.
pub(super) fn check_once(name: &str, names: &[String]) -> Result<(), String> {
    let mut places = (1..).zip(names).filter(|(_, other)| *other == name).map(|(at, _)| at);
    match (places.next(), places.next()) {
        (Some(one), Some(other)) => Err(format!(
            "column '{name}' appears twice, at {one} and {other}; select columns by number"
        )),
        _ => Ok(()),
    }
}

/// Refuses a table with one column that would have several with another separator.
pub(super) fn check_single(row: &[u8]) -> Result<(), String> {
    let is_quoted = row.starts_with(b"\"");
    for separator in *b";\t|," {
        let columns = memchr::memchr_iter(separator, row).count() + 1;
        if columns > 1 && !is_quoted {
            let shown =
                if separator == b'\t' { "\\t".into() } else { char::from(separator).to_string() };
            return Err(format!(
                "the table has one column; --separator '{shown}' would give {columns}. If one column is correct, put \
                 its name in quotes"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_differ_from_what_stands_below_them() {
        for text in ["id,name\n7,Ada\n", "iata,name\r\nEWR,Newark\r\n", "Name,Age\nAda,36"] {
            assert!(looks_like_names(text.as_bytes(), b','), "{text}");
        }
        for text in [
            "",
            "id,name",
            "id,name\n",
            "alice,admin\nbob,user\n",
            "Ada,36\nBob,40\n",
            "a;b\n1;2\n",
        ] {
            assert!(!looks_like_names(text.as_bytes(), b','), "{text}");
        }
    }

    #[test]
    fn a_first_row_of_values_is_told_from_names() {
        for (text, row) in [
            ("id,name\n7,Ada\n", FirstRow::Names),
            ("id,name,,\r\n7,Ada,,\r\n", FirstRow::Names),
            ("sep=;\nid;name\n7;Ada\n", FirstRow::Names),
            ("# made\n,,\nid,name\n7,Ada\n", FirstRow::Names),
            ("id,name\n", FirstRow::Names),
            ("", FirstRow::Names),
            ("7,Ada,2013-01-01\n8,Bob,2013-01-02\n", FirstRow::Record),
            ("2013-01-01 10:00,a\n2013-01-02 11:30,b\n", FirstRow::Record),
            ("# made\n7,Ada\n8,Bob\n", FirstRow::Record),
            ("alice,admin\nbob,user\n", FirstRow::Unclear),
            ("name,2012,2013\nAda,5,7\n", FirstRow::Unclear),
            ("7,Ada\n", FirstRow::Unclear),
        ] {
            assert_eq!(first_row(text.as_bytes(), b',', b"#"), row, "{text}");
        }
    }

    #[test]
    fn titles_and_quoted_names_are_told_from_names() {
        for (text, names) in [
            ("id\tname\n1\tAnn\n", Some(Names::Plain)),
            ("Report\t\t\nid\tname\tat\n", Some(Names::Title)),
            ("\"id\"\t\"name\"\n", Some(Names::Quoted)),
            ("\"id\"\tname\n", Some(Names::Plain)),
            ("id\t\n", Some(Names::Plain)),
            ("\t\n", None),
        ] {
            assert_eq!(names_of(text.as_bytes(), b'\t', b""), names, "{text}");
        }
    }

    #[test]
    fn a_space_around_a_name_is_found() {
        assert_eq!(spaced_name(b"id, name,at\r\n", b','), Some(" name".to_owned()));
        assert_eq!(spaced_name(b"id,\"name, first\"\n", b','), None);
        assert_eq!(spaced_name(b"id,first name,\n", b','), None);
    }
}
