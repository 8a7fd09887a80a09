//! What a sink needs of the side that it reads.

use std::collections::BTreeMap;

use prkdb_types::adapter::BoxFuture;

use crate::{
    Plan, SqlTransaction,
    error::{Result, SqlError},
    model::TableInfo,
};

/// One step takes about so many changes or bytes.
pub(super) const STEP_CHANGES: usize = 20_000;
pub(super) const STEP_BYTES: usize = 16 << 20;

#[diagnostic::on_unimplemented(
    message = "a sink cannot read from `{Self}`",
    note = "it reads a `PrkDb` with the feature `engine` of prkdb-orm, and a `Client` with the feature `client`"
)]
pub trait Source {
    type Follower: Follower;

    fn follower(&self) -> Self::Follower;
}

/// The number of rows in each table, by its name.
pub(super) type Counts = BTreeMap<&'static str, usize>;

pub struct Step {
    pub(super) position: String,
    pub(super) rows: usize,
}

/// A follower keeps no position of its own: each step starts at the one in SQL.
pub trait Follower: Send + Sync {
    /// Whether the tables have exactly the records of the collections, so that missing rows can be copied again, and a dropped
    /// collection empties its table. Another program may drain the table of a node's sink.
    const IS_MIRROR: bool;

    fn tables(&self) -> Vec<&'static TableInfo>;

    /// Returns a position at which a table is copied again; `None` if the position does not cover the table.
    fn without_table(position: &str, table: &str) -> Option<String> {
        super::tables::without_table(position, table)
    }

    /// Returns the id of the database or cluster.
    fn identity(&self) -> BoxFuture<'_, Result<String>>;

    /// Returns a position at which the tables and columns that a plan creates still have to be filled.
    fn before_plan(&self, position: &str, plan: &Plan) -> String;

    /// Notes the current end of the collections.
    fn set_goal(&mut self) -> BoxFuture<'_, Result<()>>;

    /// Returns whether a position has reached the goal.
    fn is_done(&self, position: &str) -> bool;

    /// Writes the next changes after a position. A mirror keeps `counts` up to date.
    fn step<'a>(
        &'a mut self,
        sql: &'a SqlTransaction,
        position: &'a str,
        counts: &'a mut Counts,
    ) -> BoxFuture<'a, Result<Step>>;

    /// Prepares another attempt at a step that has failed, or returns the error if another attempt would not help.
    fn prepare_retry(&mut self, error: SqlError) -> Result<()> {
        Err(error)
    }

    /// Returns when there may be changes after the goal.
    fn changed(&self) -> BoxFuture<'_, Result<()>>;
}
