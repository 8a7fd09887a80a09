//! The driver for PostgreSQL.

use std::fmt::Write as _;

use chrono::{DateTime, NaiveDate, Utc};
use prkdb_types::{ErrorCode, adapter::BoxFuture};
use sqlx::{
    Executor as _, Postgres, Row as _, TypeInfo as _, ValueRef as _,
    pool::{PoolConnection, PoolOptions},
    postgres::{PgArguments, PgDatabaseError, PgRow, PgTypeKind},
};

use super::{Connection, Mode, Output, Pool, SqlOptions, decimal, open, signed, unreadable};
use crate::{Kind, SqlError, Value, sql::Statement};

/// PostgreSQL counts from 2000-01-01: that day in chrono's days, and in microseconds since 1970.
const EPOCH_DAYS: i32 = 730_120;
const EPOCH_MICROS: i64 = 946_684_800_000_000;

type Query = sqlx::query::Query<'static, Postgres, PgArguments>;

pub(super) async fn connect(url: &str, options: SqlOptions) -> sqlx::Result<Box<dyn Pool>> {
    open(PoolOptions::<Postgres>::new(), url.parse()?, options).await
}

impl Connection for PoolConnection<Postgres> {
    fn run(&mut self, mut statement: Statement, mode: Mode) -> BoxFuture<'_, sqlx::Result<Output>> {
        Box::pin(async move {
            if let Some(data) = statement.copy_data.take() {
                let mut copy = self.copy_in_raw(statement.text()).await?;
                copy.send(data.into_bytes()).await?;
                return Ok(Output::affected(copy.finish().await?));
            }
            let is_cached = statement.is_cached;
            let (text, values) = statement.into_parts();
            if mode == Mode::Write && values.is_empty() {
                return Ok(Output::affected(
                    self.execute(sqlx::raw_sql(text)).await?.rows_affected(),
                ));
            }
            let query =
                values.into_iter().try_fold(sqlx::query(text).persistent(is_cached), bind)?;
            if mode == Mode::Write {
                return Ok(Output::affected(self.execute(query).await?.rows_affected()));
            }
            Output::of(self.fetch_all(query).await?, decode)
        })
    }

    fn abandon(self: Box<Self>) {
        drop(self.detach());
    }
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
        "25006" | "42501" => ErrorCode::PermissionDenied,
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
