//! Connections. Each driver binds values, decodes rows and classifies errors for its server.

#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "sqlite")]
mod sqlite;
#[cfg(any(feature = "mysql", feature = "postgres"))]
mod tls;

use std::time::Duration;

use prkdb_types::{ErrorCode, adapter::BoxFuture};
use sqlx::{
    Column as _, ConnectOptions as _, Connection as _, Database,
    pool::{PoolConnection, PoolOptions},
};

use crate::{
    error::{Result, SqlError},
    model::{Row, Value},
    sql::{Dialect, Statement},
};

/// The limits of a [`SqlDb`](crate::SqlDb). Change the fields of the default.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct SqlOptions {
    /// Most open connections. Default: 10.
    pub max_connections: u32,
    /// How long a call waits for a connection. Default: 30 s.
    pub connect_timeout: Duration,
    /// How long a statement may take, except in a migration. Default: 2 minutes.
    pub statement_timeout: Duration,
}

impl Default for SqlOptions {
    fn default() -> Self {
        Self {
            max_connections: 10,
            connect_timeout: Duration::from_secs(30),
            statement_timeout: Duration::from_secs(120),
        }
    }
}

/// How a statement is run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// It changes nothing, and returns rows.
    Read,
    /// It may write, and returns rows.
    Returning,
    /// It returns the number of affected rows. Without values it is not prepared, which MySQL's `SAVEPOINT` requires.
    Write,
}

#[derive(Default)]
pub(crate) struct Output {
    pub(crate) columns: Vec<String>,
    pub(crate) rows: Vec<Row>,
    pub(crate) affected: usize,
}

impl Output {
    fn affected(count: u64) -> Self {
        Self { affected: usize::try_from(count).unwrap_or(usize::MAX), ..Self::default() }
    }

    fn of<R: sqlx::Row>(
        rows: Vec<R>,
        decode: fn(&R, usize) -> sqlx::Result<Value>,
    ) -> sqlx::Result<Self> {
        let columns = rows.first().map_or(&[][..], R::columns);
        let columns = columns.iter().map(|column| column.name().to_owned()).collect();
        let rows = rows.into_iter().map(|row| (0..row.len()).map(|at| decode(&row, at)).collect());
        Ok(Self { columns, rows: rows.collect::<sqlx::Result<_>>()?, affected: 0 })
    }

    /// Returns the first value of the first row.
    pub(crate) fn scalar(self) -> Option<Value> {
        self.rows.into_iter().flatten().next()
    }
}

pub(crate) trait Connection: Send {
    fn run(&mut self, statement: Statement, mode: Mode) -> BoxFuture<'_, sqlx::Result<Output>>;

    /// Gives up a connection in an unknown state, and with it any open transaction.
    fn abandon(self: Box<Self>);

    /// As [`Self::abandon`], after a script has turned foreign keys off.
    fn abandon_with_keys_off(self: Box<Self>) {
        self.abandon();
    }
}

pub(crate) trait Pool: Send + Sync {
    fn connection(&self) -> BoxFuture<'_, sqlx::Result<Box<dyn Connection>>>;

    fn has_one_connection(&self) -> bool;
}

impl<D: Database> Pool for sqlx::Pool<D>
where
    PoolConnection<D>: Connection,
{
    fn connection(&self) -> BoxFuture<'_, sqlx::Result<Box<dyn Connection>>> {
        Box::pin(async { Ok(Box::new(self.acquire().await?) as Box<dyn Connection>) })
    }

    fn has_one_connection(&self) -> bool {
        self.options().get_max_connections() == 1
    }
}

pub(crate) async fn connect(url: &str, options: SqlOptions) -> Result<(Dialect, Box<dyn Pool>)> {
    let (dialect, pool): (Dialect, BoxFuture<'_, sqlx::Result<Box<dyn Pool>>>) = match url
        .split_once(':')
        .unwrap_or_default()
        .0
    {
        #[cfg(feature = "sqlite")]
        "sqlite" => (Dialect::Sqlite, Box::pin(sqlite::connect(url, options))),
        #[cfg(feature = "postgres")]
        "postgres" | "postgresql" => (Dialect::Postgres, Box::pin(postgres::connect(url, options))),
        #[cfg(feature = "mysql")]
        "mysql" | "mariadb" => (Dialect::MySql, Box::pin(mysql::connect(url, options))),
        _ => {
            let message = "the URL must begin with sqlite:, postgres:// or mysql://, and prkdb-orm needs the feature of that name";
            return Err(SqlError::new(ErrorCode::Unsupported, message));
        }
    };
    let pool = tokio::time::timeout(options.connect_timeout, pool).await;
    Ok((dialect, pool.unwrap_or(Err(sqlx::Error::PoolTimedOut)).map_err(|error| classify(&error))?))
}

async fn open<D: Database>(
    pool: PoolOptions<D>,
    server: <D::Connection as sqlx::Connection>::Options,
    options: SqlOptions,
) -> sqlx::Result<sqlx::Pool<D>> {
    // A pool repeats a refused connection until its time is up, and then hides the reason.
    server.connect().await?.close().await?;
    let pool = pool
        .max_connections(options.max_connections.max(1))
        .acquire_timeout(options.connect_timeout);
    Ok(pool.connect_lazy_with(server))
}

pub(crate) fn classify(error: &sqlx::Error) -> SqlError {
    use sqlx::Error;
    match error {
        Error::Database(error) => {
            #[cfg(feature = "sqlite")]
            if let Some(error) = error.try_downcast_ref() {
                return sqlite::classify(error);
            }
            #[cfg(feature = "postgres")]
            if let Some(error) = error.try_downcast_ref() {
                return postgres::classify(error);
            }
            #[cfg(feature = "mysql")]
            if let Some(error) = error.try_downcast_ref() {
                return mysql::classify(error);
            }
            SqlError::new(ErrorCode::Internal, error.message())
        }
        Error::PoolTimedOut => SqlError::new(
            ErrorCode::Unreachable,
            "no connection within connect_timeout: the server is unavailable, or all of max_connections are in use",
        ),
        Error::Io(_) | Error::Tls(_) | Error::Configuration(_)
            if error.to_string().contains("UnsupportedCertVersion") =>
        {
            SqlError::invalid(
                "the server's certificate has version 1 of X.509, and only version 3 is accepted: issue it again \
                 with an extension, such as openssl x509 -req -extfile <(echo subjectAltName=DNS:HOST)",
            )
        }
        Error::Io(_) | Error::Tls(_) | Error::Protocol(_) | Error::WorkerCrashed => {
            SqlError::new(ErrorCode::Unreachable, error.to_string())
        }
        Error::ColumnDecode { .. } | Error::Decode(_) => SqlError::mismatch(error),
        _ => SqlError::invalid(error),
    }
}

fn signed(number: i128) -> sqlx::Result<i64> {
    i64::try_from(number).map_err(|error| sqlx::Error::Encode(error.into()))
}

/// Makes a decimal without zeros at the end of its fraction.
fn decimal(digits: &str) -> Value {
    let has_fraction = digits.contains('.');
    let digits =
        if has_fraction { digits.trim_end_matches('0').trim_end_matches('.') } else { digits };
    Value::Decimal(digits.to_owned())
}

fn unreadable<R: sqlx::Row>(row: &R, at: usize, what: &str) -> sqlx::Error {
    let name = row.columns().get(at).map_or("", |column| column.name());
    sqlx::Error::Decode(
        format!("column '{name}': no field type holds this {what}; cast it to text").into(),
    )
}
