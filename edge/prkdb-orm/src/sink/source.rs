//! What a sink needs of the side that it reads.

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

pub struct Step {
    pub(super) position: String,
    pub(super) rows: usize,
}

/// A follower keeps no position of its own: each step starts at the one in SQL.
pub trait Follower: Send + Sync {
    fn tables(&self) -> Vec<&'static TableInfo>;

    /// Returns the id of the database or cluster.
    fn identity(&self) -> BoxFuture<'_, Result<String>>;

    /// Returns a position at which the tables and columns that a plan creates still have to be filled.
    fn before_plan(&self, position: &str, plan: &Plan) -> String;

    /// Notes the current end of the collections.
    fn set_goal(&mut self) -> BoxFuture<'_, Result<()>>;

    /// Returns whether a position has reached the goal.
    fn is_done(&self, position: &str) -> bool;

    /// Writes the next changes after a position.
    fn step<'a>(
        &'a mut self,
        sql: &'a SqlTransaction,
        position: &'a str,
    ) -> BoxFuture<'a, Result<Step>>;

    /// Prepares another attempt at a step that has failed, or returns the error if another attempt would not help.
    fn prepare_retry(&mut self, error: SqlError) -> Result<()> {
        Err(error)
    }

    /// Returns when there may be changes after the goal.
    fn changed(&self) -> BoxFuture<'_, Result<()>>;
}
