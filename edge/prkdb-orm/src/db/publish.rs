//! Writes to the outbox table.

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::{Session, SqlDb, SqlTransaction};
use crate::{
    Like, Table,
    error::{Result, SqlError},
    model::to_json,
};

/// The table `prkdb_outbox`, which has one row for each transaction that is not delivered yet. Name it in `migrate`.
#[derive(Table, Clone, Debug, PartialEq, Eq)]
#[table(name = "prkdb_outbox")]
pub struct OutboxTable {
    /// The number of the row.
    #[column(auto)]
    pub id: i64,
    /// A JSON array of `{"collection": NAME, "put": RECORD}` and `{"collection": NAME, "delete": KEY}`.
    pub changes: String,
}

/// One element of [`OutboxTable::changes`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Published {
    pub(crate) collection: String,
    /// The key of `put`, for a node, which does not know the record's type. Default: the record's field `id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) put: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delete: Option<Box<RawValue>>,
}

impl Published {
    fn delete<T: Table<Key: Serialize>>(key: &T::Key) -> Result<Self> {
        let delete = Some(serde_json::value::to_raw_value(key).map_err(SqlError::invalid)?);
        Ok(Self { collection: T::table_info().collection.to_owned(), key: None, put: None, delete })
    }

    fn put<T: Table<Key: Serialize> + Serialize + DeserializeOwned>(record: &T) -> Result<Self> {
        let Self { collection, delete: key, .. } = Self::delete::<T>(&record.row_key())?;
        let json = to_json(record, T::table_info().computed).map_err(|reason| {
            SqlError::invalid(format!(
                "collection '{collection}': the record cannot be published: {reason}"
            ))
        })?;
        let put = Some(RawValue::from_string(json).map_err(SqlError::invalid)?);
        Ok(Self { collection, key, put, delete: None })
    }
}

impl Session {
    pub(super) async fn write_outbox_row(&self, changes: &[Published]) -> Result<()> {
        if changes.is_empty() {
            return Ok(());
        }
        let changes = serde_json::to_string(changes).map_err(SqlError::invalid)?;
        self.insert_new(&mut OutboxTable { id: 0, changes }).await
    }
}

impl SqlTransaction {
    /// Publishes a record if the transaction commits: an [`Outbox`](crate::Outbox) then puts it into its collection.
    pub fn publish<T: Table<Key: Serialize> + Serialize + DeserializeOwned>(
        &self,
        record: &T,
    ) -> Result<()> {
        Published::put(record).map(|change| self.published().push(change))
    }

    /// Publishes the deletion of a record if the transaction commits.
    pub fn publish_delete<T: Table<Key: Serialize>>(
        &self,
        key: &(impl Like<T::Key, T::KeyShape> + ?Sized),
    ) -> Result<()> {
        Published::delete::<T>(&key.to_own()).map(|change| self.published().push(change))
    }
}

impl SqlDb {
    /// Publishes a record in a transaction of its own.
    pub async fn publish<T: Table<Key: Serialize> + Serialize + DeserializeOwned>(
        &self,
        record: &T,
    ) -> Result<()> {
        self.write_outbox_row(&[Published::put(record)?]).await
    }

    /// Publishes the deletion of a record in a transaction of its own.
    pub async fn publish_delete<T: Table<Key: Serialize>>(
        &self,
        key: &(impl Like<T::Key, T::KeyShape> + ?Sized),
    ) -> Result<()> {
        self.write_outbox_row(&[Published::delete::<T>(&key.to_own())?]).await
    }
}
