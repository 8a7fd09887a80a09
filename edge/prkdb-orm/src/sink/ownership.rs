//! Which sink owns a table, and how many rows it has stored there.
//!
//! Each table has a row in `prkdb_sinks`. Its `source` is the name of the owning sink. Its `position` is the number of rows,
//! which older versions do not mistake for the position of a sink.

use prkdb_types::ErrorCode;

use super::{SinkRow, tables::without_table};
use crate::{
    Column as _, Session,
    driver::Mode,
    error::{Result, SqlError},
    model::TableInfo,
    sql::{Dialect, Statement},
};

/// A table of a sink.
pub(super) struct OwnedTable {
    pub(super) table: &'static TableInfo,
    /// The name of its row in `prkdb_sinks`.
    name: String,
}

/// Whose rows a table has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// No sink of this version has used the table.
    Unknown,
    /// The sink that has asked, which has stored this many rows.
    Caller(usize),
    Other(String),
    /// Another sink, whose own row was deleted.
    Deleted,
}

impl Owner {
    /// Returns whether the rows of a table belong to the sink that has this position.
    pub(super) fn is_caller(&self, owned: &OwnedTable, position: &str) -> bool {
        match self {
            Self::Caller(_) => true,
            // Version 0.1.6 stored no owners.
            Self::Unknown => without_table(position, owned.table.name).is_some(),
            Self::Other(_) | Self::Deleted => false,
        }
    }
}

impl OwnedTable {
    /// Identifies a table as the server does. It need not exist yet.
    pub(super) async fn resolve(sql: &Session, table: &'static TableInfo) -> Result<Self> {
        let query = match sql.dialect() {
            Dialect::Sqlite => "SELECT 'main.' || lower(?)",
            Dialect::Postgres => {
                "SELECT coalesce((SELECT nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                    WHERE c.oid = to_regclass(quote_ident(name))), current_schema(), '') || '.' || name
                FROM (SELECT ? AS name) AS given"
            }
            Dialect::MySql => {
                "SELECT CONCAT(DATABASE(), '.', IF(@@lower_case_table_names, LOWER(name), name)) FROM (SELECT ? AS name) AS given"
            }
        };
        let (name,) =
            sql.raw(query).bind(table.name).fetch::<(String,)>().await?.pop().unwrap_or_default();
        Ok(Self { table, name: format!("table:{name}") })
    }

    /// Reads the owner. With `locks`, no other sink can claim the table until the transaction ends.
    pub(super) async fn owner(&self, sql: &Session, sink: &str, locks: bool) -> Result<Owner> {
        let row = if locks {
            sql.lock::<SinkRow>(&self.name).await?
        } else {
            sql.get(&self.name).await?
        };
        Ok(match row {
            None => Owner::Unknown,
            Some(row) if row.source == sink => Owner::Caller(row.position.parse().unwrap_or(0)),
            Some(row) if sql.exists::<SinkRow>(&row.source).await? => Owner::Other(row.source),
            Some(_) => Owner::Deleted,
        })
    }

    /// As [`Self::owner`] with a lock. Creates a missing row, because only a row can be locked.
    pub(super) async fn lock(&self, sql: &Session, sink: &str) -> Result<Owner> {
        let owner = self.owner(sql, sink, true).await?;
        if owner == Owner::Unknown {
            sql.insert(&self.row(sink, 0)).await.map_err(|error| match error.code() {
                ErrorCode::AlreadyExists => {
                    let message =
                        format!("another sink has claimed {} at the same time", self.table);
                    SqlError::new(ErrorCode::ConflictDetected, message)
                }
                _ => error,
            })?;
        }
        Ok(owner)
    }

    /// Returns the refusal of a table with rows that belong to another owner. A retired sink's rows cannot be told from a program's.
    pub(super) fn foreign_rows(&self, owner: &Owner) -> SqlError {
        let (keep, stop) = match owner {
            Owner::Other(other) => {
                (format!("continue under the name '{other}', "), format!("stop sink '{other}', "))
            }
            _ => Default::default(),
        };
        SqlError::mismatch(format!(
            "{} has rows that this sink has not written, and the sink would delete them; {keep}give the type another table with #[table(name = \"..\")], or {stop}save the rows that you need and empty the table",
            self.table
        ))
    }

    pub(super) fn row(&self, sink: &str, rows: usize) -> SinkRow {
        SinkRow {
            name: self.name.clone(),
            source: sink.to_owned(),
            owner: 0,
            position: rows.to_string(),
        }
    }

    pub(super) async fn is_empty(&self, sql: &Session) -> Result<bool> {
        let mut first = Statement::on(sql.dialect(), "SELECT 1 FROM ", self.table);
        first.push(" LIMIT 1");
        Ok(sql.run(first, Mode::Read).await?.rows.is_empty())
    }

    pub(super) async fn count(&self, sql: &Session) -> Result<usize> {
        let mut count = Statement::on(sql.dialect(), "SELECT COUNT(*) FROM ", self.table);
        count.may_take_long = true;
        let count = sql.run(count, Mode::Read).await?.scalar().map_or(Ok(0), u64::from_value);
        usize::try_from(count.map_err(SqlError::mismatch)?).map_err(SqlError::mismatch)
    }
}
