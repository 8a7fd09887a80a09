//! The outcomes of batches.

use tokio::sync::mpsc;
use tokio_util::sync::DropGuard;

use crate::error::ClientError;

/// A batch that is durable and applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Acked {
    /// As given to [`crate::Slot::send`].
    pub token: u64,
    /// The number of the partition in its collection.
    pub partition: u32,
    /// The sequence of its first record.
    pub base_sequence: u32,
    /// How many records it has.
    pub records: u32,
    /// The offset of its first record.
    pub base_offset: u64,
    /// The entry of the shard's log that holds it.
    pub revision: u64,
    /// The shard's time when it was appended, in milliseconds since 1970.
    pub append_time_ms: i64,
    /// Whether an earlier attempt had been applied, whose answer this is.
    pub duplicate: bool,
}

/// A batch that failed; [`ClientError::outcome`] says whether it may be applied.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BatchFailed {
    /// As given to [`crate::Slot::send`].
    pub token: u64,
    /// The number of the partition in its collection.
    pub partition: u32,
    /// The sequence of its first record.
    pub base_sequence: u32,
    /// How many records it has.
    pub records: u32,
    /// Why.
    pub error: ClientError,
}

/// A batch that was not applied because one before it in its partition failed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BatchNotApplied {
    /// As given to [`crate::Slot::send`].
    pub token: u64,
    /// The number of the partition in its collection.
    pub partition: u32,
    /// How many records it has.
    pub records: u32,
}

/// The outcome of a batch.
#[derive(Clone, Debug)]
pub enum BatchAnswer {
    /// The batch is applied.
    Acked(Acked),
    /// The batch failed, and its partition is halted. Later batches get this answer too if they may have been applied:
    /// they were sent on a stream that broke, and no answer settles their outcome.
    Failed(BatchFailed),
    /// An earlier batch of the partition failed.
    NotApplied(BatchNotApplied),
}

/// The answers of a writer: one for each batch sent, in order per partition.
///
/// Dropping it stops the writer: batches in flight may then be applied or not.
#[derive(Debug)]
pub struct BatchAnswers {
    answers: mpsc::Receiver<BatchAnswer>,
    _streams: DropGuard,
}

impl BatchAnswers {
    pub(super) fn new(answers: mpsc::Receiver<BatchAnswer>, streams: DropGuard) -> Self {
        Self { answers, _streams: streams }
    }

    /// Returns the next answer; `None` once the writer is finished and every batch is answered.
    ///
    /// Cancel safety: dropping the future loses no answer.
    pub async fn next_ack(&mut self) -> Option<BatchAnswer> {
        self.answers.recv().await
    }
}
