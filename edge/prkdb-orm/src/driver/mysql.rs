//! The driver for MySQL and MariaDB.

use chrono::NaiveDateTime;
use prkdb_types::{ErrorCode, adapter::BoxFuture};
use sqlx::{
    Executor as _, MySql, Row as _, TypeInfo as _, ValueRef as _,
    mysql::{MySqlDatabaseError, MySqlRow},
    pool::{PoolConnection, PoolOptions},
};

use super::{Connection, Mode, Output, Pool, SqlOptions, decimal, open, signed, unreadable};
use crate::{SqlError, Value, sql::Statement};

/// Outside strict mode, the server cuts values to fit their columns.
const SET_UP: &str = "
    SET SESSION sql_mode = 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION,PIPES_AS_CONCAT',
        autocommit = 1, max_sort_length = 4096;
    SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED";

pub(super) async fn connect(url: &str, options: SqlOptions) -> sqlx::Result<Box<dyn Pool>> {
    let pool = PoolOptions::<MySql>::new().after_connect(|connection, _| {
        Box::pin(async { connection.execute(SET_UP).await.map(drop) })
    });
    let (server, source) = super::tls::mysql(url)?;
    Ok(Box::new(open(pool, server, options).await.map_err(|error| source.explain(error))?))
}

impl Connection for PoolConnection<MySql> {
    fn run(&mut self, statement: Statement, mode: Mode) -> BoxFuture<'_, sqlx::Result<Output>> {
        Box::pin(async move {
            let is_cached = statement.is_cached;
            let (text, values) = statement.into_parts();
            let done = if mode == Mode::Write && values.is_empty() {
                self.execute(sqlx::raw_sql(text)).await?
            } else {
                let mut query = sqlx::query(text).persistent(is_cached);
                for value in values {
                    query = match value {
                        Value::Null(_) => query.bind(None::<String>),
                        Value::Bool(flag) => query.bind(flag),
                        Value::Int(number) => match (signed(number), u64::try_from(number)) {
                            (Err(_), Ok(large)) => query.bind(large),
                            (small, _) => query.bind(small?),
                        },
                        Value::Float(number) => query.bind(number),
                        Value::Text(text) | Value::Json(text) | Value::Decimal(text) => {
                            query.bind(text)
                        }
                        Value::Bytes(bytes) => query.bind(bytes),
                        Value::Uuid(bytes) => query.bind(bytes.to_vec()),
                        Value::Date(date) => query.bind(date),
                        // With a zone it would be sent as a TIMESTAMP, which ends in 2038.
                        Value::Timestamp(at) => query.bind(at.naive_utc()),
                    };
                }
                if mode != Mode::Write {
                    return Output::of(self.fetch_all(query).await?, decode);
                }
                self.execute(query).await?
            };
            // MySQL has no RETURNING: the generated key comes with the count.
            let rows = vec![vec![Value::Int(done.last_insert_id().into())]];
            Ok(Output { rows, ..Output::affected(done.rows_affected()) })
        })
    }

    fn abandon(self: Box<Self>) {
        drop(self.detach());
    }
}

fn decode(row: &MySqlRow, at: usize) -> sqlx::Result<Value> {
    let raw = row.try_get_raw(at)?;
    Ok(match raw.type_info().name() {
        _ if raw.is_null() => Value::NULL,
        "BOOLEAN" | "TINYINT" | "SMALLINT" | "MEDIUMINT" | "INT" | "BIGINT" => {
            Value::Int(row.try_get_unchecked::<i64, _>(at)?.into())
        }
        name if name.ends_with("INT UNSIGNED") || name == "YEAR" || name == "BIT" => {
            Value::Int(row.try_get_unchecked::<u64, _>(at)?.into())
        }
        "FLOAT" => Value::Float(row.try_get_unchecked::<f32, _>(at)?.into()),
        "DOUBLE" => Value::Float(row.try_get_unchecked(at)?),
        "DECIMAL" => decimal(row.try_get_unchecked(at)?),
        "DATE" => Value::Date(row.try_get_unchecked(at)?),
        "DATETIME" | "TIMESTAMP" => {
            Value::Timestamp(row.try_get_unchecked::<NaiveDateTime, _>(at)?.and_utc())
        }
        name @ ("TIME" | "GEOMETRY") => return Err(unreadable(row, at, name)),
        _ => Value::Bytes(row.try_get_unchecked(at)?),
    })
}

/// The error of a subquery with several rows, which `put` provokes where it would change another row.
const SUBQUERY_ROWS: u16 = 1242;

pub(super) fn classify(error: &MySqlDatabaseError) -> SqlError {
    let message = error.message();
    // See "Server Error Message Reference" in MySQL's manual.
    let code = match error.number() {
        1062 if message.ends_with("PRIMARY'") => ErrorCode::AlreadyExists,
        1062 => ErrorCode::UniqueViolation,
        SUBQUERY_ROWS => {
            let message =
                format!("another row has the same value in a unique index (MySQL: {message})");
            return SqlError::new(ErrorCode::UniqueViolation, message);
        }
        // 1290 names the option that forbids the statement.
        1290 if message.contains("read-only") => return SqlError::read_only(message),
        1836 => return SqlError::read_only(message),
        1216 | 1217 | 1451 | 1452 => ErrorCode::ReferenceViolation,
        1048 | 1054 | 1146 | 1364 => ErrorCode::TableMismatch,
        1020 | 1213 => ErrorCode::ConflictDetected,
        1205 => ErrorCode::Locked,
        1044 | 1142 | 1143 | 1227 | 1290 => ErrorCode::PermissionDenied,
        1045 | 1698 => ErrorCode::Unauthenticated,
        1021 | 1114 => ErrorCode::DiskFull,
        1040 | 1203 => ErrorCode::Overloaded,
        1053 | 1317 | 1927 | 4031 => ErrorCode::Unreachable,
        _ => ErrorCode::InvalidArgument,
    };
    SqlError::new(code, message)
}
