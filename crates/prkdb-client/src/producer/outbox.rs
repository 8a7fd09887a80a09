//! The batches of a producer, from their first record to their answer.
//!
//! Pure state: each partition has a queue of the batch being filled, those that are full, and how many are in flight.
//! It decides which partition may send, and sets the outcomes of batches. Sends nothing and waits for nothing.

mod splits;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use prkdb_types::{ErrorCode, Retry};
use tokio::{sync::watch, time::Instant};

use crate::{
    batch::{Acked, BatchAnswer},
    error::ClientError,
    producer::{
        Delivered, Delivery, ProducerCounts, Record,
        queue::{Filling, Queue, UnderWay},
        settings::Settings,
    },
    routes::Partitions,
};

/// The batches of all partitions of one producer.
#[derive(Debug)]
pub(super) struct Outbox {
    settings: Arc<Settings>,
    /// The partitions of keys, with the splits and additions that this producer has followed.
    partitions: Arc<Partitions>,
    /// Changes when partitions are added.
    latest: watch::Receiver<Arc<Partitions>>,
    /// The number of partitions for records without a key, which a split does not change.
    keyless_partitions: u32,
    /// Partitions that were split, and whose batches are all answered.
    split: Vec<u32>,
    queues: BTreeMap<u32, Queue>,
    /// Partitions that may send, in turn.
    ready: VecDeque<u32>,
    /// When batches have waited long enough, in order.
    due: VecDeque<(Instant, u32)>,
    /// The partition for records without a key, until its batch is closed.
    sticky: u32,
    under_way: BTreeMap<u64, UnderWay>,
    next_token: u64,
    buffered_bytes: usize,
    is_closed: bool,
    ended: Option<ClientError>,
    /// Why records of a partition have failed since it was last resumed.
    lost: BTreeMap<u32, ClientError>,
    /// The number of batches with an unknown outcome in each partition. Only that partition can detect their repetition.
    in_doubt: BTreeMap<u32, usize>,
    counts: ProducerCounts,
}

/// The sender's next step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// Sends a batch of this partition.
    Send(u32),
    /// Gives the records of this partition, which was split, to their new partitions.
    Regroup(u32),
    /// Wait for a change, at most until this instant.
    Wait(Option<Instant>),
    /// Ends.
    End,
}

/// The result of an attempt to add a record.
#[derive(Debug)]
pub(super) enum Added {
    /// The record is in a batch; `is_news` = the sender must be woken.
    Into { delivery: Delivery, is_news: bool },
    /// There is no room at present.
    Full,
}

impl Outbox {
    pub(super) fn new(settings: Arc<Settings>, sticky: u32) -> Self {
        Self {
            partitions: Arc::clone(&settings.partitions),
            latest: settings.latest.clone(),
            keyless_partitions: settings.partitions.count(),
            split: Vec::new(),
            settings,
            queues: BTreeMap::new(),
            ready: VecDeque::new(),
            due: VecDeque::new(),
            sticky,
            under_way: BTreeMap::new(),
            next_token: 0,
            buffered_bytes: 0,
            is_closed: false,
            ended: None,
            lost: BTreeMap::new(),
            in_doubt: BTreeMap::new(),
            counts: ProducerCounts::default(),
        }
    }

    /// Encodes a record of at most `bytes_max` bytes into the batch of its partition.
    pub(super) fn add(
        &mut self,
        record: &Record<'_>,
        bytes_max: usize,
        timestamp_ms: i64,
    ) -> Result<Added, ClientError> {
        self.check_open()?;
        if !self.use_added_partitions() {
            self.urge();
            return Ok(Added::Full);
        }
        let partition = match (record.partition, record.key) {
            // The partition that it names had the key when the producer was opened.
            (_, Some(key)) if self.partitions.has_ranges() && !key.is_empty() => {
                self.partitions.of(key)
            }
            (Some(partition), _) => partition,
            (None, Some(key)) => self.partitions.of(key),
            (None, None) => self.sticky()?,
        };
        if self.failure(partition).is_some() {
            return Err(ClientError::Halted { partition });
        }
        if self.buffered_bytes > 0 && self.buffered_bytes >= self.settings.buffer_bytes {
            // No more records fit until a batch is sent.
            self.urge();
            return Ok(Added::Full);
        }
        let (delivery, is_news) = self.encode(partition, record, bytes_max, timestamp_ms)?;
        Ok(Added::Into { delivery, is_news })
    }

    /// Switches to added partitions. Returns false while earlier records are unanswered, because a later record of their key could
    /// overtake them in its new partition. The switch also waits while failed records may be sent again.
    fn use_added_partitions(&mut self) -> bool {
        let is_due = self.latest.has_changed().unwrap_or(false);
        if !is_due || !self.lost.is_empty() || !self.in_doubt.is_empty() {
            return true;
        }
        if self.buffered_bytes > 0 {
            return false;
        }
        self.partitions = Arc::clone(&self.latest.borrow_and_update());
        self.keyless_partitions = self.partitions.count();
        true
    }

    /// Adds a record to a partition. Returns its delivery, and whether the sender must be woken.
    fn encode(
        &mut self,
        partition: u32,
        record: &Record<'_>,
        bytes_max: usize,
        timestamp_ms: i64,
    ) -> Result<(Delivery, bool), ClientError> {
        let settings = &*self.settings;
        let queue = self.queues.entry(partition).or_default();
        let mut is_cut = false;
        if !queue.fits(bytes_max, settings) {
            queue.cut();
            is_cut = true;
        }
        let encoded =
            queue.encode(record, bytes_max, timestamp_ms, settings).map_err(|source| {
                ClientError::Request { code: source.code(), message: source.to_string() }
            })?;
        if queue.is_full(settings) {
            queue.cut();
            is_cut = true;
        }
        let mut is_news = queue.list(settings);
        if is_news {
            self.ready.push_back(partition);
        }
        if let Some(due) = encoded.due {
            // The sender waits for the first of them.
            is_news |= self.due.is_empty();
            self.due.push_back((due, partition));
        }
        self.buffered_bytes += encoded.bytes;
        if is_cut {
            self.move_on(partition);
        }
        Ok((Delivery::new(encoded.fate, encoded.ordinal), is_news))
    }

    /// Returns the bytes of the records that are neither acknowledged nor refused.
    pub(super) fn unanswered_bytes(&self) -> usize {
        if self.ended.is_some() { 0 } else { self.buffered_bytes }
    }

    /// Returns the sender's next step.
    pub(super) fn turn(&mut self, now: Instant) -> Turn {
        if self.ended.is_some() {
            return Turn::End;
        }
        if let Some(partition) = self.split.pop() {
            return Turn::Regroup(partition);
        }
        while let Some((due, partition)) = self.due.front().copied() {
            if due > now {
                break;
            }
            self.due.pop_front();
            if let Some(filling) = self.filling_mut(partition)
                && filling.due.is_some_and(|due| due <= now)
            {
                filling.due = None;
            }
            self.list(partition);
        }
        while let Some(partition) = self.ready.pop_front() {
            let Some(queue) = self.queues.get_mut(&partition) else { continue };
            queue.unlist();
            if queue.may_send(&self.settings) {
                return Turn::Send(partition);
            }
        }
        Turn::Wait(self.due.front().map(|(due, _)| *due))
    }

    /// Takes the next batch of a partition to be sent, with the token its answer comes under.
    pub(super) fn take(&mut self, partition: u32) -> Option<(Filling, u64)> {
        let queue = self.queues.get_mut(&partition)?;
        if !queue.may_send(&self.settings) {
            return None;
        }
        let is_cut = queue.full.is_empty();
        if is_cut {
            queue.cut();
        }
        let batch = queue.full.pop_front()?;
        queue.under_way += 1;
        if is_cut {
            self.move_on(partition);
        }
        let token = self.next_token;
        self.next_token += 1;
        let bytes = batch.builder.len_bytes();
        // The reference is for the answer.
        let fate = Arc::clone(&batch.fate);
        self.under_way.insert(token, UnderWay { partition, bytes, fate, encoded: None });
        self.list(partition);
        Some((batch, token))
    }

    /// Takes an answer.
    pub(super) fn answer(&mut self, answer: BatchAnswer) {
        match answer {
            BatchAnswer::Acked(acked) => self.acked(&acked),
            BatchAnswer::Failed(failed)
                if self.partitions.has_ranges()
                    && failed.error.code() == ErrorCode::WrongPartition =>
            {
                self.queues.entry(failed.partition).or_default().split = Some(failed.error);
                self.take_back(failed.partition, failed.token);
            }
            BatchAnswer::Failed(failed) => {
                self.refuse(failed.token, failed.error.clone());
                self.fail(failed.partition, failed.error);
            }
            BatchAnswer::NotApplied(batch) => self.take_back(batch.partition, batch.token),
        }
    }

    fn acked(&mut self, acked: &Acked) {
        let Some(batch) = self.release(acked.token) else { return };
        // If this batch is new, none of the later ones was stored either.
        if let Some(count @ 2..) = self.in_doubt.remove(&acked.partition)
            && acked.duplicate
        {
            self.in_doubt.insert(acked.partition, count - 1);
        }
        self.counts.records += u64::from(acked.records);
        self.counts.batches += 1;
        self.counts.bytes += u64::try_from(batch.bytes).unwrap_or(u64::MAX);
        self.counts.duplicates += u64::from(acked.duplicate);
        batch.fate.settle(Ok(Delivered {
            partition: acked.partition,
            offset: acked.base_offset,
            append_time_ms: acked.append_time_ms,
        }));
    }

    /// Fails a batch that is in flight.
    pub(super) fn refuse(&mut self, token: u64, error: ClientError) {
        if let Some(batch) = self.release(token) {
            self.counts.failed_batches += 1;
            if is_unknown(&error) {
                *self.in_doubt.entry(batch.partition).or_default() += 1;
            }
            if is_unknown(&error) || !self.lost.contains_key(&batch.partition) {
                self.lost.insert(batch.partition, error.clone());
            }
            batch.fate.settle(Err(error));
        }
    }

    fn release(&mut self, token: u64) -> Option<UnderWay> {
        let batch = self.under_way.remove(&token)?;
        self.buffered_bytes = self.buffered_bytes.saturating_sub(batch.bytes);
        if let Some(queue) = self.queues.get_mut(&batch.partition) {
            queue.under_way -= 1;
        }
        self.list(batch.partition);
        Some(batch)
    }

    /// Halts a partition: its unsent batches are not applied, and it accepts no more records.
    pub(super) fn fail(&mut self, partition: u32, error: ClientError) {
        let queue = self.queues.entry(partition).or_default();
        queue.failed.get_or_insert(error);
        self.drop_unsent(partition, &ClientError::Halted { partition });
    }

    fn drop_unsent(&mut self, partition: u32, error: &ClientError) {
        let Some(queue) = self.queues.get_mut(&partition) else { return };
        queue.split = None;
        let returned = std::mem::take(&mut queue.returned)
            .into_values()
            .map(|batch| (batch.bytes, batch.fate));
        let unsent = queue.full.drain(..).chain(queue.filling.take());
        for (bytes, fate) in
            returned.chain(unsent.map(|batch| (batch.builder.len_bytes(), batch.fate)))
        {
            self.buffered_bytes = self.buffered_bytes.saturating_sub(bytes);
            self.counts.failed_batches += 1;
            self.lost.entry(partition).or_insert_with(|| error.clone());
            fate.settle(Err(error.clone()));
        }
    }

    /// Returns why a partition is halted.
    pub(super) fn failure(&self, partition: u32) -> Option<&ClientError> {
        self.queues.get(&partition)?.failed.as_ref()
    }

    /// Returns the error of records that have failed, unless their partition was resumed since.
    pub(super) fn loss(&self) -> Option<ClientError> {
        if let Some(error) = self.lost.values().find(|error| is_unknown(error)) {
            return Some(error.clone());
        }
        let (partition, error) = self.lost.first_key_value()?;
        let error = self.failure(*partition).unwrap_or(error).clone();
        Some(if self.ended.is_some() {
            as_final(error)
        } else {
            without_retry(
                error,
                &format!(
                    "records of partition {partition} have failed, so resume it and send them again"
                ),
            )
        })
    }

    /// Returns whether everything sent to a partition is answered.
    pub(super) fn is_idle(&self, partition: u32) -> bool {
        self.queues.get(&partition).is_none_or(|queue| queue.under_way == 0)
    }

    /// Resumes a halted partition.
    pub(super) fn resume(&mut self, partition: u32) {
        if let Some(queue) = self.queues.get_mut(&partition) {
            queue.failed = None;
        }
        self.lost.remove(&partition);
    }

    /// Ends all batches: those in flight may be applied, unsent ones are not.
    pub(super) fn end(&mut self, operation: &'static str, error: &ClientError) {
        self.ended.get_or_insert_with(|| error.clone());
        let partitions: Vec<u32> = self.queues.keys().copied().collect();
        for partition in partitions {
            self.drop_unsent(partition, error);
        }
        for token in self.under_way.keys().copied().collect::<Vec<u64>>() {
            let reason = error.to_string();
            self.refuse(token, ClientError::UnknownOutcome { operation, reason });
        }
    }

    /// Takes no more records.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Sends every batch as soon as possible; returns the deliveries of the unanswered ones.
    pub(super) fn flush(&mut self) -> Vec<Delivery> {
        let mut waiting: Vec<Delivery> = Vec::new();
        let returned = self.queues.values().flat_map(|queue| queue.returned.values());
        let under_way = self.under_way.values().chain(returned).map(|batch| &batch.fate);
        waiting.extend(under_way.map(|fate| Delivery::new(Arc::clone(fate), 0)));
        for queue in self.queues.values() {
            let unsent = queue.full.iter().chain(&queue.filling);
            waiting.extend(unsent.map(|batch| Delivery::new(Arc::clone(&batch.fate), 0)));
        }
        self.urge();
        waiting
    }

    /// Stops batches from waiting for more records.
    pub(super) fn urge(&mut self) {
        for partition in self.queues.keys().copied().collect::<Vec<u32>>() {
            if let Some(filling) = self.filling_mut(partition) {
                filling.due = None;
            }
            self.list(partition);
        }
    }

    pub(super) fn counts(&self) -> ProducerCounts {
        self.counts
    }

    fn check_open(&self) -> Result<(), ClientError> {
        match &self.ended {
            Some(error) => Err(as_final(error.clone())),
            None if self.is_closed => Err(ClientError::Closed),
            None => Ok(()),
        }
    }

    fn filling_mut(&mut self, partition: u32) -> Option<&mut Filling> {
        self.queues.get_mut(&partition)?.filling.as_mut()
    }

    /// Moves records without a key to another partition once their batch is closed, as in Kafka's KIP-480.
    fn move_on(&mut self, partition: u32) {
        if partition == self.sticky {
            self.sticky = (partition + 1) % self.keyless_partitions;
        }
    }

    /// Returns the partition for a record without a key, skipping halted ones.
    fn sticky(&mut self) -> Result<u32, ClientError> {
        let count = self.keyless_partitions;
        for _ in 0..count {
            if self.failure(self.sticky).is_none() {
                return Ok(self.sticky);
            }
            self.sticky = (self.sticky + 1) % count;
        }
        Err(ClientError::Halted { partition: self.sticky })
    }

    /// Lists a partition that may send.
    fn list(&mut self, partition: u32) {
        if let Some(queue) = self.queues.get_mut(&partition)
            && queue.list(&self.settings)
        {
            self.ready.push_back(partition);
        }
    }
}

/// Converts the error that has ended a producer into one that is not retryable, because no later call can succeed.
pub(super) fn as_final(error: ClientError) -> ClientError {
    without_retry(error, "the producer has stopped, so open a new one")
}

fn without_retry(error: ClientError, advice: &str) -> ClientError {
    if !error.is_retryable() || is_unknown(&error) {
        return error;
    }
    let code = Some(error.code()).filter(|code| code.retry() != Retry::Automatic);
    ClientError::Request {
        code: code.unwrap_or(ErrorCode::Unreachable),
        message: format!("{advice}: {error}"),
    }
}

/// Such an error takes precedence, so that a caller does not repeat records that may be stored.
pub(super) fn is_unknown(error: &ClientError) -> bool {
    error.outcome() == Some(crate::Outcome::Unknown)
}
