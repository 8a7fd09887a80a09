//! The outbox: delivers what SQL transactions have published, exactly once.
//!
//! Delivered rows are deleted, and no "last id" is kept: a row with a lower id may become visible later.

#[cfg(feature = "engine")]
mod embedded;
#[cfg(feature = "client")]
mod node;
#[cfg(feature = "engine")]
mod receipt;
mod target;

use std::time::Duration;

use prkdb_types::ErrorCode;

use self::target::{Courier, OutboxState, Target};
use crate::{
    OutboxTable, SqlDb, SqlQuery as _,
    error::{Result, SqlError},
    retry::{Outage, POLL_INTERVAL, RECONNECT_TIMEOUT, random_id},
};

/// Moves the rows of [`OutboxTable`] into the collections of a `PrkDb` or a `Client`.
///
/// Several outboxes may run for one SQL database, all with the same target: another target fails with `identity_mismatch`.
/// Their calls may be cancelled at any time.
/// A row that cannot be delivered stops the outbox, and the error names it.
#[must_use = "an outbox does nothing before `run` or `drain`"]
pub struct Outbox<T: Target> {
    sql: SqlDb,
    courier: T::Courier,
    reconnect_timeout: Duration,
    /// Known after the first call.
    identity: Option<i64>,
}

impl<T: Target> Outbox<T> {
    /// Makes an outbox from a SQL database to a target.
    pub fn new(sql: &SqlDb, target: &T) -> Self {
        Self {
            sql: sql.clone(),
            courier: target.courier(),
            reconnect_timeout: RECONNECT_TIMEOUT,
            identity: None,
        }
    }

    /// Sets how long [`Outbox::run`] keeps trying while a server is away. Default: 5 minutes.
    pub fn reconnect_timeout(self, timeout: Duration) -> Self {
        Self { reconnect_timeout: timeout, ..self }
    }

    /// Delivers everything that was committed before the call. Returns the number of transactions that it delivered.
    /// It can be repeated after an error.
    pub async fn drain(&mut self) -> Result<usize> {
        self.deliver(&mut Outage::default()).await
    }

    /// Delivers until an error occurs that a retry cannot fix, or until the future is dropped.
    pub async fn run(&mut self) -> Result<()> {
        let mut outage = Outage::default();
        loop {
            match self.deliver(&mut outage).await {
                Ok(0) => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(_) => {}
                Err(error) => outage.pause(error.about("outbox"), self.reconnect_timeout).await?,
            }
        }
    }

    async fn deliver(&mut self, outage: &mut Outage) -> Result<usize> {
        let identity = self.identity().await?;
        let last = self.sql.query::<OutboxTable>().max(OutboxTable::ID).await?;
        let mut delivered = 0;
        loop {
            let step = self.courier.step(&self.sql, identity, last).await?;
            outage.end();
            let Some(rows) = step else { return Ok(delivered) };
            delivered += rows;
        }
    }

    async fn identity(&mut self) -> Result<i64> {
        if let Some(identity) = self.identity {
            return Ok(identity);
        }
        self.sql.migrate::<(OutboxTable, OutboxState)>().await?;
        let new = OutboxState {
            id: OutboxState::ONLY,
            identity: random_id(),
            sending: None,
            settled: None,
            target: None,
        };
        let target = self.courier.target().await?;
        self.sql.get_or_insert(new).await?;
        let (transaction, mut state) = OutboxState::lock(&self.sql).await?;
        let first = state.target.get_or_insert_with(|| target.clone());
        if *first != target {
            let message = format!(
                "the rows of prkdb_outbox go to database {first}, but this outbox writes to database {target}, so each would get only some of them. If this database replaces the other, as after a restore, stop all outboxes, and run: UPDATE prkdb_outbox_state SET target = NULL"
            );
            transaction.rollback().await?;
            return Err(SqlError::new(ErrorCode::IdentityMismatch, message));
        }
        transaction.put(&state).await?;
        transaction.commit().await?;
        Ok(*self.identity.insert(state.identity))
    }
}
