//! Looks up where a member starts to read its partitions, and commits offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_proto::v1::{self, list_offsets_request};
use prkdb_types::ErrorCode;

use super::{
    CollectionPartition, StartAt,
    lineage::{Holds, holds},
    progress::Commits,
};
use crate::{
    client::Client,
    error::{ClientError, Refusal},
};

/// The member that asks.
#[derive(Clone, Debug)]
pub(super) struct Asker {
    pub(super) client: Client,
    pub(super) group: String,
    /// Id of the member.
    pub(super) member: String,
    /// Sequence number of the commit, counted by the member.
    pub(super) sequence: u64,
    /// If the next records of the group were removed, continue with the first one that is left.
    pub(super) skips_trimmed: bool,
}

/// Start of partitions of one collection.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) collection: Arc<str>,
    pub(super) collection_id: u32,
    pub(super) offsets: Vec<(u32, u64)>,
    /// Number of offsets that were skipped because their records were removed.
    pub(super) skipped: u64,
    /// The splits that the group has still to pass before it reads these partitions.
    pub(super) holds: Holds,
}

/// Returns whether a partition was added after the group began to read the collection.
pub(super) fn is_added(known: &v1::FetchOffsetsReply, partition: u32) -> bool {
    (1..=partition).contains(&known.partitions_at_start)
}

impl Asker {
    /// Looks up where partitions start. A partition without a committed offset starts at `from`; this is committed
    /// before any record is read, so records that are appended between two runs are not missed.
    pub(super) async fn find(
        self,
        partitions: BTreeSet<CollectionPartition>,
        from: StartAt,
    ) -> Result<Vec<Found>, ClientError> {
        let mut by_collection: BTreeMap<Arc<str>, BTreeSet<u32>> = BTreeMap::new();
        for CollectionPartition { collection, partition } in partitions {
            by_collection.entry(collection).or_default().insert(partition);
        }
        let mut found = Vec::with_capacity(by_collection.len());
        for (collection, partitions) in by_collection {
            found.push(self.find_in(collection, &partitions, from).await?);
        }
        Ok(found)
    }

    async fn find_in(
        &self,
        collection: Arc<str>,
        partitions: &BTreeSet<u32>,
        from: StartAt,
    ) -> Result<Found, ClientError> {
        let known = self.client.latest().fetch_offsets(&self.group, &collection).await?;
        let committed: BTreeMap<u32, u64> = known
            .offsets
            .iter()
            .filter(|commit| partitions.contains(&commit.partition))
            .map(|commit| (commit.partition, commit.offset))
            .collect();
        let mut holds = if self.client.partitions(&collection).await?.has_ranges() {
            Box::pin(holds(&self.client, &collection, partitions.iter().copied().collect())).await?
        } else {
            Holds::new()
        };
        for hold in holds.values_mut() {
            hold.ancestors.retain(|(ancestor, split)| {
                !known.offsets.iter().any(|it| it.partition == *ancestor && it.offset >= *split)
            });
        }
        let ask = |partition: &u32| {
            let place = match committed.get(partition) {
                Some(offset) => StartAt::Offset(*offset),
                // All its records were appended after the group began to read.
                None if is_added(&known, *partition) => {
                    let first = holds.get(partition).map_or(Some(0), |hold| hold.first_offset);
                    first.map_or(StartAt::Earliest, StartAt::Offset)
                }
                None => from,
            };
            let position = Some(place.position());
            list_offsets_request::Item { partition: *partition, position }
        };
        let items = partitions.iter().map(ask).collect();
        let mut bounds = self.client.latest().list_offsets(&collection, items).await?;
        let mut skipped = 0;
        for bound in &mut bounds {
            if self.skips_trimmed && bound.offset < bound.log_start {
                skipped += bound.log_start - bound.offset;
                bound.offset = bound.log_start;
            }
            self.check(&collection, bound, committed.contains_key(&bound.partition))?;
        }
        let offsets: Vec<(u32, u64)> =
            bounds.iter().map(|bound| (bound.partition, bound.offset)).collect();
        let is_new = |(partition, offset): &&(u32, u64)| committed.get(partition) != Some(offset);
        let new: Vec<(u32, u64)> = offsets.iter().filter(is_new).copied().collect();
        if !new.is_empty() {
            self.commit_in(&collection, known.collection_id, &new).await?;
        }
        Ok(Found { collection, collection_id: known.collection_id, offsets, skipped, holds })
    }

    /// Refuses an offset that does not exist, instead of skipping records.
    fn check(
        &self,
        collection: &str,
        bound: &v1::list_offsets_reply::Item,
        is_committed: bool,
    ) -> Result<(), ClientError> {
        let v1::list_offsets_reply::Item { partition, log_start, log_end, offset, .. } = bound;
        if (*log_start..=log_end.saturating_add(bound.held)).contains(offset) {
            return Ok(());
        }
        let group = &self.group;
        let is = if is_committed { "is at" } else { "would begin at" };
        let message = format!(
            "group '{group}' {is} offset {offset} of {collection}/{partition}, but the valid offsets are {log_start} \
             to {log_end}"
        );
        let options = format!("--topic {collection}:{partition} --to-earliest");
        let hint = format!("prkdb reset-offset {}", prkdb_types::shell::name_with(group, &options));
        Err(ClientError::Refused(Box::new(Refusal {
            code: ErrorCode::OffsetOutOfRange,
            message,
            hint,
            leader_address: String::new(),
            outcome: None,
            current_version: None,
            conflict: None,
            detailed: true,
        })))
    }

    /// Commits offsets; returns those that are committed, and the error of the first that is not.
    pub(super) async fn commit(
        self,
        commits: Commits,
        ids: BTreeMap<Arc<str>, u32>,
    ) -> (Commits, Result<(), ClientError>) {
        let mut done = Commits::new();
        for (collection, offsets) in commits {
            let id = ids.get(&collection).copied().unwrap_or_default();
            if let Err(error) = self.commit_in(&collection, id, &offsets).await {
                return (done, Err(error));
            }
            done.insert(collection, offsets);
        }
        (done, Ok(()))
    }

    async fn commit_in(
        &self,
        collection: &str,
        collection_id: u32,
        offsets: &[(u32, u64)],
    ) -> Result<(), ClientError> {
        let offset = |(partition, offset): &(u32, u64)| v1::CommittedOffset {
            partition: *partition,
            offset: *offset,
        };
        let request = v1::CommitOffsetsRequest {
            // The clones are of short names.
            group: self.group.clone(),
            collection: collection.to_owned(),
            collection_id,
            offsets: offsets.iter().map(offset).collect(),
            member: self.member.clone(),
            sequence: self.sequence,
        };
        self.client.commit_offsets(request).await
    }
}
