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
//! column types.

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
