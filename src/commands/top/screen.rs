//! Sorts the tables of `top`, and fits them on the screen.

use super::figures::{Figures, Row, Table};
use crate::support::output::{
    Cell, Column, OutputOptions, one_line,
    table::{self, TableStyle, cut},
};

const PROBLEM_LINES_MAX: usize = 4;

/// The user's display choices.
#[derive(Default)]
pub(super) struct View {
    /// How often the user has asked for the next sort column.
    pub(super) sort: usize,
    pub(super) is_paused: bool,
}

impl View {
    pub(super) fn lines(
        &self,
        figures: &Figures,
        (width, height): (u16, u16),
        options: &OutputOptions,
    ) -> Vec<String> {
        let style =
            TableStyle { width: Some(width), has_header: true, is_coloured: options.is_coloured };
        let (width, height) = (usize::from(width), usize::from(height));
        let mut lines = self.head(figures, width, options);
        let tables: Vec<_> = figures.tables.iter().filter(|table| !table.rows.is_empty()).collect();
        // Each table has an empty line and a header, and the screen ends with an empty line and the keys.
        let room = height.saturating_sub(lines.len() + 2 * tables.len() + 2);
        let needs =
            |rows: usize| tables.iter().map(|table| table.rows.len().min(rows)).sum::<usize>();
        let rows_max = (1..=room).rfind(|rows| needs(*rows) <= room).unwrap_or(1);
        let mut sorted_by = Vec::new();
        for table in &tables {
            let (column, rows) = self.sorted(table);
            sorted_by.push(column);
            lines.push(String::new());
            lines.extend(shorten(
                render(table, &rows, rows_max, style),
                1 + rows.len(),
                1 + rows_max,
            ));
        }
        let keys = format!("q quit  p pause  space refresh  s sort: {}", sorted_by.join(", "));
        lines.extend([String::new(), cut(&keys, width).into_owned()]);
        lines.truncate(height);
        lines
    }

    fn head(&self, figures: &Figures, width: usize, options: &OutputOptions) -> Vec<String> {
        let Figures { summary, totals, problems, .. } = figures;
        let time = Cell::Time(figures.time_ms / 1000 * 1000).text(options.units, options.time);
        let time = if self.is_paused { format!("paused at {time}") } else { time };
        // The layout depends on the width alone, so that the tables do not jump when the numbers change.
        let mut lines = if width >= 130 {
            vec![format!("{summary}  {time}  {totals}")]
        } else {
            vec![format!("{summary}  {time}"), totals.clone()]
        };
        lines.extend(shorten(problems.clone(), problems.len(), PROBLEM_LINES_MAX));
        lines.iter().map(|line| cut(&one_line(line), width).into_owned()).collect()
    }

    /// Returns the name of the sort column, and the rows with the greatest value first.
    fn sorted<'t>(&self, table: &'t Table) -> (&'static str, Vec<&'t Row>) {
        let (count, mut rows) = (table.measures.len(), Vec::from_iter(&table.rows));
        // The position after the last measure stands for the name.
        let at = (self.sort + if table.begins_by_name { count } else { 0 }) % (count + 1);
        let value = |row: &Row| row.numbers.get(at).copied().flatten().unwrap_or(f64::NEG_INFINITY);
        rows.sort_by(|a, b| value(b).total_cmp(&value(a)));
        let column = table.measures.get(at).map(|(column, _)| column).or(table.names.first());
        (column.map_or("", |column| column.name), rows)
    }
}

/// Keeps at most `limit` of `total` lines. The last one then counts the missing ones.
fn shorten(mut lines: Vec<String>, total: usize, limit: usize) -> Vec<String> {
    if total > limit {
        lines.truncate(limit - 1);
        lines.push(format!("… and {} more", total - lines.len()));
    }
    lines
}

fn render(table: &Table, rows: &[&Row], limit: usize, style: TableStyle) -> Vec<String> {
    let mut columns: Vec<Column> =
        table.names.iter().copied().chain(table.measures.iter().map(|it| it.0)).collect();
    let cells = |row: &&Row| {
        let numbers = row.numbers.iter().zip(table.measures);
        let numbers =
            numbers.map(|(number, (_, print))| number.map_or_else(|| "-".to_owned(), print));
        row.names.iter().map(|name| one_line(name)).chain(numbers).collect()
    };
    let mut rows: Vec<Vec<String>> = rows.iter().take(limit).map(cells).collect();
    while let Some(at) = table::too_much(&columns, &rows, style) {
        columns.remove(at);
        rows.iter_mut().for_each(|row| drop(row.remove(at)));
    }
    table::render(&columns, &rows, style, &mut Vec::new()).lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::{
        super::reading::{Reading, Sample},
        *,
    };

    #[test]
    fn the_largest_rows_are_shown_and_the_others_counted() {
        let lags: Vec<_> =
            (0..100).map(|lag| format!(r#"prkdb_group_lag{{group="g\"{lag}"}} {lag}"#)).collect();
        let mut reading = Reading::default();
        reading.advance(Sample::parse(&lags.join("\n"), tokio::time::Instant::now()));
        let figures = Figures::of("", &[], &[&reading]);
        let lines = |sort, size| {
            View { sort, is_paused: false }.lines(&figures, size, &OutputOptions::plain())
        };
        let screen = lines(0, (80, 10));
        assert!(screen[4].starts_with("g\"99 "), "{screen:#?}");
        assert_eq!((screen.len(), screen[7].as_str()), (10, "… and 97 more"));
        assert!(lines(3, (80, 10))[4].starts_with("g\"0 "));
        assert_eq!(lines(0, (1, 1)).len(), 1);
    }
}
