//! Statements that insert rows, and that read, change or delete them by their keys.

use std::fmt::Write as _;

use prkdb_types::ErrorCode;

use super::{Dialect, Statement};
use crate::{
    error::{Result, SqlError},
    model::{ColumnInfo, Row, TableInfo, Value},
};

/// Below 1,000 keys, from which MariaDB turns a list into a subquery and may scan the table.
const CHUNK_ROWS: usize = 500;
const CHUNK_BYTES: usize = 4 << 20;

/// What an insert does with a row whose key is taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfTaken {
    Refuse,
    Replace,
}

/// Cuts rows into chunks that fit into a statement, and builds a statement for each.
fn chunked(
    dialect: Dialect,
    rows: Vec<Row>,
    build: impl Fn(Vec<Row>) -> Statement,
) -> Vec<Statement> {
    let rows_max = CHUNK_ROWS.min(dialect.values_max() / rows.first().map_or(1, Vec::len));
    let mut chunks: Vec<(usize, Vec<Row>)> = Vec::new();
    for row in rows {
        let size: usize = row.iter().map(Value::size).sum();
        match chunks.last_mut() {
            Some((bytes, chunk)) if chunk.len() < rows_max && *bytes + size <= CHUNK_BYTES => {
                *bytes += size;
                chunk.push(row);
            }
            _ => chunks.push((size, vec![row])),
        }
    }
    let statement = |(_, chunk): (usize, Vec<Row>)| {
        // Other lengths rarely come again, and would fill the cache.
        let is_cached = chunk.len() == 1 || chunk.len() == rows_max;
        let mut statement = build(chunk);
        statement.is_cached = is_cached;
        statement
    };
    chunks.into_iter().map(statement).collect()
}

pub(crate) fn insert(
    dialect: Dialect,
    table: &'static TableInfo,
    rows: Vec<Row>,
    if_taken: IfTaken,
) -> Result<Vec<Statement>> {
    rows.iter().try_for_each(|row| dialect.check_row(table, row))?;
    Ok(chunked(dialect, rows, |rows| {
        let mut sql = Statement::on(dialect, "INSERT INTO ", table);
        if if_taken == IfTaken::Refuse {
            let message = match rows.as_slice() {
                [row] => format!("{} exists already", table.describe(row)),
                _ => format!("{table}: a row with one of the keys exists already"),
            };
            sql.at_least = Some((rows.len(), SqlError::new(ErrorCode::AlreadyExists, message)));
        }
        sql.push(" (").names(table.all_names()).push(") VALUES ").join(",", rows, Statement::tuple);
        on_conflict(&mut sql, table, if_taken);
        if let (Dialect::Postgres, Some(key)) = (dialect, table.auto_key()) {
            raise_sequence(sql.push(" RETURNING "), table, key);
        }
        sql
    }))
}

/// Appends an expression that moves the sequence of an `auto` key past the current row, as SQLite and MySQL do by
/// themselves. It does nothing if the user lacks the rights for the sequence.
fn raise_sequence(sql: &mut Statement, table: &TableInfo, key: &ColumnInfo) {
    let text = |name: &str| Value::Text(name.to_owned());
    sql.push(
        "(SELECT CASE WHEN has_sequence_privilege(seq, 'UPDATE') AND has_sequence_privilege(seq, 'SELECT, USAGE') \
        THEN CASE WHEN given > coalesce(pg_sequence_last_value(seq), nextval(seq)) THEN setval(seq, given) END END \
        FROM (SELECT pg_get_serial_sequence(quote_ident(",
    );
    sql.literal(&text(table.name))
        .push("), ")
        .literal(&text(key.name))
        .push(")::regclass AS seq, ");
    sql.name(table.name).push(".").name(key.name).push(" AS given) AS prkdb_sequence)");
}

/// Moves PostgreSQL's sequence past the greatest key of a table.
pub(crate) fn raise_sequence_to_end(table: &'static TableInfo, key: &ColumnInfo) -> Statement {
    let mut sql = Statement::new(Dialect::Postgres, "SELECT ");
    raise_sequence(&mut sql, table, key);
    sql.push(" FROM (SELECT max(").name(key.name).push(") AS ").name(key.name).push(" FROM ");
    sql.name(table.name).push(") AS ").name(table.name).table = Some(table);
    sql
}

fn on_conflict(sql: &mut Statement, table: &TableInfo, if_taken: IfTaken) {
    let key = table.names(table.key);
    let others: Vec<_> = table.all_names().filter(|name| !key.contains(name)).collect();
    if sql.dialect != Dialect::MySql {
        sql.push(" ON CONFLICT (").names(key).push(") DO ");
        if if_taken == IfTaken::Refuse || others.is_empty() {
            // A taken key shows in the count of rows, so every error is one of another unique index.
            sql.push("NOTHING");
        } else {
            sql.push("UPDATE SET ")
                .join(", ", others, |sql, it| sql.name(it).push(" = excluded.").name(it));
        }
    } else if if_taken == IfTaken::Replace {
        // MySQL updates the row that collides in any unique index. If that row has another key, the subquery fails.
        sql.push(" ON DUPLICATE KEY UPDATE ").join(", ", key, |sql, it| {
            sql.name(it).push(" = IF(").name(it).push(" = VALUES(").name(it).push("), ");
            sql.name(it).push(", (SELECT 1 UNION SELECT 2))")
        });
        for name in others {
            sql.push(", ").name(name).push(" = VALUES(").name(name).push(")");
        }
    }
}

/// Inserts rows whose keys are known to be free, in the server's fastest way.
pub(crate) fn load(
    dialect: Dialect,
    table: &'static TableInfo,
    rows: &[Row],
) -> Result<Vec<Statement>> {
    if dialect != Dialect::Postgres || rows.len() < 2 {
        return insert(dialect, table, rows.to_vec(), IfTaken::Refuse);
    }
    let mut data = String::new();
    for row in rows {
        dialect.check_row(table, row)?;
        for value in row {
            let written = match value {
                Value::Null(_) => data.write_str("\\N"),
                Value::Bytes(_) => write!(data, "\\{value}"),
                Value::Text(text) | Value::Json(text) => escape_for_copy(text, &mut data),
                value => write!(data, "{value}"),
            };
            written.map_err(SqlError::invalid)?;
            data.push('\t');
        }
        data.pop();
        data.push('\n');
    }
    let mut sql = Statement::on(dialect, "COPY ", table);
    sql.push(" (").names(table.all_names()).push(") FROM STDIN").copy_data = Some(data);
    Ok(vec![sql])
}

fn escape_for_copy(text: &str, out: &mut String) -> std::fmt::Result {
    text.chars().try_for_each(|character| match character {
        '\\' => out.write_str("\\\\"),
        '\t' => out.write_str("\\t"),
        '\n' => out.write_str("\\n"),
        '\r' => out.write_str("\\r"),
        other => out.write_char(other),
    })
}

/// Inserts a row without its key, and returns the key that the database chooses. PostgreSQL returns none if that key
/// is taken.
pub(crate) fn insert_new(
    dialect: Dialect,
    table: &'static TableInfo,
    row: Row,
) -> Result<Statement> {
    dialect.check_row(table, &row)?;
    let mut sql = Statement::on(dialect, "INSERT INTO ", table);
    sql.push(" (").names(table.all_names()).push(") VALUES (");
    sql.join(", ", table.columns.iter().zip(row), |sql, (column, value)| match dialect {
        _ if !column.is_auto => sql.bind(value),
        Dialect::Postgres => sql.push("DEFAULT"),
        Dialect::Sqlite | Dialect::MySql => sql.push("NULL"),
    });
    sql.push(")");
    if dialect == Dialect::Postgres {
        on_conflict(&mut sql, table, IfTaken::Refuse);
    }
    if dialect != Dialect::MySql {
        sql.push(" RETURNING ").names(table.names(table.key));
    }
    Ok(sql)
}

/// Sets the columns of an existing row; `None` if the table has only a key.
///
/// The columns at the positions in `kept` are assigned to themselves, so that they keep their values and their triggers still fire.
pub(crate) fn update(
    dialect: Dialect,
    table: &'static TableInfo,
    kept: &[usize],
    row: Row,
) -> Result<Option<Statement>> {
    dialect.check_row(table, &row)?;
    let key = table.key_of(&row);
    let others = row.into_iter().enumerate().filter(|(position, _)| !table.key.contains(position));
    let mut sql = Statement::on(dialect, "UPDATE ", table);
    sql.push(" SET ").join(", ", others, |sql, (at, value)| {
        let name = table.column(at).name;
        sql.name(name).push(" = ");
        if kept.contains(&at) { sql.name(name) } else { sql.bind(value) }
    });
    where_key_in(&mut sql, table, vec![key]);
    Ok((table.columns.len() > table.key.len()).then_some(sql))
}

/// Sets the columns of existing rows. MySQL gets an upsert, because it converts the values of a derived table to common types.
pub(crate) fn update_all(
    dialect: Dialect,
    table: &'static TableInfo,
    rows: Vec<Row>,
) -> Result<Vec<Statement>> {
    if table.columns.len() == table.key.len() {
        return Ok(Vec::new());
    }
    if dialect == Dialect::MySql {
        return insert(dialect, table, rows, IfTaken::Replace);
    }
    rows.iter().try_for_each(|row| dialect.check_row(table, row))?;
    Ok(chunked(dialect, rows, |rows| {
        let mut sql = Statement::on(dialect, "UPDATE ", table);
        // A row security policy skips rows without an error.
        let skipped = format!("{table}: the server has not updated all rows");
        sql.at_least = Some((rows.len(), SqlError::new(ErrorCode::PermissionDenied, skipped)));
        let others = (0..table.columns.len()).filter(|at| !table.key.contains(at));
        sql.push(" SET ").join(", ", others, |sql, at| equals_new(sql, table, at));
        sql.push(" FROM (VALUES ").join(",", rows, Statement::tuple).push(") AS prkdb_new WHERE ");
        sql.join(" AND ", table.key, |sql, at| {
            equals_new(sql.name(table.name).push("."), table, *at)
        });
        sql
    }))
}

fn equals_new<'s>(sql: &'s mut Statement, table: &TableInfo, at: usize) -> &'s mut Statement {
    sql.name(table.column(at).name).push(" = prkdb_new.column").number(at as u64 + 1)
}

/// Begins `SELECT columns FROM table`.
pub(crate) fn select<'n>(
    dialect: Dialect,
    table: &'static TableInfo,
    columns: impl IntoIterator<Item = &'n str>,
) -> Statement {
    let mut sql = Statement::new(dialect, "SELECT ");
    sql.names(columns).push(" FROM ").name(table.name).table = Some(table);
    sql
}

/// Limits a `SELECT` or `DELETE` to the rows with some keys. Keys that the server cannot store have no row.
pub(crate) fn by_keys(
    begin: &Statement,
    table: &TableInfo,
    mut keys: Vec<Row>,
    locks: bool,
) -> Vec<Statement> {
    let dialect = begin.dialect;
    keys.retain(|key| key.iter().all(|value| dialect.objection(value).is_none()));
    chunked(dialect, keys, |keys| {
        let mut sql = begin.clone();
        where_key_in(&mut sql, table, keys);
        // On SQLite, a transaction has the only write lock already.
        sql.push_if(locks && dialect != Dialect::Sqlite, " FOR UPDATE");
        sql
    })
}

pub(crate) fn delete(
    dialect: Dialect,
    table: &'static TableInfo,
    keys: Vec<Row>,
) -> Vec<Statement> {
    by_keys(&Statement::on(dialect, "DELETE FROM ", table), table, keys, false)
}

fn where_key_in(sql: &mut Statement, table: &TableInfo, keys: Vec<Row>) {
    let names = table.names(table.key);
    sql.push(" WHERE ");
    if let [name] = names.as_slice() {
        sql.name(name).push(" IN ").tuple(keys.into_iter().flatten());
    } else if sql.dialect == Dialect::MySql || keys.len() == 1 {
        sql.join(" OR ", keys, |sql, key| {
            sql.join(" AND ", names.iter().zip(key), |sql, (name, value)| {
                sql.name(name).push(" = ").bind(value)
            })
        });
    } else {
        // SQLite uses the index only with the inner SELECT.
        sql.push("(").names(names).push(") IN (SELECT * FROM (VALUES ");
        sql.join(",", keys, Statement::tuple).push(") AS wanted)");
    }
}
