//! Turns parsed records into acknowledged batches.
//!
//! One task owns all lanes. It sends batches while there is room, and processes acknowledgements while it waits.
//! Dropping its future at an `await` loses nothing: a record is added to its lane before anything is awaited, and a
//! batch leaves its lane only when it is sent.

use std::{num::NonZeroU64, sync::Arc, time::Duration};

use prkdb_client::{Clock, Partitions};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::{Compression, limits::PRODUCER_WINDOW_BATCHES};
use tokio::{sync::watch, time::Instant};

use super::{
    lane::{Cut, Lane},
    link::{Link, next_answer},
    offsets::Offsets,
    pace::Pace,
    read::InputPosition,
    rejects::Rejects,
    report::Tally,
    resume::{Doubt, Marks},
    source::{Chunk, Source},
    sticky::Sticky,
};
use crate::support::{progress::Progress, stderr::Stderr, writer::Writer};

/// Number of acknowledged batches after which a checkpoint is written: half of what a server remembers.
pub(super) const SAVE_BATCHES: usize = PRODUCER_WINDOW_BATCHES / 2;

/// Options of a pipeline.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Name of the input in messages.
    pub input: String,
    /// Limits of a batch.
    pub cut: Cut,
    /// Unacknowledged batches for each partition.
    pub window: usize,
    /// Largest number of records per second.
    pub rate: Option<NonZeroU64>,
    /// Stop at the first rejected record.
    pub stops_at_error: bool,
    /// Stop after this number of rejected records; 0 = never.
    pub max_errors: u64,
    /// Number of records to skip.
    pub skip: u64,
    /// Timestamp of records that have none.
    pub stamps: Stamps,
    /// Compression of batches.
    pub compression: Compression,
    /// Time to wait for more records of a pipe before a batch is sent; `None` = until it is full.
    pub linger: Option<Duration>,
    /// Largest key.
    pub max_key: u64,
    /// Largest value.
    pub max_value: u64,
    /// An option names the partition of every record.
    pub names_partition: bool,
    /// The collection has a default time to live.
    pub has_default_ttl: bool,
}

/// Timestamp of records that have none.
#[derive(Clone, Debug)]
pub(crate) enum Stamps {
    /// Start of the run: a resumed run must send the same bytes.
    Fixed(i64),
    /// The time when the record is read.
    Clock(Arc<dyn Clock>),
}

impl Stamps {
    pub(super) fn now_ms(&self) -> i64 {
        match self {
            Self::Fixed(ms) => *ms,
            Self::Clock(clock) => clock.now_ms(),
        }
    }
}

/// Writes a checkpoint; called after enough acknowledgements.
pub(crate) type Save<'a> = Box<dyn FnMut(&Pipeline<'_>, &mut Option<Rejects>) -> Result + 'a>;

/// State of a run.
pub(crate) struct Pipeline<'a> {
    pub(super) link: Link,
    /// Options.
    pub options: Options,
    /// The lanes, by partition.
    pub lanes: Vec<Lane>,
    /// Counts.
    pub tally: Tally,
    /// All input before this position is in a lane, acknowledged or rejected.
    pub read_to: InputPosition,
    /// An earlier run has counted the rejected records before this position.
    pub rejected_to: u64,
    /// Positions up to which an earlier run has sent records of single partitions.
    pub marks: Marks,
    /// Why records beyond a checkpoint may be stored.
    pub(super) doubt: Doubt,
    /// Partition for records without a key.
    pub sticky: Sticky,
    /// Read no more input.
    pub is_stopping: bool,
    /// No more records come, so no batch is left incomplete.
    pub(super) is_read: bool,
    /// A split has left complete batches in lanes that no record may reach soon.
    pub(super) has_regrouped: bool,
    /// The number of partitions for records without a key, which a split does not change.
    pub(super) keyless_lanes: u32,
    /// Changes when partitions are added; `None` if the run keeps its partitions.
    pub(super) latest_partitions: Option<watch::Receiver<Arc<Partitions>>>,
    /// Send no record at or after this position of the input.
    pub stop_at: Option<u64>,
    /// Number of records in failed batches that may have been stored nevertheless.
    pub(super) in_doubt: usize,
    /// Prints stored records.
    pub(super) offsets: Option<Offsets<'a>>,
    /// Since when a batch is being filled.
    pub(super) open_since: Option<Instant>,
    pub(super) rejects: Option<Rejects>,
    pub(super) save: Option<Save<'a>>,
    progress: Progress,
    /// Receives the warnings about single rows.
    pub(super) stderr: Option<Stderr>,
    /// A dry run has warned of a record above the default limits.
    pub(super) has_large_record: bool,
    pub(super) pace: Pace,
}

impl<'a> Pipeline<'a> {
    /// Creates a pipeline.
    pub(crate) fn new(link: Link, options: Options, progress: Progress) -> Self {
        let lanes = usize::try_from(link.lanes()).unwrap_or(usize::MAX);
        let sticky = Sticky::begin(link.producer_id(), link.lanes());
        Self {
            is_read: false,
            has_regrouped: false,
            keyless_lanes: link.lanes(),
            latest_partitions: None,
            link,
            options,
            lanes: vec![Lane::default(); lanes],
            tally: Tally::default(),
            read_to: InputPosition::default(),
            rejected_to: 0,
            marks: Marks::default(),
            doubt: Doubt::default(),
            sticky,
            is_stopping: false,
            stop_at: None,
            in_doubt: 0,
            offsets: None,
            open_since: None,
            rejects: None,
            save: None,
            progress,
            stderr: None,
            has_large_record: false,
            pace: Pace::new(),
        }
    }

    /// Sets the files for rejected records.
    pub(crate) fn with_rejects(&mut self, rejects: Option<Rejects>) {
        self.rejects = rejects;
    }

    /// Sets the function that writes checkpoints.
    pub(crate) fn with_save(&mut self, save: Save<'a>) {
        self.save = Some(save);
    }

    /// Prints stored records from now on.
    pub(crate) fn with_offsets(&mut self, offsets: Offsets<'a>) {
        self.offsets = Some(offsets);
    }

    /// Stops printing stored records; returns the printer.
    pub(crate) fn take_offsets(&mut self) -> Option<Offsets<'a>> {
        self.offsets.take()
    }

    /// Returns the counts, with the offsets of each partition.
    pub(crate) fn tally(&self) -> Tally {
        let offsets = (0..).zip(&self.lanes);
        let partitions = offsets
            .filter_map(|(number, lane)| lane.offsets.map(|(first, last)| (number, first, last)))
            .collect();
        Tally { partitions, ..self.tally.clone() }
    }

    /// Returns the writer of the run, if `revert` accepts its collection and its records.
    pub(crate) fn revertible_writer(&self) -> Option<Writer> {
        match &self.link {
            Link::Batches { partitions, .. } => self.tally.revertible_writer(partitions),
            Link::Puts(puts) => self.tally.revertible_writer(&puts.partitions),
            Link::Dry => None,
        }
    }

    /// Returns the id of the producer.
    pub(crate) fn producer_id(&self) -> u64 {
        self.link.producer_id()
    }

    /// Sends all records of the source, and waits for all acknowledgements.
    ///
    /// # Errors
    /// An error after which no further record can be sent; the acknowledged ones are counted.
    pub(crate) async fn run(&mut self, source: &mut Source) -> Result {
        while !self.is_stopping {
            let Some(chunk) = self.next_chunk(source).await? else {
                if !self.is_stopping {
                    self.marks.end()?;
                }
                break;
            };
            let items = chunk.map_err(|error| {
                let failure = Failure::io(format_args!("read {}", self.options.input), &error);
                if source.is_live && error.kind() == std::io::ErrorKind::InvalidData {
                    failure.hint("the records that are already stored may be wrong; pass a FILE to have the input checked before loading")
                } else {
                    failure
                }
            })?;
            if let Some(stderr) = self.stderr {
                source.report_doubts(stderr);
            }
            self.items(items).await?;
            self.progress.set(self.read_to.offset, self.tally.written);
        }
        self.finish().await
    }

    /// Sends the records that the lanes have, and waits for all acknowledgements.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub(super) async fn finish(&mut self) -> Result {
        self.is_read = true;
        self.lanes.iter_mut().for_each(Lane::close);
        self.settle().await?;
        self.flush_rejects()
    }

    /// Waits for records, and processes acknowledgements meanwhile. With input from a pipe, an incomplete batch is
    /// sent after the linger time, unless its partition has unacknowledged batches.
    async fn next_chunk(&mut self, source: &mut Source) -> Result<Option<Chunk>> {
        let linger = self.options.linger.filter(|_| source.is_live);
        loop {
            if self.is_stopping {
                return Ok(None);
            }
            while std::mem::take(&mut self.has_regrouped) {
                for partition in 0..self.lanes.len() {
                    self.send_waiting(partition).await?;
                }
            }
            if let Ok(chunk) = source.chunks.try_recv() {
                return Ok(Some(chunk));
            }
            let can_send = |lane: &Lane| lane.is_open() && lane.in_flight.is_empty();
            let due = match (linger, self.open_since) {
                (Some(linger), Some(since)) if self.lanes.iter().any(can_send) => {
                    since.checked_add(linger)
                }
                _ => None,
            };
            let waiting = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                chunk = source.chunks.recv() => return Ok(chunk),
                answer = next_answer(&mut self.link) => self.take(answer)?,
                () = waiting => self.send_open(can_send).await?,
            }
        }
    }

    /// Completes incomplete batches, and sends them.
    async fn send_open(&mut self, is_wanted: impl Fn(&Lane) -> bool) -> Result {
        for partition in 0..self.lanes.len() {
            if is_wanted(self.lane(partition)) {
                self.lane(partition).close();
                self.send_waiting(partition).await?;
            }
        }
        if !self.lanes.iter().any(Lane::is_open) {
            self.open_since = None;
        }
        Ok(())
    }

    /// Sends all complete batches, and waits for their acknowledgements.
    pub(super) async fn settle(&mut self) -> Result {
        // Send them all before waiting: the node writes batches together that arrive together.
        for partition in 0..self.lanes.len() {
            self.send_waiting(partition).await?;
        }
        let mut is_settled = false;
        while !is_settled {
            is_settled = true;
            for partition in 0..self.lanes.len() {
                while !self.is_settled(partition) {
                    // A later answer can return batches of an earlier lane.
                    is_settled = false;
                    self.send_waiting(partition).await?;
                    if !self.lane(partition).in_flight.is_empty() {
                        self.answer().await?;
                    }
                }
            }
        }
        Ok(())
    }

    fn is_settled(&mut self, partition: usize) -> bool {
        let stop_at = self.stop_at;
        self.lane(partition).is_settled(stop_at)
    }

    /// Waits for the acknowledgements of sent batches, and sends no more.
    ///
    /// # Errors
    /// The first error; later answers are still awaited.
    pub(crate) async fn drain(&mut self, limit: Duration) -> Result {
        self.stop(0);
        if let Link::Puts(puts) = &self.link {
            puts.cancel();
        }
        let deadline = Instant::now() + limit;
        let mut drained = Ok(());
        while self.lanes.iter().any(|lane| !lane.in_flight.is_empty()) {
            let next = tokio::time::timeout_at(deadline, next_answer(&mut self.link));
            let Ok(answer) = next.await else { break };
            let is_last = answer.is_none();
            let taken = self.take(answer);
            drained = drained.and(taken);
            if is_last {
                break;
            }
        }
        drained
    }

    /// Returns the number of records whose outcome is unknown.
    pub(crate) fn unanswered(&self) -> usize {
        let under_way = self.lanes.iter().flat_map(|lane| &lane.in_flight);
        under_way.map(|batch| batch.entries.len()).sum::<usize>() + self.in_doubt
    }

    /// Reads no more input, and only sends batches that end before this position.
    pub(super) fn stop(&mut self, at: u64) {
        self.is_stopping = true;
        self.stop_at = Some(self.stop_at.map_or(at, |before| before.min(at)));
    }

    /// Returns the lane of a partition. Every partition in the table has one.
    pub(super) fn lane(&mut self, partition: usize) -> &mut Lane {
        self.lanes.get_mut(partition).expect("a partition's number is below their count")
    }

    /// Waits for one acknowledgement.
    pub(super) async fn answer(&mut self) -> Result {
        let answer = next_answer(&mut self.link).await;
        self.take(answer)
    }

    /// Writes a checkpoint, if the run has one.
    ///
    /// # Errors
    /// 13.
    pub(crate) fn checkpoint(&mut self) -> Result {
        let Some(mut save) = self.save.take() else { return Ok(()) };
        let mut rejects = self.rejects.take();
        let saved = save(self, &mut rejects);
        self.rejects = rejects;
        self.save = Some(save);
        for lane in &mut self.lanes {
            lane.unsaved = 0;
        }
        saved
    }

    fn flush_rejects(&mut self) -> Result {
        match &mut self.rejects {
            Some(rejects) => rejects.sync().map(|_| ()),
            None => Ok(()),
        }
    }
}
