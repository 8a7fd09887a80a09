//! Target of records: a stream of batches, single puts, or nothing.

use std::sync::Arc;

use prkdb_client::{BatchAnswer, BatchAnswers, BatchWriter, Partitions, wire};

use super::{conditional::Puts, read::Record};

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
    /// Single conditional puts.
    Puts(Puts),
    /// Nothing, with `--dry-run`.
    Dry,
}

impl Link {
    /// Returns the number of lanes.
    pub(crate) fn lanes(&self) -> u32 {
        match self {
            Self::Batches { partitions, .. } => partitions.count(),
            Self::Puts(puts) => puts.lanes(),
            Self::Dry => 1,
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
            Self::Puts(puts) => puts.lane(key),
            Self::Dry => 0,
        }
    }

    /// Returns the id of the producer; 0 without one.
    pub(crate) fn producer_id(&self) -> u64 {
        match self {
            Self::Batches { writer, .. } => writer.producer_id(),
            Self::Puts(_) | Self::Dry => 0,
        }
    }

    /// Returns whether a record names a partition though the range of its key decides.
    pub(crate) fn is_placed_by_range(&self, record: &Record) -> bool {
        record.partition.is_some()
            && record.key.as_ref().is_some_and(|key| !key.is_empty())
            && matches!(self, Self::Batches { partitions, .. } if partitions.has_ranges())
    }

    /// Returns why a record cannot be stored in the partition that it names.
    pub(crate) fn refusal(&self, record: &Record) -> Option<String> {
        let Self::Batches { partitions, .. } = self else { return None };
        let named = record.partition?;
        if named >= partitions.count() {
            return Some(format!("partition {named}: there are {}", partitions.count()));
        }
        let own = partitions.of(record.key.as_ref().filter(|key| !key.is_empty())?);
        let settings = partitions.collection().settings.unwrap_or_default();
        let is_keyed = settings.key_index() != wire::KeyIndex::Off;
        (is_keyed && own != named && !partitions.has_client_partitioner())
            .then(|| format!("partition {named}: the key belongs to partition {own}"))
    }
}

/// Waits for the next acknowledgement; forever with `--dry-run`.
pub(crate) async fn next_answer(link: &mut Link) -> Option<BatchAnswer> {
    match link {
        Link::Batches { answers, .. } => answers.next_ack().await,
        Link::Puts(puts) => Some(puts.next().await),
        Link::Dry => std::future::pending().await,
    }
}
