//! Follows collections of a node. The position is an offset for each partition.

use std::{collections::BTreeMap, error::Error};

use prkdb_client::{
    Client, ConsumedRecord, Consumer,
    wire::{self, list_offsets_request::Item},
};
use prkdb_types::{ErrorCode, adapter::BoxFuture};

use super::{
    COPY_AGAIN, RowChange, Sink,
    changes::{Change, NormalKey, Writes, clear, normal_key},
    offsets::{Bounds, Goal, Offsets, Rows, TableOffsets, resume},
    source::{Counts, Follower, STEP_BYTES, STEP_CHANGES, Source, Step},
};
use crate::{
    Plan, SqlTransaction, Table,
    error::{Result, SqlError},
    model::TableInfo,
    retry::POLL_INTERVAL,
};

/// How long a node keeps tombstones if the collection has no setting.
const DEFAULT_TOMBSTONE_RETENTION_MS: u64 = 24 * 60 * 60 * 1000;

/// A step whose rows were rejected is retried with this many times as many records.
const LONG_STEP_FACTOR: usize = 16;

impl Sink<Client> {
    /// Adds a table whose rows a closure makes of a collection's records. A deleted key is a record without a value.
    ///
    /// An error of the closure stops the sink with `invalid_argument`. The closure may see a record again after a crash.
    /// To make several rows of each record, call this method once for each row.
    pub fn rows<T: Table>(
        mut self,
        collection: &str,
        change: impl Fn(&ConsumedRecord) -> Result<RowChange<T>, Box<dyn Error + Send + Sync>>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let table = T::table_info();
        let decoder: Decoder =
            Box::new(move |record| change(record).map_err(SqlError::invalid)?.encode());
        let routes = &mut self.follower_mut().routes;
        // The position has only one offset for a table and a partition.
        match routes
            .iter_mut()
            .find(|it| it.collection == collection && std::ptr::eq(it.table, table))
        {
            Some(route) => route.decoders.push(decoder),
            None => routes.push(Route {
                collection: collection.to_owned(),
                table,
                normal_key: normal_key::<T>,
                decoders: vec![decoder],
                goal: Goal::default(),
            }),
        }
        self
    }

    /// States that all records of a row are always in one partition, so that the sink may replace and delete rows.
    ///
    /// Without this call, the sink only inserts the rows of a collection in which keys can move: a collection with several
    /// partitions, and either without a key index or with the client partitioner. Adding partitions moves the keys there.
    pub fn keys_stay_in_their_partitions(mut self) -> Self {
        self.follower.do_keys_stay = true;
        self
    }
}

impl Source for Client {
    type Follower = Node;

    fn follower(&self) -> Node {
        Node {
            client: self.clone(),
            routes: Vec::new(),
            do_keys_stay: false,
            step_factor: 1,
            is_step_partial: false,
        }
    }
}

pub struct Node {
    client: Client,
    routes: Vec<Route>,
    do_keys_stay: bool,
    /// Multiplies the limits of the next step.
    step_factor: usize,
    /// Whether the last step read its records without an error, and ended before the goal.
    is_step_partial: bool,
}

type Decoder = Box<dyn Fn(&ConsumedRecord) -> Result<Option<Change>> + Send + Sync>;

struct Route {
    collection: String,
    table: &'static TableInfo,
    normal_key: NormalKey,
    decoders: Vec<Decoder>,
    goal: Goal,
}

/// Offsets by table.
type Position = BTreeMap<String, TableOffsets>;

fn parse(position: &str) -> Result<Position> {
    if position.is_empty() {
        return Ok(Position::new());
    }
    serde_json::from_str(position).map_err(|error| {
        SqlError::mismatch(format!("its position is damaged: {error}; {COPY_AGAIN}"))
    })
}

/// Adds the remedy to an error that only a new copy resolves.
fn with_remedy(error: SqlError) -> SqlError {
    match error.code() {
        code @ (ErrorCode::OffsetOutOfRange | ErrorCode::IdentityMismatch) => {
            SqlError::new(code, format!("{error}; {COPY_AGAIN}"))
        }
        _ => error,
    }
}

/// Adds the remedy to the rejection of a row. A new copy would not help, because it reads the same records again.
fn with_row_remedy(error: SqlError) -> SqlError {
    let remedy = match error.code() {
        ErrorCode::InvalidArgument => {
            "to continue, change the sink's closure to return a valid row or `RowChange::Skip` for this record, and restart the sink"
        }
        ErrorCode::UniqueViolation => {
            "to continue, correct the duplicate in the collection and restart the sink; if it fails again, remove the unique index from the type and from the table"
        }
        _ => return error,
    };
    SqlError::new(error.code(), format!("{error}; {remedy}"))
}

/// Stores the changes of one step, and returns the number of changed rows.
async fn write(
    sql: &SqlTransaction,
    read: Vec<(&Route, Vec<Change>)>,
    do_keys_stay: bool,
) -> Result<usize> {
    let mut rows = 0;
    for (route, changes) in read {
        let of = if route.goal.can_keys_move && !do_keys_stay {
            Writes::of_unordered
        } else {
            Writes::of
        };
        let writes = of(sql.dialect(), route.table, route.normal_key, changes)?;
        rows += writes.len();
        writes.run_or_name_row(sql).await?;
    }
    Ok(rows)
}

impl Node {
    /// Adapts a stored position to the current goals. Returns the tables whose rows must be deleted first.
    fn resume(&self, position: &mut Position) -> Result<Vec<&'static TableInfo>> {
        let tables: BTreeMap<_, _> = self.tables().into_iter().map(|it| (it.name, it)).collect();
        let mut outdated = Vec::new();
        for (name, table) in tables {
            let routes = self.routes.iter().filter(|route| route.table.name == name);
            let goals = routes.map(|route| (route.collection.as_str(), &route.goal)).collect();
            let columns = table.all_names().map(str::to_owned).collect();
            let stored = position.entry(name.to_owned()).or_default();
            if resume(stored, &goals, &columns).map_err(|error| error.about(table))? == Rows::Delete
            {
                outdated.push(table);
            }
        }
        Ok(outdated)
    }
}

impl Follower for Node {
    const IS_MIRROR: bool = false;

    fn tables(&self) -> Vec<&'static TableInfo> {
        self.routes.iter().map(|route| route.table).collect()
    }

    fn identity(&self) -> BoxFuture<'_, Result<String>> {
        Box::pin(async { Ok(hex::encode(self.client.metadata(&[]).await?.cluster_id)) })
    }

    fn before_plan(&self, position: &str, plan: &Plan) -> String {
        let Ok(mut position) = parse(position) else { return position.to_owned() };
        position.retain(|table, _| !plan.new_tables().contains(&table.as_str()));
        for table in plan.widened_tables() {
            if let Some(offsets) = position.get_mut(*table) {
                offsets.values_mut().for_each(Offsets::forget_columns);
            }
        }
        serde_json::json!(position).to_string()
    }

    fn set_goal(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            // Read before the offsets, so that a recovery in between is detected with the next goal.
            let metadata = self.client.metadata(&[]).await;
            let recovery = metadata.map_err(|error| with_remedy(error.into()))?.last_recovery;
            for route in &mut self.routes {
                route.goal = read_goal(&self.client, route, recovery).await.map_err(with_remedy)?;
            }
            Ok(())
        })
    }

    fn is_done(&self, position: &str) -> bool {
        let stored = parse(position).unwrap_or_default();
        let mut position = stored.clone();
        let has_reached = |route: &Route| {
            let offsets = stored.get(route.table.name).and_then(|it| it.get(&route.collection));
            offsets.is_some_and(|it| it.has_reached(&route.goal))
        };
        self.resume(&mut position).is_ok()
            && position == stored
            && self.routes.iter().all(has_reached)
    }

    fn step<'a>(
        &'a mut self,
        sql: &'a SqlTransaction,
        position: &'a str,
        _: &'a mut Counts,
    ) -> BoxFuture<'a, Result<Step>> {
        Box::pin(async {
            self.is_step_partial = false;
            let mut position = parse(position)?;
            for table in self.resume(&mut position).map_err(with_remedy)? {
                clear(sql, table).await?;
            }
            let mut read = Vec::new();
            let mut is_partial = false;
            for route in &self.routes {
                let of_table = position.entry(route.table.name.to_owned()).or_default();
                let offsets = of_table.entry(route.collection.clone()).or_default();
                let changes = route.read(&self.client, offsets, self.step_factor).await;
                read.push((route, changes.map_err(with_remedy)?));
                is_partial |= !offsets.has_reached(&route.goal);
            }
            self.is_step_partial = is_partial;
            let rows = write(sql, read, self.do_keys_stay).await.map_err(with_row_remedy)?;
            self.step_factor = 1;
            Ok(Step { position: serde_json::json!(position).to_string(), rows })
        })
    }

    /// A step stores only the last value of each key. So a longer step succeeds if it includes the record that corrects a
    /// rejected value, or the record of another partition that releases a unique value.
    fn prepare_retry(&mut self, error: SqlError) -> Result<()> {
        let is_rejected = matches!(
            error.code(),
            ErrorCode::InvalidArgument | ErrorCode::UniqueViolation | ErrorCode::AlreadyExists
        );
        if is_rejected && self.is_step_partial && self.step_factor == 1 {
            self.step_factor = LONG_STEP_FACTOR;
            return Ok(());
        }
        Err(error)
    }

    fn changed(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            tokio::time::sleep(POLL_INTERVAL).await;
            Ok(())
        })
    }
}

/// Reads the current state of a collection.
async fn read_goal(client: &Client, route: &Route, recovery: u64) -> Result<Goal> {
    let name = route.collection.as_str();
    let state = client.describe_collection(name).await?;
    let collection = state.collection.unwrap_or_default();
    let has_no_index =
        collection.settings.is_some_and(|it| it.key_index == i32::from(wire::KeyIndex::Off));
    let can_keys_move =
        state.partitions.len() > 1 && (has_no_index || collection.client_partitioner);
    let is_splitting = state
        .partitions
        .iter()
        .any(|it| it.activity == i32::from(wire::PartitionActivity::Splitting));

    // The ends of a description may be old. Children come first: the end of a parent is then past its split.
    let position = Some(wire::Position { place: Some(wire::position::Place::Latest(true)) });
    let places = state.partitions.iter().rev().filter_map(|it| it.place.as_ref());
    let items = places.map(|place| Item { partition: place.number, position }).collect();
    let mut partitions = BTreeMap::new();
    for item in client.list_offsets(name, items).await? {
        let child = collection.ranges.get(item.partition as usize).filter(|it| it.parent.is_some());
        let first = match child.map(|range| range.first_offset) {
            // The node does not report the first offset yet.
            Some(0) if is_splitting => item.log_start,
            first => first.unwrap_or(0),
        };
        let bounds =
            Bounds { first, start: item.log_start, end: item.log_end, is_child: child.is_some() };
        partitions.insert(item.partition, bounds);
    }

    let is_compacted =
        collection.settings.is_some_and(|it| it.cleanup == i32::from(wire::Cleanup::Compact));
    let retention_ms = collection.compaction.and_then(|it| it.tombstone_retention_ms);
    Ok(Goal {
        collection_id: collection.id,
        recovery: Some(recovery),
        time_ms: state.log_time_ms,
        tombstone_retention_ms: is_compacted
            .then_some(retention_ms.unwrap_or(DEFAULT_TOMBSTONE_RETENTION_MS)),
        can_keys_move,
        partitions,
    })
}

impl Route {
    /// Reads the next records, and advances the offsets.
    async fn read(
        &self,
        client: &Client,
        offsets: &mut Offsets,
        step_factor: usize,
    ) -> Result<Vec<Change>> {
        let name = &self.collection;
        let named = |error: SqlError| error.about(format_args!("collection '{name}'"));
        let options = offsets.rest(&self.goal);
        let mut changes = Vec::new();
        if !options.until.is_empty() {
            let mut bytes = 0;
            let mut consumer = Consumer::open(client, name, options).await?;
            while let Some(record) = consumer.next().await.transpose()? {
                let ConsumedRecord { partition, offset, .. } = record;
                offsets.pass(&self.goal, partition, offset..offset + 1).map_err(named)?;
                for decode in &self.decoders {
                    changes.extend(decode(&record).map_err(|error| {
                        with_row_remedy(error).about(format_args!(
                            "collection '{name}', partition {partition}, offset {offset}"
                        ))
                    })?);
                }
                bytes += record.value.map_or(0, |value| value.len());
                if changes.len() >= STEP_CHANGES * step_factor || bytes >= STEP_BYTES * step_factor
                {
                    return Ok(changes);
                }
            }
        }
        offsets.finish(&self.goal).map_err(named)?;
        Ok(changes)
    }
}
