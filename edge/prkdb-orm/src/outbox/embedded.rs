//! Delivers to an embedded database.
//!
//! The records are committed together with a receipt that names their rows. Each step first deletes the rows of the last
//! receipt. Of two outboxes that read the same receipt, only one can commit.

use std::collections::{HashMap, HashSet};

use prkdb::{Collection, Key as _, PrkDb, db::Reply, typed::RecordTransaction};
use prkdb_types::{ErrorCode, adapter::BoxFuture};
use serde::de::{DeserializeOwned, Error as _};
use serde_json::{Value as Json, value::RawValue};

use super::{
    Outbox,
    receipt::Receipt,
    target::{Courier, Target, next_group},
};
use crate::{
    OutboxTable, SqlDb,
    db::Published,
    error::{Result, SqlError},
    round_trip::form_of,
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
        check_members(json.get(), &record)?;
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

/// Refuses a published member that `record` does not have. Values are not compared, because other languages format times differently.
fn check_members<T: Collection>(json: &str, record: &T) -> serde_json::Result<()> {
    let again = serde_json::to_string(record)?;
    if json == again {
        return Ok(());
    }
    let (mut published, again): (Json, Json) = (json.parse()?, again.parse()?);
    if let Some(members) = published.as_object_mut() {
        // `skip_serializing_if` omits an empty value that the type has read.
        members.retain(|name, value| {
            !(T::READ_NAMES.contains(&name.as_str()) && form_of(value).is_empty())
        });
        for (alias, name) in T::ALIASES {
            let value = members.remove(*alias);
            members.extend(value.map(|value| ((*name).to_owned(), value)));
        }
    }
    match form_of(&published).without(T::COMPUTED_FIELDS).missing_in(&form_of(&again)) {
        None => Ok(()),
        Some(path) => Err(serde_json::Error::custom(format!(
            "the type would drop the published member `{path}`; add that field to the type, or remove the member from the row"
        ))),
    }
}

impl Courier for Embedded {
    fn target(&self) -> BoxFuture<'_, Result<String>> {
        Box::pin(async { Ok(self.db.id()) })
    }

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
