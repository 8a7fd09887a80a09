//! Protects the tables of sinks from other parts of a program, and other tables from sinks.

use prkdb_types::ErrorCode;
use serde_json::{Map, Value as Json};

use super::SinkRow;
use crate::{
    Session, SqlTransaction, Table as _,
    error::{Result, SqlError},
    model::TableInfo,
    plan,
    sql::Dialect,
};

/// The owner of a row after another sink of version 0.1.6 has emptied one of its tables.
pub(super) const NO_OWNER: i64 = 0;

/// Returns a position at which a table has to be copied again; `None` if the position does not cover the table.
pub(super) fn without_table(position: &str, table: &str) -> Option<String> {
    let mut position: Map<String, Json> = serde_json::from_str(position).ok()?;
    // The sink of an embedded database has one position for all of its tables.
    if let Some(Json::Array(tables)) = position.get("tables") {
        return tables.iter().any(|name| name == table).then(String::new);
    }
    position.remove(table).filter(Json::is_object)?;
    Some(Json::Object(position).to_string())
}

/// Returns a position at which a recreated table is filled again; `None` if the position does not cover the table.
fn before_refill(position: &str, table: &str) -> Option<String> {
    let mut fields: Map<String, Json> = serde_json::from_str(position).ok()?;
    if let Some(Json::Object(collections)) = fields.get_mut(table) {
        for offsets in collections.values_mut().filter_map(Json::as_object_mut) {
            offsets.insert("is_recreated".to_owned(), Json::Bool(true));
        }
        return Some(Json::Object(fields).to_string());
    }
    without_table(position, table)
}

/// Fails if another sink fills one of the tables.
pub(super) async fn check_unshared(sql: &Session, name: &str, tables: &[&TableInfo]) -> Result<()> {
    for other in sql.snapshot::<SinkRow>().await?.iter().filter(|row| row.name != name) {
        if let Some(table) =
            tables.iter().find(|it| without_table(&other.position, it.name).is_some())
        {
            return Err(displaced(&other.name, table));
        }
    }
    Ok(())
}

pub(super) fn displaced(other: &str, table: &TableInfo) -> SqlError {
    let message = format!(
        "sink '{other}' has replaced the rows of {table}; a table can have only one sink, so use another table, or stop that sink, delete its row in prkdb_sinks, save the rows that you need and empty the table"
    );
    SqlError::new(ErrorCode::ConflictDetected, message).into_final()
}

/// Makes sinks fill tables again that were dropped and are about to be created.
pub(crate) async fn refill(sql: &SqlTransaction, tables: &[&str]) -> Result<()> {
    if tables.is_empty() || !plan::exists(sql, SinkRow::table_info()).await? {
        return Ok(());
    }
    // The sinks may belong to another user. MySQL does not list such a table at all.
    let may_change = "SELECT has_table_privilege('prkdb_sinks', 'SELECT') AND has_table_privilege('prkdb_sinks', 'UPDATE')";
    if sql.dialect() == Dialect::Postgres
        && sql.raw(may_change).fetch::<(bool,)>().await? != [(true,)]
    {
        return Ok(());
    }
    for row in sql.snapshot::<SinkRow>().await? {
        for table in tables {
            if before_refill(&row.position, table).is_none() {
                continue;
            }
            let reset = |row: &mut SinkRow| {
                if let Some(position) = before_refill(&row.position, table) {
                    row.position = position;
                }
            };
            sql.update(&row.name, reset).await?;
        }
    }
    Ok(())
}

/// Refuses a table whose deletions change other rows or erase columns that the type does not have,
/// because a sink sometimes deletes rows only to insert them again.
pub(super) async fn check_references(sql: &Session, table: &TableInfo) -> Result<()> {
    if let Some(column) = plan::extra_column(sql, table).await? {
        return Err(SqlError::mismatch(format!(
            "{table} has the column '{column}', which the sink's type does not have, and whose values the sink would erase when it copies the table; drop the column, or move it to another table"
        )));
    }
    let query = match sql.dialect() {
        Dialect::Sqlite => {
            "SELECT m.name FROM sqlite_master m, pragma_foreign_key_list(m.name) f
            WHERE m.type = 'table' AND f.`table` = ? COLLATE NOCASE AND f.on_delete NOT IN ('NO ACTION', 'RESTRICT')"
        }
        Dialect::Postgres => {
            "SELECT conrelid::regclass::text FROM pg_constraint
            WHERE confrelid = to_regclass(quote_ident(?)) AND confdeltype NOT IN ('a', 'r')"
        }
        Dialect::MySql => {
            "SELECT table_name FROM information_schema.referential_constraints
            WHERE unique_constraint_schema = DATABASE() AND referenced_table_name = ?
                AND delete_rule NOT IN ('NO ACTION', 'RESTRICT')"
        }
    };
    match sql.raw(query).bind(table.name).fetch::<(String,)>().await?.first() {
        None => Ok(()),
        Some((other,)) => Err(SqlError::mismatch(format!(
            "table '{other}' references {table} with an ON DELETE action, which the sink would trigger when it copies the table or exchanges unique values; drop that foreign key"
        ))),
    }
}
