//! Delivers to a node.
//!
//! Before a group of rows is sent, everything that determines its batches is committed in SQL. After a crash, and in a
//! second outbox, the same bytes are sent by the same producer, and the node recognises them.
//!
//! A node checks for a duplicate before it checks the keys of a batch, and ranges only shrink. So a batch that is refused
//! after a split was never stored, and no outbox has sent a later round. The records that remain get a new plan.

use std::collections::{BTreeMap, VecDeque};

use chrono::Utc;
use prkdb_client::{
    BatchAnswer, BatchWriter, Client, Purpose, WriterOptions,
    wire::{self, Limits},
};
use prkdb_types::{
    BatchBuilder, Compression, ErrorCode, ProducerStamp, adapter::BoxFuture,
    limits::MAX_KEYED_BATCH_RECORDS,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, value::RawValue};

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
    /// `None` if the record was delivered under an earlier plan.
    partitions: Vec<Option<u32>>,
}

/// The undelivered records of each partition, with their positions in the group.
type Queues<'a> = BTreeMap<u32, VecDeque<(usize, &'a Record)>>;

struct Record {
    collection: String,
    key: String,
    value: Option<Box<str>>,
    /// The ID, if records with other IDs or without one can get the same key.
    ambiguous_id: Option<Box<RawValue>>,
}

impl Record {
    fn of(Published { collection, key, put, delete }: Published) -> Result<Self> {
        let value = put.map(Box::<str>::from);
        let id = || {
            let fields = serde_json::from_str::<BTreeMap<String, &RawValue>>(value.as_deref()?);
            fields.ok()?.remove("id").map(ToOwned::to_owned)
        };
        let json = delete
            .or(key)
            .or_else(id)
            .ok_or_else(|| SqlError::invalid("a record without a field \"id\" needs a \"key\""))?;
        let (key, is_ambiguous) =
            match serde_json::from_str(json.get()).map_err(SqlError::invalid)? {
                Json::String(text) => (text, false),
                other => (key_text(&other, &json), other.is_null() || is_rounded(&json)),
            };
        Ok(Self { collection, key, value, ambiguous_id: is_ambiguous.then_some(json) })
    }

    /// Refuses a record that could replace an unrelated one.
    fn check_id(&self, collection: &wire::Collection) -> Result<()> {
        let settings = collection.settings.unwrap_or_default();
        let replaces = settings.key_index != i32::from(wire::KeyIndex::Off)
            || settings.cleanup == i32::from(wire::Cleanup::Compact);
        match self.ambiguous_id.as_ref().filter(|_| replaces) {
            Some(id) => Err(SqlError::invalid(format!(
                "the ID {id} would get the key '{}', which other records can have too; give the record a string as its \"key\"",
                self.key
            ))),
            None => Ok(()),
        }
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

/// Writes a key as compact JSON. Large numbers keep their text, because the parser has rounded them.
fn key_text(parsed: &Json, raw: &RawValue) -> String {
    /// From here on, a float cannot represent every integer.
    const EXACT_MAX: f64 = 9_007_199_254_740_992.0;
    let text = raw.get();
    match parsed {
        Json::Number(number)
            if number.as_f64().is_some_and(|it| it.abs() >= EXACT_MAX)
                && !text.contains(['e', 'E']) =>
        {
            text.to_owned()
        }
        Json::Array(items) => {
            let raw: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
            let items: Vec<_> = items.iter().zip(raw).map(|(it, raw)| key_text(it, raw)).collect();
            format!("[{}]", items.join(","))
        }
        Json::Object(fields) => {
            let raw: BTreeMap<String, &RawValue> = serde_json::from_str(text).unwrap_or_default();
            let field = |(name, it): (&String, &Json)| {
                Some(format!("{}:{}", Json::from(name.as_str()), key_text(it, raw.get(name)?)))
            };
            format!("{{{}}}", fields.iter().filter_map(field).collect::<Vec<_>>().join(","))
        }
        other => other.to_string(),
    }
}

/// Returns whether [`key_text`] changes the value of a number in an ID.
fn is_rounded(raw: &RawValue) -> bool {
    // Rounding never changes only the sign or the exponent.
    let digits = |text: &str| {
        let mantissa = text.split(['e', 'E']).next().unwrap_or_default();
        mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
    };
    let text = raw.get();
    match serde_json::from_str(text) {
        Ok(number @ Json::Number(_)) => digits(&key_text(&number, raw)) != digits(text),
        Ok(Json::Array(_)) => serde_json::from_str::<Vec<&RawValue>>(text)
            .is_ok_and(|items| items.into_iter().any(is_rounded)),
        Ok(Json::Object(_)) => serde_json::from_str::<BTreeMap<String, &RawValue>>(text)
            .is_ok_and(|fields| fields.into_values().any(is_rounded)),
        _ => false,
    }
}

fn records(row: &OutboxTable) -> Result<Vec<Record>> {
    row.parse()?.into_iter().map(Record::of).collect()
}

impl Courier for Node {
    fn target(&self) -> BoxFuture<'_, Result<String>> {
        Box::pin(async { Ok(hex::encode(self.0.metadata(&[]).await?.cluster_id)) })
    }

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
            // Planning contacts the node, which may be down. On SQLite, the lock would block every write meanwhile.
            let is_sending = sql
                .get::<OutboxState>(&OutboxState::ONLY)
                .await?
                .is_some_and(|it| it.sending.is_some());
            let mut planned = None;
            if !is_sending {
                let mut rows = next_group(sql, last).await?;
                if rows.is_empty() {
                    return Ok(None);
                }
                let group = self.plan(&rows).await?;
                rows.truncate(group.rows.len());
                planned = Some((group, rows));
            }
            let (transaction, mut state) = OutboxState::lock(sql).await?;
            if state.sending.is_none() {
                let oldest = next_group(&transaction, last).await?;
                let Some((group, _)) = planned.filter(|(_, rows)| oldest.starts_with(rows)) else {
                    // Another outbox has delivered rows meanwhile, or a row with a lower ID was committed.
                    return transaction.rollback().await.map(|()| Some(0));
                };
                state.sending = Some(serde_json::json!(group).to_string());
                transaction.put(&state).await?;
            }
            let group: Group =
                serde_json::from_str(state.sending.as_deref().unwrap_or_default())
                    .map_err(|error| SqlError::mismatch(error).about("prkdb_outbox_state"))?;
            let rows = transaction.get_many::<OutboxTable>(&group.rows).await?;
            transaction.commit().await?;

            let rest = self.send(&group, rows.into_iter().flatten().collect()).await?;

            let (transaction, now) = OutboxState::lock(sql).await?;
            let mut delivered = 0;
            if now.sending == state.sending {
                if rest.is_none() {
                    delivered = transaction.delete_keys::<OutboxTable>(&group.rows).await?;
                }
                let sending = rest.map(|group| serde_json::json!(group).to_string());
                transaction.put(&OutboxState { sending, ..now }).await?;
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
                        None => self.0.partitions_to_write(&record.collection).await?,
                    };
                    record.check_id(table.collection())?;
                    partitions.push(Some(table.of(record.key.as_bytes())));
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

    /// Sends a group. If the node refuses a partition, returns a new plan for the records that are not delivered.
    async fn send(&self, group: &Group, rows: Vec<OutboxTable>) -> Result<Option<Group>> {
        let mut all = Vec::new();
        for row in &rows {
            all.extend(records(row).map_err(|error| row.named(error))?);
        }
        if all.len() != group.partitions.len() {
            return Err(SqlError::mismatch(
                "rows of prkdb_outbox changed while they were sent; set prkdb_outbox_state.sending to NULL to send the rest, which may repeat some",
            ));
        }
        let mut collections = BTreeMap::<&str, Queues<'_>>::new();
        for (position, (record, partition)) in all.iter().zip(&group.partitions).enumerate() {
            let Some(partition) = partition else { continue };
            // A node ignores the case of a name.
            let known = collections.keys().find(|it| it.eq_ignore_ascii_case(&record.collection));
            let name = known.copied().unwrap_or(&record.collection);
            let queues = collections.entry(name).or_default();
            queues.entry(*partition).or_default().push_back((position, record));
        }
        while let Some((collection, mut queues)) = collections.pop_first() {
            // A node remembers only the last batches of a producer, so each round has a producer of its own.
            let mut producer = group.producer;
            while !queues.is_empty() {
                let round = self.send_round(collection, producer, group.timestamp_ms, &mut queues);
                if let Some(refusal) = round.await? {
                    collections.insert(collection, queues);
                    let rest = self.plan_again(group, &collections).await?;
                    return if rest.partitions == group.partitions {
                        Err(refusal)
                    } else {
                        Ok(Some(rest))
                    };
                }
                queues.retain(|_, queue| !queue.is_empty());
                producer += 1;
            }
        }
        Ok(None)
    }

    /// Assigns the undelivered records of a group to the current partitions.
    async fn plan_again(&self, group: &Group, rest: &BTreeMap<&str, Queues<'_>>) -> Result<Group> {
        let mut planned = BTreeMap::new();
        for (collection, queues) in rest {
            let table = self.0.partitions_to_write(collection).await?;
            for (position, record) in queues.values().flatten() {
                planned.insert(*position, table.of(record.key.as_bytes()));
            }
        }
        Ok(Group {
            producer: random_id(),
            timestamp_ms: group.timestamp_ms,
            rows: group.rows.clone(),
            partitions: (0..group.partitions.len()).map(|at| planned.remove(&at)).collect(),
        })
    }

    /// Sends the next batch of each partition, and removes the stored records from the queues. Returns the node's refusal
    /// of a partition, if any, but only when the outcome of every batch is known.
    async fn send_round(
        &self,
        collection: &str,
        producer: i64,
        timestamp_ms: i64,
        queues: &mut Queues<'_>,
    ) -> Result<Option<SqlError>> {
        use ErrorCode::{PartitionNotFound, WrongPartition};
        let producer_id = Some(producer.unsigned_abs());
        let options =
            WriterOptions { purpose: Purpose::Events, producer_id, ..WriterOptions::default() };
        let (writer, mut answers) = BatchWriter::open(&self.0, collection, options).await?;
        let count = queues.len();
        let send = async {
            for (partition, queue) in &*queues {
                let slot = writer.slot(*partition).await?;
                let batch = next_batch(slot.stamp(), timestamp_ms, queue)?;
                let records = batch.count();
                slot.send(batch.finish_bytes().map_err(SqlError::invalid)?, records, 0)?;
            }
            Ok(())
        };
        let mut stored = Vec::new();
        let mut refusal = None;
        let confirm = async {
            for _ in 0..count {
                match answers.next_ack().await {
                    Some(BatchAnswer::Acked(acked)) => stored.push(acked),
                    Some(BatchAnswer::Failed(failed))
                        if matches!(failed.error.code(), WrongPartition | PartitionNotFound) =>
                    {
                        refusal = Some(failed.error.into());
                    }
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
        tokio::try_join!(send, confirm)?;
        for acked in stored {
            if let Some(queue) = queues.get_mut(&acked.partition) {
                queue.drain(..queue.len().min(acked.records as usize));
            }
        }
        Ok(refusal)
    }
}

fn next_batch(
    stamp: ProducerStamp,
    timestamp_ms: i64,
    queue: &VecDeque<(usize, &Record)>,
) -> Result<BatchBuilder> {
    let mut batch = BatchBuilder::new(stamp, Compression::None);
    let mut records = queue.iter();
    while batch.count() < MAX_KEYED_BATCH_RECORDS && batch.len_bytes() < BATCH_BYTES {
        let Some((_, Record { key, value, .. })) = records.next() else { break };
        let value = value.as_deref().map(str::as_bytes);
        batch.push(timestamp_ms, Some(key.as_bytes()), value, &[]).map_err(SqlError::invalid)?;
    }
    Ok(batch)
}
