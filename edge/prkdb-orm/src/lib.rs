//! SQL beside PrkDB, on SQLite, PostgreSQL, MySQL and MariaDB.
//!
//! | to | use |
//! |---|---|
//! | keep tables equal to collections | [`Sink`] |
//! | publish records from a SQL transaction, exactly once | [`SqlTransaction::publish`], [`Outbox`] |
//! | read and write rows as structs | [`SqlDb`], [`Session`], [`SqlQuery`] |
//! | create and change tables | [`SqlDb::migrate`], [`Plan`] |
//!
//! No feature is on by default. `sqlite`, `postgres` and `mysql` add the drivers, and `tls` encrypts their connections.
//! `engine` and `client` connect sink and outbox to an embedded database and to a node. `chrono`, `uuid` and `decimal` add
//! column types. All calls require a tokio runtime.
//!
//! # Typed rows
//!
//! `SqlDb` has the same method names, results and error codes as typed collections. Because a closure cannot be
//! translated to SQL, you build custom conditions from constants that are named after the fields:
//!
//! ```
//! use prkdb_orm::prelude::*;
//!
//! #[derive(Table)]
//! #[table(name = "accounts")]
//! struct Account {
//!     id: u64,
//!     #[index(unique)]
//!     owner: String,
//!     cents: i64,
//! }
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//! #   if cfg!(not(feature = "sqlite")) { return Ok(()); }
//!     let sql = SqlDb::connect("sqlite::memory:").await?;
//!     let plan = sql.plan::<Account>().await?;
//!     println!("{plan}");
//!     sql.apply(&plan).await?;
//!
//!     sql.insert(&Account { id: 1, owner: "ada".into(), cents: 500 }).await?;
//!     sql.insert(&Account { id: 2, owner: "bob".into(), cents: 0 }).await?;
//!
//!     // Runs again after a conflict.
//!     sql.transact(IsolationLevel::Serializable, async |tx| {
//!         tx.update::<Account, _>(&1, |account| account.cents -= 200).await?;
//!         tx.query::<Account>().where_owner_eq("bob").update([Account::CENTS.add(200)]).await
//!     })
//!     .await?;
//!
//!     let either = Account::CENTS.gt(250).or(Account::OWNER.starts_with("b"));
//!     assert_eq!(sql.query::<Account>().filter(either).sum(Account::CENTS).await?, Some(500));
//!     Ok(())
//! }
//! ```
//!
//! | to | call |
//! |---|---|
//! | write | `insert`, `insert_new`, `put`, `upsert`, `update`, `delete`, `insert_batch`, `upsert_batch`, `delete_batch` |
//! | read | `get`, `get_many`, `exists`, `count`, `snapshot`, `query_by`, `query_unique_by` |
//! | narrow a `query` | `where_…`, `filter`, `order_by_…`, `skip`, `take` |
//! | end a `query` | `collect`, `first`, `last`, `paginate`, `count`, `sum`, `min`, `max`, `update`, `delete` |
//! | read related rows, in two statements | `collect_with(Order::CUSTOMER)`, `collect_with_one::<Customer>(Order::CUSTOMER)` |
//! | group calls | `transact`, or `begin` with `savepoint`, `rollback_to_savepoint`, `release_savepoint`, `commit`, `rollback` |
//! | change tables | `plan` and `apply`, or `migrate` for both; `run_once` for a change of the data |
//! | run any SQL | `raw("… WHERE age > ?").bind(30)`, then `fetch` or `execute` |

#![expect(clippy::missing_errors_doc, reason = "`SqlError` lists the errors that all calls share")]
#![cfg_attr(
    not(all(
        feature = "sqlite",
        feature = "postgres",
        feature = "mysql",
        feature = "engine",
        feature = "client"
    )),
    allow(unused, reason = "some shared code serves one feature only")
)]

// The derive names this crate, also for the tables of sink and outbox.
extern crate self as prkdb_orm;

mod db;
mod driver;
mod error;
mod model;
mod outbox;
mod plan;
mod query;
mod retry;
mod round_trip;
mod sink;
mod sql;

pub use prkdb_macros::Table;
pub use prkdb_types::{ErrorCode, Isolation as IsolationLevel};

pub use self::{
    db::{FromRow, IndexValue, OutboxTable, Raw, Session, SqlDb, SqlStats, SqlTransaction},
    driver::SqlOptions,
    error::SqlError,
    model::{Column, Field, Kind, Like, Number, Operand, Table, ToValue, Value},
    outbox::Outbox,
    plan::{Plan, Tables},
    query::{Assignment, Condition, PageCursor, SqlQuery},
    sink::{CaughtUp, RowChange, Sink},
};

/// Everything that programs with tables use: `use prkdb_orm::prelude::*`.
pub mod prelude {
    pub use crate::{
        IsolationLevel, Outbox, OutboxTable, PageCursor, RowChange, Sink, SqlDb, SqlError,
        SqlOptions, SqlQuery, SqlTransaction, Table,
    };
}

/// The items that `#[derive(Table)]` uses.
#[doc(hidden)]
pub mod derive {
    pub use crate::{
        error::Result,
        model::{
            ColumnInfo, IndexInfo, One, Row, Several, TableInfo, json_field, native_field,
            table_with_key, text_field,
        },
        query::Select,
    };
}

/// The programs of the guide, as tests.
#[cfg(all(doctest, feature = "sqlite", feature = "engine", feature = "client"))]
#[doc = include_str!("../../../docs/guide/sql.md")]
struct Guide;
