//! Turns changes of records into statements.

use crate::{
    Session, Table,
    db::last_of_each_key,
    driver::Mode,
    error::Result,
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
    pub(super) statements: Vec<Statement>,
    pub(super) rows: usize,
}

impl Writes {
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
        self.statements.extend(rows::load(dialect, table, values.into_iter().flatten().collect())?);
        Ok(())
    }

    pub(super) async fn run(self, sql: &Session) -> Result<usize> {
        sql.execute(self.statements).await.map(|_| self.rows)
    }
}

/// Deletes all rows. `TRUNCATE` would commit on MySQL, and block readers on PostgreSQL.
pub(super) async fn clear(sql: &Session, table: &'static TableInfo) -> Result<()> {
    let mut delete = Statement::on(sql.dialect(), "DELETE FROM ", table);
    delete.may_take_long = true;
    sql.run(delete, Mode::Write).await.map(drop)
}
