//! Formats rows as a table without borders that fits the terminal.

use std::{borrow::Cow, fmt::Write as _, iter};

use unicode_width::UnicodeWidthStr as _;

use super::cell::Column;

/// Least width of a column that is cut.
const NARROWEST: usize = 8;
/// A longer cell is cut, because all rows are padded to its width.
const CELL_BYTES_MAX: usize = u16::MAX as usize - 3;
/// The spaces between two columns.
const GAP: usize = 2;

/// Layout of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableStyle {
    /// Width of the terminal; `None` if stdout is no terminal: then only cells above [`CELL_BYTES_MAX`] are cut.
    pub width: Option<u16>,
    /// Whether there is a header.
    pub has_header: bool,
    /// Whether the header is bold.
    pub is_coloured: bool,
}

/// Returns the column to leave out so that the table fits: a minor one, if possible an empty one.
pub(crate) fn too_much(
    columns: &[Column],
    rows: &[Vec<String>],
    style: TableStyle,
) -> Option<usize> {
    let limit = style.width.map(usize::from).filter(|width| *width > 0)?;
    if total(&natural_widths(columns, rows, &[])) <= limit {
        return None;
    }
    let minor = || columns.iter().enumerate().filter(|(_, column)| column.is_minor);
    let is_empty = |at: usize| {
        rows.iter().all(|row| row.get(at).is_none_or(|cell| matches!(cell.as_str(), "" | "-")))
    };
    let empty = minor().find(|(at, _)| is_empty(*at));
    empty.or_else(|| minor().next()).map(|(at, _)| at)
}

/// Returns the lines of a table, each with a line break. `least` contains the column widths of the previous part, and
/// gets those of this one, so that the columns of a long list stay aligned.
pub(crate) fn render(
    columns: &[Column],
    rows: &[Vec<String>],
    style: TableStyle,
    least: &mut Vec<usize>,
) -> String {
    let mut widths = widths(natural_widths(columns, rows, least), style);
    least.clone_from(&widths);
    let mut cells = Vec::with_capacity((rows.len() + 1) * columns.len());
    if style.has_header {
        cells.extend(columns.iter().map(|column| Shown::of(column.name.into())));
    }
    for row in rows {
        let row = row.iter().map(String::as_str).chain(iter::repeat("")).zip(&widths);
        cells.extend(row.map(|(cell, width)| Shown::of(limited(cut(cell, *width)))));
    }
    // Columns are measured in characters, and some characters take two places.
    let lines = cells.chunks(columns.len().max(1));
    widths.iter_mut().for_each(|width| *width = (*width).min(CELL_BYTES_MAX + 1));
    for line in lines.clone() {
        widths.iter_mut().zip(line).for_each(|(width, cell)| *width = cell.width.max(*width));
    }
    let mut text = String::with_capacity(cells.iter().map(|it| it.text.len() + 2 * GAP).sum());
    for (index, line) in lines.enumerate() {
        let is_bold = index == 0 && style.has_header && style.is_coloured;
        let bold = if is_bold { anstyle::Style::new().bold() } else { anstyle::Style::new() };
        add_line(&mut text, columns.iter().zip(&widths).zip(line), bold);
    }
    text
}

/// A cell as it is printed.
struct Shown<'a> {
    text: Cow<'a, str>,
    /// The number of places that it takes in a terminal.
    width: usize,
}

impl<'a> Shown<'a> {
    fn of(text: Cow<'a, str>) -> Self {
        Self { width: if text.is_ascii() { text.len() } else { text.width() }, text }
    }
}

/// Cuts a cell above [`CELL_BYTES_MAX`].
fn limited(cell: Cow<'_, str>) -> Cow<'_, str> {
    if cell.len() <= CELL_BYTES_MAX {
        return cell;
    }
    format!("{}…", cell.split_at(cell.floor_char_boundary(CELL_BYTES_MAX)).0).into()
}

/// Appends the cells of a line, each with its column and the width of that column. No line ends with a space.
fn add_line<'a>(
    text: &mut String,
    cells: impl Iterator<Item = ((&'a Column, &'a usize), &'a Shown<'a>)>,
    style: anstyle::Style,
) {
    const SPACES: &str = "                                ";
    // Writing to a String cannot fail.
    let _ = write!(text, "{style}");
    let mut spaces = 0;
    for ((column, width), cell) in cells {
        let padding = width.saturating_sub(cell.width);
        let before = if column.is_right_aligned() { padding } else { 0 };
        spaces += before;
        while spaces > 0 {
            let (piece, _) = SPACES.split_at(spaces.min(SPACES.len()));
            text.push_str(piece);
            spaces -= piece.len();
        }
        text.push_str(&cell.text);
        spaces = padding - before + GAP;
    }
    text.truncate(text.trim_end_matches(' ').len());
    let _ = writeln!(text, "{style:#}");
}

/// Returns the number of characters of a text.
fn length(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { text.chars().count() }
}

/// Returns the widths that the columns need.
fn natural_widths(columns: &[Column], rows: &[Vec<String>], least: &[usize]) -> Vec<usize> {
    let least = least.iter().copied().chain(iter::repeat(0));
    let names = columns.iter().map(|column| column.name.chars().count());
    let mut widths: Vec<usize> = names.zip(least).map(|(name, least)| name.max(least)).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(length(cell));
        }
    }
    widths
}

fn total(widths: &[usize]) -> usize {
    widths.iter().map(|width| width + GAP).sum::<usize>().saturating_sub(GAP)
}

/// Reduces the widest columns until the table fits the terminal.
fn widths(mut widths: Vec<usize>, style: TableStyle) -> Vec<usize> {
    let Some(limit) = style.width.map(usize::from).filter(|width| *width > 0) else {
        return widths;
    };
    while let Some(excess) = total(&widths).checked_sub(limit).filter(|excess| *excess > 0) {
        let Some(widest) = widths.iter_mut().max() else { break };
        if *widest <= NARROWEST {
            break;
        }
        *widest = widest.saturating_sub(excess).max(NARROWEST).max(*widest / 2);
    }
    widths
}

/// Shortens a text to a width, and marks the cut.
pub(crate) fn cut(cell: &str, width: usize) -> Cow<'_, str> {
    if cell.len() <= width || length(cell) <= width {
        return cell.into();
    }
    let mut text: String = cell.chars().take(width.saturating_sub(1)).collect();
    text.push('…');
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::support::output::Kind;

    const COLUMNS: &[Column] =
        &[Column::new("KEY", "key", Kind::Bytes), Column::new("VERSION", "version", Kind::Number)];

    fn rows() -> Vec<Vec<String>> {
        vec![vec!["a".repeat(30), "7".to_owned()], vec!["b".to_owned(), "1041".to_owned()]]
    }

    #[test]
    fn numbers_stand_on_the_right_and_nothing_trails() {
        let style = TableStyle { width: None, has_header: true, is_coloured: false };
        let text = render(COLUMNS, &rows(), style, &mut Vec::new());
        let expected =
            format!("{:<30}  VERSION\n{}        7\nb{:>38}\n", "KEY", "a".repeat(30), "1041");
        assert_eq!(text, expected);
    }

    #[test]
    fn wide_characters_take_two_places_and_only_the_header_is_bold() {
        let style = TableStyle { width: None, has_header: true, is_coloured: true };
        let rows = [["漢字é", "7"], ["ab", "10"]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(
            render(COLUMNS, &rows, style, &mut Vec::new()),
            "\x1b[1mKEY    VERSION\x1b[0m\n漢字é        7\nab          10\n"
        );
    }

    #[test]
    fn a_narrow_terminal_cuts_the_widest_column() {
        let style = TableStyle { width: Some(25), has_header: false, is_coloured: false };
        let text = render(COLUMNS, &rows(), style, &mut Vec::new());
        assert!(text.lines().all(|line| line.chars().count() <= 25), "{text}");
        assert!(text.contains('…'));
    }

    #[test]
    fn a_huge_cell_is_cut_without_a_terminal() {
        let style = TableStyle { width: None, has_header: false, is_coloured: false };
        for letter in ["a", "漢"] {
            let rows = [vec![letter.repeat(70_000), "7".to_owned()]];
            let text = render(COLUMNS, &rows, style, &mut Vec::new());
            assert!(text.contains('…') && text.ends_with(" 7\n"));
        }
    }

    #[test]
    fn width_zero_cuts_nothing() {
        let style = TableStyle { width: Some(0), has_header: false, is_coloured: false };
        assert!(!render(COLUMNS, &rows(), style, &mut Vec::new()).contains('…'));
    }
    #[test]
    fn columns_of_a_long_list_stay_where_they_are() {
        let style = TableStyle { width: None, has_header: false, is_coloured: false };
        let mut least = Vec::new();
        let first = render(COLUMNS, &[vec!["abc".into(), "1041".into()]], style, &mut least);
        let second = render(COLUMNS, &[vec!["b".into(), "7".into()]], style, &mut least);
        assert_eq!((first.trim_end().len(), second.trim_end().len()), (12, 12), "{first}{second}");
    }

    #[test]
    fn minor_columns_go_where_there_is_no_room_and_empty_ones_first() {
        let columns =
            [COLUMNS[0], COLUMNS[1].minor(), Column::new("ERROR", "e", Kind::Text).minor()];
        let row = vec!["a".repeat(30), "7".to_owned(), "-".to_owned()];
        let style = |width| TableStyle { width: Some(width), has_header: true, is_coloured: false };
        let rows = [row];
        assert_eq!(too_much(&columns, &rows, style(80)), None);
        assert_eq!(too_much(&columns, &rows, style(40)), Some(2));
        assert_eq!(too_much(&columns[..2], &rows, style(35)), Some(1));
        assert_eq!(too_much(&columns[..1], &rows, style(20)), None);
    }
}
