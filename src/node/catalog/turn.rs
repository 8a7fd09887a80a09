//! The right to write the catalogue: its lock, and the term in which this node leads the metadata shard.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use prkdb_storage::{kv::catalog::CollectionEntry, sequencer::WriteRequest};
use prkdb_types::{
    CollectionName, ErrorCode,
    command::{CollectionProperties, PreferredLeader},
};
use tokio::{sync::MutexGuard, time::Instant};

use super::{names, shards};
use crate::{
    Node,
    outcome::{Failure, Outcome},
    router::RENAMES,
};

/// How long one entry of a change may take.
pub(super) const WRITE_TIME_MAX: Duration = Duration::from_secs(10);

/// Holds the catalogue's lock. Its rows are written in one term of the metadata shard, or not at all: another leader
/// may assign the same ids.
pub(crate) struct Turn<'a> {
    node: &'a Node,
    term: u64,
    /// The term in which the shards were last known to match the catalogue.
    finished_in: MutexGuard<'a, Option<u64>>,
}

impl<'a> Turn<'a> {
    /// Waits for the lock. Fails unless this node leads the metadata shard, during a recovery, and below the lowest
    /// feature level.
    pub(crate) async fn take(node: &'a Node) -> Result<Self, Failure> {
        let turn = Self::unchecked(node).await?;
        super::level_gate::check_previous_level(node)?;
        if node.is_recovering() { Err(crate::fence::recovering()) } else { Ok(turn) }
    }

    /// As [`Turn::take`], for the recovery itself, and for storing the lowest feature level.
    pub(crate) async fn unchecked(node: &'a Node) -> Result<Self, Failure> {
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
    pub(crate) async fn write_row(
        &self,
        row: &CollectionEntry,
        properties: Option<BTreeMap<String, String>>,
    ) -> Result<(), Failure> {
        self.write_row_with(row, properties, Vec::new()).await
    }

    /// As [`Turn::write_row`], with further records in the same entry.
    async fn write_row_with(
        &self,
        row: &CollectionEntry,
        properties: Option<BTreeMap<String, String>>,
        further: Vec<Bytes>,
    ) -> Result<(), Failure> {
        let record = row.record();
        let mut records = vec![record.clone()];
        if let Some(properties) = properties {
            records.push(CollectionProperties { collection: row.id, properties }.into_record());
        }
        records.extend(further);
        self.write(records).await?;
        // An earlier change that ran out of time may have taken this version. The shards must learn only the stored row.
        if self
            .node
            .catalog()
            .collections
            .get(&row.id)
            .is_some_and(|stored| stored.record() == record)
        {
            return Ok(());
        }
        Err(Failure::new(
            ErrorCode::NoLeader,
            format!("collection '{}' was changed concurrently", row.name),
        ))
    }

    /// Writes a row and its commands, and returns the stored row.
    pub(super) async fn write_change(
        &mut self,
        mut row: CollectionEntry,
        properties: Option<BTreeMap<String, String>>,
        reuses_offsets: bool,
    ) -> Result<CollectionEntry, Failure> {
        if !row.is_dropped && self.node.catalog().by_name(&row.name).is_none() {
            // Nothing of this change is written yet.
            self.prepare_name(&mut row)
                .await
                .map_err(|failure| Failure { outcome: Outcome::NotApplied, ..failure })?;
        }
        let finished_in = self.finished_in.take();
        self.write_row_with(&row, properties, names::records(self.node, &row, reuses_offsets))
            .await?;
        self.update_shards(&row).await?;
        *self.finished_in = finished_in;
        Ok(row)
    }

    /// Prepares a row that takes a free name. Before a name gets a new meaning, every shard must know that the old one has
    /// ended: shards refuse requests by that knowledge.
    async fn prepare_name(&mut self, row: &mut CollectionEntry) -> Result<(), Failure> {
        if *self.finished_in != Some(self.term) {
            self.finish_changes_of(&row.name).await?;
        }
        if names::continue_offsets(self.node, row).await?
            && let Some(known) = self.node.catalog().collections.get(&row.id)
        {
            // The shards write the gap under the old name, so that no record gets a lower offset under the new one.
            let with_gap = CollectionEntry { name: known.name.clone(), ..row.clone() };
            let finished_in = self.finished_in.take();
            self.write_row(&with_gap, None).await?;
            self.update_shards(&with_gap).await?;
            *self.finished_in = finished_in;
            row.version += 1;
        }
        Ok(())
    }

    /// Makes the shards match the catalogue, which finishes interrupted changes. A shard without a leader delays no other.
    pub(crate) async fn finish_changes(&mut self) -> Result<(), Failure> {
        let (mut result, mut failed) = (Ok(()), BTreeSet::new());
        for row in self.node.catalog().collections.values() {
            if row.all_shards().is_disjoint(&failed)
                && let Err(failure) = self.update_shards(row).await
            {
                let is_leaderless = |shard: &u32| self.node.leader_of_shard(*shard).is_none();
                let leaderless: Vec<u32> =
                    row.all_shards().into_iter().filter(is_leaderless).collect();
                if leaderless.is_empty() {
                    return Err(failure);
                }
                failed.extend(leaderless);
                result = Err(failure);
            }
        }
        *self.finished_in = result.is_ok().then_some(self.term);
        result
    }

    /// As [`Turn::finish_changes`], at least for the rows that may have had a name.
    async fn finish_changes_of(&mut self, name: &CollectionName) -> Result<(), Failure> {
        if !self.node.shards().is_placed() {
            return self.finish_changes().await;
        }
        // Here the other shards go on while one has no majority, and every rename is counted.
        let catalog = self.node.catalog();
        for row in catalog.collections.values() {
            let is_renamed =
                catalog.properties.get(&row.id).is_some_and(|it| it.contains_key(RENAMES));
            if is_renamed || row.name.folded() == name.folded() {
                self.update_shards(row).await?;
            }
        }
        Ok(())
    }

    /// Sends the shards the commands for a row that they have not applied yet.
    pub(crate) async fn update_shards(&self, row: &CollectionEntry) -> Result<(), Failure> {
        let failed = if row.partitions.iter().any(|place| place.shard == 0) {
            let written = self.write(shards::missing_commands(self.node, row, 0)).await;
            written.err().map(|failure| (0, failure)).into_iter().collect()
        } else {
            shards::failed_updates(self.node, row, row.all_shards()).await
        };
        unfinished(row, failed).map_or(Ok(()), Err)
    }
}

/// Returns the answer to a change whose row is stored, if some shards have not applied it. A retry or the upkeep
/// finishes the change.
///
/// It is no success: the next leader of such a shard may still serve a request by the old row.
fn unfinished(row: &CollectionEntry, failed: BTreeMap<u32, Failure>) -> Option<Failure> {
    let numbers: Vec<String> = failed.keys().map(u32::to_string).collect();
    let cause = failed.into_values().next()?;
    let done = if row.is_dropped {
        format!("collection '{}' is dropped", row.name)
    } else {
        format!("the change of collection '{}' is stored", row.name)
    };
    let late = match numbers.as_slice() {
        [one] => format!("shard {one} will apply it"),
        all => format!("shards {} will apply it", all.join(", ")),
    };
    let message = format!("{done}; {late} later: {cause}").into();
    let hint =
        "the cluster finishes the change when every shard accepts writes; see: prkdb status".into();
    Some(Failure { outcome: Outcome::Unknown, message, hint, ..cause })
}
