//! The sink: follows collections into tables.
//!
//! One SQL transaction holds some changes and the position after them, so a crash neither repeats nor loses a change.
//! The sink's row in `prkdb_sinks` also names its owner: the last sink that started under that name.

mod changes;
#[cfg(feature = "engine")]
mod embedded;
#[cfg(feature = "client")]
mod node;
#[cfg(feature = "client")]
mod offsets;
mod ownership;
mod source;
pub(crate) mod tables;

use std::{collections::BTreeMap, time::Duration};

use prkdb_types::ErrorCode;

pub use self::changes::RowChange;
use self::{
    ownership::{OwnedTable, Owner},
    source::{Counts, Follower, Source},
};
use crate::{
    Plan, SqlDb, SqlTransaction, Table,
    error::{Result, SqlError},
    retry::{Outage, POLL_INTERVAL, RECONNECT_TIMEOUT},
};

/// How often an idle sink compares its position with the one in SQL.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often one call starts again because a collection was dropped during it.
const DROPS_MAX: usize = 64;

/// The remedy for tables that can no longer be kept equal to their collections.
const COPY_AGAIN: &str = "to replace all rows of its tables with a new copy, delete the sink's row in prkdb_sinks and restart the sink";

/// Keeps tables equal to the collections of a `PrkDb`, or fills them from the collections of a `Client`.
///
/// The tables belong to the sink: it creates them without foreign keys, and refuses a table with rows or columns of another origin. Its calls
/// may be cancelled at any time.
#[must_use = "a sink does nothing before `run` or `catch_up`"]
pub struct Sink<S: Source> {
    name: String,
    sql: SqlDb,
    follower: S::Follower,
    reconnect_timeout: Duration,
    owner: i64,
    /// `None` until the sink has taken over its row.
    tables: Option<Vec<OwnedTable>>,
    /// Whether it has counted the rows of its tables since then.
    has_counted: bool,
    /// The position in SQL; `None` while it is in doubt.
    position: Option<String>,
}

/// What [`Sink::catch_up`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CaughtUp {
    /// Rows that were written or deleted.
    pub rows: usize,
}

#[derive(Table)]
#[table(name = "prkdb_sinks")]
struct SinkRow {
    #[key]
    name: String,
    /// The id of the database or cluster.
    source: String,
    owner: i64,
    /// JSON of the follower; empty before the first step.
    position: String,
}

impl<S: Source> Sink<S> {
    /// Makes a sink without tables. It continues where the last sink with this name stopped.
    pub fn new(name: &str, source: &S, sql: &SqlDb) -> Self {
        Self {
            name: name.to_owned(),
            sql: sql.clone(),
            follower: source.follower(),
            reconnect_timeout: RECONNECT_TIMEOUT,
            owner: crate::retry::random_id(),
            tables: None,
            has_counted: false,
            position: None,
        }
    }

    /// Sets how long [`Sink::run`] keeps trying while a server is away. Default: 5 minutes.
    pub fn reconnect_timeout(self, timeout: Duration) -> Self {
        Self { reconnect_timeout: timeout, ..self }
    }

    /// Returns when everything that was committed before the call is in the tables. It can be repeated after an error.
    ///
    /// Fails with `conflict_detected` if another sink has taken over its name or a table, and with `identity_mismatch`
    /// if the tables were copied from another database or collection, or before a recovery. Fails with `offset_out_of_range`
    /// if a node has removed records that the sink has not read.
    pub async fn catch_up(&mut self) -> Result<CaughtUp> {
        self.follow(&mut Outage::default()).await.map_err(|error| self.named(error))
    }

    /// Follows the collections until an error occurs that a retry cannot fix, or until the future is dropped.
    pub async fn run(&mut self) -> Result<()> {
        let mut outage = Outage::default();
        loop {
            match self.follow(&mut outage).await.map_err(|error| self.named(error)) {
                Ok(_) => {
                    let changed =
                        tokio::time::timeout(IDLE_CHECK_INTERVAL, self.follower.changed());
                    changed.await.unwrap_or(Ok(())).map_err(|error| self.named(error))?;
                }
                Err(error) => outage.pause(error, self.reconnect_timeout).await?,
            }
        }
    }

    fn named(&self, error: SqlError) -> SqlError {
        error.about(format_args!("sink '{}'", self.name))
    }

    /// Returns the follower to add a table to it. The next call then creates the table.
    fn follower_mut(&mut self) -> &mut S::Follower {
        self.tables = None;
        self.position = None;
        &mut self.follower
    }

    async fn follow(&mut self, outage: &mut Outage) -> Result<CaughtUp> {
        use ErrorCode::{CollectionNotFound, PartitionNotFound};
        if self.tables.is_none() {
            Box::pin(self.take_over()).await?;
        }
        let mut done = CaughtUp::default();
        let mut drops = 0;
        while let Err(error) = Box::pin(self.reach_goal(outage, &mut done)).await {
            drops += 1;
            let is_dropped = matches!(error.code(), CollectionNotFound | PartitionNotFound);
            if !(is_dropped && S::Follower::IS_MIRROR && drops < DROPS_MAX) {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        outage.end();
        Ok(done)
    }

    async fn reach_goal(&mut self, outage: &mut Outage, done: &mut CaughtUp) -> Result<()> {
        self.follower.set_goal().await?;
        if self.is_done() && !self.is_unchanged().await? {
            self.position = None;
        }
        while !self.is_done() {
            self.position = None;
            let transaction = self.sql.begin().await?;
            let mut row = self.lock_row(&transaction).await?;
            let (owners, mut counts) = self.lock_tables(&transaction, &mut row.position).await?;
            let step = match self.follower.step(&transaction, &row.position, &mut counts).await {
                Ok(step) => step,
                Err(error) => {
                    self.follower.prepare_retry(error)?;
                    transaction.rollback().await?;
                    continue;
                }
            };
            for (owned, owner) in self.tables().iter().zip(owners) {
                let count = counts.get(owned.table.name).copied().unwrap_or(0);
                if owner != Owner::Caller(count) {
                    transaction.put(&owned.row(&self.name, count)).await?;
                }
            }
            row.position = step.position;
            transaction.put(&row).await?;
            transaction.commit().await?;
            self.position = Some(row.position);
            self.has_counted = true;
            done.rows += step.rows;
            outage.end();
        }
        Ok(())
    }

    fn tables(&self) -> &[OwnedTable] {
        self.tables.as_deref().unwrap_or_default()
    }

    /// Returns whether the position and the tables are as the last step has left them. It takes no lock.
    async fn is_unchanged(&self) -> Result<bool> {
        // A promoted replica or a restored backup may lack the last steps.
        if self.sql.get::<SinkRow>(&self.name).await?.map(|row| row.position) != self.position {
            return Ok(false);
        }
        for owned in self.tables() {
            let is_changed = match owned.owner(&self.sql, &self.name, false).await? {
                Owner::Caller(0) => false,
                Owner::Caller(_) => match owned.is_empty(&self.sql).await {
                    // The table is being recreated, and the sink has nothing to write meanwhile.
                    Err(error) if error.code() == ErrorCode::TableMismatch => false,
                    is_empty => is_empty?,
                },
                _ => true,
            };
            if is_changed {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Locks the tables against other sinks, and returns their owners so far and their numbers of rows. Resets the position of
    /// a table that must be copied again.
    async fn lock_tables(
        &self,
        sql: &SqlTransaction,
        position: &mut String,
    ) -> Result<(Vec<Owner>, Counts)> {
        let mut owners = Vec::new();
        for owned in self.tables() {
            let owner = owned.lock(sql, &self.name).await?;
            Self::check_owner(owned, &owner, position)?;
            // A program or another sink may have filled the table since this sink started.
            if !owner.is_caller(owned, position) && !owned.is_empty(sql).await? {
                return Err(owned.foreign_rows(&owner));
            }
            owners.push(owner);
        }
        let mut counts = Counts::new();
        for (owned, owner) in self.tables().iter().zip(&owners) {
            let Some(reset) = S::Follower::without_table(position, owned.table.name) else {
                continue;
            };
            let expected = if let Owner::Caller(count) = owner { *count } else { 0 };
            let found = if S::Follower::IS_MIRROR && (!self.has_counted || *owner == Owner::Unknown)
            {
                owned.count(sql).await?
            } else if expected > 0 && owned.is_empty(sql).await? {
                0
            } else {
                expected
            };
            if found < expected || *owner == Owner::Deleted {
                tracing::warn!(
                    sink = self.name,
                    "rows of {} were deleted or replaced, so the sink copies it again",
                    owned.table
                );
                *position = reset;
            }
            counts.insert(owned.table.name, found);
        }
        Ok((owners, counts))
    }

    /// Fails if another sink has claimed a table since this sink filled it.
    fn check_owner(owned: &OwnedTable, owner: &Owner, position: &str) -> Result<()> {
        match (owner, S::Follower::without_table(position, owned.table.name)) {
            (Owner::Other(other), Some(_)) => Err(tables::displaced(other, owned.table)),
            _ => Ok(()),
        }
    }

    fn is_done(&self) -> bool {
        self.position.as_ref().is_some_and(|position| self.follower.is_done(position))
    }

    /// The lock also waits for a commit whose answer was lost, so the position is the true one.
    async fn lock_row(&self, transaction: &SqlTransaction) -> Result<SinkRow> {
        let mut row = transaction.lock::<SinkRow>(&self.name).await?;
        if let Some(row) = row.as_mut().filter(|row| row.owner == tables::NO_OWNER) {
            tables::check_unshared(transaction, &self.name, &self.follower.tables()).await?;
            row.owner = self.owner;
        }
        row.filter(|row| row.owner == self.owner).ok_or_else(|| {
            let message = "another sink with this name has taken over, or the sink's row in prkdb_sinks was deleted";
            SqlError::new(ErrorCode::ConflictDetected, message).into_final()
        })
    }

    async fn take_over(&mut self) -> Result<()> {
        let (sql, owner, tables) = (&self.sql.clone(), self.owner, self.follower.tables());
        if tables.is_empty() {
            return Err(SqlError::invalid("it has no table: add one with `table` or `rows`"));
        }
        for table in &tables {
            tables::check_references(sql, table).await?;
        }
        let source = self.follower.identity().await?;
        sql.migrate::<SinkRow>().await?;
        let new = SinkRow {
            name: self.name.clone(),
            source: source.clone(),
            owner,
            position: String::new(),
        };
        let SinkRow { source: known, owner: last_owner, position, .. } =
            sql.get_or_insert(new).await?;
        if known != source {
            let message = format!(
                "its tables were copied from database {known}, but the source is database {source}; {COPY_AGAIN}"
            );
            return Err(SqlError::new(ErrorCode::IdentityMismatch, message));
        }
        if last_owner == tables::NO_OWNER {
            tables::check_unshared(sql, &self.name, &tables).await?;
        }
        // All sinks lock tables in the order of their names.
        let mut owned = BTreeMap::new();
        for table in &tables {
            let one = OwnedTable::resolve(sql, table).await?;
            // The rows come first, because a sink commits its first rows together with its claim.
            let has_rows = crate::plan::exists(sql, table).await? && !one.is_empty(sql).await?;
            let owner = one.owner(sql, &self.name, false).await?;
            Self::check_owner(&one, &owner, &position)?;
            let is_own = owner.is_caller(&one, &position);
            if has_rows && !is_own {
                return Err(one.foreign_rows(&owner));
            }
            if is_own && owner == Owner::Unknown {
                // The plan may reset the position, which is the only record of the owner so far.
                sql.get_or_insert(one.row(&self.name, 0)).await?;
            }
            owned.insert(table.name, one);
        }
        let plan = Plan::make(sql, &tables, false).await?;
        // Reset before creating: after a crash in between, an empty table must not count as filled.
        let follower = &self.follower;
        let claim = |row: &mut SinkRow| {
            row.owner = owner;
            row.position = follower.before_plan(&row.position, &plan);
        };
        sql.update(&self.name, claim).await?;
        sql.apply(&plan).await?;
        self.tables = Some(owned.into_values().collect());
        self.has_counted = false;
        Ok(())
    }
}
