//! The driver for SQLite.

use prkdb_types::{ErrorCode, adapter::BoxFuture};
use sqlx::{
    Executor as _, Row as _, Sqlite, TypeInfo as _, ValueRef as _,
    error::DatabaseError as _,
    pool::{PoolConnection, PoolOptions},
    sqlite::{SqliteConnectOptions, SqliteError, SqliteJournalMode, SqliteRow},
};

use super::{Connection, Mode, Output, Pool, SqlOptions, open, signed};
use crate::{SqlError, Value, sql::Statement};

pub(super) async fn connect(url: &str, mut options: SqlOptions) -> sqlx::Result<Box<dyn Pool>> {
    // SQLite takes milliseconds of 32 bits, and must give up before the statement does.
    let busy_timeout = (options.statement_timeout / 2).min(std::time::Duration::from_secs(3600));
    let mut file =
        url.parse::<SqliteConnectOptions>()?.create_if_missing(true).busy_timeout(busy_timeout);
    if url.contains(":memory:") || url.contains("mode=memory") || file.get_filename() == "" {
        // The database lives as long as its one connection.
        options.max_connections = 1;
    } else {
        // The working directory may change before the pool opens its next connection.
        let path = absolute(&file.get_filename().to_string_lossy())?;
        file = file.filename(path);
        if !url.contains("mode=ro") {
            file = file.journal_mode(SqliteJournalMode::Wal);
        }
    }
    let pool = PoolOptions::<Sqlite>::new()
        .idle_timeout(None)
        .max_lifetime(None)
        .test_before_acquire(false);
    loop {
        match open(pool.clone(), file.clone(), options).await {
            // The change to WAL mode does not wait for other connections. The caller limits the time.
            Err(error) if super::classify(&error).code() == ErrorCode::Locked => {
                tokio::time::sleep(crate::retry::POLL_INTERVAL).await;
            }
            opened => return Ok(Box::new(opened?)),
        }
    }
}

/// Makes a path absolute, also in a `file:` URI.
fn absolute(name: &str) -> sqlx::Result<String> {
    let in_uri = name.strip_prefix("file:");
    // A URI without a path selects a temporary database.
    if name.starts_with('/') || in_uri.is_some_and(|it| it.is_empty() || it.starts_with(['/', '?']))
    {
        return Ok(name.to_owned());
    }
    let directory = std::env::current_dir()?;
    let directory = directory.to_str().ok_or_else(|| {
        let message = "the path of the working directory is not UTF-8; use an absolute UTF-8 path";
        sqlx::Error::Configuration(message.into())
    })?;
    let directory = directory.trim_end_matches('/');
    Ok(match in_uri {
        Some(path) => {
            let escaped = directory.replace('%', "%25").replace('?', "%3F").replace('#', "%23");
            format!("file:{escaped}/{path}")
        }
        None => format!("{directory}/{name}"),
    })
}

impl Connection for PoolConnection<Sqlite> {
    fn run(&mut self, statement: Statement, mode: Mode) -> BoxFuture<'_, sqlx::Result<Output>> {
        Box::pin(async move {
            let is_cached = statement.is_cached;
            let (text, values) = statement.into_parts();
            let mut query = sqlx::query(text).persistent(is_cached);
            for value in values {
                query = match value {
                    Value::Null(_) => query.bind(None::<i64>),
                    Value::Bool(flag) => query.bind(flag),
                    Value::Int(number) => query.bind(signed(number)?),
                    Value::Float(number) => query.bind(number),
                    Value::Text(text) | Value::Json(text) | Value::Decimal(text) => {
                        query.bind(text)
                    }
                    Value::Bytes(bytes) => query.bind(bytes),
                    Value::Uuid(bytes) => query.bind(bytes.to_vec()),
                    Value::Date(_) | Value::Timestamp(_) => query.bind(value.to_string()),
                };
            }
            if mode == Mode::Write {
                return Ok(Output::affected(self.execute(query).await?.rows_affected()));
            }
            Output::of(self.fetch_all(query).await?, decode)
        })
    }

    fn abandon(self: Box<Self>) {
        reset(*self, &["ROLLBACK"]);
    }

    fn abandon_with_keys_off(self: Box<Self>) {
        reset(*self, &["ROLLBACK", "PRAGMA foreign_keys = ON"]);
    }
}

/// Runs statements before a connection returns to the pool. Closing the connection would lose a database in memory.
fn reset(mut connection: PoolConnection<Sqlite>, statements: &'static [&'static str]) {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else {
        return drop(connection.detach());
    };
    runtime.spawn(async move {
        for statement in statements {
            // A rollback fails if no transaction is open.
            drop(connection.execute(*statement).await);
        }
    });
}

fn decode(row: &SqliteRow, at: usize) -> sqlx::Result<Value> {
    let raw = row.try_get_raw(at)?;
    Ok(match raw.type_info().name() {
        _ if raw.is_null() => Value::NULL,
        "INTEGER" => Value::Int(row.try_get_unchecked::<i64, _>(at)?.into()),
        "REAL" => Value::Float(row.try_get_unchecked(at)?),
        "BLOB" => Value::Bytes(row.try_get_unchecked(at)?),
        _ => Value::Text(row.try_get_unchecked(at)?),
    })
}

pub(super) fn classify(error: &SqliteError) -> SqlError {
    const MISSING: [&str; 4] =
        ["no such table", "no such column", "has no column", "ON CONFLICT clause"];
    let extended: u32 = error.code().and_then(|code| code.parse().ok()).unwrap_or_default();
    let message = error.message();
    // See https://sqlite.org/rescode.html.
    let code = match (extended & 0xff, extended) {
        (_, 1555) => ErrorCode::AlreadyExists,
        (_, 2067) => ErrorCode::UniqueViolation,
        (_, 787) => ErrorCode::ReferenceViolation,
        (_, 1299) => ErrorCode::TableMismatch,
        (1, _) if MISSING.iter().any(|words| message.contains(words)) => ErrorCode::TableMismatch,
        (3 | 8, _) => ErrorCode::PermissionDenied,
        (5 | 6, _) => ErrorCode::Locked,
        (10 | 14, _) => ErrorCode::Io,
        (11 | 26, _) => ErrorCode::Corrupt,
        (13, _) => ErrorCode::DiskFull,
        _ => ErrorCode::InvalidArgument,
    };
    SqlError::new(code, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_path_becomes_absolute_also_in_a_uri() {
        for (name, start) in [("a.db", "/"), ("file:a.db", "file:/")] {
            let path = absolute(name).unwrap();
            assert!(path.starts_with(start) && path.ends_with("/a.db"), "{path}");
            assert_eq!(absolute(&path).unwrap(), path);
        }
    }
}
