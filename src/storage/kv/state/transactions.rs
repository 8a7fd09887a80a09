//! Applies the records of Kafka transactions, and answers questions about them.

use bytes::Bytes;
use prkdb_types::{
    DecompressLimit,
    command::{BeginTransaction, EndTransaction, TransactionRecord},
};

use super::{DECOMPRESSED_BYTES_MAX, Effects, Index, Lifetime, Listed, State};
use crate::{
    bug::bug,
    checkpoint::{
        Renumber,
        codec::{Malformed, Put as _, Take},
    },
    kv::{
        note::{Note, Outcome},
        transactions::{ALL_OFFSETS, OpenTransaction, Transactions},
    },
    log::{LogPosition, entry::Frame},
};

/// Returns the record of a control frame that begins or ends a transaction. Such a frame has no other record.
pub(crate) fn transaction_record(frame: &Frame) -> Option<TransactionRecord> {
    if frame.record_count != 1 {
        return None;
    }
    let records = frame.batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX)).ok()?;
    TransactionRecord::parse_record(records.iter().next()?.ok()?.value?)
}

impl State {
    pub(crate) fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Returns whether a key has a record of an open transaction.
    pub fn is_pending(&self, collection: u32, key: &[u8]) -> bool {
        self.indexes.get(&collection).is_some_and(|index| index.pending.has(key))
    }

    /// Returns the keys with a prefix that have a record of an open transaction.
    pub(crate) fn pending_keys(&self, collection: u32, prefix: &[u8]) -> Vec<Bytes> {
        self.indexes.get(&collection).map_or_default(|index| index.pending.keys_with(prefix))
    }

    /// Returns when a record of an open transaction expires; `None` if a later record has replaced it.
    pub(crate) fn pending_expiry(
        &self,
        collection: u32,
        key: &[u8],
        at: (u32, u64),
    ) -> Option<i64> {
        self.indexes.get(&collection)?.pending.expiry(key, at)
    }

    pub(super) fn apply_transaction(
        &mut self,
        record: TransactionRecord,
        revision: u64,
        segment: u32,
    ) -> Result<(), String> {
        *self.effects.uncounted.entry(segment).or_default() += 1;
        match record {
            TransactionRecord::Begin(begin) => {
                let partition = begin.partition;
                let stats = self.partitions.get(&partition);
                let first = stats
                    .ok_or_else(|| format!("partition {partition} is not hosted"))?
                    .next_offset;
                self.begin(begin, first, revision);
            }
            TransactionRecord::End(EndTransaction { producer, number, is_commit }) => {
                let own = self.transactions.of_producer(producer);
                let own = own.filter(|begin| begin.number == number || bug!(EndOfAnyNumber));
                for partition in own.map(|begin| begin.partition).collect::<Vec<_>>() {
                    self.close(partition, producer, is_commit, revision);
                }
                self.transactions.note_end(producer, number, self.log_time_ms);
            }
        }
        Ok(())
    }

    fn begin(&mut self, begin: BeginTransaction, first: u64, revision: u64) {
        // A transaction begins only after the one before is complete. So what is still open was never decided.
        self.close(begin.partition, begin.producer, false, revision);
        self.transactions.begin(OpenTransaction { begin, began_ms: self.log_time_ms, first });
    }

    /// Applies what the note of a move says about the transactions of its source. `None`: it cannot be read.
    pub(super) fn take_transactions(
        &mut self,
        frame: &Frame,
        note: &Note,
        revision: u64,
    ) -> Option<()> {
        let Frame { partition, base_offset, .. } = *frame;
        for Outcome { first, is_commit } in &note.ended {
            // Its own end may have come first, if it has another partition in this shard.
            let open = self.transactions.of_partition(partition).find(|it| it.head.first == *first);
            if let Some(producer) = open.map(|open| open.head.begin.producer) {
                self.close(partition, producer, *is_commit, revision);
            }
        }
        let Some(record) = &note.begins else { return Some(()) };
        let TransactionRecord::Begin(begin) = TransactionRecord::parse_record(record)? else {
            return None;
        };
        let own = (partition, begin.producer);
        if self.transactions.open.get(&own).is_none_or(|it| it.head.begin.number != begin.number) {
            self.begin(BeginTransaction { partition, ..begin }, base_offset, revision);
            if !bug!(MovedHoldsNothing) {
                self.transactions.open.get_mut(&own)?.held.insert(ALL_OFFSETS);
            }
        }
        Some(())
    }

    /// Aborts the transactions of a partition that is removed.
    pub(super) fn abort_all(&mut self, partition: u32) {
        let producers =
            self.transactions.of_partition(partition).map(|open| open.head.begin.producer);
        for producer in producers.collect::<Vec<_>>() {
            self.close(partition, producer, false, 0);
        }
    }

    fn close(&mut self, partition: u32, producer: i64, is_commit: bool, revision: u64) {
        let Some(open) = self.transactions.close(partition, producer, is_commit) else { return };
        self.released.push(partition);
        if !is_commit {
            self.effects
                .aborted
                .extend(open.ranges.iter().map(|(from, to)| (partition, *from, *to)));
        }
        let mut removed = Vec::new();
        let collection = self.change_index(partition, |index, mut effects| {
            for key in &open.keys {
                if !is_commit {
                    index.pending.abort(key, (partition, producer));
                } else if index.commit_pending(key, (partition, producer), effects.as_deref_mut()) {
                    removed.push(key);
                }
            }
        });
        for key in removed {
            self.removals.push((revision, 0), collection, key);
        }
    }

    /// Takes a batch if it belongs to an open transaction, and returns whether it does.
    pub(super) fn add_pending(
        &mut self,
        frame: &Frame,
        place: LogPosition,
        append_time_ms: i64,
    ) -> Result<bool, String> {
        if self.transactions.open.is_empty() {
            return Ok(false);
        }
        let header = frame.batch.header();
        let own = (frame.partition, header.producer_id);
        let open = self.transactions.open.get_mut(&own).filter(|_| header.is_transactional());
        let Some(open) = open else { return Ok(false) };
        open.add(frame.base_offset, frame.base_offset + u64::from(frame.record_count));
        let (mut keys, mut added) = (std::mem::take(&mut open.keys), Ok(()));
        let hosted = self.catalog.partitions.get(&frame.partition);
        let default_ttl_ms = hosted.map(|put| put.ttl_ms).filter(|ttl_ms| *ttl_ms > 0);
        let listed = self.listed.take();
        let lifetime = Lifetime {
            default_ttl_ms,
            append_time_ms,
            time_before_ms: append_time_ms,
            listed: Listed::of(listed.as_ref(), frame),
        };
        self.change_index(frame.partition, |index, effects| {
            added = index.add_pending((frame, place), lifetime, effects, &mut keys);
        });
        self.listed = listed;
        if let Some(open) = self.transactions.open.get_mut(&own) {
            open.keys = keys;
        }
        added.map(|()| true)
    }

    /// Changes the key index of a partition, if it has one, and returns the id of its collection. `change` gets the
    /// effects if the index compacts the partition.
    fn change_index(
        &mut self,
        partition: u32,
        change: impl FnOnce(&mut Index, Option<&mut Effects>),
    ) -> u32 {
        let Some(put) = self.catalog.partitions.get(&partition).copied() else { return 0 };
        self.watch_replaced(partition, put.collection);
        let Some(index) = self.indexes.get_mut(&put.collection) else { return put.collection };
        if index.mark_changed() {
            self.changed_indexes.push(put.collection);
        }
        let (before, is_compacted) =
            (index.bytes(), put.compact && !self.marked.contains(&partition));
        change(index, is_compacted.then_some(&mut self.effects));
        self.index_bytes = self.index_bytes + index.bytes() - before;
        self.hold_replaced(partition, put.collection);
        put.collection
    }

    /// Starts to collect the records that are replaced, if the partition is compacted and has an open transaction.
    pub(super) fn watch_replaced(&mut self, partition: u32, collection: u32) {
        if self.transactions.of_partition(partition).next().is_some()
            && self.catalog.partitions.get(&partition).is_some_and(|put| put.compact)
            && let Some(index) = self.indexes.get_mut(&collection)
            && !bug!(ReplacedNotHeld)
        {
            index.pending.replaced = Some(Vec::new());
        }
    }

    /// Keeps the records that were collected until readers can see their successors.
    pub(super) fn hold_replaced(&mut self, partition: u32, collection: u32) {
        if !self.transactions.open.is_empty()
            && let Some(replaced) =
                self.indexes.get_mut(&collection).and_then(|index| index.pending.replaced.take())
        {
            self.transactions.hold(partition, &replaced);
        }
    }

    /// Returns the section of a checkpoint; `None` without transactions, so that older releases can read it.
    pub(super) fn save_transactions(&self) -> Option<Vec<u8>> {
        let mut to = self.transactions.save()?;
        for (collection, index) in self.indexes.iter().filter(|(_, index)| index.pending.bytes > 0)
        {
            to.put_number((*collection).into());
            index.pending.save(&mut to);
        }
        Some(to)
    }

    pub(crate) fn load_transactions(
        &mut self,
        mut from: Take<'_>,
        renumber: Option<&Renumber>,
    ) -> Result<(), Malformed> {
        self.transactions = Transactions::load(&mut from)?;
        let is_hosted = |((partition, _), open): (&(u32, i64), &crate::kv::transactions::Open)| {
            self.partitions.get(partition).is_some_and(|stats| open.head.first <= stats.next_offset)
        };
        if !self.transactions.open.iter().all(is_hosted) {
            return Err(Malformed);
        }
        while !from.is_empty() {
            let index = self.indexes.get_mut(&from.narrow()?).ok_or(Malformed)?;
            let before = index.bytes();
            index.pending.load(&mut from, renumber, |own, key| {
                self.transactions.open.get_mut(&own).ok_or(Malformed)?.keys.push(key);
                Ok(())
            })?;
            self.index_bytes += index.bytes() - before;
        }
        Ok(())
    }
}
