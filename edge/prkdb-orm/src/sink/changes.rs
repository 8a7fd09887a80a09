//! Turns changes of records into statements.

use std::collections::HashSet;

use prkdb_types::ErrorCode;

use super::tables::check_references;
use crate::{
    Session, SqlTransaction, Table,
    db::last_of_each_key,
    driver::Mode,
    error::{Result, SqlError},
    model::{Row, TableInfo},
    sql::{Dialect, Statement, rows},
};

/// How often the updates that have failed are tried, because another update may have freed their unique values.
const UPDATE_PASSES: usize = 8;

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

/// Converts a key that the server has returned to the form that the program's keys have.
pub(super) type NormalKey = fn(Row) -> Result<Row>;

pub(super) fn normal_key<T: Table>(key: Row) -> Result<Row> {
    T::encode_key(&T::decode_key(key)?)
}

/// The changes of one table. The statements for new keys are built beforehand, while the server stores earlier changes.
pub(super) struct Writes {
    pub(super) table: &'static TableInfo,
    normal_key: NormalKey,
    /// Selects the stored keys among those of the changes.
    selects: Vec<Statement>,
    deleted: Vec<Row>,
    written: Vec<Row>,
    /// Inserts all of `written`.
    inserts: Vec<Statement>,
    /// A stored row must not change.
    only_inserts: bool,
}

impl Writes {
    /// Inserts rows whose keys are free.
    pub(super) fn of_new(
        dialect: Dialect,
        table: &'static TableInfo,
        written: Vec<Row>,
    ) -> Result<Self> {
        let inserts = rows::load(dialect, table, &written)?;
        Ok(Self {
            table,
            normal_key: Ok,
            selects: Vec::new(),
            deleted: Vec::new(),
            written,
            inserts,
            only_inserts: false,
        })
    }

    /// Applies the last change of each key.
    pub(super) fn of(
        dialect: Dialect,
        table: &'static TableInfo,
        normal_key: NormalKey,
        changes: Vec<Change>,
    ) -> Result<Self> {
        let changes = last_of_each_key(changes);
        let deleted =
            changes.iter().filter(|(_, row)| row.is_none()).map(|(key, _)| key.clone()).collect();
        let (keys, rows): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
        let selects = rows::by_keys(
            &rows::select(dialect, table, table.names(table.key)),
            table,
            keys,
            false,
        );
        Ok(Self {
            normal_key,
            selects,
            deleted,
            ..Self::of_new(dialect, table, rows.into_iter().flatten().collect())?
        })
    }

    /// As [`Self::of`], for changes whose order is not known. It refuses deletions, and a second row for a key.
    pub(super) fn of_unordered(
        dialect: Dialect,
        table: &'static TableInfo,
        normal_key: NormalKey,
        changes: Vec<Change>,
    ) -> Result<Self> {
        let mut seen = HashSet::new();
        if let Some((key, _)) = changes.iter().find(|(key, row)| row.is_none() || !seen.insert(key))
        {
            return Err(unordered(table, key));
        }
        Ok(Self { only_inserts: true, ..Self::of(dialect, table, normal_key, changes)? })
    }

    /// Returns the number of changed keys.
    pub(super) fn len(&self) -> usize {
        self.deleted.len() + self.written.len()
    }

    /// Stores the changes, and returns how the number of rows has changed.
    pub(super) async fn run(&mut self, sql: &SqlTransaction) -> Result<isize> {
        let table = self.table;
        // The collation of the table may match other keys too, so only the comparison here counts.
        let mut stored = HashSet::new();
        for select in std::mem::take(&mut self.selects) {
            for key in sql.run(select, Mode::Read).await?.rows {
                stored.insert((self.normal_key)(key)?);
            }
        }
        if self.only_inserts
            && let Some(key) =
                self.written.iter().map(|row| table.key_of(row)).find(|key| stored.contains(key))
        {
            return Err(unordered(table, &key));
        }
        let mut inserts = std::mem::take(&mut self.inserts);
        let mut growth = self.written.len().cast_signed();
        if !stored.is_empty() {
            let deleted =
                self.deleted.iter().filter(|key| stored.contains(*key)).cloned().collect();
            let (updated, new): (Vec<_>, Vec<_>) =
                self.written.iter().cloned().partition(|row| stored.contains(&table.key_of(row)));
            let deleted = sql.execute(rows::delete(sql.dialect(), table, deleted)).await?;
            update(sql, table, updated).await?;
            inserts = rows::load(sql.dialect(), table, &new)?;
            growth = new.len().cast_signed() - deleted.cast_signed();
        }
        sql.execute(inserts).await.map_err(with_collation_hint)?;
        Ok(growth)
    }

    /// As [`Self::run`]. If the server refuses a value, ends the transaction and names the row.
    pub(super) async fn run_or_name_row(mut self, sql: &SqlTransaction) -> Result<()> {
        match self.run(sql).await {
            Err(error) if error.code() == ErrorCode::InvalidArgument => {
                Err(find_refused(sql, self.table, &self.written)
                    .await
                    .ok()
                    .flatten()
                    .unwrap_or(error))
            }
            done => done.map(drop),
        }
    }
}

fn unordered(table: &TableInfo, key: &Row) -> SqlError {
    let key: Vec<_> = key.iter().map(ToString::to_string).collect();
    SqlError::mismatch(format!(
        "{table}: a record replaces or deletes row '{:.100}', but keys can move between the partitions of its collection, so the sink cannot tell which record is the latest. Use a collection with a key index and the server's partitioner, or call keys_stay_in_their_partitions() on the sink if all records of a row are always in one partition",
        key.join("/").escape_debug().to_string()
    ))
}

/// Overwrites stored rows. It deletes and inserts them if they exchange unique values, which no order of updates can do, or if
/// the user does not have the `UPDATE` privilege.
async fn update(sql: &SqlTransaction, table: &'static TableInfo, rows: Vec<Row>) -> Result<()> {
    if rows.is_empty() || try_update(sql, table, &rows).await? {
        return Ok(());
    }
    check_references(sql, table).await?;
    // SQLite reports a violation of `ON DELETE RESTRICT` with the second code.
    let referenced = [ErrorCode::ReferenceViolation, ErrorCode::InvalidArgument];
    if attempt(sql, reinsert(sql.dialect(), table, &rows)?, referenced).await? {
        return Ok(());
    }
    // The referenced rows may have no part in the exchange. Finding that out takes many statements, so it comes last.
    let mut rest = rows;
    for _ in 0..UPDATE_PASSES {
        let count = rest.len();
        rest = update_where_possible(sql, table, &rest).await?;
        if rest.is_empty() || rest.len() == count {
            break;
        }
    }
    sql.execute(reinsert(sql.dialect(), table, &rest)?).await.map(drop)
}

/// Updates rows by halves. Returns the rows that have failed in reverse order, in which a shift of unique values succeeds.
async fn update_where_possible(
    sql: &SqlTransaction,
    table: &'static TableInfo,
    rows: &[Row],
) -> Result<Vec<Row>> {
    let mut failed = Vec::new();
    let mut parts = vec![rows];
    while let Some(part) = parts.pop() {
        if try_update(sql, table, part).await? {
            continue;
        }
        match part.split_at(part.len() / 2) {
            ([], row) => failed.extend_from_slice(row),
            (first, second) => parts.extend([first, second]),
        }
    }
    Ok(failed)
}

async fn try_update(sql: &SqlTransaction, table: &'static TableInfo, rows: &[Row]) -> Result<bool> {
    let updates = rows::update_all(sql.dialect(), table, rows.to_vec())?;
    attempt(sql, updates, [ErrorCode::UniqueViolation, ErrorCode::PermissionDenied]).await
}

/// Runs statements. If one fails with an expected code, undoes all of them and returns `false`.
async fn attempt(
    sql: &SqlTransaction,
    statements: Vec<Statement>,
    expected: [ErrorCode; 2],
) -> Result<bool> {
    sql.savepoint("attempt").await?;
    let has_succeeded = match sql.execute(statements).await {
        Ok(_) => true,
        Err(error) if expected.contains(&error.code()) => {
            sql.rollback_to_savepoint("attempt").await?;
            false
        }
        Err(error) => return Err(error),
    };
    sql.release_savepoint("attempt").await.map(|()| has_succeeded)
}

/// Returns the statements that delete rows and insert them again.
fn reinsert(dialect: Dialect, table: &'static TableInfo, rows: &[Row]) -> Result<Vec<Statement>> {
    let keys = rows.iter().map(|row| table.key_of(row)).collect();
    let mut statements = rows::delete(dialect, table, keys);
    statements.extend(rows::load(dialect, table, rows)?);
    Ok(statements)
}

fn with_collation_hint(error: SqlError) -> SqlError {
    if error.code() != ErrorCode::AlreadyExists {
        return error;
    }
    let hint = "the collation of the table's key may ignore case or trailing spaces: give the key a binary collation";
    SqlError::new(error.code(), format!("{error}; {hint}"))
}

/// Finds the first row that the server refuses, by trying halves in a transaction that is never committed. A server
/// does not say which row of a statement broke a limit or a constraint.
async fn find_refused(
    failed: &SqlTransaction,
    table: &'static TableInfo,
    rows: &[Row],
) -> Result<Option<SqlError>> {
    let sql = failed.start_over().await?;
    sql.savepoint("trial").await?;
    let mut parts = vec![rows];
    while let Some(part) = parts.pop() {
        let mut statements = reinsert(sql.dialect(), table, part)?;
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
    sql.rollback().await.map(|()| None)
}

/// Deletes all rows. `TRUNCATE` would commit on MySQL, and block readers on PostgreSQL.
pub(super) async fn clear(sql: &Session, table: &'static TableInfo) -> Result<()> {
    check_references(sql, table).await?;
    let mut delete = Statement::on(sql.dialect(), "DELETE FROM ", table);
    delete.may_take_long = true;
    sql.run(delete, Mode::Write).await.map(drop)
}
