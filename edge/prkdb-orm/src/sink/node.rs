//! Follows collections of a node. The position is an offset for each partition.

use std::{collections::BTreeMap, error::Error};

use prkdb_client::{
    Client, ConsumedRecord, Consumer, ConsumerOptions, StartAt,
    wire::{self, list_offsets_request::Item},
};
use prkdb_types::{ErrorCode, adapter::BoxFuture};
use serde::{Deserialize, Serialize};

use super::{
    RowChange, Sink,
    changes::{Change, Writes, clear},
    source::{Follower, STEP_BYTES, STEP_CHANGES, Source, Step},
};
use crate::{
    SqlTransaction, Table,
    error::{Result, SqlError},
    model::TableInfo,
    retry::POLL_INTERVAL,
};

const START_AGAIN: &str = "to fill the tables again, delete the sink's row in prkdb_sinks";

impl Sink<Client> {
    /// Adds a table whose rows a closure makes of a collection's records. A deleted key is a record without a value.
    ///
    /// An error of the closure stops the sink with `invalid_argument`. The closure may see a record again after a crash.
    pub fn rows<T: Table>(
        mut self,
        collection: &str,
        change: impl Fn(&ConsumedRecord) -> Result<RowChange<T>, Box<dyn Error + Send + Sync>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        self.follower_mut().routes.push(Route {
            collection: collection.to_owned(),
            table: T::table_info(),
            decode: Box::new(move |record| change(record).map_err(SqlError::invalid)?.encode()),
            goal: Offsets::default(),
        });
        self
    }
}

impl Source for Client {
    type Follower = Node;

    fn follower(&self) -> Node {
        Node { client: self.clone(), routes: Vec::new() }
    }
}

pub struct Node {
    client: Client,
    routes: Vec<Route>,
}

struct Route {
    collection: String,
    table: &'static TableInfo,
    decode: Box<dyn Fn(&ConsumedRecord) -> Result<Option<Change>> + Send + Sync>,
    goal: Offsets,
}

/// Offsets by table and collection.
type Position = BTreeMap<String, BTreeMap<String, Offsets>>;

#[derive(Default, Serialize, Deserialize)]
struct Offsets {
    collection_id: u32,
    /// The next offset of each partition that has had a record.
    next: BTreeMap<u32, u64>,
}

fn parse(position: &str) -> Result<Position> {
    if position.is_empty() {
        return Ok(Position::new());
    }
    serde_json::from_str(position).map_err(|error| {
        SqlError::mismatch(format!("its position is damaged: {error}; {START_AGAIN}"))
    })
}

impl Follower for Node {
    fn tables(&self) -> Vec<&'static TableInfo> {
        self.routes.iter().map(|route| route.table).collect()
    }

    fn identity(&self) -> BoxFuture<'_, Result<String>> {
        Box::pin(async { Ok(hex::encode(self.client.metadata(&[]).await?.cluster_id)) })
    }

    fn without(&self, position: &str, tables: &[&str]) -> String {
        let Ok(mut position) = parse(position) else { return position.to_owned() };
        position.retain(|table, _| !tables.contains(&table.as_str()));
        serde_json::json!(position).to_string()
    }

    fn set_goal(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            for route in &mut self.routes {
                let state = self.client.describe_collection(&route.collection).await?;
                // The ends of a description may be old. Children come first: the end of a parent is then past its split.
                let position =
                    Some(wire::Position { place: Some(wire::position::Place::Latest(true)) });
                let places = state.partitions.iter().rev().filter_map(|it| it.place.as_ref());
                let items = places.map(|place| Item { partition: place.number, position });
                let found = self.client.list_offsets(&route.collection, items.collect()).await?;
                let ends = found.iter().map(|item| (item.partition, item.log_end));
                let collection_id = state.collection.map_or(0, |collection| collection.id);
                route.goal =
                    Offsets { collection_id, next: ends.filter(|(_, end)| *end > 0).collect() };
            }
            Ok(())
        })
    }

    fn is_done(&self, position: &str) -> bool {
        let position = parse(position).unwrap_or_default();
        self.routes.iter().all(|route| {
            let offsets = position.get(route.table.name).and_then(|it| it.get(&route.collection));
            offsets.is_some_and(|it| {
                it.collection_id == route.goal.collection_id && route.rest(it).until.is_empty()
            })
        })
    }

    fn step<'a>(
        &'a mut self,
        sql: &'a SqlTransaction,
        position: &'a str,
    ) -> BoxFuture<'a, Result<Step>> {
        Box::pin(async {
            let (mut position, mut writes) = (parse(position)?, Writes::default());
            for route in &self.routes {
                let of_table = position.entry(route.table.name.to_owned()).or_default();
                if of_table.is_empty() {
                    clear(sql, route.table).await?;
                }
                let start =
                    Offsets { collection_id: route.goal.collection_id, next: BTreeMap::new() };
                let offsets = of_table.entry(route.collection.clone()).or_insert(start);
                let changes =
                    route.read(&self.client, offsets).await.map_err(|error| {
                        match error.code() {
                            code @ (ErrorCode::OffsetOutOfRange | ErrorCode::IdentityMismatch) => {
                                SqlError::new(code, format!("{error}; {START_AGAIN}"))
                            }
                            _ => error,
                        }
                    })?;
                writes.replace(sql.dialect(), route.table, changes)?;
            }
            Ok(Step {
                position: serde_json::json!(position).to_string(),
                rows: writes.run_or_name_row(sql).await?,
            })
        })
    }

    fn changed(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            tokio::time::sleep(POLL_INTERVAL).await;
            Ok(())
        })
    }
}

impl Route {
    /// Returns the records between some offsets and the goal.
    fn rest(&self, offsets: &Offsets) -> ConsumerOptions {
        let mut options = ConsumerOptions::default();
        for (&partition, &end) in &self.goal.next {
            let next = offsets.next.get(&partition).copied();
            if next < Some(end) {
                options
                    .partitions
                    .insert(partition, next.map_or(StartAt::Earliest, StartAt::Offset));
                options.until.insert(partition, end);
            }
        }
        options
    }

    /// Reads the next records, and advances the offsets.
    async fn read(&self, client: &Client, offsets: &mut Offsets) -> Result<Vec<Change>> {
        let (name, options, mut changes) = (&self.collection, self.rest(offsets), Vec::new());
        if offsets.collection_id != self.goal.collection_id {
            let message = format!("collection '{name}' was dropped and created again");
            return Err(SqlError::new(ErrorCode::IdentityMismatch, message));
        }
        if options.until.is_empty() {
            return Ok(changes);
        }
        let (ends, mut bytes) = (options.until.clone(), 0);
        let mut consumer = Consumer::open(client, name, options).await?;
        while changes.len() < STEP_CHANGES && bytes < STEP_BYTES {
            let Some(record) = consumer.next().await.transpose()? else {
                // Compaction may have removed the last records.
                offsets.next.extend(ends);
                break;
            };
            let ConsumedRecord { partition, offset, .. } = record;
            changes.extend((self.decode)(&record).map_err(|error| {
                error.about(format_args!(
                    "collection '{name}', partition {partition}, offset {offset}"
                ))
            })?);
            offsets.next.insert(partition, offset + 1);
            bytes += record.value.map_or(0, |value| value.len());
        }
        Ok(changes)
    }
}
