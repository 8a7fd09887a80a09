//! The events that a transaction appends, and the batches whose offsets it commits.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_proto::v1::{
    self,
    commit_events_request::{Consumed, Event, Header},
};
use prkdb_types::{ErrorCode, TransactionError, limits::MAX_TRANSACTION_WRITES};

use super::{Transaction, refused};
use crate::{
    CollectionPartition, FetchedBatch, Record,
    consumer::receipt::{Origin, Receipt},
    error::ClientError,
};

/// An event that waits for the commit.
#[derive(Debug)]
pub(super) struct Appended {
    pub(super) collection: String,
    /// The partition that the caller has chosen.
    pub(super) partition: Option<u32>,
    pub(super) event: Event,
}

/// The parts of a transaction besides its keys.
#[derive(Debug, Default)]
pub(super) struct Attached {
    pub(super) events: Vec<Appended>,
    pub(super) receipts: Vec<Receipt>,
    bytes: usize,
    /// For each savepoint: its name, and the number of events, of receipts and of bytes at that time.
    savepoints: Vec<(String, usize, usize, usize)>,
}

impl Attached {
    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty() && self.receipts.is_empty()
    }

    pub(super) fn savepoint(&mut self, name: &str) {
        self.savepoints.push((name.to_owned(), self.events.len(), self.receipts.len(), self.bytes));
    }

    pub(super) fn rollback_to(&mut self, name: &str) {
        let Some(at) = self.savepoints.iter().rposition(|(own, ..)| own == name) else { return };
        self.savepoints.truncate(at + 1);
        if let Some((_, events, receipts, bytes)) = self.savepoints.last() {
            self.events.truncate(*events);
            self.receipts.truncate(*receipts);
            self.bytes = *bytes;
        }
    }

    pub(super) fn release(&mut self, name: &str) {
        if let Some(at) = self.savepoints.iter().rposition(|(own, ..)| own == name) {
            self.savepoints.truncate(at);
        }
    }

    /// Returns a request with the offsets; those of one partition are joined.
    pub(super) fn offsets(&self) -> v1::CommitEventsRequest {
        let mut request = v1::CommitEventsRequest::default();
        let mut joined: BTreeMap<&CollectionPartition, Consumed> = BTreeMap::new();
        for Receipt { origin, .. } in &self.receipts {
            let Origin { of, from, next, .. } = &**origin;
            request.group.clone_from(&origin.group);
            request.member.clone_from(&origin.member);
            request.member_sequence = origin.sequence();
            let consumed = joined.entry(of).or_insert_with(|| Consumed {
                collection: of.collection.as_ref().to_owned(),
                collection_id: origin.collection_id,
                partition: of.partition,
                from: *from,
                next: *next,
                continues: None,
            });
            (consumed.from, consumed.next) = (consumed.from.min(*from), consumed.next.max(*next));
        }
        request.consumed = joined.into_values().collect();
        request
    }
}

fn invalid(message: &str) -> ClientError {
    ClientError::Request { code: ErrorCode::InvalidArgument, message: message.to_owned() }
}

impl Transaction {
    pub(super) fn refused(&self, error: TransactionError) -> ClientError {
        self.advise(refused(error))
    }

    /// Adds the way out to the error of a limit, because a worker would otherwise receive the same batch forever.
    pub(super) fn advise(&self, mut error: ClientError) -> ClientError {
        const ADVICE: &str =
            "; to process fewer records in a transaction, set ConsumerBuilder::batch_records";
        if error.code() == ErrorCode::MessageTooLarge && !self.attached.receipts.is_empty() {
            match &mut error {
                ClientError::Request { message, .. } => message.push_str(ADVICE),
                ClientError::Refused(refusal) => refusal.message.push_str(ADVICE),
                _ => {}
            }
        }
        error
    }

    /// Appends an event to a collection whose partitions cannot move. It is kept here until the commit, and the
    /// transaction's reads do not see it. Events are written after the transaction's puts and deletes.
    ///
    /// An event without a key or a partition goes to the partition with the number of the first consumed one, modulo
    /// the number of partitions, so it keeps the order of its input.
    ///
    /// # Errors
    /// `MessageTooLarge` at a limit of the transaction.
    pub fn append(&mut self, collection: &str, record: Record<'_>) -> Result<(), ClientError> {
        if self.attached.events.len() + self.buffer.len() >= MAX_TRANSACTION_WRITES {
            let what = "keys and events written";
            return Err(
                self.refused(TransactionError::TooMany { what, limit: MAX_TRANSACTION_WRITES })
            );
        }
        let (bytes, limit) =
            (self.buffer.bytes() + self.attached.bytes + record.bytes_max(), self.bytes_max);
        if bytes > limit {
            return Err(self.refused(TransactionError::TooLarge { bytes, limit }));
        }
        let header = |(name, value): &(&str, &[u8])| Header {
            name: (*name).to_owned(),
            value: Bytes::copy_from_slice(value),
        };
        let event = Event {
            key: record.key.map(Bytes::copy_from_slice),
            value: record.value.map(Bytes::copy_from_slice),
            headers: record.headers.iter().map(header).collect(),
            timestamp_ms: record.timestamp_ms,
        };
        self.attached.bytes += record.bytes_max();
        let collection = self.name(collection).as_ref().to_owned();
        self.attached.events.push(Appended { collection, partition: record.partition, event });
        Ok(())
    }

    /// Commits the offset after a batch for its consumer group, together with the transaction's writes. The commit
    /// fails with `NotOwner` if another member has the partition, or has processed the batch, or if an earlier record of the
    /// partition is not confirmed.
    ///
    /// If the transaction does not commit, the consumer continues that partition at the group's committed offset.
    /// Later batches that were read before that fail with `NotOwner`, unless this batch is committed first.
    ///
    /// # Errors
    /// `InvalidArgument` unless the batch is from a group member, and of the same group as the other batches.
    /// `NotOwner` if the member has joined anew between two batches.
    pub fn consumed(&mut self, batch: &FetchedBatch) -> Result<(), ClientError> {
        let Some(origin) = batch.origin.as_ref() else {
            return Err(invalid(
                "a transaction can commit a batch only if a member of a consumer group has read it",
            ));
        };
        let first = self.attached.receipts.first().map_or(origin, |first| &first.origin);
        if first.group != origin.group {
            return Err(invalid("a transaction can commit the offsets of only one group"));
        }
        let receipt = Receipt::new(origin);
        if origin.member.is_empty() || first.member != origin.member {
            let message = "the member has lost its partitions since it read a batch".to_owned();
            return Err(ClientError::Request { code: ErrorCode::NotOwner, message });
        }
        self.attached.receipts.push(receipt);
        Ok(())
    }
}
