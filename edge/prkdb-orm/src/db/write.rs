//! Calls that write rows. Each stores all of its rows or none.

use std::{
    collections::HashSet,
    hash::Hash,
    slice,
    sync::{Mutex, PoisonError},
};

use prkdb_types::ErrorCode;

use super::Session;
use crate::{
    Like, Table,
    driver::Mode,
    error::{Result, SqlError},
    model::{Row, Value},
    round_trip::{describe, lost_path},
    sql::{
        Dialect,
        rows::{self, IfTaken},
    },
};

/// How many taken keys `insert_new` passes over.
const TAKEN_KEYS_MAX: usize = 8;

impl Session {
    /// Stores a row whose key is free. Fails with `already_exists` or `unique_violation`.
    pub async fn insert<T: Table>(&self, row: &T) -> Result<()> {
        self.insert_batch(slice::from_ref(row)).await.map(drop)
    }

    /// Stores rows whose keys are free. Returns how many.
    pub async fn insert_batch<T: Table>(&self, rows: &[T]) -> Result<usize> {
        let encoded = rows.iter().map(T::encode_row).collect::<Result<_>>()?;
        self.write(
            rows.len(),
            rows::insert(self.dialect(), T::table_info(), encoded, IfTaken::Refuse)?,
        )
        .await
    }

    /// Stores a row under a key that the database chooses, and sets the key in `row`. The key needs `#[column(auto)]`.
    pub async fn insert_new<T: Table>(&self, row: &mut T) -> Result<()> {
        let table = T::table_info();
        let Some(column) = table.auto_key() else {
            return Err(
                SqlError::invalid("insert_new needs a key with #[column(auto)]").about(table)
            );
        };
        let mode = if self.dialect() == Dialect::MySql { Mode::Write } else { Mode::Returning };
        for _ in 0..TAKEN_KEYS_MAX {
            let insert = rows::insert_new(self.dialect(), table, row.encode_row()?)?;
            if let Some(key) = self.run(insert, mode).await?.rows.pop() {
                row.set_row_key(T::decode_key(key)?);
                return Ok(());
            }
            // Another program has inserted rows with keys of its own, which PostgreSQL's sequence does not see.
            self.run(rows::raise_sequence_to_end(table, column), Mode::Read).await?;
        }
        let message = format!(
            "{table}: the sequence of {column} generates keys that already exist: advance it with setval, or grant USAGE and UPDATE on it"
        );
        Err(SqlError::new(ErrorCode::AlreadyExists, message))
    }

    /// Stores a row in place of the one with the same key. Columns that the struct does not have keep their values.
    pub async fn put<T: Table>(&self, row: &T) -> Result<()> {
        let put = rows::insert(
            self.dialect(),
            T::table_info(),
            vec![row.encode_row()?],
            IfTaken::Replace,
        )?;
        self.write(1, put).await.map(drop)
    }

    /// Stores a row. Returns `true` if it replaced one.
    pub async fn upsert<T: Table>(&self, row: &T) -> Result<bool> {
        Ok(self.upsert_batch(slice::from_ref(row)).await? > 0)
    }

    /// Stores rows in place of those with the same keys. Returns how many replaced one.
    pub async fn upsert_batch<T: Table>(&self, rows: &[T]) -> Result<usize> {
        let (table, dialect) = (T::table_info(), self.dialect());
        let keyed = rows.iter().map(|row| row.encode_row().map(|row| (table.key_of(&row), row)));
        let keyed = last_of_each_key(keyed.collect::<Result<_>>()?);
        // A key that another writer inserts meanwhile makes the count wrong. Only a transaction of our own can run again.
        let if_raced = if self.transaction.is_some() { IfTaken::Replace } else { IfTaken::Refuse };
        self.atomically(async |session: Self| {
            let keys = keyed.iter().map(|(key, _)| key.clone()).collect();
            let stored = session.rows_by_key::<T>(keys, true).await?;
            let (mut old, mut new) = (Vec::<Row>::new(), Vec::new());
            for (key, row) in &keyed {
                if stored.contains_key(key) { &mut old } else { &mut new }.push(row.clone());
            }
            let replaced = rows.len() - new.len();
            let mut statements = rows::insert(dialect, table, old, IfTaken::Replace)?;
            statements.extend(rows::insert(dialect, table, new, if_raced)?);
            match session.execute(statements).await {
                Err(error) if error.code() == ErrorCode::AlreadyExists => {
                    Err(SqlError::new(ErrorCode::ConflictDetected, error.to_string()))
                }
                done => done.map(|_| replaced),
            }
        })
        .await
    }

    /// Locks the row with a key, changes it and returns it as it is stored; `None` if there is none. `change` runs again after a
    /// deadlock. Fails with `key_changed` if it changes the key. An unchanged column keeps its stored value. Fails with
    /// `invalid_argument` if a changed column has a value that the type would lose, such as an unknown member of its JSON.
    pub async fn update<T: Table, F: FnMut(&mut T)>(
        &self,
        key: &(impl Like<T::Key, T::KeyShape> + ?Sized),
        change: F,
    ) -> Result<Option<T>> {
        let (table, key, change) = (T::table_info(), key.to_own(), Mutex::new(change));
        self.atomically(async |session: Self| {
            let mut found = session.read_keys(table, vec![T::encode_key(&key)?], true).await?;
            let Some(stored) = found.pop() else { return Ok(None) };
            let mut row = T::decode_row(stored.clone())?;
            // If the row cannot be encoded as it was read, `change` may correct it, and all columns are replaced.
            let before = row.encode_row().unwrap_or_default();
            let old_key = T::encode_key(&row.row_key())?;
            change.lock().unwrap_or_else(PoisonError::into_inner)(&mut row);
            let values = row.encode_row()?;
            if table.key_of(&values) != old_key {
                let message = format!(
                    "{table}: an update changed the key; delete the row and insert another"
                );
                return Err(SqlError::new(ErrorCode::KeyChanged, message));
            }
            let kept = kept_columns::<T>(&stored, &before, &values)?;
            let result = stored.into_iter().zip(&values).enumerate();
            let result = result
                .map(|(at, (old, new))| if kept.contains(&at) { old } else { new.clone() })
                .collect();
            let update = rows::update(self.dialect(), table, &kept, values)?;
            session.execute(Vec::from_iter(update)).await?;
            T::decode_row(result).map(Some)
        })
        .await
    }

    /// Deletes the row with a key. Returns whether it was there.
    pub async fn delete<T: Table>(
        &self,
        key: &(impl Like<T::Key, T::KeyShape> + ?Sized),
    ) -> Result<bool> {
        Ok(self.delete_keys::<T>(&[key.to_own()]).await? > 0)
    }

    /// Deletes the rows with the keys of these rows. Returns how many were there.
    pub async fn delete_batch<T: Table>(&self, rows: &[T]) -> Result<usize> {
        let keys: Vec<_> = rows.iter().map(T::row_key).collect();
        self.delete_keys::<T>(&keys).await
    }

    pub(crate) async fn delete_keys<T: Table>(&self, keys: &[T::Key]) -> Result<usize> {
        let encoded = keys.iter().map(T::encode_key).collect::<Result<_>>()?;
        self.write(keys.len(), rows::delete(self.dialect(), T::table_info(), encoded)).await
    }

    /// Inserts a row unless its key is taken, and returns the stored row.
    pub(crate) async fn get_or_insert<T: Table>(&self, row: T) -> Result<T> {
        loop {
            if let Some(stored) = self.lock(&row.row_key()).await? {
                return Ok(stored);
            }
            match self.insert(&row).await {
                Err(error) if error.code() == ErrorCode::AlreadyExists => {}
                inserted => return inserted.map(|()| row),
            }
        }
    }
}

/// Returns the positions of the columns that an update does not change, and refuses to change a column whose stored value does not
/// round-trip. `before` is the row as the type encodes it before the closure runs.
fn kept_columns<T: Table>(
    stored: &[Value],
    before: &[Value],
    after: &[Value],
) -> Result<Vec<usize>> {
    let (table, mut kept) = (T::table_info(), Vec::new());
    for (at, (old, (before, new))) in stored.iter().zip(before.iter().zip(after)).enumerate() {
        if before == new {
            kept.push(at);
            continue;
        }
        let text = || old.clone().into_text().ok();
        let lost = match (old, before) {
            (_, Value::Json(again)) => text().and_then(|json| lost_path(&json, again, &[])),
            (Value::Text(_) | Value::Bytes(_), Value::Text(again)) => {
                text().filter(|text| text != again).map(|_| String::new())
            }
            (Value::Float(_), Value::Float(_)) => (old != before).then(String::new),
            _ => None,
        };
        if let Some(path) = lost {
            return Err(SqlError::invalid(format!(
                "{}, {}: the update would lose {}, which the type does not read and write back unchanged. Use the release that wrote the row, or replace the row with `put`",
                table.describe(after),
                table.column(at),
                describe(&path)
            )));
        }
    }
    Ok(kept)
}

/// Removes each pair whose key comes again later.
pub(crate) fn last_of_each_key<K: Eq + Hash, V>(mut pairs: Vec<(K, V)>) -> Vec<(K, V)> {
    let mut seen = HashSet::with_capacity(pairs.len());
    let mut is_last: Vec<bool> = pairs.iter().rev().map(|(key, _)| seen.insert(key)).collect();
    pairs.retain(|_| is_last.pop() == Some(true));
    pairs
}
