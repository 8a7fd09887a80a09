//! Formats rows as a table without borders that fits the terminal.

use std::fmt::Write as _;

use comfy_table::{
    CellAlignment, ColumnConstraint, ContentArrangement, Table, Width, presets::NOTHING,
};

use super::cell::Column;

/// Least width of a column that is cut.
const NARROWEST: usize = 8;
/// The table library computes the width of a cell and its padding in 16 bits.
const CELL_BYTES_MAX: usize = u16::MAX as usize - 3;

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
    let mut table = Table::new();
    table.load_style(NOTHING);
    let names: Vec<String> = columns.iter().map(|column| column.name.to_owned()).collect();
    let widths = widths(natural_widths(columns, rows, least), style);
    least.clone_from(&widths);
    table.set_content_arrangement(ContentArrangement::Disabled);
    if style.has_header {
        table.set_header(names);
    }
    for row in rows {
        table.add_row(row.iter().zip(&widths).map(|(cell, width)| limited(cut(cell, *width))));
    }
    for (index, (column, width)) in columns.iter().zip(&widths).enumerate() {
        if let Some(shown) = table.column_mut(index) {
            shown.set_padding((0, 2));
            let width = u16::try_from(width + 2).unwrap_or(u16::MAX);
            shown.set_constraint(ColumnConstraint::LowerBoundary(Width::Fixed(width)));
            if column.is_right_aligned() {
                shown.set_cell_alignment(CellAlignment::Right);
            }
        }
    }
    finish(&table.to_string(), style)
}

/// Cuts a cell that no table can hold.
fn limited(mut cell: String) -> String {
    if cell.len() > CELL_BYTES_MAX {
        cell.truncate(cell.floor_char_boundary(CELL_BYTES_MAX));
        cell.push('…');
    }
    cell
}

/// Removes trailing spaces, and makes the header bold if colours are on.
fn finish(text: &str, style: TableStyle) -> String {
    let mut out = String::with_capacity(text.len());
    for (index, line) in text.lines().enumerate() {
        let line = line.trim_end_matches(' ');
        if index == 0 && style.has_header && style.is_coloured {
            let bold = anstyle::Style::new().bold();
            // Writing to a String cannot fail.
            let _ = write!(out, "{bold}{line}{bold:#}");
        } else {
            out.push_str(line);
        }
        out.push('\n');
    }
    out
}

/// Returns the widths that the columns need.
fn natural_widths(columns: &[Column], rows: &[Vec<String>], least: &[usize]) -> Vec<usize> {
    let least = least.iter().copied().chain(std::iter::repeat(0));
    let names = columns.iter().map(|column| column.name.chars().count());
    let mut widths: Vec<usize> = names.zip(least).map(|(name, least)| name.max(least)).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    widths
}

fn total(widths: &[usize]) -> usize {
    widths.iter().map(|width| width + 2).sum::<usize>().saturating_sub(2)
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
pub(crate) fn cut(cell: &str, width: usize) -> String {
    if cell.chars().count() <= width {
        return cell.to_owned();
    }
    let mut text: String = cell.chars().take(width.saturating_sub(1)).collect();
    text.push('…');
    text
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
