//! The driver for PostgreSQL.
//!
//! sqlx prepares a statement in one round trip and runs it in the next. Between two transactions, a pooler such as
//! `PgBouncer` may give the connection another session, where the name of the statement means another program's. Behind
//! a pooler, statements therefore have no names, and both round trips are in one transaction.

use std::{
    fmt::Write as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use chrono::{DateTime, NaiveDate, Utc};
use prkdb_types::{ErrorCode, adapter::BoxFuture};
use sqlx::{
    Executor as _, Postgres, Row as _, TypeInfo as _, ValueRef as _,
    pool::{PoolConnection, PoolOptions},
    postgres::{PgArguments, PgConnection, PgDatabaseError, PgRow, PgTypeKind},
};

use super::{Connection, Mode, Output, Pool, SqlOptions, decimal, open, signed, unreadable};
use crate::{Kind, SqlError, Value, sql::Statement};

/// PostgreSQL counts from 2000-01-01: that day in chrono's days, and in microseconds since 1970.
const EPOCH_DAYS: i32 = 730_120;
const EPOCH_MICROS: i64 = 946_684_800_000_000;

type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

/// The name of a connection in `pg_stat_activity`, unless the URL sets one.
const APPLICATION_NAME: &str = "prkdb-orm";

/// Returns the application's name if the session has all four settings of sqlx from its start. A pooler starts sessions
/// with settings of its own, and sets those of each client afterwards.
const STARTED_BY: &str = "
    SELECT current_setting('application_name') FROM pg_settings
    WHERE name IN ('application_name', 'client_encoding', 'DateStyle', 'TimeZone') AND source = 'client'
    HAVING count(*) = 4";

struct Server {
    pool: sqlx::Pool<Postgres>,
    has_pooler: Arc<AtomicBool>,
}

struct Link {
    connection: PoolConnection<Postgres>,
    has_pooler: bool,
}

pub(super) async fn connect(url: &str, options: SqlOptions) -> sqlx::Result<Box<dyn Pool>> {
    let (server, source) = super::tls::postgres(url)?;
    let name = server.get_application_name().unwrap_or(APPLICATION_NAME).to_owned();
    // PgBouncer refuses this setting, and floats travel in binary.
    let server = server.application_name(&name).extra_float_digits(None);
    let has_pooler = Arc::new(AtomicBool::new(url.contains("statement-cache-capacity=0")));
    let found = Arc::clone(&has_pooler);
    // Each connection is checked: a pooler may take over the server's address while the program runs.
    let pool = PoolOptions::<Postgres>::new().after_connect(move |connection, _| {
        let (name, found) = (name.clone(), Arc::clone(&found));
        Box::pin(async move {
            let row = connection.fetch_optional(sqlx::raw_sql(STARTED_BY)).await?;
            let started_by = row.map(|row| row.try_get::<String, _>(0)).transpose()?;
            found.fetch_or(started_by != Some(name), Ordering::AcqRel);
            Ok(())
        })
    });
    let pool = open(pool, server, options).await.map_err(|error| source.explain(error))?;
    Ok(Box::new(Server { pool, has_pooler }))
}

impl Pool for Server {
    fn has_one_connection(&self) -> bool {
        self.pool.options().get_max_connections() == 1
    }

    fn connection(&self) -> BoxFuture<'_, sqlx::Result<Box<dyn Connection>>> {
        Box::pin(async {
            let connection = self.pool.acquire().await?;
            let has_pooler = self.has_pooler.load(Ordering::Acquire);
            Ok(Box::new(Link { connection, has_pooler }) as Box<dyn Connection>)
        })
    }
}

impl Connection for Link {
    fn run(&mut self, mut statement: Statement, mode: Mode) -> BoxFuture<'_, sqlx::Result<Output>> {
        Box::pin(async move {
            let connection = &mut *self.connection;
            if let Some(data) = statement.copy_data.take() {
                let mut copy = connection.copy_in_raw(statement.text()).await?;
                copy.send(data.into_bytes()).await?;
                return Ok(Output::affected(copy.finish().await?));
            }
            let is_cached = statement.is_cached && !self.has_pooler;
            let needs_transaction = self.has_pooler && !statement.is_in_transaction;
            let (text, values) = statement.into_parts();
            if mode == Mode::Write && values.is_empty() {
                let done = connection.execute(sqlx::raw_sql(text)).await?;
                return Ok(Output::affected(done.rows_affected()));
            }
            let query =
                values.into_iter().try_fold(sqlx::query(text).persistent(is_cached), bind)?;
            if !needs_transaction {
                return send(connection, query, mode).await;
            }
            connection.execute(sqlx::raw_sql("BEGIN")).await?;
            let output = send(connection, query, mode).await;
            let end = if output.is_ok() { "COMMIT" } else { "ROLLBACK" };
            connection.execute(sqlx::raw_sql(end)).await?;
            output
        })
    }

    fn abandon(self: Box<Self>) {
        drop(self.connection.detach());
    }
}

async fn send(connection: &mut PgConnection, query: Query, mode: Mode) -> sqlx::Result<Output> {
    if mode == Mode::Write {
        return Ok(Output::affected(connection.execute(query).await?.rows_affected()));
    }
    Output::of(connection.fetch_all(query).await?, decode)
}

fn bind(query: Query, value: Value) -> sqlx::Result<Query> {
    Ok(match value {
        Value::Bool(flag) => query.bind(flag),
        Value::Int(number) => query.bind(signed(number)?),
        Value::Float(number) => query.bind(number),
        Value::Text(text) | Value::Json(text) | Value::Decimal(text) => query.bind(text),
        Value::Uuid(_) => query.bind(value.to_string()),
        Value::Bytes(bytes) => query.bind(bytes),
        Value::Date(date) => query.bind(date),
        Value::Timestamp(at) => query.bind(at),
        // The statement stays prepared with these types for later values.
        Value::Null(Kind::Bool) => query.bind(None::<bool>),
        Value::Null(Kind::Signed(_) | Kind::Unsigned(_)) => query.bind(None::<i64>),
        Value::Null(Kind::Float32 | Kind::Float64) => query.bind(None::<f64>),
        Value::Null(Kind::Text | Kind::Json | Kind::Decimal | Kind::Uuid) => {
            query.bind(None::<String>)
        }
        Value::Null(Kind::Bytes) => query.bind(None::<Vec<u8>>),
        Value::Null(Kind::Date) => query.bind(None::<NaiveDate>),
        Value::Null(Kind::Timestamp) => query.bind(None::<DateTime<Utc>>),
    })
}

fn decode(row: &PgRow, at: usize) -> sqlx::Result<Value> {
    let raw = row.try_get_raw(at)?;
    if raw.is_null() {
        return Ok(Value::NULL);
    }
    let (info, bytes) = (raw.type_info(), raw.as_bytes().map_err(sqlx::Error::Decode)?);
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let value = match info.name() {
        "BOOL" => Some(Value::Bool(row.try_get_unchecked(at)?)),
        "INT2" | "INT4" | "INT8" => Some(Value::Int(row.try_get_unchecked::<i64, _>(at)?.into())),
        "FLOAT4" => Some(Value::Float(row.try_get_unchecked::<f32, _>(at)?.into())),
        "FLOAT8" => Some(Value::Float(row.try_get_unchecked(at)?)),
        "TEXT" | "VARCHAR" | "CHAR" | "NAME" | "JSON" | "VOID" | "citext" => {
            text(bytes).map(Value::Text)
        }
        // The first byte is the version of the format.
        "JSONB" => bytes.strip_prefix(&[1]).and_then(text).map(Value::Json),
        "BYTEA" => Some(Value::Bytes(bytes.to_vec())),
        "UUID" => bytes.try_into().ok().map(Value::Uuid),
        "NUMERIC" => numeric(bytes),
        // Read as numbers, so that 'infinity' is an error and no overflow.
        "DATE" => {
            let days = EPOCH_DAYS.saturating_add(row.try_get_unchecked(at)?);
            NaiveDate::from_num_days_from_ce_opt(days).map(Value::Date)
        }
        "TIMESTAMP" | "TIMESTAMPTZ" => {
            let micros = EPOCH_MICROS.saturating_add(row.try_get_unchecked(at)?);
            DateTime::from_timestamp_micros(micros).map(Value::Timestamp)
        }
        _ if matches!(info.kind(), PgTypeKind::Enum(_)) => text(bytes).map(Value::Text),
        _ => None,
    };
    value.ok_or_else(|| unreadable(row, at, info.name()))
}

/// Decodes a `NUMERIC` without rounding. Its digits are in base 10,000, and `weight` is the exponent of the first.
fn numeric(bytes: &[u8]) -> Option<Value> {
    let words: Vec<i32> =
        bytes.as_chunks().0.iter().map(|word| i16::from_be_bytes(*word).into()).collect();
    let [count, weight, sign @ (0 | 0x4000), _scale, ref digits @ ..] = *words else { return None };
    let digit = |exponent: i32| {
        usize::try_from(weight - exponent).ok().and_then(|at| digits.get(at)).unwrap_or(&0)
    };
    let highest = weight.max(0);
    let mut text = format!("{}{}", if sign == 0 { "" } else { "-" }, digit(highest));
    for exponent in ((weight + 1 - count).min(0)..highest).rev() {
        write!(text, "{}{:04}", if exponent == -1 { "." } else { "" }, digit(exponent)).ok()?;
    }
    Some(decimal(&text))
}

pub(super) fn classify(error: &PgDatabaseError) -> SqlError {
    // See "PostgreSQL Error Codes" in its manual.
    let code = match error.code() {
        "23505" if error.constraint().is_some_and(|it| it.ends_with("_pkey")) => {
            ErrorCode::AlreadyExists
        }
        "23505" => ErrorCode::UniqueViolation,
        "23001" | "23503" => ErrorCode::ReferenceViolation,
        "23502" | "42P01" | "42P10" | "42703" | "42804" => ErrorCode::TableMismatch,
        "40001" | "40P01" => ErrorCode::ConflictDetected,
        "55P03" => ErrorCode::Locked,
        "57014" => ErrorCode::Deadline,
        "25006" => return SqlError::read_only(error.message()),
        "42501" => ErrorCode::PermissionDenied,
        "28000" | "28P01" => ErrorCode::Unauthenticated,
        "53100" => ErrorCode::DiskFull,
        state if state.starts_with("53") => ErrorCode::Overloaded,
        state if state.starts_with("08") || state.starts_with("57P") => ErrorCode::Unreachable,
        state if state.starts_with("58") || state.starts_with("XX") => ErrorCode::Internal,
        _ => ErrorCode::InvalidArgument,
    };
    match error.detail() {
        Some(detail) => SqlError::new(code, format!("{}: {detail:.300}", error.message())),
        None => SqlError::new(code, error.message()),
    }
}
