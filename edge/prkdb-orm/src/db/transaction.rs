//! Transactions and savepoints.

use std::{
    ops::Deref,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use prkdb_types::{Isolation, limits::MAX_SAVEPOINTS};

use super::{Published, Session, SqlDb, session::Lease};
use crate::{
    driver::{Mode, Output},
    error::{Result, SqlError},
    retry::Conflicts,
    sql::{Dialect, Statement, script::SavepointStep},
};

#[derive(Clone, Copy)]
pub(super) enum Level {
    ReadCommitted,
    /// Several reads of one moment, without locks.
    ReadOnly,
    Isolated(Isolation),
}

impl Level {
    fn begin(self, dialect: Dialect) -> &'static str {
        match (dialect, self) {
            (Dialect::Sqlite, Self::ReadOnly) | (Dialect::MySql, Self::ReadCommitted) => "BEGIN",
            // A reader that becomes a writer could only fail.
            (Dialect::Sqlite, _) => "BEGIN IMMEDIATE",
            (Dialect::Postgres, Self::ReadCommitted) => "BEGIN ISOLATION LEVEL READ COMMITTED",
            (Dialect::Postgres, Self::Isolated(Isolation::Serializable)) => {
                "BEGIN ISOLATION LEVEL SERIALIZABLE"
            }
            (Dialect::Postgres, _) => "BEGIN ISOLATION LEVEL REPEATABLE READ",
            (Dialect::MySql, Self::ReadOnly) => {
                "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; BEGIN"
            }
            // MySQL's repeatable read loses updates.
            (Dialect::MySql, Self::Isolated(_)) => {
                "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; BEGIN"
            }
        }
    }
}

/// The state of an open transaction.
pub(super) struct Open {
    lease: Lease,
    /// After a deadlock MySQL has rolled back, and would commit each later statement by itself.
    failure: Option<SqlError>,
    savepoints: Vec<Savepoint>,
    published: Arc<Mutex<Vec<Published>>>,
    /// A raw statement has tried to turn foreign keys off, which SQLite ignores in a transaction.
    expects_keys_off: bool,
    /// See [`SqlTransaction::before_commit`].
    last_statements: Vec<Statement>,
    is_committed: bool,
}

struct Savepoint {
    name: String,
    /// A raw statement has set it, so only a raw statement can refer to it.
    is_raw: bool,
    /// The number of changes that were published before it.
    published: usize,
}

impl Open {
    fn check(&self) -> Result<()> {
        let failure = self.failure.clone();
        failure.map_or(Ok(()), |it| {
            Err(it.about("the transaction can only be rolled back after this error"))
        })
    }

    pub(super) async fn run(&mut self, statement: Statement, mode: Mode) -> Result<Output> {
        self.check()?;
        self.run_checked(statement, mode)
            .await
            .inspect_err(|error| self.failure = Some(error.clone()))
    }

    async fn run_checked(&mut self, mut statement: Statement, mode: Mode) -> Result<Output> {
        statement.is_in_transaction = true;
        if statement.script.keys_off.is_some() {
            Box::pin(self.check_no_key_actions()).await?;
            self.expects_keys_off = true;
        }
        // A check afterwards could neither undo a commit, nor tell a new transaction from this one.
        if statement.script.ends_transaction {
            return Err(SqlError::invalid(
                "the raw statement was not run, because it would end the enclosing transaction; run a script that has its own transaction with `SqlDb::raw`, or use `commit` and `rollback`",
            ));
        }
        let steps = std::mem::take(&mut statement.script.savepoints);
        let output = self.lease.run(statement, mode).await?;
        steps.into_iter().try_for_each(|step| self.track(step, true))?;
        Ok(output)
    }

    /// Fails if a foreign key of SQLite could change rows, although the user has tried to turn it off.
    async fn check_no_key_actions(&mut self) -> Result<()> {
        let query = "SELECT m.name FROM pragma_foreign_keys p, sqlite_master m, pragma_foreign_key_list(m.name) f
            WHERE p.foreign_keys AND m.type = 'table'
                AND (f.on_delete NOT IN ('NO ACTION', 'RESTRICT') OR f.on_update NOT IN ('NO ACTION', 'RESTRICT'))";
        let found = self.lease.run(Statement::new(Dialect::Sqlite, query), Mode::Read).await?;
        let Some(table) = found.scalar() else { return Ok(()) };
        Err(SqlError::invalid(format!(
            "SQLite ignores PRAGMA foreign_keys in a transaction, so a foreign key could change the rows of table '{table}'; run the whole script with `SqlDb::raw`"
        )))
    }

    /// Applies a statement that the server has run to the savepoints and the published changes.
    fn track(&mut self, step: SavepointStep, is_raw: bool) -> Result<()> {
        let mut published = self.published.lock().unwrap_or_else(PoisonError::into_inner);
        match step {
            SavepointStep::Set(name) => {
                self.savepoints.push(Savepoint { name, is_raw, published: published.len() });
            }
            SavepointStep::Release(name) => {
                if let Ok((depth, _)) = self.savepoint(&name, is_raw) {
                    self.savepoints.truncate(depth);
                }
            }
            SavepointStep::RollBackTo(name) => match self.savepoint(&name, is_raw) {
                Ok((depth, count)) => {
                    self.savepoints.truncate(depth + 1);
                    published.truncate(count);
                }
                // A stored procedure may have set the savepoint.
                Err(_) if published.is_empty() => {}
                Err(error) => return Err(error.about("cannot undo the published changes")),
            },
        }
        Ok(())
    }

    /// Returns the depth of the latest savepoint with a name, and how many changes were published before it.
    fn savepoint(&self, name: &str, is_raw: bool) -> Result<(usize, usize)> {
        let mut known = self.savepoints.iter().enumerate();
        let found = known.rfind(|(_, it)| it.name == name && it.is_raw == is_raw);
        let found = found.map(|(depth, it)| (depth, it.published));
        found.ok_or_else(|| SqlError::invalid(format!("the transaction has no savepoint '{name}'")))
    }

    async fn prepare_commit(&mut self) -> Result<()> {
        self.check()?;
        for statement in std::mem::take(&mut self.last_statements) {
            self.run(statement, Mode::Write).await?;
        }
        // The transaction may have added a foreign key since the first check.
        if self.expects_keys_off {
            self.check_no_key_actions().await?;
        }
        Ok(())
    }
}

/// A transaction, with the calls of [`Session`]. It is rolled back when it is dropped.
///
/// After a statement has failed, it refuses all calls but a rollback, as a whole or to a savepoint.
#[derive(Debug)]
#[must_use = "nothing is stored before the commit"]
pub struct SqlTransaction {
    session: Session,
    published: Arc<Mutex<Vec<Published>>>,
}

impl Deref for SqlTransaction {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.session
    }
}

impl SqlDb {
    /// Begins a transaction at the level `READ COMMITTED`. To change a row that others change too, use
    /// [`Session::update`], which locks it, or [`SqlDb::transact`].
    pub async fn begin(&self) -> Result<SqlTransaction> {
        self.begin_at(Level::ReadCommitted).await
    }

    /// Runs a transaction and commits it. After a conflict it runs again, up to 64 times.
    pub async fn transact<R, F>(
        &self,
        isolation: Isolation,
        run: impl FnMut(SqlTransaction) -> F,
    ) -> Result<R>
    where
        F: Future<Output = Result<R>>,
    {
        self.until_committed(Level::Isolated(isolation), run).await
    }
}

impl Session {
    pub(super) async fn begin_at(&self, level: Level) -> Result<SqlTransaction> {
        let mut lease = Lease::take(&self.server).await?;
        lease.run(self.sql(level.begin(self.dialect())), Mode::Write).await?;
        let published = Arc::default();
        let open = Open {
            lease,
            failure: None,
            savepoints: Vec::new(),
            published: Arc::clone(&published),
            expects_keys_off: false,
            last_statements: Vec::new(),
            is_committed: false,
        };
        let session =
            Self { server: Arc::clone(&self.server), transaction: Some(Arc::new(open.into())) };
        Ok(SqlTransaction { session, published })
    }

    pub(super) async fn until_committed<R, F>(
        &self,
        level: Level,
        mut run: impl FnMut(SqlTransaction) -> F,
    ) -> Result<R>
    where
        F: Future<Output = Result<R>>,
    {
        let mut conflicts = Conflicts::default();
        loop {
            let transaction = self.begin_at(level).await?;
            let outcome = run(transaction.handle()).await;
            if transaction.is_committed().await {
                return outcome;
            }
            match transaction.finish(outcome).await {
                Ok(result) => return Ok(result),
                Err(error) => conflicts.pause(error).await?,
            }
        }
    }
}

impl SqlTransaction {
    /// Returns another handle of the transaction. A closure that owns its handle can be spawned whatever it borrows.
    pub(crate) fn handle(&self) -> Self {
        Self { session: self.session.clone(), published: Arc::clone(&self.published) }
    }

    /// Rolls back, and begins another transaction.
    pub(crate) async fn start_over(&self) -> Result<Self> {
        self.handle().rollback().await?;
        self.begin_at(Level::ReadCommitted).await
    }

    async fn open(&self) -> tokio::sync::MutexGuard<'_, Open> {
        self.transaction.as_ref().expect("begin_at sets the state").lock().await
    }

    /// Sets statements that run just before the commit. A rollback closes the connection instead, and so releases its locks.
    pub(crate) async fn before_commit(&self, statements: Vec<Statement>) {
        self.open().await.last_statements = statements;
    }

    /// Returns whether one of its handles was committed.
    async fn is_committed(&self) -> bool {
        self.open().await.is_committed
    }

    pub(super) fn published(&self) -> MutexGuard<'_, Vec<Published>> {
        self.published.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// In SQL, savepoints are named by their depth.
    fn on_savepoint(&self, verb: &'static str, depth: usize) -> Statement {
        let mut sql = self.sql(verb);
        sql.push("SAVEPOINT prkdb_").number(depth as u64);
        sql
    }

    /// Sets a savepoint. It hides an earlier one with the same name.
    pub async fn savepoint(&self, name: &str) -> Result<()> {
        let mut open = self.open().await;
        let depth = open.savepoints.len();
        if open.savepoints.iter().filter(|it| !it.is_raw).count() == MAX_SAVEPOINTS {
            return Err(SqlError::invalid(format!(
                "a transaction can have at most {MAX_SAVEPOINTS} savepoints"
            )));
        }
        open.run(self.on_savepoint("", depth), Mode::Write).await?;
        open.track(SavepointStep::Set(name.to_owned()), false)
    }

    /// Undoes what was written and published since a savepoint, which stays. A conflict cannot be undone this way.
    pub async fn rollback_to_savepoint(&self, name: &str) -> Result<()> {
        let mut open = self.open().await;
        let (depth, _) = open.savepoint(name, false)?;
        open.failure.take_if(|failure| !failure.is_conflict());
        open.run(self.on_savepoint("ROLLBACK TO ", depth), Mode::Write).await?;
        open.track(SavepointStep::RollBackTo(name.to_owned()), false)
    }

    /// Removes a savepoint and all later ones. The writes stay.
    pub async fn release_savepoint(&self, name: &str) -> Result<()> {
        let mut open = self.open().await;
        let (depth, _) = open.savepoint(name, false)?;
        open.run(self.on_savepoint("RELEASE ", depth), Mode::Write).await?;
        open.track(SavepointStep::Release(name.to_owned()), false)
    }

    /// Stores everything that was written and published, or nothing.
    pub async fn commit(self) -> Result<()> {
        // The outbox row comes last: the transaction holds all its locks by then, so rows about one record get their
        // ids in the order of the commits.
        let published = std::mem::take(&mut *self.published());
        let prepared = self.write_outbox_row(&published).await;
        let mut open = self.open().await;
        prepared.inspect_err(|_| open.lease.abandon())?;
        Box::pin(open.prepare_commit()).await.inspect_err(|_| open.lease.abandon())?;
        self.end(&mut open, "COMMIT").await.map_err(SqlError::in_commit)?;
        open.is_committed = true;
        Ok(())
    }

    /// Undoes everything that was written and published.
    pub async fn rollback(self) -> Result<()> {
        // If the statement fails, closing the connection has the same effect.
        drop(self.end(&mut *self.open().await, "ROLLBACK").await);
        Ok(())
    }

    async fn end(&self, open: &mut Open, verb: &'static str) -> Result<()> {
        open.lease.run(self.sql(verb), Mode::Write).await.inspect_err(|_| open.lease.abandon())?;
        if open.last_statements.is_empty() {
            open.lease.release();
        } else {
            open.lease.abandon();
        }
        Ok(())
    }

    /// Commits after a success, and rolls back after an error, unless a closure has already committed its handle.
    pub(crate) async fn finish<R>(self, outcome: Result<R>) -> Result<R> {
        if self.is_committed().await {
            return outcome;
        }
        if outcome.is_ok() { self.commit().await } else { self.rollback().await }.and(outcome)
    }
}
