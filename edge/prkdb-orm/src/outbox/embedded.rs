//! Delivers to an embedded database.
//!
//! The records are committed together with a receipt that names their rows. Each step first deletes the rows of the last
//! receipt. Of two outboxes that read the same receipt, only one can commit.

use std::{
    any::type_name,
    collections::{HashMap, HashSet},
};

use prkdb::{Collection, Key as _, PrkDb, db::Reply, typed::RecordTransaction};
use prkdb_types::{ErrorCode, adapter::BoxFuture};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::{
    Outbox,
    receipt::Receipt,
    target::{Courier, Target, next_group},
};
use crate::{
    OutboxTable, SqlDb,
    db::Published,
    error::{Result, SqlError},
    warning::{Losses, READ_AS_ANOTHER, warn_once},
};

impl Outbox<PrkDb> {
    /// Adds a collection that transactions publish to.
    pub fn collection<T: Collection<Id: DeserializeOwned>>(mut self) -> Self {
        let known = Known { open: |db| db.open_collection::<T>(), decode: decode::<T> };
        self.courier.collections.insert(T::DESCRIPTOR.name, known);
        self
    }
}

impl Target for PrkDb {
    type Courier = Embedded;

    fn courier(&self) -> Embedded {
        Embedded { db: self.clone(), collections: HashMap::new() }
    }
}

pub struct Embedded {
    db: PrkDb,
    collections: HashMap<&'static str, Known>,
}

struct Known {
    open: fn(&PrkDb) -> Reply<()>,
    decode: fn(&Published) -> serde_json::Result<Write>,
}

struct Write {
    /// The collection, and the key in it.
    record: (&'static str, Vec<u8>),
    add: Box<dyn FnOnce(&mut RecordTransaction) -> Result<(), prkdb::db::DbError>>,
}

fn decode<T: Collection<Id: DeserializeOwned>>(change: &Published) -> serde_json::Result<Write> {
    let name = T::DESCRIPTOR.name;
    if let Some(json) = &change.put {
        let record: T = serde_json::from_str(json.get())?;
        warn_of_dropped(json.get(), &record);
        return Ok(Write {
            record: (name, record.id().record_key()),
            add: Box::new(move |it| it.put(&record)),
        });
    }
    let key: T::Id = serde_json::from_str(change.delete.as_deref().map_or("", RawValue::get))?;
    Ok(Write {
        record: (name, key.record_key()),
        add: Box::new(move |it| it.delete_key::<T>(&key)),
    })
}

/// Logs the published values that `record` does not have.
fn warn_of_dropped<T: Collection>(json: &str, record: &T) {
    let Ok(again) = serde_json::to_string(record) else { return };
    let reencode = |json: &str| serde_json::to_string(&serde_json::from_str::<T>(json).ok()?).ok();
    let losses = Losses::find(json, &again, T::COMPUTED_FIELDS.unwrap_or_default(), &reencode);
    let (collection, of_type) = (T::DESCRIPTOR.name, type_name::<T>());
    let erased = losses.erased.iter().map(|path| {
        format!("drops the published field `{path}`, which the type {of_type} does not read")
    });
    let altered = losses.altered.iter().map(|field| {
        format!("replaces a published value in `{field}` that the type {of_type} {READ_AS_ANOTHER}")
    });
    for problem in erased.chain(altered) {
        warn_once(&format!(
            "collection '{collection}': the outbox {problem}; drain the outbox before you change a published type"
        ));
    }
}

impl Courier for Embedded {
    fn step<'a>(
        &'a self,
        sql: &'a SqlDb,
        identity: i64,
        last: Option<i64>,
    ) -> BoxFuture<'a, Result<Option<usize>>> {
        Box::pin(async move {
            self.db.open_collection::<Receipt>().await?;
            for known in self.collections.values() {
                (known.open)(&self.db).await?;
            }
            let mut limit = usize::MAX;
            loop {
                let mut transaction = self.db.transaction();
                let receipt = transaction.get::<Receipt>(&identity)?;
                let settled = Receipt::settle(receipt.as_ref(), &self.db, sql).await?;
                let mut rows = next_group(sql, last).await?;
                // An unchecked receipt is replaced even without rows, so that its ids cannot hit new ones.
                if rows.is_empty() && !receipt.is_some_and(|it| it.is_unchecked()) {
                    return Ok(None);
                }
                rows.truncate(limit);
                let next = Receipt::after(identity, settled);
                match (self.commit(transaction, next, &rows).await, rows.as_slice()) {
                    (Ok(count), _) => return Ok(Some(count)),
                    (Err(error), _) if error.is_conflict() => return Ok(Some(0)),
                    (Err(error), []) => return Err(error),
                    (Err(error), [row]) => return Err(row.named(error)),
                    // The group is too large, or has a bad row: deliver the rows before that one.
                    (Err(_), _) => limit = rows.len() / 2,
                }
            }
        })
    }
}

impl Embedded {
    /// Commits the first rows with their receipt, and returns how many. Stops before a row that changes a record again,
    /// so that the log gets every version.
    async fn commit(
        &self,
        mut transaction: RecordTransaction,
        mut receipt: Receipt,
        rows: &[OutboxTable],
    ) -> Result<usize> {
        let (mut count, mut written) = (0, HashSet::new());
        for row in rows {
            let writes = row
                .parse()?
                .iter()
                .map(|change| self.decode(change))
                .collect::<Result<Vec<_>>>()?;
            if writes.iter().any(|write| written.contains(&write.record)) {
                break;
            }
            for Write { record, add } in writes {
                add(&mut transaction)?;
                written.insert(record);
            }
            receipt.add(row);
            count += 1;
        }
        transaction.put(&receipt)?;
        transaction.commit().await?;
        Ok(count)
    }

    fn decode(&self, change: &Published) -> Result<Write> {
        let name = change.collection.as_str();
        let known = self.collections.get(name).ok_or_else(|| {
            let message =
                format!("the outbox has no collection '{name}': add its type with `collection`");
            SqlError::new(ErrorCode::CollectionNotFound, message)
        })?;
        (known.decode)(change)
            .map_err(|error| SqlError::invalid(format!("collection '{name}': {error}")))
    }
}
