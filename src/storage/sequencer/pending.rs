//! The batches and the ends of Kafka transactions.
//!
//! One sequencer orders both, and refuses a batch whose transaction has ended. So a late batch cannot open a
//! transaction that nobody would end.

use std::collections::BTreeMap;

use bytes::Bytes;
use prkdb_types::{
    BatchHeader, ErrorCode,
    batch::CheckedBatch,
    command::{BeginTransaction, EndTransaction, TransactionRecord},
};

use super::{
    Answer, Basis, Conflict, ConflictKind, KeyVersion, Refusal, Sequencer, Transaction, Verdict,
    overlay::Known, refused,
};
use crate::{
    kv::{
        state::State,
        window::{ProducerKey, Window, WindowVerdict},
    },
    log::entry::FRAME_HEADER_BYTES,
};

/// Bytes that a batch of one record has beside its value, at most.
const BATCH_BYTES: usize = 100;

/// A batch of a transaction that the coordinator has registered.
#[derive(Clone, Debug)]
pub struct PendingBatch {
    /// The partition.
    pub partition: u32,
    /// The collection it belongs to.
    pub collection: u32,
    /// The batch, with its producer and the attribute of a transaction.
    pub batch: CheckedBatch,
    /// The transactional id.
    pub id: String,
    /// The number of the transaction.
    pub number: u64,
    /// For rows of the node, which have no sequence: the versions that keys must have.
    pub versions: Option<Vec<KeyVersion>>,
}

/// The beginnings and ends that are accepted and not applied, each with its entry.
#[derive(Debug, Default)]
pub(super) struct UnderWay {
    /// By producer and partition: the beginning, the transaction's first offset, and the entry.
    begun: BTreeMap<(i64, u32), (BeginTransaction, u64, u64)>,
    /// The highest number, by producer.
    ended: BTreeMap<i64, (u64, u64)>,
    applied: u64,
}

impl UnderWay {
    pub(super) fn resolved(&mut self, applied: u64) {
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.begun.retain(|_, (.., entry)| *entry > applied);
            self.ended.retain(|_, (_, entry)| *entry > applied);
        }
    }
}

/// Refuses to write a key with a record of an open transaction: the writer could not have seen that value.
pub(super) fn check_not_pending(
    state: &State,
    collection: u32,
    key: &Bytes,
) -> Result<(), Verdict> {
    if !state.is_pending(collection, key) {
        return Ok(());
    }
    let shown = key.get(..64).unwrap_or(key).escape_ascii();
    let message = format!("an open Kafka transaction has written key \"{shown}\"");
    // The clone counts a reference.
    let conflict = Some(Conflict { collection, key: key.clone(), kind: ConflictKind::Written });
    let refusal = Refusal { conflict, ..Refusal::new(ErrorCode::ConflictDetected, message) };
    Err(Verdict::Answered { rests_on: None, answer: Answer::Refused(refusal) })
}

impl Sequencer {
    pub(super) fn decide_pending(
        &mut self,
        state: &State,
        pending: &PendingBatch,
    ) -> Result<Verdict, Verdict> {
        let PendingBatch { partition, collection, ref batch, number, .. } = *pending;
        let producer = batch.header().producer_id;
        assert!(
            batch.header().is_transactional() && producer >= 0,
            "apply finds a transaction by the batch's header"
        );
        let target = self.target(state, partition)?;
        let applied = state.transactions().open.get(&(partition, producer));
        let applied = applied.map(|open| (open.head.begin.number, open.head.first));
        let begun = self.transactions.begun.get(&(producer, partition));
        let (open, first) =
            begun.map(|(begin, first, _)| (begin.number, *first)).or(applied).unwrap_or_default();
        let (ended, rests_on) = match self.transactions.ended.get(&producer) {
            Some((ended, entry)) => (*ended, Some(*entry)),
            None => (state.transactions().last_ended(producer), None),
        };
        if let Some(versions) = &pending.versions {
            self.check_versions(state, versions)?;
        } else {
            if number > ended && number >= open {
                let first = (number == open).then_some(first);
                self.check_not_reused(state, (partition, first), batch.header())?;
            }
            self.check_producer(state, partition, batch)?;
        }
        if number <= ended || number < open {
            let message = format!("the transaction of '{}' has ended", pending.id);
            let answer = Answer::Refused(Refusal::new(ErrorCode::ProducerFenced, message));
            return Err(Verdict::Answered { rests_on, answer });
        }
        // The node's own rows, which are a group's offsets here, are accepted even if the index is full.
        if pending.versions.is_none() {
            self.check_index_memory_of(state, collection, batch.batch())?;
        }
        if number > open {
            let (id, has_keys_of_any_partition) =
                (pending.id.clone(), batch.has_keys_of_any_partition());
            let begin =
                BeginTransaction { id, producer, number, partition, has_keys_of_any_partition };
            let record = TransactionRecord::Begin(begin.clone()).into_record();
            // Both frames go into one entry, or neither does.
            let bytes = 2 * FRAME_HEADER_BYTES + BATCH_BYTES + record.len() + batch.batch().len();
            self.check_room(bytes as u64, "write")?;
            self.decide_records(state, std::iter::once(record), self.now_ms)?;
            self.transactions
                .begun
                .insert((producer, partition), (begin, target.base_offset, self.gathering));
            let accepted = self.accept_batch(state, &target, collection, batch);
            assert!(accepted.is_ok(), "a batch follows the beginning of its transaction");
            return accepted;
        }
        self.accept_batch(state, &target, collection, batch)
    }

    /// Refuses a batch whose sequence an earlier transaction has used. `first` is the first offset of the batch's own
    /// transaction in the partition.
    ///
    /// After an abort, librdkafka reuses the sequences of unanswered batches. Such a batch is not a retry, so answering it as
    /// one would lose its records. It cannot be stored either, because it may be a delayed attempt of the earlier batch.
    /// `UNKNOWN_PRODUCER_ID` makes Kafka clients abort, and continue with a new epoch.
    fn check_not_reused(
        &self,
        state: &State,
        (partition, first): (u32, Option<u64>),
        header: &BatchHeader,
    ) -> Result<(), Verdict> {
        let key = ProducerKey { partition, producer: header.producer_id };
        let (Some(window), rests_on) = self.overlay.window(state, key) else { return Ok(()) };
        if matches!(
            Window::judge(Some(window), header),
            WindowVerdict::Next | WindowVerdict::Fenced(_)
        ) {
            return Ok(());
        }
        let holder = window.holder_of(header);
        if holder.is_none_or(|known| first.is_some_and(|first| known.base_offset >= first)) {
            return Ok(());
        }
        let sequence = header.base_sequence;
        let message =
            format!("sequence {sequence} was used by an earlier transaction of the producer");
        let answer = Answer::Refused(Refusal::new(ErrorCode::UnknownProducer, message));
        Err(Verdict::Answered { rests_on, answer })
    }

    pub(super) fn decide_end(
        &mut self,
        state: &State,
        end: EndTransaction,
    ) -> Result<Verdict, Verdict> {
        let EndTransaction { producer, number, .. } = end;
        if producer < 0 {
            return Err(refused(
                ErrorCode::InvalidArgument,
                "the transaction has no producer".to_owned(),
            ));
        }
        let record = TransactionRecord::End(end).into_record();
        let verdict = self.decide_records(state, std::iter::once(record), self.now_ms)?;
        let entry = self.gathering;
        let last = self.transactions.ended.get(&producer).map(|(last, _)| *last);
        let last = last.unwrap_or_else(|| state.transactions().last_ended(producer));
        self.transactions.ended.insert(producer, (number.max(last), entry));
        let begun = self.transactions.begun.range((producer, 0)..=(producer, u32::MAX));
        // The keys of its partitions are unknown until the entry is applied.
        for begin in
            begun.map(|(_, (begin, ..))| begin).chain(state.transactions().of_producer(producer))
        {
            let collection = state.partition(begin.partition).map(|stats| stats.collection);
            let Some(collection) = collection.filter(|id| state.has_index(*id)) else { continue };
            let Some(next_offset) = self.overlay.next_offset(state, begin.partition) else {
                continue;
            };
            self.overlay.place(entry, begin.partition, next_offset, 0);
            self.overlay.write_opaque(entry, begin.partition);
            if begin.has_keys_of_any_partition {
                self.overlay.write_opaque_anywhere(entry, collection);
            }
        }
        Ok(verdict)
    }

    /// Refuses a client's transaction that writes a key with a record of an open Kafka transaction.
    pub(super) fn check_none_pending(
        &self,
        state: &State,
        transaction: &Transaction,
    ) -> Result<(), Verdict> {
        let is_own = matches!(transaction.basis, Basis::Versions(_));
        if is_own || (state.transactions().open.is_empty() && self.transactions.begun.is_empty()) {
            return Ok(());
        }
        for change in transaction.changes_and_rows() {
            let place = (change.partition, change.collection);
            if let Known::After(entry) =
                self.overlay.version(state, place, &change.key, self.seen_time(state))
            {
                return Err(Verdict::WaitFor(entry));
            }
            check_not_pending(state, change.collection, &change.key)?;
        }
        Ok(())
    }
}
