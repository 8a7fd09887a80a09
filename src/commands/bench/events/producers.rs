//! Producers that send the batches of a plan and record the acknowledgements.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, VecDeque},
    rc::Rc,
};

use bytes::Bytes;
use futures_util::future::{join, join_all};
use prkdb_client::{BatchAnswer, BatchAnswers, BatchWriter, Purpose, WriterOptions};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::BatchBuilder;
use tokio::{sync::Semaphore, time::Instant};

use super::{DUE_BYTES, Events, Plan, RECORD_OVERHEAD, Seen};
use crate::{
    bench::{latencies::Latencies, load::offset},
    support::session,
};

/// Counters that all producers share.
pub(super) struct Counted {
    next: Cell<u64>,
    /// Number of acknowledged batches, including the warm-up.
    pub(super) acknowledged: Cell<u64>,
    latencies: RefCell<Latencies>,
    records: Cell<u64>,
    bytes: Cell<u64>,
    pub(super) errors: Cell<u64>,
    first_error: RefCell<Option<Failure>>,
    /// Time of the last acknowledgement that counts.
    ended: Cell<Option<Instant>>,
}

/// An unacknowledged batch.
struct Waiting {
    begun: Instant,
    bytes: u64,
}

impl Events<'_> {
    /// Sends the batches of a plan with a number of producers; returns the result.
    ///
    /// # Errors
    /// If nothing could be measured.
    pub(super) async fn run(&self, plan: Plan, clients: u32) -> Result<Seen> {
        let counted = self.run_counted(plan, clients).await?;
        let ended = counted.ended.get().unwrap_or(plan.counts_from);
        if let Some(failure) = counted.first_error.take().filter(|_| counted.records.get() == 0) {
            return Err(failure.into());
        }
        Ok(Seen {
            records: counted.records.get(),
            bytes: counted.bytes.get(),
            errors: counted.errors.get(),
            elapsed: ended.saturating_duration_since(plan.counts_from),
            latencies: counted.latencies.replace(Latencies::new()?),
        })
    }

    /// Like [`Events::run`], but returns all counters.
    ///
    /// # Errors
    /// If a producer failed.
    pub(super) async fn run_counted(&self, plan: Plan, clients: u32) -> Result<Rc<Counted>> {
        let counted = Rc::new(Counted {
            next: Cell::new(0),
            acknowledged: Cell::new(0),
            latencies: RefCell::new(Latencies::new()?),
            records: Cell::new(0),
            bytes: Cell::new(0),
            errors: Cell::new(0),
            first_error: RefCell::new(None),
            ended: Cell::new(None),
        });
        let producers = (0..clients).map(|client| self.producer(plan, client, &counted));
        for ended in join_all(producers).await {
            ended?;
        }
        Ok(counted)
    }

    /// Runs one producer: sends batches, and records acknowledgements meanwhile.
    async fn producer(&self, plan: Plan, client: u32, counted: &Counted) -> Result {
        let options = WriterOptions { purpose: Purpose::Events, ..WriterOptions::default() };
        let (writer, answers) = BatchWriter::open(&self.client, &self.collection, options).await?;
        let under_way = Semaphore::new(usize::from(self.args.in_flight));
        let waiting = RefCell::new(BTreeMap::<u32, VecDeque<Waiting>>::new());
        let sending = self.send(plan, client, counted, writer, &under_way, &waiting);
        let counting = self.count(plan, counted, answers, &under_way, &waiting);
        let (sent, ()) = join(sending, counting).await;
        sent
    }

    async fn send(
        &self,
        plan: Plan,
        client: u32,
        counted: &Counted,
        writer: BatchWriter,
        under_way: &Semaphore,
        waiting: &RefCell<BTreeMap<u32, VecDeque<Waiting>>>,
    ) -> Result {
        let mut partition = client % self.args.partitions;
        loop {
            let number = counted.next.get();
            if plan.batches.is_some_and(|batches| number >= batches) {
                break;
            }
            let due = plan.rate.map(|rate| plan.started + offset(number, rate));
            if plan.ends.is_some_and(|ends| due.unwrap_or_else(Instant::now) >= ends) {
                break;
            }
            counted.next.set(number + 1);
            if let Some(due) = due {
                tokio::time::sleep_until(due).await;
            }
            let Ok(permit) = under_way.acquire().await else { break };
            // The acknowledgement returns it.
            permit.forget();
            let slot = match writer.slot(partition).await {
                Ok(slot) => slot,
                Err(error) => return Err(session::failure(&error).into()),
            };
            let begun = due.unwrap_or_else(Instant::now);
            let stamp_ns = begun.saturating_duration_since(plan.started).as_nanos();
            let stamp_ns = u64::try_from(stamp_ns).unwrap_or(u64::MAX);
            let (batch, records, bytes) = self.encode(&slot, number, stamp_ns)?;
            waiting.borrow_mut().entry(partition).or_default().push_back(Waiting { begun, bytes });
            slot.send(batch, records, 0)?;
            partition = (partition + self.args.clients) % self.args.partitions;
        }
        writer.finish();
        Ok(())
    }

    fn encode(
        &self,
        slot: &prkdb_client::Slot,
        number: u64,
        stamp_ns: u64,
    ) -> Result<(Bytes, u32, u64)> {
        let records = self.batch_records();
        let failed =
            |error: prkdb_types::BatchError| Failure::of(error.code(), format!("encode: {error}"));
        let compression = self.args.compression.into();
        let room = records * (self.value_size + self.key_size + RECORD_OVERHEAD);
        let mut builder = BatchBuilder::with_capacity(slot.stamp(), compression, room);
        let mut first = vec![0; self.value_size];
        let step = self.value_size.max(1);
        let span = self.pool.len() - self.value_size.max(self.key_size);
        let mut at = usize::try_from(number).unwrap_or(0).wrapping_mul(7919) % span;
        let cut = |at: usize, len: usize| self.pool.get(at..at + len).unwrap_or_default();
        for index in 0..records {
            at = (at + step) % span;
            let key = (self.key_size > 0).then(|| cut(at, self.key_size));
            let value = if index == 0 {
                first.copy_from_slice(cut(at, self.value_size));
                if let Some(due) = first.first_chunk_mut::<DUE_BYTES>() {
                    *due = stamp_ns.to_be_bytes();
                }
                &first
            } else {
                cut(at, self.value_size)
            };
            builder.push(1, key, Some(value), &[]).map_err(failed)?;
        }
        let batch = builder.finish().map_err(failed)?.to_bytes();
        let bytes = u64::try_from(records * (self.value_size + self.key_size)).unwrap_or(u64::MAX);
        Ok((batch, u32::try_from(records).unwrap_or(u32::MAX), bytes))
    }

    async fn count(
        &self,
        plan: Plan,
        counted: &Counted,
        mut answers: BatchAnswers,
        under_way: &Semaphore,
        waiting: &RefCell<BTreeMap<u32, VecDeque<Waiting>>>,
    ) {
        while let Some(answer) = answers.next_ack().await {
            let now = Instant::now();
            under_way.add_permits(1);
            let (partition, records, error) = match answer {
                BatchAnswer::Acked(acked) => (acked.partition, acked.records, None),
                BatchAnswer::Failed(failed) => {
                    (failed.partition, failed.records, Some(session::failure(&failed.error)))
                }
                BatchAnswer::NotApplied(batch) => {
                    let message = "not applied because an earlier batch failed";
                    (batch.partition, batch.records, Some(Failure::measurement(message)))
                }
            };
            let answered = waiting.borrow_mut().get_mut(&partition).and_then(VecDeque::pop_front);
            let Some(Waiting { begun, bytes }) = answered else { continue };
            if let Some(failure) = error {
                counted.errors.set(counted.errors.get() + 1);
                counted.first_error.borrow_mut().get_or_insert(failure);
                // A partition that has failed accepts no more batches.
                under_way.close();
                continue;
            }
            counted.acknowledged.set(counted.acknowledged.get() + 1);
            if now < plan.counts_from || (plan.rate.is_some() && begun < plan.counts_from) {
                continue;
            }
            counted.latencies.borrow_mut().record(now.saturating_duration_since(begun));
            counted.records.set(counted.records.get() + u64::from(records));
            counted.bytes.set(counted.bytes.get() + bytes);
            counted.ended.set(Some(now));
        }
    }
}
