//! Sample customers, and an empty SQL database for each test.

use prkdb::{Collection, PrkDb};
use prkdb_orm::Table;
use serde::{Deserialize, Serialize};
use sqlx::{AnyConnection, AssertSqlSafe, Connection as _};

/// A record of a collection and a row of a table.
#[derive(Collection, Table, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[collection(name = "customers")]
pub struct Customer {
    pub id: u64,
    #[index(unique)]
    pub email: String,
    pub name: String,
    #[index]
    pub country: String,
    pub age: u32,
    pub balance: f64,
    pub is_active: bool,
}

#[derive(Collection, Table, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[collection(name = "orders")]
pub struct Order {
    pub id: u64,
    #[index]
    pub customer: u64,
    pub total: f64,
}

type Row = (u64, &'static str, &'static str, u32, f64, bool);

#[rustfmt::skip]
const ROWS: [Row; 6] = [
    // id, name,           country, age, balance, active
    (1, "Ada Lind",        "SE",    36,  120.5,  true),
    (2, "Bob Okafor",      "NG",    17,    0.0,  true),
    (3, "Chiara Rossi",    "IT",    28,  -20.25, true),
    (4, "Dmitri Petrov",   "BG",    41,  310.0,  false),
    (5, "Emma Lind",       "SE",    65,   99.75, true),
    (6, "Farid Khan",      "PK",    28,   12.0,  false),
];

/// The six, in the order of their ids.
pub fn six() -> Vec<Customer> {
    ROWS.map(|(id, name, country, age, balance, is_active)| Customer {
        id,
        email: format!("{}@example.com", name.split(' ').next().unwrap().to_lowercase()),
        name: name.into(),
        country: country.into(),
        age,
        balance,
        is_active,
    })
    .into()
}

/// The ids of customers, in their order.
pub fn ids(customers: &[Customer]) -> Vec<u64> {
    customers.iter().map(|customer| customer.id).collect()
}

/// An empty PrkDB in a directory of its own, which goes when it is dropped.
pub fn collections() -> anyhow::Result<(tempfile::TempDir, PrkDb)> {
    let dir = tempfile::tempdir()?;
    let db = PrkDb::builder()
        .with_data_dir(dir.path().join("data"))
        .register_collection::<Customer>()
        .register_collection::<Order>()
        .build()?;
    Ok((dir, db))
}

/// Returns how many records were ever written to a collection.
pub fn written(db: &PrkDb, collection: &str) -> anyhow::Result<usize> {
    let log = db.stream_in(&db.collection(collection)?);
    let (mut next, end) = log.bounds(0)?;
    let mut count = 0;
    while next < end {
        let read = log.read(0, next, 1 << 20)?;
        (next, count) = (read.next_offset, count + read.events.len());
    }
    Ok(count)
}

/// An empty SQL database, and a way into it that does not lead through PrkDB.
pub struct Place {
    /// Leads through the pooler that `PRKDB_SQL_POOLER_URL` names, if there is one.
    pub url: String,
    pub direct_url: String,
    _dir: tempfile::TempDir,
}

/// Makes an empty database on the server that `PRKDB_SQL_URL` names; `sqlite:` stands for a new file.
pub async fn fresh() -> anyhow::Result<Place> {
    sqlx::any::install_default_drivers();
    let server = std::env::var("PRKDB_SQL_URL").unwrap_or_else(|_| "sqlite:".into());
    let dir = tempfile::tempdir()?;
    if server.starts_with("sqlite:") {
        let url = format!("sqlite:{}/shop.db", dir.path().display());
        return Ok(Place { direct_url: url.clone(), url, _dir: dir });
    }
    let unique = dir.path().file_name().unwrap().to_string_lossy();
    let name = format!("t_{}", unique.trim_start_matches('.').to_lowercase());
    let mut connection = AnyConnection::connect(&server).await?;
    sqlx::raw_sql(AssertSqlSafe(format!("CREATE DATABASE {name}")))
        .execute(&mut connection)
        .await?;
    let url_at = |server: &str| {
        let (host, _) = server.rsplit_once('/').expect("a URL ends with the name of a database");
        format!("{host}/{name}")
    };
    let url = url_at(std::env::var("PRKDB_SQL_POOLER_URL").as_ref().unwrap_or(&server));
    Ok(Place { url, direct_url: url_at(&server), _dir: dir })
}

/// Waits until a condition holds.
pub async fn until(
    what: &str,
    mut holds: impl AsyncFnMut() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let begun = tokio::time::Instant::now();
    while !holds().await? {
        anyhow::ensure!(begun.elapsed().as_secs() < 120, "waited in vain until {what}");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    Ok(())
}

impl Place {
    async fn connection(&self) -> anyhow::Result<AnyConnection> {
        let create = if self.is_sqlite() { "?mode=rwc" } else { "" };
        Ok(AnyConnection::connect(&format!("{}{create}", self.direct_url)).await?)
    }

    pub fn is_sqlite(&self) -> bool {
        self.url.starts_with("sqlite:")
    }

    pub fn is_postgres(&self) -> bool {
        self.url.starts_with("postgres:")
    }

    /// Returns the name of the database.
    pub fn name(&self) -> &str {
        self.url.rsplit('/').next().unwrap()
    }

    /// Runs statements as somebody else would.
    pub async fn run(&self, statements: &str) -> anyhow::Result<()> {
        let statements = AssertSqlSafe(statements.to_owned());
        sqlx::raw_sql(statements).execute(&mut self.connection().await?).await?;
        Ok(())
    }

    /// Reads one number.
    pub async fn number(&self, question: &str) -> anyhow::Result<i64> {
        let question = AssertSqlSafe(question.to_owned());
        Ok(sqlx::query_scalar(question).fetch_one(&mut self.connection().await?).await?)
    }

    /// Reads a column of text.
    pub async fn texts(&self, question: &str) -> anyhow::Result<Vec<String>> {
        let question = AssertSqlSafe(question.to_owned());
        Ok(sqlx::query_scalar(question).fetch_all(&mut self.connection().await?).await?)
    }
}
