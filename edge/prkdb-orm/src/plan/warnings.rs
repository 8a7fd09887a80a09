//! Finds the differences between a struct and its table that lose or misread values, but that no statement can fix.

use super::diff::Diff;
use crate::{Kind, driver::Mode, error::Result, model::ColumnInfo, sql::Dialect};

/// The rows of a SQLite table whose values are checked.
const SAMPLED_ROWS: u32 = 1000;

impl Diff<'_> {
    /// Returns the warnings about the table.
    pub(super) async fn warnings(&self) -> Result<Vec<String>> {
        let table = self.table;
        let undecided = table.undecided.iter().map(|field| {
            format!(
                "{table}: the field `{field}` does not have a column, because serde skips it in one direction, so it is read as its default; add #[column(stored)] or #[column(skip)]"
            )
        });
        let mut warnings: Vec<String> = undecided.collect();
        for column in table.columns.iter().filter(|_| !self.live.columns.is_empty()) {
            let problems = match self.live.column(column.name) {
                Some(_) => Vec::from_iter(self.other_form(column).await?),
                None => self
                    .possible_rename(column)
                    .into_iter()
                    .chain(shared_default(column)?)
                    .collect(),
            };
            warnings.extend(problems.iter().map(|problem| format!("{table}, {column}: {problem}")));
        }
        Ok(warnings)
    }

    fn possible_rename(&self, added: &ColumnInfo) -> Option<String> {
        let without_field: Vec<_> = self.extra_columns().map(|it| it.name.as_str()).collect();
        let example = match without_field.as_slice() {
            [] => return None,
            [only] => only,
            _ => "..",
        };
        let (field, names) = (added.name, without_field.join("', '"));
        Some(format!(
            "it is added without the values of '{names}', which the struct does not have; if `{field}` is a renamed field, give it the old column, as in #[column(name = \"{example}\")]"
        ))
    }

    /// SQLite compares times, dates, UUIDs and booleans as they are stored, so other programs must store them in the same form.
    async fn other_form(&self, column: &ColumnInfo) -> Result<Option<String>> {
        let (condition, form) = match column.kind {
            _ if self.session.dialect() != Dialect::Sqlite => return Ok(None),
            Kind::Timestamp => (
                "typeof(v) = 'text' AND v GLOB '????-??-??T??:??:??.[0-9][0-9][0-9][0-9][0-9][0-9]Z'",
                "text such as 2026-03-01T18:00:00.000000Z",
            ),
            Kind::Date => (
                "typeof(v) = 'text' AND v GLOB '[0-9][0-9][0-9][0-9]-??-??'",
                "text such as 2026-03-01",
            ),
            Kind::Uuid => ("typeof(v) = 'blob' AND length(v) = 16", "a blob of 16 bytes"),
            Kind::Bool => ("typeof(v) = 'integer' AND v IN (0, 1)", "the integers 0 and 1"),
            _ => return Ok(None),
        };
        let mut sql = self.session.sql("SELECT 1 FROM (SELECT ");
        sql.name(column.name)
            .push(" AS v FROM ")
            .name(self.table.name)
            .push(" NOT INDEXED LIMIT ")
            .number(SAMPLED_ROWS);
        sql.push(") WHERE v IS NOT NULL AND NOT (").push(condition).push(") LIMIT 1");
        let is_found = !self.session.run(sql, Mode::Read).await?.rows.is_empty();
        Ok(is_found.then(|| {
            format!("some values are stored in another form, so conditions and lookups compare them wrongly; convert them to {form}")
        }))
    }
}

fn shared_default(added: &ColumnInfo) -> Result<Option<String>> {
    let Some(default) = added.default else { return Ok(None) };
    Ok((default()? != default()?).then(|| {
        "its default differs at each call, but all existing rows get the same value; give each row its own value with `run_once`".to_owned()
    }))
}
