//! What an outbox needs of the side that it writes to, and how both sides read its rows.

use prkdb_types::adapter::BoxFuture;

use crate::{
    OutboxTable, Session, SqlDb, SqlQuery as _, SqlTransaction, Table,
    db::Published,
    error::{Result, SqlError},
};

/// The limits of a group of rows that is delivered at once. It has at least one row.
const GROUP_ROWS: usize = 500;
const GROUP_BYTES: usize = 4 << 20;

#[diagnostic::on_unimplemented(
    message = "an outbox cannot write to `{Self}`",
    note = "it writes to a `PrkDb` with the feature `engine` of prkdb-orm, and to a `Client` with the feature `client`"
)]
pub trait Target {
    type Courier: Courier;

    fn courier(&self) -> Self::Courier;
}

pub trait Courier: Send + Sync {
    /// Returns the ID of the database or cluster.
    fn target(&self) -> BoxFuture<'_, Result<String>>;

    /// Delivers a group of the rows up to the id `last`. Returns how many it delivered; `None` if no row is left.
    fn step<'a>(
        &'a self,
        sql: &'a SqlDb,
        identity: i64,
        last: Option<i64>,
    ) -> BoxFuture<'a, Result<Option<usize>>>;
}

#[derive(Table)]
#[table(name = "prkdb_outbox_state")]
pub(super) struct OutboxState {
    pub(super) id: i32,
    /// Tells this outbox from those of other SQL databases, whose rows have the same ids.
    pub(super) identity: i64,
    /// The group that is on its way to a node, as JSON.
    pub(super) sending: Option<String>,
    /// The number of the last receipt of an embedded database whose rows were deleted.
    pub(super) settled: Option<i64>,
    /// The ID of the only database or cluster that gets the rows.
    pub(super) target: Option<String>,
}

impl OutboxState {
    /// The key of the table's one row.
    pub(super) const ONLY: i32 = 1;

    /// Begins a transaction that has locked the row.
    pub(super) async fn lock(sql: &SqlDb) -> Result<(SqlTransaction, Self)> {
        let transaction = sql.begin().await?;
        let state = transaction.lock(&Self::ONLY).await?;
        let deleted = || SqlError::mismatch("the row of prkdb_outbox_state was deleted");
        Ok((transaction, state.ok_or_else(deleted)?))
    }
}

/// Reads the oldest rows up to the id `last`.
pub(super) async fn next_group(sql: &Session, last: Option<i64>) -> Result<Vec<OutboxTable>> {
    let Some(last) = last else { return Ok(Vec::new()) };
    let mut rows = sql.query::<OutboxTable>().where_id_lte(last).take(GROUP_ROWS).collect().await?;
    let mut bytes = 0;
    rows.retain(|row| {
        let has_room = bytes < GROUP_BYTES;
        bytes += row.changes.len();
        has_room
    });
    Ok(rows)
}

impl OutboxTable {
    /// Returns the changes, of which each has either `put` or `delete`.
    pub(super) fn parse(&self) -> Result<Vec<Published>> {
        let changes: Vec<Published> =
            serde_json::from_str(&self.changes).map_err(SqlError::invalid)?;
        if changes.iter().any(|change| change.put.is_some() == change.delete.is_some()) {
            return Err(SqlError::invalid("a change needs either \"put\" or \"delete\""));
        }
        Ok(changes)
    }

    pub(super) fn named(&self, error: SqlError) -> SqlError {
        error.about(format_args!("cannot deliver row {} of prkdb_outbox", self.id))
    }
}
