//! Refuses the differences between a struct and its table that lose or misread values, but that no statement can fix.

use super::diff::Diff;
use crate::{
    Kind,
    driver::Mode,
    error::{Result, SqlError},
    model::ColumnInfo,
    sql::{Dialect, Statement},
};

/// The rows of a SQLite table whose values are checked.
const SAMPLED_ROWS: u32 = 1000;

impl Diff<'_> {
    /// Fails with `table_mismatch` at the first such difference.
    pub(super) async fn check_losses(&self) -> Result<()> {
        let table = self.table;
        if let Some(field) = table.undecided.first() {
            return Err(SqlError::mismatch(format!(
                "{table}: the field `{field}` would not be stored, because serde skips it in one direction; add #[column(stored)] or #[column(skip)]"
            )));
        }
        for column in table.columns.iter().filter(|_| !self.live.columns.is_empty()) {
            let problem = match (self.live.column(column.name), self.renamed(column)) {
                (Some(_), _) => self.other_form(column).await?,
                (None, None) => self.shared_default(column).await?,
                (None, renamed) => renamed,
            };
            problem.map_or(Ok(()), |problem| Err(self.mismatch(column, &problem)))?;
        }
        Ok(())
    }

    fn renamed(&self, added: &ColumnInfo) -> Option<String> {
        let is_alias =
            |name: &&String| added.aliases.iter().any(|alias| alias.eq_ignore_ascii_case(name));
        let old = self.extra_columns().map(|it| &it.name).find(is_alias)?;
        Some(format!(
            "it would be added without the values of column '{old}', which the field has as an alias; add #[column(name = \"{old}\")] to the field, or rename the column with ALTER TABLE"
        ))
    }

    async fn shared_default(&self, added: &ColumnInfo) -> Result<Option<String>> {
        let Some(default) = added.default else { return Ok(None) };
        if default()? == default()? {
            return Ok(None);
        }
        let mut first = Statement::on(self.session.dialect(), "SELECT 1 FROM ", self.table);
        first.push(" LIMIT 1");
        let has_rows = !self.session.run(first, Mode::Read).await?.rows.is_empty();
        Ok(has_rows.then(|| {
            "its default differs at each call, but all existing rows would get the same value; add and fill the column with `run_once` before the plan, or empty the table".to_owned()
        }))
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
