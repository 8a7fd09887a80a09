//! Looks up where a member starts to read its partitions, and commits offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use prkdb_proto::v1::{self, list_offsets_reply::Item as Bound, list_offsets_request};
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
    /// The partitions that a new group reads from their oldest record.
    pub(super) from_oldest: BTreeSet<u32>,
    /// Number of offsets that were skipped because their records were removed.
    pub(super) skipped: u64,
    /// The splits that the group has still to pass before it reads these partitions.
    pub(super) holds: Holds,
}

/// The result of checking a seek.
#[derive(Debug)]
pub(super) struct Sought {
    pub(super) of: CollectionPartition,
    /// The offset at which to continue, or the refusal.
    pub(super) offset: Result<u64, ClientError>,
    /// Number of offsets that are skipped because their records were removed.
    pub(super) skipped: u64,
    /// The group's offset.
    pub(super) stored: u64,
}

/// The offsets of a group in a collection.
pub(super) struct GroupOffsets {
    collection_id: u32,
    pub(super) committed: BTreeMap<u32, u64>,
    /// The first offsets of added partitions, as far as the node has reported them.
    starts: BTreeMap<u32, u64>,
    partitions_at_start: u32,
    /// The partitions in which compaction has removed a tombstone that the group had not read.
    missed_deletions: Vec<u32>,
}

impl GroupOffsets {
    pub(super) async fn fetch(
        client: &Client,
        group: &str,
        collection: &str,
    ) -> Result<Self, ClientError> {
        let reply = client.fetch_offsets(group, collection).await?;
        let by_partition = |list: &[v1::CommittedOffset]| {
            list.iter().map(|it| (it.partition, it.offset)).collect()
        };
        Ok(Self {
            collection_id: reply.collection_id,
            committed: by_partition(&reply.offsets),
            starts: by_partition(&reply.starts),
            partitions_at_start: reply.partitions_at_start,
            missed_deletions: reply.missed_deletions,
        })
    }

    /// Returns the committed offset, or else the first offset that an added partition ever had. Otherwise, the member's own
    /// settings decide.
    pub(super) fn start(&self, partition: u32) -> Option<StartAt> {
        let known = self.committed.get(&partition).or_else(|| self.starts.get(&partition));
        let is_added = (1..=partition).contains(&self.partitions_at_start);
        known.copied().map(StartAt::Offset).or(is_added.then_some(StartAt::Earliest))
    }

    /// Returns whether the group has no position in a partition, and `from` selects its oldest record. The first fetch must
    /// then request the oldest record and not its offset, which a retention may have removed by then.
    fn starts_at_oldest(&self, bound: &Bound, from: StartAt) -> bool {
        self.start(bound.partition).is_none()
            && matches!(from, StartAt::Earliest | StartAt::TimestampMs(_))
            && bound.offset == bound.log_start
    }
}

fn unconditional(&(partition, offset): &(u32, u64)) -> v1::CommittedOffset {
    v1::CommittedOffset { partition, offset, continues: None }
}

/// Returns where a member would start in each partition of a collection, before it skips removed records.
pub(crate) async fn preview(
    client: &Client,
    group: &str,
    collection: &str,
    from: StartAt,
    skips_trimmed: bool,
) -> Result<BTreeMap<u32, StartAt>, ClientError> {
    let asker = Asker {
        client: client.clone(),
        group: group.to_owned(),
        member: String::new(),
        sequence: 0,
        skips_trimmed,
    };
    let partitions = (0..client.partitions(collection).await?.count()).collect();
    let (known, _, bounds) = asker.look_up(collection, &partitions, from).await?;
    let start = |bound: &Bound| {
        asker.check_start(collection, bound, &known)?;
        let is_oldest = known.starts_at_oldest(bound, from);
        Ok((
            bound.partition,
            if is_oldest { StartAt::Earliest } else { StartAt::Offset(bound.offset) },
        ))
    };
    bounds.iter().map(start).collect()
}

fn out_of_range(message: String, hint: String) -> ClientError {
    ClientError::Refused(Box::new(Refusal {
        code: ErrorCode::OffsetOutOfRange,
        message,
        hint,
        leader_address: String::new(),
        outcome: None,
        current_version: None,
        conflict: None,
        detailed: true,
        refused_changes: Vec::new(),
    }))
}

fn item(partition: u32, start: StartAt) -> list_offsets_request::Item {
    list_offsets_request::Item { partition, position: Some(start.position()) }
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
        let (known, holds, bounds) = self.look_up(&collection, partitions, from).await?;
        let mut skipped = 0;
        let mut offsets = Vec::with_capacity(bounds.len());
        for bound in &bounds {
            let offset = self.check_start(&collection, bound, &known)?;
            skipped = u64::saturating_add(skipped, offset - bound.offset);
            offsets.push((bound.partition, offset));
        }
        let is_new =
            |(partition, offset): &&(u32, u64)| known.committed.get(partition) != Some(offset);
        let new: Vec<_> = offsets.iter().filter(is_new).map(unconditional).collect();
        if !new.is_empty() {
            self.commit_in(&collection, known.collection_id, new).await?;
        }
        let oldest = bounds.iter().filter(|bound| known.starts_at_oldest(bound, from));
        let from_oldest = oldest.map(|bound| bound.partition).collect();
        Ok(Found {
            collection,
            collection_id: known.collection_id,
            offsets,
            from_oldest,
            skipped,
            holds,
        })
    }

    /// Returns the group's offsets, the splits that it has not passed, and the unchecked start of each partition.
    async fn look_up(
        &self,
        collection: &str,
        partitions: &BTreeSet<u32>,
        from: StartAt,
    ) -> Result<(GroupOffsets, Holds, Vec<Bound>), ClientError> {
        let known = GroupOffsets::fetch(&self.client, &self.group, collection).await?;
        let mut holds = if self.client.partitions(collection).await?.has_ranges() {
            Box::pin(holds(&self.client, collection, partitions.iter().copied().collect())).await?
        } else {
            Holds::new()
        };
        for hold in holds.values_mut() {
            hold.ancestors.retain(|(ancestor, split)| known.committed.get(ancestor) < Some(split));
        }
        let ask = |partition: &u32| item(*partition, known.start(*partition).unwrap_or(from));
        let items = partitions.iter().map(ask).collect();
        let bounds = self.client.list_offsets(collection, items).await?;
        Ok((known, holds, bounds))
    }

    /// Checks that sought offsets exist. It commits nothing.
    pub(super) async fn check_seeks(self, seeks: Commits) -> Result<Vec<Sought>, ClientError> {
        let mut checked = Vec::new();
        for (collection, offsets) in seeks {
            let known = GroupOffsets::fetch(&self.client, &self.group, &collection).await?;
            let items = offsets
                .iter()
                .map(|(partition, at)| item(*partition, StartAt::Offset(*at)))
                .collect();
            for bound in self.client.list_offsets(&collection, items).await? {
                let partition = bound.partition;
                let hint = || "seek to a valid offset".to_owned();
                let offset = self.check(&collection, &bound, "cannot seek to", hint);
                checked.push(Sought {
                    of: CollectionPartition { collection: Arc::clone(&collection), partition },
                    skipped: offset.as_ref().map_or(0, |offset| offset - bound.offset),
                    offset,
                    stored: known.committed.get(&partition).copied().unwrap_or(0),
                });
            }
        }
        Ok(checked)
    }

    fn check_start(
        &self,
        collection: &str,
        bound: &Bound,
        known: &GroupOffsets,
    ) -> Result<u64, ClientError> {
        let partition = bound.partition;
        if known.missed_deletions.contains(&partition)
            && !self.skips_trimmed
            && bound.offset >= bound.log_start
        {
            let message = format!(
                "group '{}' is at offset {} of {collection}/{partition}, and compaction has removed a deletion that it had not read",
                self.group, bound.offset
            );
            let arguments = prkdb_types::shell::name_with(
                &self.group,
                &format!("--topic {collection} --to-earliest"),
            );
            let hint = format!(
                "to continue without that deletion, consume with --skip-trimmed; or discard your copy of the keys, and run: \
                 prkdb reset-offset {arguments}"
            );
            return Err(out_of_range(message, hint));
        }
        let verb =
            if known.committed.contains_key(&partition) { "is at" } else { "would begin at" };
        self.check(collection, bound, verb, || {
            let (advice, target) = if bound.offset < bound.log_start {
                (
                    "to continue at the oldest record, consume with --skip-trimmed, or run",
                    "--to-earliest",
                )
            } else {
                ("to continue at the end, run", "--to-latest")
            };
            let options = if known.committed.is_empty() {
                format!("--topic {collection} {target} --allow-new")
            } else {
                format!("--topic {collection}:{partition} {target}")
            };
            let arguments = prkdb_types::shell::name_with(&self.group, &options);
            format!("{advice}: prkdb reset-offset {arguments}")
        })
    }

    /// Returns the offset at which to continue. Refuses an offset that does not exist, unless removed records are skipped.
    fn check(
        &self,
        collection: &str,
        bound: &Bound,
        verb: &str,
        hint: impl FnOnce() -> String,
    ) -> Result<u64, ClientError> {
        let Bound { partition, log_start, log_end, offset, held, .. } = *bound;
        let offset = if self.skips_trimmed { offset.max(log_start) } else { offset };
        if (log_start..=log_end.saturating_add(held)).contains(&offset) {
            return Ok(offset);
        }
        let group = &self.group;
        let message = format!(
            "group '{group}' {verb} offset {offset} of {collection}/{partition}, but the valid offsets are {log_start} \
             to {log_end}"
        );
        Err(out_of_range(message, hint()))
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
            if let Err(error) =
                self.commit_in(&collection, id, offsets.iter().map(unconditional).collect()).await
            {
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
        offsets: Vec<v1::CommittedOffset>,
    ) -> Result<(), ClientError> {
        let request = v1::CommitOffsetsRequest {
            // The clones are of short names.
            group: self.group.clone(),
            collection: collection.to_owned(),
            collection_id,
            offsets,
            member: self.member.clone(),
            sequence: self.sequence,
        };
        self.client.commit_offsets(request).await
    }
}
