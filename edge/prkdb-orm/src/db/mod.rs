//! The handles of a database and of a transaction, and their calls.

mod publish;
mod raw;
mod read;
mod session;
mod transaction;
mod write;

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use self::session::Server;
pub use self::{
    publish::OutboxTable,
    raw::{FromRow, Raw},
    read::IndexValue,
    session::Session,
    transaction::SqlTransaction,
};
pub(crate) use self::{publish::Published, write::last_of_each_key};
use crate::{
    driver::{self, SqlOptions},
    error::Result,
};

/// A SQL database. It has the calls of [`Session`], each a transaction of its own. Clones share the connections.
#[derive(Clone, Debug)]
pub struct SqlDb(Session);

/// Counters of a [`SqlDb`] and its clones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SqlStats {
    /// Statements that were sent.
    pub statements: u64,
}

impl SqlDb {
    /// Connects to `postgres://user:password@host/database` or `mysql://…`, or opens `sqlite:path` or `sqlite::memory:`.
    /// A missing SQLite file is created. Without `sslmode` in the URL, a server on another machine needs a valid certificate.
    pub async fn connect(url: &str) -> Result<Self> {
        Self::connect_with(url, SqlOptions::default()).await
    }

    /// Connects with other limits than the defaults.
    pub async fn connect_with(url: &str, options: SqlOptions) -> Result<Self> {
        let name = format!("SQL database '{}'", without_secrets(url));
        let (dialect, pool) =
            driver::connect(url, options).await.map_err(|error| error.about(&name))?;
        let server = Server { name, dialect, pool, options, statements: AtomicU64::new(0) };
        Ok(Self(Session { server: Arc::new(server), transaction: None }))
    }

    /// Returns the counters.
    pub fn stats(&self) -> SqlStats {
        SqlStats { statements: self.server.statements.load(Ordering::Relaxed) }
    }
}

impl Deref for SqlDb {
    type Target = Session;

    fn deref(&self) -> &Session {
        &self.0
    }
}

/// Returns a URL without its user and parameters, which can have a password.
fn without_secrets(url: &str) -> String {
    let Some((scheme, rest)) =
        url.split_once(':').filter(|it| it.0.chars().all(char::is_alphanumeric))
    else {
        return "…".to_owned();
    };
    let (place, parameters) = rest.split_once('?').unwrap_or((rest, ""));
    match place.rsplit_once('@') {
        _ if parameters.contains('@') => format!("{scheme}:…"),
        Some((_, host)) => format!("{scheme}://{host}"),
        None => format!("{scheme}:{place}"),
    }
}
