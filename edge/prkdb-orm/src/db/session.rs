//! Runs statements: on any connection of the pool, or on that of a transaction.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use prkdb_types::ErrorCode;

use super::transaction::{Level, Open};
use crate::{
    driver::{self, Connection, Mode, Output, Pool, SqlOptions},
    error::{Result, SqlError},
    retry::Conflicts,
    sql::{Dialect, Statement, script::KeysOff},
};

/// The calls on rows, which [`SqlDb`](crate::SqlDb) and [`SqlTransaction`](crate::SqlTransaction) both have. A function
/// that takes a `&Session` works with either.
#[derive(Clone)]
pub struct Session {
    pub(super) server: Arc<Server>,
    pub(super) transaction: Option<Arc<tokio::sync::Mutex<Open>>>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.server.name)
    }
}

pub(super) struct Server {
    pub(super) name: String,
    pub(super) dialect: Dialect,
    pub(super) pool: Box<dyn Pool>,
    pub(super) options: SqlOptions,
    pub(super) statements: AtomicU64,
}

/// A connection that returns to the pool only by [`Lease::release`]. A call that is cancelled therefore leaves neither
/// an open transaction nor half a statement to the next caller.
pub(super) struct Lease {
    server: Arc<Server>,
    connection: Option<Box<dyn Connection>>,
    is_awaiting_answer: bool,
    /// Whether the server has refused a write as read-only. A new connection may reach the next primary.
    is_read_only: bool,
    /// Whether a script has turned SQLite's foreign keys off, which must not affect the next call.
    has_keys_off: bool,
}

impl Lease {
    pub(super) async fn take(server: &Arc<Server>) -> Result<Self> {
        let connection = server.pool.connection().await;
        let connection =
            connection.map_err(|error| driver::classify(&error).about(&server.name))?;
        Ok(Self {
            server: Arc::clone(server),
            connection: Some(connection),
            is_awaiting_answer: false,
            is_read_only: false,
            has_keys_off: false,
        })
    }

    /// Runs a statement. If that begins or ends a transaction behind the back of this crate, gives up the connection.
    pub(super) async fn run(&mut self, statement: Statement, mode: Mode) -> Result<Output> {
        let is_in_transaction = statement.is_in_transaction;
        let may_control_transaction = statement.script.may_control_transaction;
        let keys_off = statement.script.keys_off.filter(|_| !is_in_transaction);
        let has_one_connection = self.server.pool.has_one_connection();
        if keys_off == Some(KeysOff::ForLaterCalls) && !has_one_connection {
            return Err(SqlError::invalid(
                "the raw statement was not run, because PRAGMA foreign_keys affects only one connection of the pool; add the statements that need it to the same text, or set max_connections to 1",
            ));
        }
        if statement.script.needs_current_schema && self.server.dialect == Dialect::Sqlite {
            Box::pin(self.refresh_schema(is_in_transaction)).await?;
        }
        self.has_keys_off = keys_off.is_some();
        let output = self.send(statement, mode).await;
        self.has_keys_off &= output.is_err() || !has_one_connection;
        // A transaction only accepts a rollback after an error. With one connection, the next call can end what this one began.
        let needs_no_check =
            if is_in_transaction { output.is_err() } else { output.is_ok() && has_one_connection };
        if !may_control_transaction || needs_no_check {
            return output;
        }
        let checked = match output {
            Ok(output) => {
                Box::pin(self.expect_transaction(is_in_transaction)).await.map(|()| output)
            }
            failed => failed,
        };
        checked.inspect_err(|_| self.abandon())
    }

    /// A connection to SQLite notices that another one has changed the schema when it runs a query, but not when it prepares one.
    async fn refresh_schema(&mut self, is_in_transaction: bool) -> Result<()> {
        // After a raw `BEGIN`, a query would start a read, and SQLite does not wait for the lock of a later write.
        let may_be_deferred = !is_in_transaction && self.server.pool.has_one_connection();
        if may_be_deferred && self.is_transaction_open().await? {
            return Ok(());
        }
        let query = Statement::new(Dialect::Sqlite, "SELECT 1 FROM sqlite_master LIMIT 0");
        self.send(query, Mode::Read).await.map(drop)
    }

    async fn is_transaction_open(&mut self) -> Result<bool> {
        let dialect = self.server.dialect;
        let probe = match dialect {
            // Fails inside of a transaction.
            Dialect::Sqlite => "BEGIN; ROLLBACK",
            // Fails outside of a transaction. Only MariaDB has `@@in_transaction`.
            Dialect::MySql => "SAVEPOINT prkdb_probe; RELEASE SAVEPOINT prkdb_probe",
            // The two times are equal only in the first statement of a transaction.
            Dialect::Postgres => "SELECT WHERE transaction_timestamp() <> statement_timestamp()",
        };
        Ok(match (dialect, self.send(Statement::new(dialect, probe), Mode::Write).await) {
            (Dialect::Postgres, output) => output?.affected > 0,
            (_, Err(error)) if error.code() != ErrorCode::InvalidArgument => return Err(error),
            (Dialect::Sqlite, output) => output.is_err(),
            (Dialect::MySql, output) => output.is_ok(),
        })
    }

    async fn expect_transaction(&mut self, is_expected: bool) -> Result<()> {
        let message = match (is_expected, self.is_transaction_open().await?) {
            (false, true) => {
                "the raw statement left a transaction open, which was rolled back; add COMMIT to the same text, or use `begin`"
            }
            (true, false) => {
                "the raw statement has ended the transaction, so earlier writes may be stored; use `commit` or `rollback` instead"
            }
            _ => return Ok(()),
        };
        Err(SqlError::invalid(message))
    }

    async fn send(&mut self, mut statement: Statement, mode: Mode) -> Result<Output> {
        let Some(connection) = self.connection.as_mut().filter(|_| !self.is_awaiting_answer) else {
            return Err(SqlError::invalid(
                "the transaction has ended, or one of its calls was interrupted",
            ));
        };
        let Server { name, options, statements, .. } = self.server.as_ref();
        let (table, at_least) = (statement.table, statement.at_least.take());
        let named = |error: SqlError| match table {
            Some(table) => error.about(table),
            None => error,
        };
        statement.check().map_err(named)?;
        let limit = if statement.may_take_long { Duration::MAX } else { options.statement_timeout };
        statements.fetch_add(1, Ordering::Relaxed);
        self.is_awaiting_answer = true;
        let Ok(answer) = tokio::time::timeout(limit, connection.run(statement, mode)).await else {
            let message = format!("{name}: no response within {limit:?} (statement_timeout)");
            return Err(SqlError::new(ErrorCode::Unreachable, message));
        };
        let answer = match (answer.map_err(|error| driver::classify(&error)), at_least) {
            (Err(error), _) if error.code() == ErrorCode::Unreachable => {
                return Err(error.about(name));
            }
            (Ok(output), Some((rows, error))) if output.affected < rows => Err(error),
            (answer, _) => answer.map_err(named),
        };
        self.is_awaiting_answer = false;
        self.is_read_only |= answer.as_ref().is_err_and(|error| error.is_read_only);
        answer
    }

    pub(super) fn release(&mut self) {
        if self.is_awaiting_answer || self.is_read_only || self.has_keys_off {
            self.abandon();
        }
        self.connection = None;
    }

    pub(super) fn abandon(&mut self) {
        if let Some(connection) = self.connection.take() {
            if self.has_keys_off {
                connection.abandon_with_keys_off();
            } else {
                connection.abandon();
            }
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.abandon();
    }
}

impl Session {
    pub(crate) fn dialect(&self) -> Dialect {
        self.server.dialect
    }

    pub(crate) fn sql(&self, text: &'static str) -> Statement {
        Statement::new(self.dialect(), text)
    }

    pub(crate) fn run(
        &self,
        statement: Statement,
        mode: Mode,
    ) -> prkdb_types::adapter::BoxFuture<'_, Result<Output>> {
        // Boxed, to keep the futures of all calls small.
        Box::pin(async move {
            if let Some(transaction) = &self.transaction {
                return transaction.lock().await.run(statement, mode).await;
            }
            let mut lease = Lease::take(&self.server).await?;
            let output = lease.run(statement, mode).await;
            lease.release();
            output.map_err(|error| if mode == Mode::Read { error } else { error.in_commit() })
        })
    }

    /// Runs statements in order, and returns the number of affected rows.
    pub(crate) async fn execute(&self, statements: Vec<Statement>) -> Result<usize> {
        let mut affected = 0;
        if let Some(transaction) = &self.transaction {
            // Under one lock, a cancellation always interrupts a statement, and half a batch cannot be committed.
            let mut open = transaction.lock().await;
            for statement in statements {
                affected += open.run(statement, Mode::Write).await?.affected;
            }
        } else {
            for statement in statements {
                affected += self.run(statement, Mode::Write).await?.affected;
            }
        }
        Ok(affected)
    }

    /// Runs `work` in the connection's open transaction. Without one, runs it in a new transaction, and again after a conflict.
    pub(crate) async fn atomically<R, F>(&self, mut work: impl FnMut(Self) -> F) -> Result<R>
    where
        F: Future<Output = Result<R>>,
    {
        if self.transaction.is_some() {
            return work(self.clone()).await;
        }
        self.until_committed(Level::ReadCommitted, |transaction| work(Self::clone(&transaction)))
            .await
    }

    /// Runs the statements for some rows atomically. One row needs no transaction.
    pub(crate) async fn write(&self, rows: usize, statements: Vec<Statement>) -> Result<usize> {
        if self.transaction.is_some() {
            return self.execute(statements).await;
        }
        if rows > 1 {
            return self
                .atomically(async |session: Self| session.execute(statements.clone()).await)
                .await;
        }
        let mut conflicts = Conflicts::default();
        loop {
            match self.execute(statements.clone()).await {
                Err(error) => conflicts.pause(error).await?,
                done => return done,
            }
        }
    }
}
