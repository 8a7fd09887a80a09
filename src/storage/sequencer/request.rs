//! Requests to the sequencer, and its verdicts.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_types::{
    ErrorCode, ProducerStamp, ShardCommand,
    batch::CheckedBatch,
    command::{EndTransaction, ShardChange, Trim},
    headers::{Operation, Ttl},
};

use super::{
    ChangeRun, MirrorStep, PendingBatch, PutRun, RefusedChanges, Reshape, transaction::Transaction,
};
use crate::{TrimPoint, kv::catalog::CONTROL_PARTITION};

/// The condition of a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Nothing.
    #[default]
    None,
    /// The key has no value.
    IfAbsent,
    /// The key has no value, and no later tombstone than the one at this offset is remembered.
    IfDeletedAt(u64),
    /// Its latest record has this offset.
    IfVersion(u64),
}

/// A write to be decided. Partitions are named by their number in frames.
#[derive(Clone, Debug)]
pub enum WriteRequest {
    /// A key's next value.
    Put {
        /// The partition.
        partition: u32,
        /// The collection it belongs to.
        collection: u32,
        /// The key, not empty.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// The producer's time.
        timestamp_ms: i64,
        /// Makes a repeat recognisable.
        producer: Option<ProducerStamp>,
        /// The condition.
        condition: Condition,
        /// The time to live, counted from the append.
        ttl: Option<Ttl>,
        /// Its other headers.
        headers: Vec<(String, Bytes)>,
    },
    /// Unconditional puts that share a batch.
    Puts(Arc<PutRun>),
    /// Conditional puts and deletions that share a batch.
    Changes(Arc<ChangeRun>),
    /// A tombstone for a key that has a value.
    Delete {
        /// The partition.
        partition: u32,
        /// The collection it belongs to.
        collection: u32,
        /// The key, not empty.
        key: Bytes,
        /// The producer's time.
        timestamp_ms: i64,
        /// Makes a repeat recognisable.
        producer: Option<ProducerStamp>,
        /// The condition.
        condition: Condition,
    },
    /// A batch as a client encoded it.
    Batch {
        /// The partition.
        partition: u32,
        /// The collection it belongs to.
        collection: u32,
        /// The batch.
        batch: CheckedBatch,
    },
    /// Tombstones for the keys that still have the given version; for expiry, only for those that are expired.
    Sweep {
        /// The partition.
        partition: u32,
        /// The collection it belongs to.
        collection: u32,
        /// The keys with their versions.
        keys: Vec<(Bytes, u64)>,
        /// Why.
        reason: Operation,
    },
    /// Several keys, all or none. A clone counts a reference.
    Transaction(Arc<Transaction>),
    /// A batch of a Kafka transaction.
    Pending(Box<PendingBatch>),
    /// The end of a Kafka transaction in this shard.
    End(EndTransaction),
    /// A step of a split or a move. A clone counts a reference.
    Reshape(Arc<Reshape>),
    /// A change of a mirror that follows its source.
    Mirror {
        /// The partition.
        partition: u32,
        /// The collection it belongs to.
        collection: u32,
        /// The change. A clone counts a reference.
        step: Arc<MirrorStep>,
    },
    /// Metadata records.
    Control {
        /// In order, applied as one.
        commands: Vec<ShardCommand>,
        /// The proposer's time.
        timestamp_ms: i64,
    },
    /// Encoded metadata records for the metadata shard, applied as one.
    Catalog {
        /// The records.
        records: Vec<Bytes>,
        /// The proposer's time.
        timestamp_ms: i64,
    },
}

impl WriteRequest {
    /// Returns whether the write is decided without looking up a key, unless the key index is full.
    pub(super) fn is_blind(&self) -> bool {
        matches!(self, Self::Put { condition: Condition::None, .. } | Self::Puts(_))
    }

    /// Returns the write's producer, if it has one.
    pub fn producer(&self) -> Option<i64> {
        match self {
            Self::Put { producer, .. } | Self::Delete { producer, .. } => {
                producer.as_ref().map(|stamp| stamp.id)
            }
            Self::Puts(run) => run.producer.map(|stamp| stamp.id),
            Self::Changes(run) => Some(run.producer.id),
            Self::Batch { batch, .. } => batch.producer(),
            Self::Transaction(transaction) => {
                transaction.producers.values().next().map(|stamp| stamp.id)
            }
            Self::Pending(pending) => pending.batch.producer(),
            Self::End(_)
            | Self::Reshape(_)
            | Self::Mirror { .. }
            | Self::Sweep { .. }
            | Self::Control { .. }
            | Self::Catalog { .. } => None,
        }
    }

    /// Returns the partitions of collections that it writes to, each with its collection first.
    pub fn places(&self) -> Vec<(u32, u32)> {
        match self {
            Self::Put { collection, partition, .. }
            | Self::Delete { collection, partition, .. }
            | Self::Batch { collection, partition, .. }
            | Self::Mirror { collection, partition, .. }
            | Self::Sweep { collection, partition, .. } => vec![(*collection, *partition)],
            Self::Transaction(transaction) => {
                let keys = transaction.changes_and_rows().map(|it| (it.collection, it.partition));
                keys.chain(transaction.events().map(|it| (it.collection, it.partition))).collect()
            }
            Self::Puts(run) => vec![(run.collection, run.partition)],
            Self::Changes(run) => vec![(run.collection, run.partition)],
            Self::Pending(pending) => vec![(pending.collection, pending.partition)],
            Self::End(_) | Self::Reshape(_) | Self::Control { .. } | Self::Catalog { .. } => {
                Vec::new()
            }
        }
    }

    /// Returns a metadata record that changes nothing. Unlike a blank entry, its entry advances the log's time, and is indexed.
    pub fn empty_record() -> Bytes {
        let trim = Trim { partition: CONTROL_PARTITION, log_start: 0, bytes: 0 };
        // No partition has this ID, so no leader skips the record as one that it has applied.
        ShardCommand { id: u64::MAX, version: 0, change: Some(ShardChange::Trim(trim)) }.to_record()
    }

    /// Removes the oldest records of a partition.
    pub fn trim(partition: u32, point: TrimPoint, timestamp_ms: i64) -> Self {
        Self::trims(&[(partition, point)], timestamp_ms)
    }

    /// Removes the oldest records of several partitions, or of none if one of them is refused.
    pub(crate) fn trims(points: &[(u32, TrimPoint)], timestamp_ms: i64) -> Self {
        let command = |&(partition, TrimPoint { log_start, bytes }): &(u32, TrimPoint)| {
            let change = Some(ShardChange::Trim(Trim { partition, log_start, bytes }));
            ShardCommand { id: partition.into(), version: 0, change }
        };
        Self::Control { commands: points.iter().map(command).collect(), timestamp_ms }
    }
}

/// The sequencer's decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The write will be frame `frame` of the sequencer's entry `sequence`, which is being gathered.
    Accepted {
        /// The entry.
        sequence: u64,
        /// The frame.
        frame: usize,
        /// Offset of its first record.
        base_offset: u64,
    },
    /// The entry being gathered has no room for the write: take the entry, then ask again.
    Full,
    /// The write cannot be decided before this entry is applied: ask again then.
    WaitFor(u64),
    /// Nothing is appended. The answer is to be sent when entry `rests_on` is applied.
    Answered {
        /// `None`: the answer depends only on applied entries.
        rests_on: Option<u64>,
        /// The answer.
        answer: Answer,
    },
}

/// An answer that appends nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The write had been accepted before.
    Duplicate {
        /// The partition.
        partition: u32,
        /// The offset of the original write.
        base_offset: u64,
        /// The entry that holds it; `None`: the one the answer depends on.
        revision: Option<u64>,
        /// When it was accepted.
        append_time_ms: i64,
    },
    /// A delete of a key without a value.
    Absent {
        /// The partition.
        partition: u32,
    },
    /// The write is not and will not be applied.
    Refused(Refusal),
}

/// Why a write is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The row of the error table.
    pub code: ErrorCode,
    /// The failed operation, its object, and the reason.
    pub message: String,
    /// For a version that does not match: the one the key has.
    pub current_version: Option<u64>,
    /// The key on which a transaction conflicts.
    pub conflict: Option<Conflict>,
    /// For a run of changes: those that prevent it.
    pub changes: Option<Arc<RefusedChanges>>,
}

impl Refusal {
    /// Returns a refusal that names no version and no conflict.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), current_version: None, conflict: None, changes: None }
    }
}

/// The key on which a transaction failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// Its collection.
    pub collection: u32,
    /// The key.
    pub key: Bytes,
    /// How the transaction used the key.
    pub kind: ConflictKind,
}

/// How a transaction used a key that changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConflictKind {
    /// The transaction writes the key.
    Written,
    /// The transaction read the key.
    Read,
    /// The transaction read a range that contains the key.
    Range,
}
