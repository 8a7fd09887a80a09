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
mod source;
pub(crate) mod tables;

use std::time::Duration;

use prkdb_types::ErrorCode;

pub use self::changes::RowChange;
use self::source::{Follower, Source, Step};
use crate::{
    Plan, SqlDb, SqlTransaction, Table,
    error::{Result, SqlError},
    retry::{Outage, RECONNECT_TIMEOUT},
};

/// How often an idle sink compares its position with the one in SQL.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The remedy for tables that can no longer be kept equal to their collections.
const COPY_AGAIN: &str = "to replace all rows of its tables with a new copy, delete the sink's row in prkdb_sinks and restart the sink";

/// Keeps tables equal to the collections of a `PrkDb`, or fills them from the collections of a `Client`.
///
/// The tables belong to the sink: it creates them without foreign keys, and its first run deletes their rows. Its calls
/// may be cancelled at any time.
#[must_use = "a sink does nothing before `run` or `catch_up`"]
pub struct Sink<S: Source> {
    name: String,
    sql: SqlDb,
    follower: S::Follower,
    reconnect_timeout: Duration,
    owner: i64,
    role: Role,
    /// The position in SQL; `None` while it is in doubt.
    position: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    New,
    Owner,
    Replaced,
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
            role: Role::New,
            position: None,
        }
    }

    /// Sets how long [`Sink::run`] keeps trying while a server is away. Default: 5 minutes.
    pub fn reconnect_timeout(self, timeout: Duration) -> Self {
        Self { reconnect_timeout: timeout, ..self }
    }

    /// Returns when everything that was committed before the call is in the tables. It can be repeated after an error.
    ///
    /// Fails with `conflict_detected` if another sink with this name has started since, and with `identity_mismatch` if
    /// the tables were copied from another database or collection, or before a recovery. Fails with `offset_out_of_range`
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
                Err(error) if self.role == Role::Replaced => return Err(error),
                Err(error) => outage.pause(error, self.reconnect_timeout).await?,
            }
        }
    }

    fn named(&self, error: SqlError) -> SqlError {
        error.about(format_args!("sink '{}'", self.name))
    }

    /// Returns the follower to add a table to it. The next call then creates the table.
    fn follower_mut(&mut self) -> &mut S::Follower {
        (self.role, self.position) = (Role::New, None);
        &mut self.follower
    }

    async fn follow(&mut self, outage: &mut Outage) -> Result<CaughtUp> {
        if self.role == Role::New {
            self.take_over().await?;
        }
        self.follower.set_goal().await?;
        if self.is_done() {
            // A promoted replica or a restored backup may lack the last steps.
            let stored = self.sql.get::<SinkRow>(&self.name).await?.map(|row| row.position);
            self.position.take_if(|known| Some(&*known) != stored.as_ref());
        }
        let mut rows = 0;
        while !self.is_done() {
            self.position = None;
            let transaction = self.sql.begin().await?;
            let mut row = self.lock_row(&transaction).await?;
            let step: Step = match self.follower.step(&transaction, &row.position).await {
                Ok(step) => step,
                Err(error) => {
                    self.follower.prepare_retry(error)?;
                    transaction.rollback().await?;
                    continue;
                }
            };
            row.position = step.position;
            transaction.put(&row).await?;
            transaction.commit().await?;
            self.position = Some(row.position);
            rows += step.rows;
            outage.end();
        }
        outage.end();
        Ok(CaughtUp { rows })
    }

    fn is_done(&self) -> bool {
        self.position.as_ref().is_some_and(|position| self.follower.is_done(position))
    }

    /// The lock also waits for a commit whose answer was lost, so the position is the true one.
    async fn lock_row(&mut self, transaction: &SqlTransaction) -> Result<SinkRow> {
        let mut row = transaction.lock::<SinkRow>(&self.name).await?;
        if let Some(row) = row.as_mut().filter(|row| row.owner == tables::NO_OWNER) {
            self.check_unshared(transaction).await?;
            row.owner = self.owner;
        }
        row.filter(|row| row.owner == self.owner).ok_or_else(|| {
            self.role = Role::Replaced;
            let message = "another sink with this name has taken over, or the sink's row in prkdb_sinks was deleted";
            SqlError::new(ErrorCode::ConflictDetected, message)
        })
    }

    async fn check_unshared(&mut self, sql: &crate::Session) -> Result<()> {
        let checked = tables::check_unshared(sql, &self.name, &self.follower.tables()).await;
        checked.inspect_err(|error| {
            if error.code() == ErrorCode::ConflictDetected {
                self.role = Role::Replaced;
            }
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
        let SinkRow { source: known, owner: last_owner, .. } = sql.get_or_insert(new).await?;
        if known != source {
            let message = format!(
                "its tables were copied from database {known}, but the source is database {source}; {COPY_AGAIN}"
            );
            return Err(SqlError::new(ErrorCode::IdentityMismatch, message));
        }
        if last_owner == tables::NO_OWNER {
            self.check_unshared(sql).await?;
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
        self.role = Role::Owner;
        Ok(())
    }
}
