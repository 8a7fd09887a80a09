//! The right to write the catalogue: its lock, and the term in which this node leads the metadata shard.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use prkdb_storage::{kv::catalog::CollectionEntry, sequencer::WriteRequest};
use prkdb_types::{
    ShardCommand,
    command::{CollectionProperties, PreferredLeader},
};
use tokio::{sync::MutexGuard, time::Instant};

use crate::{
    Node,
    cluster::LEVEL_OF_PROPERTIES,
    forward,
    outcome::{Failure, Outcome},
};

/// How long one entry of a change may take.
const WRITE_TIME_MAX: Duration = Duration::from_secs(10);
/// Number of commands in one entry: those of a large collection need several.
const COMMANDS_AT_ONCE: usize = 4096;

/// Holds the catalogue's lock. Its rows are written in one term of the metadata shard, or not at all: another leader
/// may assign the same ids.
pub(crate) struct Turn<'a> {
    node: &'a Node,
    term: u64,
    /// The term in which the shards were last known to match the catalogue.
    finished_in: MutexGuard<'a, Option<u64>>,
}

impl<'a> Turn<'a> {
    /// Waits for the lock. Fails unless this node leads the metadata shard.
    pub(crate) async fn take(node: &'a Node) -> Result<Self, Failure> {
        let lock = node.catalog_lock().lock().await;
        Ok(Self { node, term: node.check_leads(0)?, finished_in: lock })
    }

    /// Writes metadata records to the metadata shard, as one entry.
    pub(crate) async fn write(&self, records: Vec<Bytes>) -> Result<(), Failure> {
        if records.is_empty() {
            return Ok(());
        }
        let request = WriteRequest::Catalog { records, timestamp_ms: self.node.clock().wall_ms() };
        let deadline = Some(Instant::now() + WRITE_TIME_MAX);
        self.node.write_in(0, Some(self.term), request, deadline).await.map(drop)
    }

    /// Stores preferred leaders.
    pub(crate) async fn prefer(&self, leaders: Vec<PreferredLeader>) -> Result<(), Failure> {
        self.write(leaders.iter().map(PreferredLeader::to_record).collect()).await
    }

    /// Writes the row of a collection, together with its properties if there are any.
    async fn write_row(
        &self,
        row: &CollectionEntry,
        properties: Option<BTreeMap<String, String>>,
    ) -> Result<(), Failure> {
        let mut records = vec![row.command().to_record()];
        if let Some(properties) = properties {
            if !properties.is_empty() {
                // An older node would skip the properties, and lack them after its upgrade too.
                Box::pin(self.node.cluster().require_level(
                    self,
                    LEVEL_OF_PROPERTIES,
                    "this setting",
                ))
                .await?;
            }
            records.push(CollectionProperties { collection: row.id, properties }.into_record());
        }
        self.write(records).await
    }

    /// Writes a row and its commands. Before a name gets a new meaning, every shard must know that the old one has ended:
    /// shards refuse requests by that knowledge.
    pub(super) async fn write_change(
        &mut self,
        row: &CollectionEntry,
        properties: Option<BTreeMap<String, String>>,
    ) -> Result<(), Failure> {
        let takes_name = !row.is_dropped && self.node.catalog().by_name(&row.name).is_none();
        if takes_name && *self.finished_in != Some(self.term) {
            // Nothing of this change is written yet.
            self.finish_changes()
                .await
                .map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })?;
        }
        let finished_in = self.finished_in.take();
        self.write_row(row, properties).await?;
        self.update_shards(row).await?;
        *self.finished_in = finished_in;
        Ok(())
    }

    /// Makes the shards match the catalogue, which finishes interrupted changes.
    pub(super) async fn finish_changes(&mut self) -> Result<(), Failure> {
        for row in self.node.catalog().collections.values() {
            self.update_shards(row).await?;
        }
        *self.finished_in = Some(self.term);
        Ok(())
    }

    /// Sends the shards the commands for a row that they have not applied yet.
    pub(super) async fn update_shards(&self, row: &CollectionEntry) -> Result<(), Failure> {
        // The row is already written, and a retry or the upkeep finishes the change.
        let unknown = |failure| Failure { outcome: Outcome::Unknown, ..failure };
        let shards: BTreeSet<u32> = row.partitions.iter().map(|place| place.shard).collect();
        for number in shards {
            let hosted = self.node.shard(number).map_err(unknown)?.shard.catalog();
            let commands: Vec<ShardCommand> = row
                .partitions
                .iter()
                .filter(|place| place.shard == number)
                .filter(|place| hosted.partition_version(place.partition) < row.version)
                .map(|place| row.partition_command(place))
                .collect();
            for some in commands.chunks(COMMANDS_AT_ONCE) {
                self.command(number, some).await.map_err(unknown)?;
            }
        }
        Ok(())
    }

    /// Writes commands to a shard, here or at its leader.
    async fn command(&self, shard: u32, commands: &[ShardCommand]) -> Result<(), Failure> {
        let node = self.node;
        if shard == 0 {
            return self.write(commands.iter().map(ShardCommand::to_record).collect()).await;
        }
        if let Some(leader) = node.leader_elsewhere(shard) {
            return forward::catalog::commands(node, &leader, shard, commands).await;
        }
        let request = WriteRequest::Control {
            commands: commands.to_vec(),
            timestamp_ms: node.clock().wall_ms(),
        };
        node.write(shard, request, Some(Instant::now() + WRITE_TIME_MAX)).await.map(drop)
    }
}
