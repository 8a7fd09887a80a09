//! The state of a transactional id, and how requests change it: pure, with the time as an argument.

use std::collections::BTreeSet;

use crate::{groups::classic, outcome::Failure};

/// The longest timeout of a transaction (`transaction-timeout`), which is the default of Flink.
const TIMEOUT_MS_MAX: i32 = 60 * 60 * 1000;

/// The number of partitions of a transaction (`transaction-partitions`).
const PARTITIONS_MAX: usize = 10_000;

/// After this epoch an id gets another producer, as in Kafka.
const EPOCH_MAX: i32 = 32_766;

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The id has a later epoch.
    Fenced,
    /// The id is not known, or has another producer.
    UnknownProducer,
    /// The request does not fit the state of the transaction.
    InvalidState,
    /// The caller may not use the id.
    NotAllowed,
    /// The timeout is not between a millisecond and an hour.
    InvalidTimeout,
    /// The limit with this name is reached.
    Limit(&'static str),
    /// The request came on a connection that its client may have given up.
    OldConnection,
    /// The consumer group refuses the offsets.
    Group(classic::Refusal),
    /// The node cannot serve the request.
    Failed(Failure),
}

impl From<Failure> for Refusal {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// The state of the last transaction of an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub enum Phase {
    /// The id has had no transaction.
    Empty = 0,
    /// It takes records.
    Open = 1,
    /// It is decided, and some shards may not know that yet.
    Committing = 2,
    Aborting = 3,
    /// All its shards have ended it.
    Committed = 4,
    Aborted = 5,
}

/// A partition of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct Partition {
    /// Id of the collection.
    #[prost(uint32, tag = "1")]
    pub collection: u32,
    /// Number of the partition in it.
    #[prost(uint32, tag = "2")]
    pub number: u32,
}

/// A producer id with its epoch.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Epoch {
    #[prost(int64, tag = "1")]
    pub producer: i64,
    #[prost(int32, tag = "2")]
    pub epoch: i32,
}

/// The row of a transactional id.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Row {
    /// The user who may use it without a role for its name; empty for none.
    #[prost(string, tag = "1")]
    pub owner: String,
    /// The only producer whose requests count.
    #[prost(message, required, tag = "2")]
    pub current: Epoch,
    /// The producer that gets the current epoch when it asks: it has asked before, or its transaction has timed out.
    #[prost(message, optional, tag = "3")]
    previous: Option<Epoch>,
    #[prost(int32, tag = "4")]
    pub timeout_ms: i32,
    /// The number of the last transaction, from 1.
    #[prost(uint64, tag = "5")]
    pub number: u64,
    #[prost(enumeration = "Phase", tag = "6")]
    phase: i32,
    /// The producer that began the last transaction.
    #[prost(message, required, tag = "7")]
    pub(super) writer: Epoch,
    /// The time of the metadata shard's log when it began.
    #[prost(int64, tag = "8")]
    pub began_ms: i64,
    /// In order; none once it has ended everywhere.
    #[prost(message, repeated, tag = "9")]
    pub partitions: Vec<Partition>,
    /// A checksum of the id of the cluster in which it began. A restore and a recovery change it.
    #[prost(fixed32, tag = "10")]
    pub(super) cluster: u32,
    /// Like `cluster`, for the start of the producer, and unchanged by a recovery of data shards alone. 0 before version 0.1.6.
    #[prost(fixed32, tag = "11")]
    pub(super) metadata_history: u32,
}

impl Row {
    /// Returns the row of a new id.
    pub(super) fn new(producer: i64) -> Self {
        Self { current: Epoch { producer, epoch: -1 }, ..Self::default() }
    }

    /// Returns the row with another owner.
    pub(super) fn owned_by(self, user: &str) -> Self {
        Self { owner: user.to_owned(), ..self }
    }

    /// Returns whether the outcome is written, and the shards have to learn of it.
    pub(super) fn is_decided(&self) -> bool {
        matches!(self.phase(), Phase::Committing | Phase::Aborting)
    }

    /// Returns whether some shard may have pending records of it.
    pub fn is_unfinished(&self) -> bool {
        self.phase() == Phase::Open || self.is_decided()
    }

    /// Returns by how many milliseconds the transaction has outlived its timeout; negative if it has not.
    pub(super) fn overdue_ms(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.began_ms).saturating_sub(self.timeout_ms.into())
    }

    /// Returns the row after all shards have ended its transaction.
    pub(super) fn completed(mut self) -> Self {
        assert!(self.is_decided(), "only a decided transaction completes");
        self.set_phase(if self.phase() == Phase::Committing {
            Phase::Committed
        } else {
            Phase::Aborted
        });
        Self { partitions: Vec::new(), ..self }
    }

    /// Raises the epoch, and aborts an open transaction. `spare` is a producer id for when the epochs are used up.
    pub(super) fn fenced(mut self, spare: i64) -> Self {
        assert!(!self.is_decided(), "a decision is carried out before the next change");
        if self.phase() == Phase::Open {
            self.set_phase(Phase::Aborting);
        }
        let Epoch { producer, epoch } = self.current;
        let current = if epoch < EPOCH_MAX {
            Epoch { producer, epoch: epoch + 1 }
        } else {
            Epoch { producer: spare, epoch: 0 }
        };
        Self { current, previous: None, ..self }
    }

    /// Returns whether a restore or a recovery may have lost a part of its producer's work. If the metadata shard went back in
    /// time, even an idle row may be missing the beginning of a transaction, or a successor.
    pub(super) fn is_from_other_history(
        &self,
        cluster: u32,
        metadata_history: u32,
        was_recovered: bool,
    ) -> bool {
        let has_lost_records = self.number > 0 && self.cluster != cluster;
        match self.metadata_history {
            // Before version 0.1.6, only a transaction stored its history.
            0 => has_lost_records || (self.number == 0 && was_recovered),
            own => own != metadata_history || (has_lost_records && self.phase() == Phase::Open),
        }
    }

    /// Fences all earlier producers. It takes a new producer ID, because a lost successor has the next epoch.
    pub(super) fn restored(self, spare: i64, metadata_history: u32) -> Self {
        Self {
            current: Epoch { producer: spare, epoch: 0 },
            metadata_history,
            ..self.fenced(spare)
        }
    }

    /// Aborts a transaction that has timed out. Its producer has no successor, so it may ask for the next epoch.
    pub(super) fn timed_out(self, spare: i64) -> Self {
        assert_eq!(self.phase(), Phase::Open, "only an open transaction times out");
        Self { previous: Some(self.current), ..self.fenced(spare) }
    }

    /// Returns whether the last transaction is of this producer and was aborted, and the producer may go on.
    pub(super) fn is_aborted_for(&self, of: Epoch) -> bool {
        matches!(self.phase(), Phase::Aborting | Phase::Aborted)
            && self.writer == of
            && self.previous == Some(of)
    }

    /// Starts a producer. `known` is what it had before, if it goes on after an error.
    pub(super) fn init(
        self,
        known: Option<Epoch>,
        timeout_ms: i32,
        spare: i64,
    ) -> Result<Self, Refusal> {
        if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
            return Err(Refusal::InvalidTimeout);
        }
        let is_new = self.current.epoch < 0;
        match known {
            Some(_) if known == self.previous => Ok(self),
            Some(known) if known != self.current && !is_new => Err(Refusal::Fenced),
            _ => Ok(Self { previous: known, timeout_ms, ..self.fenced(spare) }),
        }
    }

    /// Refuses any producer but the current one.
    pub(super) fn check_producer(&self, of: Epoch) -> Result<(), Refusal> {
        if of == self.current {
            return Ok(());
        }
        let is_known =
            of.producer == self.current.producer || (self.number > 0 && of == self.writer);
        Err(if is_known { Refusal::Fenced } else { Refusal::UnknownProducer })
    }

    /// Adds partitions to the open transaction, or begins the next one with them.
    pub(super) fn add(
        mut self,
        partitions: &[Partition],
        now_ms: i64,
        cluster: u32,
    ) -> Result<Self, Refusal> {
        assert!(
            !self.is_decided(),
            "a transaction begins after the one before has ended everywhere"
        );
        if self.phase() != Phase::Open {
            self.set_phase(Phase::Open);
            self = Self {
                number: self.number + 1,
                writer: self.current,
                began_ms: now_ms,
                cluster,
                ..self
            };
        }
        let all: BTreeSet<Partition> = self.partitions.iter().chain(partitions).copied().collect();
        if all.len() > PARTITIONS_MAX {
            return Err(Refusal::Limit("transaction-partitions"));
        }
        Ok(Self { partitions: all.into_iter().collect(), ..self })
    }

    /// Decides the open transaction. The same end again changes nothing.
    pub(super) fn end(mut self, is_commit: bool) -> Result<Self, Refusal> {
        let (decided, done) = if is_commit {
            (Phase::Committing, Phase::Committed)
        } else {
            (Phase::Aborting, Phase::Aborted)
        };
        match self.phase() {
            Phase::Open => self.set_phase(decided),
            phase if phase == done && self.writer == self.current => {}
            // The request that would have begun the transaction was lost, so there is nothing to abort. After a commit
            // in this epoch, the client may mean that transaction instead, and must not be told that it was aborted.
            _ if !is_commit && (self.number == 0 || self.writer != self.current) => {}
            _ => return Err(Refusal::InvalidState),
        }
        Ok(self)
    }

    /// Refuses a batch unless its producer has an open transaction with the partition.
    pub(super) fn check_batch(&self, of: Epoch, partition: Partition) -> Result<(), Refusal> {
        self.check_producer(of)?;
        if self.phase() == Phase::Open && self.partitions.binary_search(&partition).is_ok() {
            return Ok(());
        }
        Err(Refusal::InvalidState)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITION: Partition = Partition { collection: 1, number: 0 };

    fn open() -> Row {
        Row::new(7).init(None, 1000, 8).unwrap().add(&[PARTITION], 50, 0).unwrap()
    }

    #[test]
    fn a_repeated_start_gets_the_same_epoch_and_an_older_one_aborts_nothing() {
        let first = Some(open().current);
        assert_eq!(first, Some(Epoch { producer: 7, epoch: 0 }));
        let again = open().init(first, 1000, 8).unwrap();
        assert_eq!((again.current.epoch, again.phase()), (1, Phase::Aborting));
        let next = again.completed().add(&[PARTITION], 60, 0).unwrap();
        assert_eq!(next.clone().init(first, 1000, 8), Ok(next.clone()));
        let third = next.init(None, 1000, 8).unwrap().completed();
        assert_eq!(third.init(first, 1000, 8), Err(Refusal::Fenced));
    }

    #[test]
    fn a_producer_goes_on_after_a_timeout_until_it_has_a_successor() {
        for epoch in [0, EPOCH_MAX] {
            let slow = Epoch { producer: 7, epoch };
            let row = Row { current: slow, writer: slow, ..open() }.timed_out(8).completed();
            assert_eq!(row.check_producer(slow), Err(Refusal::Fenced));
            assert_eq!(row.clone().init(Some(slow), 1000, 9), Ok(row.clone()));
            assert_eq!(row.clone().end(true), Err(Refusal::InvalidState));
            assert!(row.is_aborted_for(slow));
            let successor = row.init(None, 1000, 9).unwrap();
            assert!(!successor.is_aborted_for(slow));
            assert_eq!(successor.clone().init(Some(slow), 1000, 9), Err(Refusal::Fenced));
            let late = successor.add(&[PARTITION], 60, 0).unwrap().timed_out(9).completed();
            assert_eq!(late.init(Some(slow), 1000, 9), Err(Refusal::Fenced));
        }
    }

    #[test]
    fn the_last_epoch_is_aborted_under_its_own_producer() {
        let last = Epoch { producer: 7, epoch: EPOCH_MAX };
        let row = Row { current: last, writer: last, ..open() }.fenced(8);
        assert_eq!((row.current, row.writer), (Epoch { producer: 8, epoch: 0 }, last));
        assert_eq!(row.check_producer(last), Err(Refusal::Fenced));
    }

    #[test]
    fn an_end_is_repeated_only_by_its_own_epoch() {
        let done = open().end(true).unwrap().completed();
        assert_eq!(done.clone().end(true), Ok(done.clone()));
        assert_eq!(done.clone().end(false), Err(Refusal::InvalidState));
        assert_eq!(done.check_batch(done.current, PARTITION), Err(Refusal::InvalidState));
        assert_eq!(done.fenced(8).end(true), Err(Refusal::InvalidState));
    }

    #[test]
    fn idle_producer_of_version_0_1_5_is_fenced_only_after_a_recovery() {
        let idle = Row::new(7).init(None, 1000, 8).unwrap();
        assert!(!idle.is_from_other_history(1, 2, false));
        assert!(idle.is_from_other_history(1, 2, true));
        let producer = idle.current;
        let restored = idle.restored(8, 2);
        assert!(restored.check_producer(producer).is_err());
        assert!(!restored.is_from_other_history(1, 2, true));
    }

    #[test]
    fn limits_hold() {
        assert_eq!(open().init(None, TIMEOUT_MS_MAX + 1, 8), Err(Refusal::InvalidTimeout));
        let more: Vec<_> = (0..10_000).map(|number| Partition { collection: 2, number }).collect();
        assert!(open().add(&more[1..], 0, 0).is_ok());
        assert_eq!(open().add(&more, 0, 0), Err(Refusal::Limit("transaction-partitions")));
    }
}
