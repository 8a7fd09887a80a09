//! The caller's side of a batch writer.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicU32},
};

use bytes::Bytes;
use prkdb_proto::v1;
use prkdb_types::{ErrorCode, ProducerStamp};
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;

use crate::{
    batch::{
        BatchAnswers,
        driver::Driver,
        streams::Streams,
        window::{History, Turn, Windows},
    },
    client::Client,
    error::ClientError,
    routes::Partitions,
    wire,
};

/// How many answers are queued for the caller before the streams pause.
const ANSWERS_MAX: usize = 1024;

/// The purpose of a writer's batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// Puts: the collection has a key index, and every record a key.
    #[default]
    Puts,
    /// Events: a record may have no key, and the collection no index.
    Events,
}

impl Purpose {
    /// Returns the name of the operation in errors.
    pub(crate) fn operation(self) -> &'static str {
        match self {
            Self::Puts => "batch-put",
            Self::Events => "produce",
        }
    }
}

/// How a writer begins.
#[derive(Clone, Debug, Default)]
pub struct WriterOptions {
    /// The purpose of the batches. Default: puts.
    pub purpose: Purpose,
    /// The producer id to continue with, of 63 bits; `None` draws a new one.
    pub producer_id: Option<u64>,
    /// The sequence of the next record of each partition, of 31 bits; absent = 0.
    pub sequences: BTreeMap<u32, u32>,
}

/// Sends record batches to the leaders of their partitions. Clones share it.
///
/// A batch waits in memory until it is answered: at most 16 per partition, and together for each leader no more than
/// its credit and one batch per partition. Read [`BatchAnswers`] at the same time, or a writer that waits for room
/// waits forever.
///
/// A partition forgets a producer that is idle for long. The writer then continues, unless a batch may have been stored before.
///
/// Dropping the last clone and slot is [`Self::finish`].
#[derive(Clone, Debug)]
pub struct BatchWriter {
    handle: Arc<Handle>,
}

/// What a writer does when an outage exceeds the timeout of its client. The unanswered batches fail in both cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnTimeout {
    /// The writer ends. Users of a [`BatchWriter`] rely on the end of its answers.
    End,
    /// The partitions of those batches halt until they are resumed.
    Halt,
}

/// The state that the writer and the driver of one stream share.
#[derive(Debug)]
pub(super) struct Core {
    pub(super) purpose: Purpose,
    pub(super) on_timeout: OnTimeout,
    pub(super) collection: String,
    pub(super) producer_id: i64,
    /// The id of the collection that the first stream was opened for; 0 until then.
    pub(super) collection_id: Arc<AtomicU32>,
    /// The ranges that explain the last batch that was refused for a key of another partition.
    pub(super) ranges: Arc<Mutex<Option<Arc<Partitions>>>>,
    windows: Mutex<Windows>,
    /// Wakes the callers that wait for a slot, on any stream of the writer.
    pub(super) room: Arc<Notify>,
    /// Wakes the driver.
    pub(super) work: Notify,
}

impl Core {
    /// Returns the shared state for another stream of the same producer.
    pub(super) fn beside(&self) -> Self {
        Self {
            purpose: self.purpose,
            on_timeout: self.on_timeout,
            collection: self.collection.clone(),
            producer_id: self.producer_id,
            collection_id: Arc::clone(&self.collection_id),
            ranges: Arc::clone(&self.ranges),
            windows: Mutex::new(self.with(|windows| windows.beside())),
            room: Arc::clone(&self.room),
            work: Notify::new(),
        }
    }

    /// Works on the windows. Never held across an await.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut Windows) -> T) -> T {
        work(&mut self.windows.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Finishes the writer when its last clone and slot are dropped.
#[derive(Debug)]
struct Handle {
    streams: Arc<Streams>,
    room: Arc<Notify>,
    producer_id: i64,
    limits: v1::Limits,
    ranges: Arc<Mutex<Option<Arc<Partitions>>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.streams.finish();
    }
}

impl BatchWriter {
    /// Opens a stream of batches to a collection.
    ///
    /// # Errors
    /// `Invalid` for a producer id or sequence out of range; `NotFound` if the collection does not exist; else see
    /// [`ClientError`].
    pub async fn open(
        client: &Client,
        collection: &str,
        options: WriterOptions,
    ) -> Result<(Self, BatchAnswers), ClientError> {
        Self::open_with(client, collection, options, OnTimeout::End).await
    }

    pub(crate) async fn open_with(
        client: &Client,
        collection: &str,
        options: WriterOptions,
        on_timeout: OnTimeout,
    ) -> Result<(Self, BatchAnswers), ClientError> {
        let producer_id = match options.producer_id {
            Some(id) => id,
            None => client.shared().lanes.draw_id()?,
        };
        let invalid = |message| ClientError::Request { code: ErrorCode::InvalidArgument, message };
        let producer_id = i64::try_from(producer_id)
            .map_err(|_| invalid(format!("producer id {producer_id} has more than 63 bits")))?;
        for (partition, sequence) in &options.sequences {
            i32::try_from(*sequence).map_err(|_| {
                invalid(format!("sequence {sequence} of partition {partition} is above 2^31 - 1"))
            })?;
        }
        let core = Arc::new(Core {
            purpose: options.purpose,
            on_timeout,
            collection: collection.to_owned(),
            producer_id,
            collection_id: Arc::default(),
            ranges: Arc::default(),
            windows: Mutex::new(Windows::new(options.sequences, options.producer_id.is_some())),
            room: Arc::default(),
            work: Notify::new(),
        });
        let (room, ranges) = (Arc::clone(&core.room), Arc::clone(&core.ranges));
        // If the leader is unknown, any node accepts the batches and names the leader.
        let known = client.shared().partitions(collection).await.ok();
        let leader = known.map_or_else(String::new, |partitions| partitions.leader(0).to_owned());
        let (driver, limits) = Driver::open(client, core, leader.clone()).await?;
        let (sender, receiver) = mpsc::channel(ANSWERS_MAX);
        let stop = CancellationToken::new();
        let streams = Streams::run(client.after_opening(), (leader, driver), sender, stop.clone());
        let answers = BatchAnswers::new(receiver, stop.drop_guard());
        Ok((
            Self { handle: Arc::new(Handle { streams, room, producer_id, limits, ranges }) },
            answers,
        ))
    }

    /// Returns the producer's id, for a checkpoint.
    pub fn producer_id(&self) -> u64 {
        self.handle.producer_id.unsigned_abs()
    }

    /// Returns the limits that the server named when the writer was opened.
    pub fn limits(&self) -> wire::Limits {
        self.handle.limits
    }

    /// Returns the current ranges, once a batch has failed with `wrong_partition` because its partition was split. Send
    /// its records and those of the later batches again, in their order, each to the partition of its key.
    pub fn ranges_after_split(&self) -> Option<Arc<Partitions>> {
        self.handle.ranges.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits until a partition's slot is free and its window has room.
    ///
    /// One slot per partition is out at a time; others wait until it is sent or dropped.
    ///
    /// Cancel safety: dropping the future takes no slot.
    ///
    /// # Errors
    /// `Halted` after a batch of the partition failed; else the error that ended the writer.
    pub async fn slot(&self, partition: u32) -> Result<Slot, ClientError> {
        loop {
            let mut room = std::pin::pin!(self.handle.room.notified());
            // Register for notifications before checking, so that no change is missed.
            room.as_mut().enable();
            if let Some((core, turn)) = self.handle.streams.try_turn(partition)? {
                return Ok(Slot { _handle: Arc::clone(&self.handle), core, turn: Some(turn) });
            }
            room.await;
        }
    }

    /// Resumes a halted partition with the sequence of the batch that failed.
    ///
    /// Call it after all batches sent to the partition are answered, and send any repeats first: the next batch takes
    /// the place of the one that failed.
    ///
    /// # Errors
    /// The error that ended the writer.
    pub fn resume(&self, partition: u32) -> Result<(), ClientError> {
        self.handle.streams.resume(partition)?;
        self.handle.room.notify_waiters();
        Ok(())
    }

    /// For a writer that continues a producer: declares whether the earlier writer has stored some of the next batches of a
    /// partition. If the partition has forgotten the producer, they are then refused, or else accepted.
    #[doc(hidden)]
    pub fn declare_stored(&self, partition: u32, is_stored: bool) -> Result<(), ClientError> {
        let history = if is_stored { History::Stored } else { History::Settled };
        self.handle.streams.set_history(partition, history)
    }

    /// Signals that nothing more will be sent; [`BatchAnswers`] ends after the last answer.
    pub fn finish(&self) {
        self.handle.streams.finish();
    }
}

/// The right to send one batch to a partition. Dropping it unused gives the right back.
#[derive(Debug)]
pub struct Slot {
    /// Keeps the writer open.
    _handle: Arc<Handle>,
    core: Arc<Core>,
    turn: Option<Turn>,
}

impl Slot {
    /// Returns the producer, epoch and base sequence to encode the batch with.
    pub fn stamp(&self) -> ProducerStamp {
        ProducerStamp {
            id: self.core.producer_id,
            epoch: 0,
            // Sequences have 31 bits.
            base_sequence: i32::try_from(self.base_sequence()).unwrap_or(0),
        }
    }

    /// Returns the sequence of the batch's first record.
    pub fn base_sequence(&self) -> u32 {
        self.turn.map_or(0, |turn| turn.base_sequence)
    }

    /// Returns the number of the partition in its collection.
    pub fn partition(&self) -> u32 {
        self.turn.map_or(0, |turn| turn.partition)
    }

    /// Sends a batch of `records` records encoded under this slot's stamp. `token` comes back with its
    /// answer.
    ///
    /// # Errors
    /// `Halted` if the partition halted since; `Invalid` if the batch is too large or empty; else the error that ended
    /// the writer. The batch is not sent then and has no answer.
    pub fn send(mut self, batch: Bytes, records: u32, token: u64) -> Result<(), ClientError> {
        let Some(turn) = self.turn else { return Err(ClientError::Closed) };
        self.core.with(|windows| windows.push(turn, batch, records, token))?;
        self.turn = None;
        self.core.room.notify_waiters();
        self.core.work.notify_one();
        Ok(())
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(turn) = self.turn.take() {
            self.core.with(|windows| windows.give_back(turn));
            self.core.room.notify_waiters();
            self.core.work.notify_one();
        }
    }
}
