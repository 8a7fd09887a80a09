//! Follows typed collections of an embedded database: a copy of one snapshot, then the feed of commits.

use std::sync::Arc;

use bytes::Bytes;
use chrono::{DateTime, NaiveDate};
use prkdb::{
    Collection, Key as _, PrkDb,
    db::{self, Feed, Reply, Scan},
};
use prkdb_types::{
    ErrorCode,
    adapter::BoxFuture,
    crc32c,
    record::{KeyPart, key_parts},
};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};

use super::{
    RowChange, Sink,
    changes::{Change, NormalKey, Writes, clear, normal_key},
    source::{Counts, Follower, STEP_BYTES, STEP_CHANGES, Source, Step},
};
use crate::{
    Kind, Plan, SqlTransaction, Table, Value,
    error::{Result, SqlError},
    model::TableInfo,
    sql::Dialect,
};

/// A transaction of a sink that lags behind writes so many parts, and reads each while the server stores the last.
const PARTS_PER_STEP: usize = 8;

impl Sink<PrkDb> {
    /// Adds the table of a collection. Records that expire or are softly deleted leave the table.
    pub fn table<T: Collection + Table<Key = T::Id>>(mut self) -> Self {
        let (table, followed) = (T::table_info(), &mut self.follower_mut().followed);
        if followed.iter().all(|known| !std::ptr::eq(known.table, table)) {
            followed.push(Followed {
                table,
                version: T::history().version(),
                open: |db| db.open_collection::<T>(),
                decode: decode::<T>,
                normal_key: normal_key::<T>,
            });
            followed.sort_by_key(|it| it.table.name);
        }
        self
    }
}

impl Source for PrkDb {
    type Follower = Embedded;

    fn follower(&self) -> Embedded {
        Embedded {
            db: self.clone(),
            followed: Vec::new(),
            collections: Vec::new(),
            goal: Position::default(),
        }
    }
}

#[derive(Clone, Copy)]
struct Followed {
    table: &'static TableInfo,
    version: u32,
    open: fn(&PrkDb) -> Reply<()>,
    decode: fn(&PrkDb, &Bytes, Option<&[u8]>) -> Result<Option<Change>>,
    normal_key: NormalKey,
}

#[derive(Clone)]
pub struct Embedded {
    db: PrkDb,
    followed: Vec<Followed>,
    /// In the order of `followed`.
    collections: Vec<db::Collection>,
    goal: Position,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Position {
    revision: u64,
    /// A checksum of collections, tables and columns. If it changes, the tables are copied again.
    layout: u32,
    /// When the commit with this revision was appended. Version 0.1.5 did not store it.
    time_ms: Option<i64>,
}

#[derive(Serialize)]
struct StoredPosition {
    #[serde(flatten)]
    position: Position,
    /// Tells plans and other sinks which tables the position covers.
    tables: Vec<&'static str>,
}

impl Follower for Embedded {
    const IS_MIRROR: bool = true;

    fn without_table(position: &str, table: &str) -> Option<String> {
        let stored: serde_json::Value = serde_json::from_str(position).ok()?;
        match stored.get("tables") {
            Some(_) => super::tables::without_table(position, table),
            // Version 0.1.5 did not list the tables.
            None => Some(String::new()),
        }
    }

    fn tables(&self) -> Vec<&'static TableInfo> {
        self.followed.iter().map(|it| it.table).collect()
    }

    fn identity(&self) -> BoxFuture<'_, Result<String>> {
        Box::pin(async { Ok(self.db.id()) })
    }

    fn before_plan(&self, position: &str, plan: &Plan) -> String {
        let is_filled = plan.new_tables().is_empty() && plan.widened_tables().is_empty();
        if is_filled { position.to_owned() } else { String::new() }
    }

    fn set_goal(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            let (mut collections, mut layout) = (Vec::new(), Vec::new());
            for Followed { table, version, open, .. } in &self.followed {
                open(&self.db).await?;
                let collection = self.db.collection(table.collection)?;
                let columns: Vec<_> = table.all_names().collect();
                layout.push(format!("{} {} {}", collection.id(), table.name, columns.join(" ")));
                layout.extend((*version > 1).then(|| format!("version {version}")));
                collections.push(collection);
            }
            self.collections = collections;
            self.goal = Position {
                revision: self.db.stats().revision,
                layout: crc32c(layout.join("\n").as_bytes()),
                time_ms: None,
            };
            Ok(())
        })
    }

    fn is_done(&self, position: &str) -> bool {
        self.revision(position).is_some_and(|revision| revision >= self.goal.revision)
    }

    fn step<'a>(
        &'a mut self,
        sql: &'a SqlTransaction,
        position: &'a str,
        counts: &'a mut Counts,
    ) -> BoxFuture<'a, Result<Step>> {
        Box::pin(async {
            let this = Arc::new(self.clone());
            let (revision, rows) =
                match self.revision(position).filter(|_| !self.has_diverged(position)) {
                    Some(after) => this.follow_or_copy(sql, after, counts).await?,
                    None => this.copy(sql, counts).await?,
                };
            // With relaxed durability, a power cut could take back commits that the tables have.
            self.db.sync().await?;
            let time_ms = self.db.commit_time_ms(revision);
            let position = serde_json::to_string(&StoredPosition {
                position: Position { revision, time_ms, ..self.goal },
                tables: self.followed.iter().map(|it| it.table.name).collect(),
            });
            Ok(Step { position: position.map_err(SqlError::invalid)?, rows })
        })
    }

    fn prepare_retry(&mut self, error: SqlError) -> Result<()> {
        if error.code() != ErrorCode::UniqueViolation {
            return Err(error);
        }
        let remedy = "if the type no longer has this unique index, drop the index from the table";
        Err(SqlError::new(error.code(), format!("{error}; {remedy}")))
    }

    fn changed(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            self.db.feed(&self.collections, self.goal.revision)?.changed().await?;
            // Commits that follow each other closely then share a SQL transaction.
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            Ok(())
        })
    }
}

impl Embedded {
    fn revision(&self, position: &str) -> Option<u64> {
        let position: Position = serde_json::from_str(position).ok()?;
        (position.layout == self.goal.layout).then_some(position.revision)
    }

    /// Returns whether a position was reached in another copy of the database, which has other commits.
    fn has_diverged(&self, position: &str) -> bool {
        let Position { revision, time_ms, .. } = serde_json::from_str(position).unwrap_or_default();
        time_ms.zip(self.db.commit_time_ms(revision)).is_some_and(|(then, now)| then != now)
    }

    /// Copies the collections again where the log is of no use: it was cleaned, or it has a version that the types or tables
    /// refuse and that may be replaced by now. An expired record gives up its unique values before the log says so.
    async fn follow_or_copy(
        self: &Arc<Self>,
        sql: &SqlTransaction,
        after: u64,
        counts: &mut Counts,
    ) -> Result<(u64, usize)> {
        use ErrorCode::{
            AlreadyExists, FutureVersion, InvalidArgument, OffsetOutOfRange, UniqueViolation,
        };
        sql.savepoint("feed").await?;
        match self.follow(sql, after, counts).await {
            Err(error)
                if matches!(
                    error.code(),
                    OffsetOutOfRange
                        | UniqueViolation
                        | InvalidArgument
                        | AlreadyExists
                        | FutureVersion
                ) =>
            {
                tracing::warn!(%error, "the sink copies its collections again");
                sql.rollback_to_savepoint("feed").await?;
                self.copy(sql, counts).await
            }
            followed => followed,
        }
    }

    /// Writes whole commits after a revision. Returns the revision reached, and the number of rows.
    async fn follow(
        self: &Arc<Self>,
        sql: &SqlTransaction,
        after: u64,
        counts: &mut Counts,
    ) -> Result<(u64, usize)> {
        let read = |mut feed: Feed| {
            let (this, dialect) = (Arc::clone(self), sql.dialect());
            spawn_blocking(move || Ok((this.read_commits(&mut feed, dialect)?, feed)))
        };
        let (mut revision, mut rows, mut parts) = (after, 0, 0);
        let mut next = Some(read(self.db.feed(&self.collections, after)?));
        while let Some(reading) = next {
            let (writes, feed) = joined(reading).await?;
            (revision, parts) = (feed.revision(), parts + 1);
            next = (revision < self.goal.revision && parts < PARTS_PER_STEP).then(|| read(feed));
            for mut writes in writes {
                let count = counts.entry(writes.table.name).or_default();
                *count = count.saturating_add_signed(writes.run(sql).await?);
                rows += writes.len();
            }
        }
        Ok((revision, rows))
    }

    fn read_commits(&self, feed: &mut Feed, dialect: Dialect) -> Result<Vec<Writes>> {
        let mut tables: Vec<_> = self.followed.iter().map(|it| (it, Vec::new())).collect();
        let (mut count, mut bytes) = (0, 0);
        while feed.revision() < self.goal.revision && count < STEP_CHANGES && bytes < STEP_BYTES {
            for change in feed.read()?.into_iter().flat_map(|commit| commit.changes) {
                let Some((followed, changes)) = tables.get_mut(change.collection) else { continue };
                let Some(decoded) =
                    (followed.decode)(&self.db, &change.key, change.value.as_deref())?
                else {
                    let reason =
                        "the key of a deleted record cannot be decoded: derive `Key` for its type";
                    return Err(SqlError::invalid(reason).about(followed.table));
                };
                changes.push(decoded);
                count += 1;
                bytes += change.value.map_or(0, |value| value.len());
            }
        }
        tables
            .into_iter()
            .map(|(it, changes)| Writes::of(dialect, it.table, it.normal_key, changes))
            .collect()
    }

    /// Replaces all rows by the records of one snapshot. Returns its revision, and the number of rows.
    async fn copy(
        self: &Arc<Self>,
        sql: &SqlTransaction,
        counts: &mut Counts,
    ) -> Result<(u64, usize)> {
        let (snapshot, mut rows) = (self.db.feed_snapshot(), 0);
        for (&followed, collection) in self.followed.iter().zip(&self.collections) {
            let read = |mut scan: Scan| {
                let (this, dialect) = (Arc::clone(self), sql.dialect());
                spawn_blocking(move || Ok((this.read_records(followed, &mut scan, dialect)?, scan)))
            };
            clear(sql, followed.table).await?;
            let mut count = 0;
            let mut next = Some(read(snapshot.scan_prefix(collection, b"")));
            while let Some(reading) = next {
                let (writes, scan) = joined(reading).await?;
                next = (writes.len() > 0).then(|| read(scan));
                count += writes.len();
                writes.run_or_name_row(sql).await?;
            }
            counts.insert(followed.table.name, count);
            rows += count;
        }
        Ok((snapshot.revision(), rows))
    }

    fn read_records(
        &self,
        followed: Followed,
        scan: &mut Scan,
        dialect: Dialect,
    ) -> Result<Writes> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while rows.len() < STEP_CHANGES && bytes < STEP_BYTES {
            let Some((key, stored)) = scan.next().transpose()? else { break };
            if let Some((_, Some(row))) = (followed.decode)(&self.db, &key, Some(&stored.value))? {
                bytes += stored.value.len();
                rows.push(row);
            }
        }
        Writes::of_new(dialect, followed.table, rows)
    }
}

async fn joined<R>(task: JoinHandle<Result<R>>) -> Result<R> {
    task.await.map_err(|error| SqlError::new(ErrorCode::Internal, error.to_string()))?
}

/// Returns the change of a row; `None` if the record is deleted and its key cannot be decoded.
fn decode<T: Collection + Table<Key = T::Id>>(
    db: &PrkDb,
    key: &Bytes,
    value: Option<&[u8]>,
) -> Result<Option<Change>> {
    let record = value.map(|value| db.decode_record::<T>(key.clone(), value)).transpose()?;
    match record.flatten() {
        Some(record) => RowChange::Put(record).encode(),
        None => decode_key::<T>(key).map_or(RowChange::<T>::Skip, RowChange::Delete).encode(),
    }
}

fn decode_key<T: Collection + Table<Key = T::Id>>(bytes: &[u8]) -> Option<T::Id> {
    const NANOS: i128 = 1_000_000_000;
    let table = T::table_info();
    let value = |(part, position): (KeyPart, &usize)| match (part, table.column(*position).kind) {
        (KeyPart::Int(days), Kind::Date) => {
            NaiveDate::from_num_days_from_ce_opt(days.try_into().ok()?).map(Value::Date)
        }
        (KeyPart::Int(nanos), Kind::Timestamp) => {
            let (seconds, nanos) = (nanos.div_euclid(NANOS), nanos.rem_euclid(NANOS));
            DateTime::from_timestamp(seconds.try_into().ok()?, nanos.try_into().ok()?)
                .map(Value::Timestamp)
        }
        (KeyPart::Int(number), _) => Some(Value::Int(number)),
        (KeyPart::Float(number), _) => Some(Value::Float(number)),
        (KeyPart::Bytes(bytes), _) => Some(Value::Bytes(bytes)),
        _ => None,
    };
    let parts = key_parts(T::DESCRIPTOR.key_kind, bytes)?.into_iter().zip(table.key);
    // A type of the user's own may encode its key and its column differently.
    T::decode_key(parts.map(value).collect::<Option<_>>()?)
        .ok()
        .filter(|key| key.record_key() == bytes)
}
