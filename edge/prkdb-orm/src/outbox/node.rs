//! Delivers to a node.
//!
//! Before a group of rows is sent, everything that determines its batches is committed in SQL. After a crash, and in a
//! second outbox, the same bytes are sent by the same producer, and the node recognises them.

use std::collections::{BTreeMap, VecDeque};

use chrono::Utc;
use prkdb_client::{BatchAnswer, BatchWriter, Client, Purpose, WriterOptions, wire::Limits};
use prkdb_types::{
    BatchBuilder, Compression, ErrorCode, ProducerStamp, adapter::BoxFuture,
    limits::MAX_KEYED_BATCH_RECORDS,
};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::target::{Courier, OutboxState, Target, next_group};
use crate::{
    OutboxTable, SqlDb,
    db::Published,
    error::{Result, SqlError},
    retry::random_id,
};

/// A batch ends after so many bytes. Changing this changes the batches of a group that an older version began.
const BATCH_BYTES: usize = 512 << 10;

impl Target for Client {
    type Courier = Node;

    fn courier(&self) -> Node {
        Node(self.clone())
    }
}

pub struct Node(Client);

#[derive(Serialize, Deserialize)]
struct Group {
    producer: i64,
    timestamp_ms: i64,
    rows: Vec<i64>,
    /// The partition of each record. A collection may get more partitions before the group is sent again.
    partitions: Vec<u32>,
}

struct Record {
    collection: String,
    key: String,
    value: Option<Box<str>>,
}

impl Record {
    fn of(Published { collection, key, put, delete }: Published) -> Result<Self> {
        let parse = |json: &str| serde_json::from_str::<Json>(json).map_err(SqlError::invalid);
        let value = put.map(Box::<str>::from);
        let key = match (delete.or(key), &value) {
            (Some(key), _) => Some(parse(key.get())?),
            (None, Some(value)) => parse(value)?.get("id").cloned(),
            (None, None) => None,
        };
        let key = match key
            .ok_or_else(|| SqlError::invalid("a record without a field \"id\" needs a \"key\""))?
        {
            Json::String(text) => text,
            other => other.to_string(),
        };
        Ok(Self { collection, key, value })
    }

    fn check(&self, limits: &Limits) -> Result<()> {
        let (key, value) =
            (self.key.len() as u64, self.value.as_deref().map_or(0, str::len) as u64);
        let (code, message) = if key == 0 {
            (ErrorCode::KeyEmpty, "a key is empty".to_owned())
        } else if key > limits.max_key_bytes {
            (
                ErrorCode::KeyTooLarge,
                format!("a key has {key} bytes, limit {}", limits.max_key_bytes),
            )
        } else if value > limits.max_value_bytes {
            (
                ErrorCode::ValueTooLarge,
                format!("a record has {value} bytes, limit {}", limits.max_value_bytes),
            )
        } else {
            return Ok(());
        };
        Err(SqlError::new(code, message))
    }
}

fn records(row: &OutboxTable) -> Result<Vec<Record>> {
    row.parse()?.into_iter().map(Record::of).collect()
}

impl Courier for Node {
    fn step<'a>(
        &'a self,
        sql: &'a SqlDb,
        _identity: i64,
        last: Option<i64>,
    ) -> BoxFuture<'a, Result<Option<usize>>> {
        Box::pin(async move {
            if last.is_none() {
                return Ok(None);
            }
            let (transaction, mut state) = OutboxState::lock(sql).await?;
            if state.sending.is_none() {
                let rows = next_group(&transaction, last).await?;
                if rows.is_empty() {
                    return transaction.rollback().await.map(|()| None);
                }
                state.sending = Some(serde_json::json!(self.plan(&rows).await?).to_string());
                transaction.put(&state).await?;
            }
            let group: Group =
                serde_json::from_str(state.sending.as_deref().unwrap_or_default())
                    .map_err(|error| SqlError::mismatch(error).about("prkdb_outbox_state"))?;
            let rows = transaction.get_many::<OutboxTable>(&group.rows).await?;
            transaction.commit().await?;

            self.send(&group, rows.into_iter().flatten().collect()).await?;

            let (transaction, now) = OutboxState::lock(sql).await?;
            let mut delivered = 0;
            if now.sending == state.sending {
                delivered = transaction.delete_keys::<OutboxTable>(&group.rows).await?;
                transaction.put(&OutboxState { sending: None, ..now }).await?;
            }
            transaction.commit().await.map(|()| Some(delivered))
        })
    }
}

impl Node {
    /// Makes a group of the rows before the first one that the node would refuse.
    async fn plan(&self, rows: &[OutboxTable]) -> Result<Group> {
        let limits = self.0.metadata(&[]).await?.limits.unwrap_or_default();
        let timestamp_ms = Utc::now().timestamp_millis();
        let mut group =
            Group { producer: random_id(), timestamp_ms, rows: Vec::new(), partitions: Vec::new() };
        let mut tables = BTreeMap::new();
        for row in rows {
            let partitions = async {
                let mut partitions = Vec::new();
                for record in records(row)? {
                    record.check(&limits)?;
                    let table = match tables.remove(&record.collection) {
                        Some(table) => table,
                        None => self.0.partitions(&record.collection).await?,
                    };
                    partitions.push(table.of(record.key.as_bytes()));
                    tables.insert(record.collection, table);
                }
                Ok(partitions)
            };
            match partitions.await {
                Ok(partitions) => group.partitions.extend(partitions),
                Err(error) if group.rows.is_empty() => return Err(row.named(error)),
                Err(_) => break,
            }
            group.rows.push(row.id);
        }
        Ok(group)
    }

    async fn send(&self, group: &Group, rows: Vec<OutboxTable>) -> Result<()> {
        let mut all = Vec::new();
        for row in &rows {
            all.extend(records(row).map_err(|error| row.named(error))?);
        }
        if all.len() != group.partitions.len() {
            return Err(SqlError::mismatch(
                "rows of prkdb_outbox changed while they were sent; set prkdb_outbox_state.sending to NULL to send the rest, which may repeat some",
            ));
        }
        let mut collections = BTreeMap::<&str, BTreeMap<u32, VecDeque<&Record>>>::new();
        for (record, partition) in all.iter().zip(&group.partitions) {
            collections
                .entry(&record.collection)
                .or_default()
                .entry(*partition)
                .or_default()
                .push_back(record);
        }
        for (collection, mut queues) in collections {
            // A node remembers only the last batches of a producer, so each round has a producer of its own.
            let mut producer = group.producer;
            while !queues.is_empty() {
                self.send_round(collection, producer, group.timestamp_ms, &mut queues).await?;
                queues.retain(|_, queue| !queue.is_empty());
                producer += 1;
            }
        }
        Ok(())
    }

    /// Sends the next batch of each partition.
    async fn send_round(
        &self,
        collection: &str,
        producer: i64,
        timestamp_ms: i64,
        queues: &mut BTreeMap<u32, VecDeque<&Record>>,
    ) -> Result<()> {
        let producer_id = Some(producer.unsigned_abs());
        let options =
            WriterOptions { purpose: Purpose::Events, producer_id, ..WriterOptions::default() };
        let (writer, mut answers) = BatchWriter::open(&self.0, collection, options).await?;
        let count = queues.len();
        let send = async {
            for (partition, queue) in queues {
                let slot = writer.slot(*partition).await?;
                let batch = next_batch(slot.stamp(), timestamp_ms, queue)?;
                let records = batch.count();
                slot.send(batch.finish_bytes().map_err(SqlError::invalid)?, records, 0)?;
            }
            Ok(())
        };
        let confirm = async {
            for _ in 0..count {
                match answers.next_ack().await {
                    Some(BatchAnswer::Acked(_)) => {}
                    Some(BatchAnswer::Failed(failed)) => return Err(failed.error.into()),
                    _ => {
                        return Err(SqlError::new(
                            ErrorCode::UnknownOutcome,
                            "the node did not confirm a batch",
                        ));
                    }
                }
            }
            Ok(())
        };
        tokio::try_join!(send, confirm).map(drop)
    }
}

fn next_batch(
    stamp: ProducerStamp,
    timestamp_ms: i64,
    queue: &mut VecDeque<&Record>,
) -> Result<BatchBuilder> {
    let mut batch = BatchBuilder::new(stamp, Compression::None);
    while batch.count() < MAX_KEYED_BATCH_RECORDS && batch.len_bytes() < BATCH_BYTES {
        let Some(Record { key, value, .. }) = queue.pop_front() else { break };
        let value = value.as_deref().map(str::as_bytes);
        batch.push(timestamp_ms, Some(key.as_bytes()), value, &[]).map_err(SqlError::invalid)?;
    }
    Ok(batch)
}
