//! Plans and migrations: the statements that make tables fit their structs.

mod diff;
mod live;
mod losses;
mod types;

use std::fmt;

use chrono::Utc;
use prkdb_types::ErrorCode;

use self::{diff::Diff, live::LiveTable};
use crate::{
    Session, SqlDb, SqlTransaction, Table, Value,
    driver::Mode,
    error::{Result, SqlError},
    model::TableInfo,
    retry::Conflicts,
    sql::{Dialect, Statement},
};

/// One table, or a tuple of up to 12. Tuples may be nested.
pub trait Tables {
    #[doc(hidden)]
    fn tables() -> Vec<&'static TableInfo>;
}

impl<T: Table> Tables for T {
    fn tables() -> Vec<&'static TableInfo> {
        vec![T::table_info()]
    }
}

macro_rules! tuples {
    () => {};
    ($first:ident $($rest:ident)*) => {
        impl<$first: Tables, $($rest: Tables),*> Tables for ($first, $($rest),*) {
            fn tables() -> Vec<&'static TableInfo> {
                [$first::tables(), $($rest::tables()),*].concat()
            }
        }
        tuples!($($rest)*);
    };
}

tuples!(A B C D E F G H I J K L);

/// The statements that make tables fit their structs. It prints as SQL.
#[derive(Clone, Debug)]
#[must_use = "a plan changes nothing until it is applied"]
pub struct Plan {
    tables: Vec<&'static TableInfo>,
    has_foreign_keys: bool,
    has_drops: bool,
    steps: Steps,
}

#[derive(Clone, Debug, Default)]
struct Steps {
    new_tables: Vec<&'static str>,
    widened_tables: Vec<&'static str>,
    tables: Vec<Statement>,
    foreign_keys: Vec<Statement>,
    drops: Vec<Statement>,
}

impl Plan {
    pub(crate) async fn make(
        session: &Session,
        wanted: &[&'static TableInfo],
        has_foreign_keys: bool,
    ) -> Result<Self> {
        let mut plan = Self {
            tables: Vec::new(),
            has_foreign_keys,
            has_drops: false,
            steps: Steps::default(),
        };
        let collation = binary_collation(session).await?;
        for &table in wanted {
            match plan.tables.iter().find(|known| known.name == table.name) {
                Some(known) if std::ptr::eq(*known, table) => continue,
                Some(_) => return Err(SqlError::invalid(format!("two structs describe {table}"))),
                None => plan.tables.push(table),
            }
            let live = LiveTable::read(session, table).await?;
            Diff { session, table, live, collation, has_foreign_keys }
                .add_to(&mut plan.steps)
                .await?;
            for column in table.columns {
                if let (true, Some(other)) =
                    (has_foreign_keys, column.references.map(|other| other()))
                    && wanted.iter().all(|it| it.name != other.name)
                    && !exists(session, other).await?
                {
                    return Err(SqlError::mismatch(format!(
                        "{table} refers to the missing {other}: migrate both"
                    )));
                }
            }
        }
        Ok(plan)
    }

    /// Returns whether the tables fit already.
    pub fn is_empty(&self) -> bool {
        self.statements().is_empty()
    }

    /// Also drops the columns that have no field, and the indexes that the structs no longer declare.
    pub fn with_drops(self) -> Self {
        Self { has_drops: true, ..self }
    }

    /// Returns the names of the tables that the plan creates.
    pub(crate) fn new_tables(&self) -> &[&'static str] {
        &self.steps.new_tables
    }

    /// Returns the names of the existing tables to which the plan adds a column.
    pub(crate) fn widened_tables(&self) -> &[&'static str] {
        &self.steps.widened_tables
    }

    fn statements(&self) -> Vec<Statement> {
        let Steps { tables, foreign_keys, drops, .. } = &self.steps;
        tables
            .iter()
            .chain(foreign_keys)
            .chain(drops.iter().filter(|_| self.has_drops))
            .cloned()
            .collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.statements().iter().try_for_each(|statement| writeln!(f, "{};", statement.text()))
    }
}

/// Returns whether the database has a table.
pub(crate) async fn exists(session: &Session, table: &TableInfo) -> Result<bool> {
    Ok(!LiveTable::read(session, table).await?.columns.is_empty())
}

/// Returns a column that the struct does not have, and that the server does not compute from other columns.
pub(crate) async fn extra_column(session: &Session, table: &TableInfo) -> Result<Option<String>> {
    let mut columns = LiveTable::read(session, table).await?.columns.into_iter();
    Ok(columns
        .find(|it| !it.is_generated && table.all_names().all(|name| name != it.name))
        .map(|it| it.name))
}

/// Returns the collation with which MySQL or MariaDB compares bytes. `utf8mb4_bin` ignores trailing spaces.
async fn binary_collation(session: &Session) -> Result<&'static str> {
    let is_mariadb = session.dialect() == Dialect::MySql
        && session.raw("SELECT VERSION() LIKE '%MariaDB%'").fetch::<(bool,)>().await? == [(true,)];
    Ok(if is_mariadb { "utf8mb4_nopad_bin" } else { "utf8mb4_0900_bin" })
}

/// A change of data that [`SqlDb::run_once`] has run.
#[derive(Table)]
#[table(name = "prkdb_migrations")]
struct Migration {
    #[key]
    name: String,
    /// The time of its start, or [`UNFINISHED`].
    ran_at: String,
}

/// Marks a change on MySQL until its last step, because a change of a table commits the row early.
const UNFINISHED: &str = "unfinished";

impl Migration {
    /// Inserts the row. Waits while another process runs the change.
    async fn start(&self, transaction: &SqlTransaction) -> Result<()> {
        if transaction.dialect() != Dialect::MySql {
            return transaction.insert(self).await;
        }
        let name = || Value::Text(self.name.clone());
        // Unlike the lock of the row, this lock survives an early commit.
        let on_lock = |start, end| {
            let mut sql = transaction.sql(start);
            sql.push("CONCAT('prkdb_once_', CRC32(DATABASE()), '_', CRC32(")
                .bind(name())
                .push("))")
                .push(end);
            sql
        };
        let mut finish = transaction.sql("UPDATE prkdb_migrations SET ran_at = ");
        finish.bind(Value::Text(self.ran_at.clone())).push(" WHERE name = ").bind(name());
        transaction.before_commit(vec![finish, on_lock("DO RELEASE_LOCK(", ")")]).await;
        wait_for_lock(transaction, on_lock("SELECT GET_LOCK(", ", 86400)")).await?;
        transaction.insert(&Self { name: self.name.clone(), ran_at: UNFINISHED.to_owned() }).await
    }

    async fn is_finished(&self, sql: &Session) -> Result<bool> {
        Ok(sql.get::<Self>(&self.name).await?.is_some_and(|stored| stored.ran_at != UNFINISHED))
    }

    /// Fails if an earlier attempt has left the change incomplete.
    async fn check_complete(&self, sql: &Session) -> Result<()> {
        if self.is_finished(sql).await? {
            return Ok(());
        }
        Err(SqlError::mismatch(format!(
            "the change '{}' failed or was interrupted after the server had committed a part of it; undo that part, and delete its row in prkdb_migrations to run it again",
            self.name
        )))
    }
}

impl SqlDb {
    /// Compares structs with their tables, and changes nothing. Fails with `table_mismatch` if no safe statement makes
    /// them fit or if values would be lost or misread, and with `unique_violation` if a new unique index meets equal values.
    pub async fn plan<T: Tables>(&self) -> Result<Plan> {
        Plan::make(self, &T::tables(), true).await
    }

    /// Runs what is left to do of a plan. One process at a time changes tables. SQLite and PostgreSQL apply all
    /// statements or none. MySQL commits each one: after an error, apply the plan again.
    pub async fn apply(&self, plan: &Plan) -> Result<()> {
        if plan.is_empty() {
            return Ok(());
        }
        let transaction = self.begin().await?;
        lock_plans(&transaction).await?;
        let mut rest = Plan::make(&transaction, &plan.tables, plan.has_foreign_keys).await?;
        rest.has_drops = plan.has_drops;
        // Never drop what the caller has not seen in the plan.
        rest.steps
            .drops
            .retain(|step| plan.steps.drops.iter().any(|seen| seen.text() == step.text()));
        crate::sink::tables::refill(&transaction, rest.new_tables()).await?;
        for mut statement in rest.statements() {
            (statement.may_take_long, statement.is_cached) = (true, false);
            transaction.run(statement, Mode::Write).await?;
        }
        if self.dialect() == Dialect::MySql {
            // After an error, closing the connection releases the lock.
            transaction
                .raw("DO RELEASE_LOCK(CONCAT('prkdb_plan_', CRC32(DATABASE())))")
                .execute()
                .await?;
        }
        transaction.commit().await
    }

    /// Creates the missing tables, columns and indexes: [`SqlDb::plan`], then [`SqlDb::apply`]. Drops nothing.
    pub async fn migrate<T: Tables>(&self) -> Result<()> {
        self.apply(&self.plan::<T>().await?).await
    }

    /// Runs a transaction unless one with this name was committed before, by any process. Returns whether it ran.
    ///
    /// MySQL commits before it changes a table. If the closure fails or is interrupted after that, later calls fail with
    /// `table_mismatch`.
    pub async fn run_once<F>(
        &self,
        name: &str,
        run: impl FnOnce(SqlTransaction) -> F,
    ) -> Result<bool>
    where
        F: Future<Output = Result<()>>,
    {
        self.migrate::<Migration>().await?;
        let migration = Migration { name: name.to_owned(), ran_at: Utc::now().to_rfc3339() };
        if migration.is_finished(self).await? {
            return Ok(false);
        }
        let mut conflicts = Conflicts::default();
        loop {
            let transaction = self.begin().await?;
            let Err(error) = migration.start(&transaction).await else {
                let outcome = run(transaction.handle()).await;
                return transaction.finish(outcome.map(|()| true)).await;
            };
            transaction.rollback().await?;
            if error.code() == ErrorCode::AlreadyExists {
                return migration.check_complete(self).await.map(|()| false);
            }
            conflicts.pause(error).await?;
        }
    }
}

async fn lock_plans(transaction: &SqlTransaction) -> Result<()> {
    let lock = transaction.sql(match transaction.dialect() {
        Dialect::Sqlite => return Ok(()),
        Dialect::Postgres => "SELECT 1 FROM pg_advisory_xact_lock(hashtext('prkdb_plan'))",
        Dialect::MySql => "SELECT GET_LOCK(CONCAT('prkdb_plan_', CRC32(DATABASE())), 86400)",
    });
    wait_for_lock(transaction, lock).await
}

async fn wait_for_lock(transaction: &SqlTransaction, mut lock: Statement) -> Result<()> {
    lock.may_take_long = true;
    match transaction.run(lock, Mode::Read).await?.scalar() {
        Some(Value::Int(1)) => Ok(()),
        Some(Value::Int(_)) => {
            Err(SqlError::new(ErrorCode::Locked, "another process is changing the tables"))
        }
        _ => Err(SqlError::invalid("the URL does not specify a database")),
    }
}
