//! Turns changes of records into statements.

use prkdb_types::ErrorCode;

use crate::{
    Session, SqlTransaction, Table,
    db::last_of_each_key,
    driver::Mode,
    error::{Result, SqlError},
    model::{Row, TableInfo},
    sql::{Dialect, Statement, rows},
};

/// What a record of a node means for a table.
pub enum RowChange<T: Table> {
    /// Stores this row, in place of the one with the same key.
    Put(T),
    /// Deletes the row with this key.
    Delete(T::Key),
    /// Changes nothing.
    Skip,
}

/// The key of a row, and its next values unless it is deleted.
pub(super) type Change = (Row, Option<Row>);

impl<T: Table> RowChange<T> {
    pub(super) fn encode(self) -> Result<Option<Change>> {
        Ok(match self {
            Self::Put(row) => Some((T::encode_key(&row.row_key())?, Some(row.encode_row()?))),
            Self::Delete(key) => Some((T::encode_key(&key)?, None)),
            Self::Skip => None,
        })
    }
}

/// Statements, and the number of rows that they change.
#[derive(Default)]
pub(super) struct Writes {
    statements: Vec<Statement>,
    pub(super) rows: usize,
    /// The rows that the statements insert.
    loaded: Vec<(&'static TableInfo, Vec<Row>)>,
}

impl Writes {
    /// Inserts rows whose keys are free.
    pub(super) fn of(dialect: Dialect, table: &'static TableInfo, rows: Vec<Row>) -> Result<Self> {
        let statements = rows::load(dialect, table, &rows)?;
        Ok(Self { statements, rows: rows.len(), loaded: vec![(table, rows)] })
    }

    /// Deletes all changed rows and inserts their last versions. Upserts would fail where two records have exchanged a
    /// unique value.
    pub(super) fn replace(
        &mut self,
        dialect: Dialect,
        table: &'static TableInfo,
        changes: Vec<Change>,
    ) -> Result<()> {
        let (keys, values): (Vec<_>, Vec<_>) = last_of_each_key(changes).into_iter().unzip();
        self.rows += keys.len();
        self.statements.extend(rows::delete(dialect, table, keys));
        let values: Vec<_> = values.into_iter().flatten().collect();
        self.statements.extend(rows::load(dialect, table, &values)?);
        self.loaded.push((table, values));
        Ok(())
    }

    pub(super) async fn run(self, sql: &Session) -> Result<usize> {
        sql.execute(self.statements).await.map(|_| self.rows)
    }

    /// Runs the statements. If the server refuses a value, ends the transaction and names the row.
    pub(super) async fn run_or_name_row(self, sql: &SqlTransaction) -> Result<usize> {
        match sql.execute(self.statements).await {
            Err(error) if error.code() == ErrorCode::InvalidArgument => {
                Err(find_refused(sql, &self.loaded).await.ok().flatten().unwrap_or(error))
            }
            done => done.map(|_| self.rows),
        }
    }
}

/// Finds the first row that the server refuses, by trying halves in a transaction that is never committed. A server
/// does not say which row of a statement broke a limit or a constraint.
async fn find_refused(
    failed: &SqlTransaction,
    loaded: &[(&'static TableInfo, Vec<Row>)],
) -> Result<Option<SqlError>> {
    let sql = failed.start_over().await?;
    sql.savepoint("trial").await?;
    for (table, rows) in loaded {
        let mut parts = vec![rows.as_slice()];
        while let Some(part) = parts.pop() {
            let keys = part.iter().map(|row| table.key_of(row)).collect();
            let mut statements = rows::delete(sql.dialect(), table, keys);
            statements.extend(rows::load(sql.dialect(), table, part)?);
            // The error gets the name of the table together with that of the row.
            statements.iter_mut().for_each(|statement| statement.table = None);
            let tried = sql.execute(statements).await;
            sql.rollback_to_savepoint("trial").await?;
            match (tried, part) {
                (Err(error), [row]) if error.code() == ErrorCode::InvalidArgument => {
                    return sql.rollback().await.map(|()| Some(error.about(table.describe(row))));
                }
                (Err(_), [_, _, ..]) => {
                    let (first, second) = part.split_at(part.len() / 2);
                    parts.extend([second, first]);
                }
                _ => {}
            }
        }
    }
    sql.rollback().await.map(|()| None)
}

/// Deletes all rows. `TRUNCATE` would commit on MySQL, and block readers on PostgreSQL.
pub(super) async fn clear(sql: &Session, table: &'static TableInfo) -> Result<()> {
    let mut delete = Statement::on(sql.dialect(), "DELETE FROM ", table);
    delete.may_take_long = true;
    if sql.run(delete, Mode::Write).await?.affected > 0 {
        super::tables::stop_other_sinks(sql, table.name).await?;
    }
    Ok(())
}
