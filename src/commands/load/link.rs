//! Target of records: a stream of batches, conditional puts, or nothing.

use std::sync::Arc;

use prkdb_client::{BatchAnswer, BatchAnswers, BatchWriter, Partitions};
use prkdb_documents::placement::KeyRule;

use super::{
    conditional::{PutResults, Puts},
    read::Record,
};

/// Target of records.
pub(crate) enum Link {
    /// Batches over a stream.
    Batches {
        /// Sends batches.
        writer: BatchWriter,
        /// Receives acknowledgements.
        answers: BatchAnswers,
        /// Maps keys to partitions.
        partitions: Arc<Partitions>,
    },
    /// Conditional puts.
    Puts(Puts),
    /// Nothing, with `--dry-run`.
    Dry,
}

impl Link {
    /// Returns the number of lanes.
    pub(crate) fn lanes(&self) -> u32 {
        match self {
            Self::Batches { partitions, .. } => partitions.count(),
            Self::Puts(_) | Self::Dry => 1,
        }
    }

    /// Returns whether each lane is a partition.
    pub(crate) fn has_partitions(&self) -> bool {
        matches!(self, Self::Batches { .. })
    }

    /// Returns the lane of a key.
    pub(crate) fn lane(&self, key: &[u8]) -> u32 {
        match self {
            Self::Batches { partitions, .. } => partitions.of(key),
            Self::Puts(_) | Self::Dry => 0,
        }
    }

    /// Returns the id of the producer; 0 without one.
    pub(crate) fn producer_id(&self) -> u64 {
        match self {
            Self::Batches { writer, .. } => writer.producer_id(),
            Self::Puts(_) | Self::Dry => 0,
        }
    }

    /// See [`Record::is_placed_by_key`].
    pub(crate) fn is_placed_by_key(&self, record: &Record) -> bool {
        let Self::Batches { partitions, .. } = self else { return false };
        record.partition.is_some() && record.is_placed_by_key(KeyRule::of(partitions))
    }

    /// Returns the partition of a record's key, if the record specifies another one.
    pub(crate) fn other_partition(&self, record: &Record) -> Option<u32> {
        let Self::Batches { partitions, .. } = self else { return None };
        let named = record.partition.filter(|_| !partitions.has_client_partitioner())?;
        let own = partitions.of(record.key.as_ref().filter(|key| !key.is_empty())?);
        (own != named).then_some(own)
    }

    /// Returns why a record cannot be stored in the partition that it names.
    pub(crate) fn refusal(&self, record: &Record) -> Option<String> {
        let Self::Batches { partitions, .. } = self else { return None };
        let named = record.partition?;
        if named >= partitions.count() {
            let remedy = if record.is_printed { "; pass --repartition" } else { "" };
            return Some(format!(
                "partition {named} does not exist: the partition count is {}{remedy}",
                partitions.count()
            ));
        }
        let own = self
            .other_partition(record)
            .filter(|_| KeyRule::of(partitions).requires_own_partition)?;
        Some(format!("partition {named}: the key belongs to partition {own}"))
    }
}

/// The response to a batch.
pub(crate) enum Answer {
    /// It applies to all records of the batch.
    Batch(BatchAnswer),
    /// Each conditional put has its own result.
    Puts(PutResults),
}

/// Waits for the next acknowledgement; forever with `--dry-run`.
pub(crate) async fn next_answer(link: &mut Link) -> Option<Answer> {
    match link {
        Link::Batches { answers, .. } => answers.next_ack().await.map(Answer::Batch),
        Link::Puts(puts) => Some(Answer::Puts(puts.next().await)),
        Link::Dry => std::future::pending().await,
    }
}
