//! The producer itself and its two tasks: one sends, one takes answers.

use std::sync::{Arc, Mutex, PoisonError};

use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use crate::{
    batch::{BatchAnswers, BatchWriter, OnTimeout, Purpose, Slot, WriterOptions},
    client::Client,
    clock::Clock,
    error::ClientError,
    producer::{
        Delivered, Delivery, ProducerOptions, Record,
        outbox::{Added, Outbox, Turn, as_final, is_unknown},
        queue::Filling,
        settings::Settings,
    },
};

/// Sends records in batches, in order per partition, each applied once. Clones share it.
///
/// A record is encoded into the batch of its partition when it is sent. The batch is sent when it is full, when it has
/// waited for [`ProducerOptions::linger`], or, without that, as soon as the window of its partition has room: at most
/// [`ProducerOptions::in_flight`] batches are in flight, and a small one (64 KiB) is sent only while fewer than two
/// are.
///
/// A record with a key goes to the key's partition; one without goes to the partition whose batch is being filled,
/// until that batch is closed. Keys follow the splits of ranges, in their order. The producer notices added partitions
/// after about five seconds, and uses them as soon as its earlier records are stored.
///
/// After a batch failed, its partition is halted: its later records are not applied, records without a key go to other
/// partitions, and a record that belongs to it is refused until [`Self::resume`].
///
/// If an outage lasts longer than the timeout of the client, the unanswered batches fail, and halt their partitions in the same way.
///
/// [`Self::send`] waits until its record is stored. For many records, use [`Self::enqueue`], and call [`Self::close`] at the end:
/// dropping the last clone abandons the unacknowledged records, and their deliveries
/// report that.
///
/// ```no_run
/// use prkdb_client::{Client, ClientOptions, Producer, ProducerOptions, Record};
///
/// # async fn example() -> Result<(), prkdb_client::ClientError> {
/// let client = Client::connect(ClientOptions::default()).await?;
/// let producer = Producer::open(&client, "events", ProducerOptions::default()).await?;
/// let stored = producer.send(Record::new(b"signed in").key(b"user:1")).await?;
/// println!("at offset {}", stored.offset);
/// for click in ["home", "cart"] {
///     let _delivery = producer.enqueue(Record::new(click.as_bytes()).key(b"user:1")).await?;
/// }
/// producer.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Producer {
    handle: Arc<Handle>,
}

/// The statistics of a producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerCounts {
    /// Records that are acknowledged.
    pub records: u64,
    /// Batches that are acknowledged.
    pub batches: u64,
    /// Their bytes, before compression.
    pub bytes: u64,
    /// Batches of these that were sent again after an answer was lost.
    pub duplicates: u64,
    /// Batches that failed or were not sent because one before them failed.
    pub failed_batches: u64,
}

/// Ends the producer with its last clone.
#[derive(Debug)]
struct Handle {
    core: Arc<Core>,
    _tasks: [AbortOnDropHandle<()>; 2],
}

/// The state that the callers and the tasks share.
#[derive(Debug)]
struct Core {
    settings: Arc<Settings>,
    clock: Arc<dyn Clock>,
    writer: BatchWriter,
    outbox: Mutex<Outbox>,
    /// Wakes the sender.
    work: Notify,
    /// Wakes the callers that wait for room.
    room: Notify,
    /// Stops the watch for added partitions.
    ended: CancellationToken,
}

impl Producer {
    /// Opens a producer of a collection.
    ///
    /// # Errors
    /// `NotFound` if the collection does not exist; `Invalid` for a producer id out of range; else see [`ClientError`].
    pub async fn open(
        client: &Client,
        collection: &str,
        options: ProducerOptions,
    ) -> Result<Self, ClientError> {
        let shared = client.shared();
        // Partitions may have been added since they were last asked for.
        let partitions = client.partitions_to_write(collection).await?;
        let writer_options = WriterOptions {
            purpose: Purpose::Events,
            producer_id: options.producer_id,
            ..WriterOptions::default()
        };
        let (writer, answers) =
            BatchWriter::open_with(client, collection, writer_options, OnTimeout::Halt).await?;
        let sticky = first_partition(writer.producer_id(), partitions.count());
        let ended = CancellationToken::new();
        let latest = client.watch_partitions(partitions, ended.clone().cancelled_owned());
        let settings = Arc::new(Settings::new(&options, latest, &writer.limits()));
        let outbox = Mutex::new(Outbox::new(Arc::clone(&settings), sticky));
        let core = Arc::new(Core {
            settings,
            clock: Arc::clone(&shared.options.clock),
            writer,
            outbox,
            work: Notify::new(),
            room: Notify::new(),
            ended,
        });
        let sender = tokio::spawn(send_batches(Arc::clone(&core)));
        let settler = tokio::spawn(take_answers(Ending(Arc::clone(&core)), answers));
        let tasks = [sender, settler].map(AbortOnDropHandle::new);
        Ok(Self { handle: Arc::new(Handle { core, _tasks: tasks }) })
    }

    /// Sends a record, and returns once it is durable and applied. Concurrent calls share batches, but a loop of calls waits for
    /// each record: use [`Self::enqueue`] there. The record does not wait for [`ProducerOptions::linger`].
    ///
    /// Cancel safety: if the future is dropped, the record may still be stored.
    ///
    /// # Errors
    /// As [`Self::enqueue`], or the error of the record's batch. [`ClientError::outcome`] says whether the record may be stored.
    pub async fn send(&self, record: Record<'_>) -> Result<Delivered, ClientError> {
        let delivery = self.enqueue(record).await?;
        let core = &self.handle.core;
        if !core.settings.linger.is_zero() {
            core.with(Outbox::urge);
            core.work.notify_one();
        }
        delivery.await
    }

    /// Puts a record into the batch of its partition, and waits for room if too many bytes are unanswered. The delivery
    /// returns the record's outcome.
    ///
    /// The record is stored once its delivery succeeds. A producer that is dropped before [`Self::flush`] or
    /// [`Self::close`] abandons the unacknowledged records, and writes a warning to the log.
    ///
    /// Cancel safety: a record whose call was dropped before it returned is not sent.
    ///
    /// # Errors
    /// `Invalid` or `NotFound` for a record that the server would refuse; [`ClientError::Halted`] if its partition
    /// stopped after a failure; else the error that ended the producer. The record is not sent then.
    pub async fn enqueue(&self, record: Record<'_>) -> Result<Delivery, ClientError> {
        loop {
            if let Some(delivery) = self.try_enqueue(&record)? {
                return Ok(delivery);
            }
            let core = &self.handle.core;
            let mut room = std::pin::pin!(core.room.notified());
            // Register for notifications before checking, so that no change is missed.
            room.as_mut().enable();
            if let Some(delivery) = self.try_enqueue(&record)? {
                return Ok(delivery);
            }
            room.await;
        }
    }

    /// Like [`Self::enqueue`], but returns `None` if there is no room.
    ///
    /// # Errors
    /// As [`Self::enqueue`].
    pub fn try_enqueue(&self, record: &Record<'_>) -> Result<Option<Delivery>, ClientError> {
        let core = &self.handle.core;
        let bytes_max = core.settings.check(record)?;
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(|| core.clock.now_ms());
        match core.with(|outbox| outbox.add(record, bytes_max, timestamp_ms))? {
            Added::Full => {
                core.work.notify_one();
                Ok(None)
            }
            Added::Into { delivery, is_news } => {
                if is_news {
                    core.work.notify_one();
                }
                Ok(Some(delivery))
            }
        }
    }

    /// Sends the buffered records, and returns once all earlier records are answered.
    ///
    /// Cancel safety: dropping the future changes nothing for the records.
    ///
    /// # Errors
    /// The failure of an earlier record, even if it failed before this call. A failure is returned until its partition
    /// is [resumed](Self::resume). The other records are waited for too. Do not retry a failed flush, even if its
    /// error is retryable, because it does not send the failed records again.
    pub async fn flush(&self) -> Result<(), ClientError> {
        let (waiting, loss) = self.handle.core.with(|outbox| (outbox.flush(), outbox.loss()));
        self.handle.core.work.notify_one();
        let mut first = loss.map_or(Ok(()), Err);
        for delivery in waiting {
            if let Err(error) = delivery.of_whole_batch().await
                && (first.is_ok() || is_unknown(&error))
            {
                first = Err(error);
            }
        }
        first
    }

    /// Accepts no more records, from this clone or another, sends the buffered ones, and returns once all are answered.
    ///
    /// # Errors
    /// As [`Self::flush`].
    pub async fn close(&self) -> Result<(), ClientError> {
        self.handle.core.with(Outbox::close);
        let flushed = self.flush().await;
        self.handle.core.writer.finish();
        flushed
    }

    /// Returns why a partition is halted: the error of the batch that failed.
    ///
    /// [`ClientError::outcome`] says whether that batch may be applied.
    pub fn failure(&self, partition: u32) -> Option<ClientError> {
        self.handle.core.with(|outbox| outbox.failure(partition).cloned())
    }

    /// Resumes a halted partition, once everything sent to it is answered.
    ///
    /// Failed records are not sent again automatically: send those first that you want to repeat. The next batch takes
    /// the sequence of the one that failed; if that one was applied after all (its outcome was unknown), the server
    /// refuses the next as `sequence_reused` and the partition halts again: then open another producer. Open another
    /// one too if the server answers `unknown_producer`: it has forgotten this producer, which was idle for more than 7
    /// days, or was the longest idle when the server's memory for producers was full.
    ///
    /// Cancel safety: dropping the future leaves the partition halted.
    ///
    /// # Errors
    /// The error that ended the producer.
    pub async fn resume(&self, partition: u32) -> Result<(), ClientError> {
        let core = &self.handle.core;
        loop {
            let mut room = std::pin::pin!(core.room.notified());
            // Register for notifications before checking, so that no change is missed.
            room.as_mut().enable();
            if core.with(|outbox| outbox.is_idle(partition)) {
                break;
            }
            room.await;
        }
        core.writer.resume(partition).map_err(as_final)?;
        core.with(|outbox| outbox.resume(partition));
        Ok(())
    }

    /// Returns the producer's statistics.
    pub fn counts(&self) -> ProducerCounts {
        self.handle.core.with(|outbox| outbox.counts())
    }

    /// Returns the producer's id.
    pub fn producer_id(&self) -> u64 {
        self.handle.core.writer.producer_id()
    }
}

impl Core {
    /// Works on the outbox. Never held across an await.
    fn with<T>(&self, work: impl FnOnce(&mut Outbox) -> T) -> T {
        work(&mut self.outbox.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn end(&self, error: &ClientError) {
        self.with(|outbox| outbox.end(Purpose::Events.operation(), error));
        self.ended.cancel();
        self.work.notify_one();
        self.room.notify_waiters();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let bytes = self.core.with(|outbox| outbox.unanswered_bytes());
        if bytes > 0 {
            tracing::warn!(
                bytes,
                "a producer was dropped with records that are not acknowledged: call close() first"
            );
        }
        self.core.end(&ClientError::Closed);
    }
}

/// Sends batches until the producer ends.
async fn send_batches(core: Arc<Core>) {
    loop {
        match core.with(|outbox| outbox.turn(Instant::now())) {
            Turn::End => return,
            Turn::Wait(None) => core.work.notified().await,
            Turn::Wait(Some(due)) => {
                // Whichever comes first, check the outbox again.
                let _news = timeout_at(due, core.work.notified()).await;
            }
            // Here and not with the answers, so that no slot from before the halt is in use.
            Turn::Regroup(partition) => {
                let newer = core.writer.ranges_after_split();
                if core.with(|outbox| outbox.regroup(partition, newer.as_deref()))
                    && let Err(error) = core.writer.resume(partition)
                {
                    return core.end(&error);
                }
                core.room.notify_waiters();
            }
            Turn::Send(partition) => match core.writer.slot(partition).await {
                Ok(slot) => {
                    if let Some((batch, token)) = core.with(|outbox| outbox.take(partition)) {
                        send(&core, slot, batch, token);
                    }
                }
                // The batch's failure will reach the outbox.
                Err(ClientError::Halted { .. }) => {}
                Err(error) => return core.end(&error),
            },
        }
    }
}

/// Encodes a batch under its slot's sequence and sends it.
fn send(core: &Core, slot: Slot, batch: Filling, token: u64) {
    let partition = slot.partition();
    let mut builder = batch.builder;
    builder.set_stamp(slot.stamp());
    let records = builder.count();
    let sent = match builder.finish_bytes() {
        Ok(bytes) => {
            if core.settings.partitions.has_ranges() {
                core.with(|outbox| outbox.keep(token, &bytes));
            }
            slot.send(bytes, records, token)
        }
        Err(source) => {
            Err(ClientError::Request { code: source.code(), message: source.to_string() })
        }
    };
    let Err(error) = sent else { return };
    core.with(|outbox| {
        // The error that halted the writer's partition will arrive as an answer.
        if matches!(error, ClientError::Halted { .. }) {
            return outbox.take_back(partition, token);
        }
        outbox.refuse(token, error.clone());
        outbox.fail(partition, error);
    });
    core.room.notify_waiters();
}

/// Ends the producer if its task is dropped with its runtime, so that callers do not wait for ever.
struct Ending(Arc<Core>);

impl Drop for Ending {
    fn drop(&mut self) {
        self.0.end(&ClientError::Closed);
    }
}

/// Takes answers until there are no more.
async fn take_answers(ending: Ending, mut answers: BatchAnswers) {
    let core = &ending.0;
    while let Some(answer) = answers.next_ack().await {
        core.with(|outbox| outbox.answer(answer));
        core.work.notify_one();
        core.room.notify_waiters();
    }
    let error = match core.writer.slot(0).await {
        Ok(_) => ClientError::Closed,
        Err(error) => error,
    };
    core.end(&error);
}

/// Spreads producers over the partitions: their ids are random.
fn first_partition(producer_id: u64, partitions: u32) -> u32 {
    u32::try_from(producer_id % u64::from(partitions.max(1))).unwrap_or(0)
}
