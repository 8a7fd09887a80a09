//! The last batches of each producer, so that a repeated write is answered and not applied again.
//!
//! Per producer and partition the last 16 batches are kept (the idea is Kafka's KIP-98). The windows
//! are part of the applied state: every replica keeps them in the order of the log. Only the leader's
//! sequencer reads them, so a replica that is short of memory may forget the oldest ones earlier than the others.

mod saved;
mod table;

use prkdb_types::{
    BatchHeader, command::AnsweredWrite, limits::PRODUCER_WINDOW_BATCHES, sequence_after,
};

use self::table::Table;

/// A producer that has not written for this long, by the log's time, is forgotten.
pub const PRODUCER_IDLE_MS: i64 = 7 * 24 * 60 * 60 * 1000;
/// Default for the memory of all windows of a shard.
pub const PRODUCER_BYTES_MAX: u64 = 64 << 20;

/// What a window and each of its batches count towards that limit. These decide which producers are forgotten, so they
/// are the same in every release, whatever the types take.
const WINDOW_BYTES: u64 = 56;
const BATCH_BYTES: u64 = 40;
/// What the table and the allocator add to the counted bytes of a window.
const OVERHEAD_BYTES: u64 = 40;

/// A producer in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProducerKey {
    /// The partition's number in frames.
    pub partition: u32,
    /// The producer's id.
    pub producer: i64,
}

/// One remembered batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remembered {
    /// Sequence of its first record.
    pub sequence: i32,
    /// Records; 0 for a write that was answered without one.
    pub count: u32,
    /// The batch's checksum: a repeat has the same bytes.
    pub crc: u32,
    /// The batch's offset. Without a record: the version that its key had.
    pub base_offset: u64,
    /// The entry that holds it: a revision once it is applied, the sequencer's number before.
    pub entry: u64,
    /// When it was appended.
    pub append_time_ms: i64,
}

impl Remembered {
    /// Returns the window entry for a write that was answered without a record.
    pub fn without_record(answered: &AnsweredWrite, entry: u64, append_time_ms: i64) -> Self {
        Self {
            sequence: answered.sequence,
            count: 0,
            crc: answered.crc,
            base_offset: answered.version,
            entry,
            append_time_ms,
        }
    }
}

/// The result of comparing a batch with its producer's window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowVerdict {
    /// The next one.
    Next,
    /// A repeat.
    Repeat(Remembered),
    /// The sequence of another batch.
    Reused,
    /// A sequence was skipped, or is older than the window; this one was expected.
    Gap(i32),
    /// The producer is not known and does not start at 0.
    Unknown,
    /// A later epoch of the producer has written.
    Fenced(i16),
}

/// The last batches of one producer in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    epoch: i16,
    /// Oldest first, without spare room: most producers write once.
    batches: Box<[Remembered]>,
}

impl Window {
    /// Returns an empty window.
    pub fn new(epoch: i16) -> Self {
        Self { epoch, batches: Box::default() }
    }

    /// Compares a batch with `header` against `window`.
    pub fn judge(window: Option<&Self>, header: &BatchHeader) -> WindowVerdict {
        let starts = header.base_sequence == 0;
        let Some(window) = window else {
            return if starts { WindowVerdict::Next } else { WindowVerdict::Unknown };
        };
        if header.producer_epoch < window.epoch {
            return WindowVerdict::Fenced(window.epoch);
        }
        if header.producer_epoch > window.epoch {
            return if starts { WindowVerdict::Next } else { WindowVerdict::Gap(0) };
        }
        let mut with_records = window.batches.iter().filter(|known| known.count > 0);
        let same = with_records.find(|known| known.sequence == header.base_sequence);
        if let Some(known) = same {
            let is_repeat = known.count == header.record_count() && known.crc == header.crc;
            return if is_repeat { WindowVerdict::Repeat(*known) } else { WindowVerdict::Reused };
        }
        let expected = window.batches.last().map_or(0, |b| sequence_after(b.sequence, b.count));
        if expected == header.base_sequence {
            WindowVerdict::Next
        } else {
            WindowVerdict::Gap(expected)
        }
    }

    /// Returns the remembered batch of the same epoch that has used the first sequence of `header`.
    pub fn holder_of(&self, header: &BatchHeader) -> Option<Remembered> {
        let holds = |known: &&Remembered| {
            // Sequences have 31 bits, and wrap.
            let distance = header.base_sequence.wrapping_sub(known.sequence) & i32::MAX;
            distance.unsigned_abs() < known.count
        };
        self.batches.iter().find(holds).filter(|_| self.epoch == header.producer_epoch).copied()
    }

    /// Returns the answer of a write that got one without a record, if this is another attempt of it.
    pub fn answered(&self, header: &BatchHeader) -> Option<Remembered> {
        let is_same = |known: &&Remembered| {
            (known.count, known.sequence, known.crc) == (0, header.base_sequence, header.crc)
        };
        let is_epoch = self.epoch == header.producer_epoch;
        self.batches.iter().find(is_same).filter(|_| is_epoch).copied()
    }

    /// Remembers a batch that was accepted.
    pub fn push(&mut self, epoch: i16, batch: Remembered) {
        if epoch != self.epoch {
            self.epoch = epoch;
            self.batches = Box::default();
        }
        if self.batches.len() < PRODUCER_WINDOW_BATCHES {
            self.batches = [&self.batches[..], &[batch]].concat().into();
            return;
        }
        self.batches.copy_within(1.., 0);
        if let Some(last) = self.batches.last_mut() {
            *last = batch;
        }
    }

    /// Returns the remembered batches, oldest first.
    pub fn batches(&self) -> impl Iterator<Item = &Remembered> {
        self.batches.iter()
    }

    fn bytes(&self) -> u64 {
        WINDOW_BYTES + self.batches.len() as u64 * BATCH_BYTES
    }

    /// Returns the time of the producer's last write.
    fn at_ms(&self) -> i64 {
        self.batches.last().map_or(0, |batch| batch.append_time_ms)
    }
}

/// All windows of a shard.
#[derive(Debug)]
pub struct Windows {
    table: Table,
    bytes: u64,
    bytes_max: u64,
    /// The shard's part of the node's memory, for [`Windows::allocated_bytes`].
    allocated_bytes_max: u64,
}

impl Windows {
    /// Returns no windows.
    pub fn new(bytes_max: u64) -> Self {
        Self { table: Table::default(), bytes: 0, bytes_max, allocated_bytes_max: u64::MAX }
    }

    /// Returns the window of a producer.
    pub fn get(&self, key: ProducerKey) -> Option<&Window> {
        self.table.get(key)
    }

    /// Returns the producers of a partition, each with its epoch and its last batch.
    pub fn of_partition(&self, partition: u32) -> Vec<(i64, i16, Remembered)> {
        let last = |(key, window): (ProducerKey, &Window)| {
            Some((key.producer, window.epoch, *window.batches.last()?))
        };
        self.table.of_partition(partition, i64::MIN).filter_map(last).collect()
    }

    /// Returns how many there are.
    pub fn count(&self) -> usize {
        self.table.len()
    }

    /// Returns the memory that they take.
    pub fn allocated_bytes(&self) -> u64 {
        self.bytes + self.count() as u64 * OVERHEAD_BYTES
    }

    /// Limits the memory that they take, from the next batch on.
    pub(crate) fn limit(&mut self, allocated_bytes_max: u64) {
        self.allocated_bytes_max = allocated_bytes_max;
    }

    /// Remembers a batch, and evicts the longest-idle producers beyond the limits of memory and age.
    pub fn push(&mut self, key: ProducerKey, epoch: i16, batch: Remembered) {
        self.change(key, |window| window.push(epoch, batch));
        self.forget(batch.append_time_ms);
    }

    /// Changes a window, which is empty if it is new, and makes it the last to be evicted.
    fn change(&mut self, key: ProducerKey, change: impl FnOnce(&mut Window)) {
        let (window, is_new) = self.table.touch(key);
        let before = if is_new { 0 } else { window.bytes() };
        change(window);
        self.bytes = self.bytes + window.bytes() - before;
    }

    fn forget(&mut self, now_ms: i64) {
        while let Some(oldest) = self.table.oldest()
            && (self.bytes > self.bytes_max
                || self.allocated_bytes() > self.allocated_bytes_max
                || now_ms.saturating_sub(oldest.at_ms()) > PRODUCER_IDLE_MS)
        {
            self.bytes -= oldest.bytes();
            self.table.remove_oldest();
        }
    }
}

#[cfg(test)]
mod tests {
    use prkdb_types::{Batch, ProducerStamp};

    use super::*;

    fn header(epoch: i16, base_sequence: i32, value: &[u8]) -> BatchHeader {
        let stamp = ProducerStamp { id: 9, epoch, base_sequence };
        Batch::single(stamp, 0, Some(b"k"), Some(value), &[]).unwrap().header()
    }

    fn remembered(header: &BatchHeader) -> Remembered {
        Remembered {
            sequence: header.base_sequence,
            count: 1,
            crc: header.crc,
            base_offset: 0,
            entry: 0,
            append_time_ms: 0,
        }
    }

    #[test]
    fn a_repeat_is_told_from_a_reuse_and_a_gap() {
        assert_eq!(Window::judge(None, &header(0, 1, b"a")), WindowVerdict::Unknown);
        let first = header(0, 0, b"a");
        assert_eq!(Window::judge(None, &first), WindowVerdict::Next);
        let mut window = Window::new(0);
        window.push(0, remembered(&first));
        let judge = |header: BatchHeader| Window::judge(Some(&window), &header);
        assert_eq!(judge(first), WindowVerdict::Repeat(remembered(&first)));
        assert_eq!(judge(header(0, 0, b"b")), WindowVerdict::Reused);
        assert_eq!(judge(header(0, 1, b"b")), WindowVerdict::Next);
        assert_eq!(judge(header(0, 2, b"b")), WindowVerdict::Gap(1));
        assert_eq!(judge(header(1, 0, b"b")), WindowVerdict::Next);
        assert_eq!(judge(header(1, 1, b"b")), WindowVerdict::Gap(0));
    }

    #[test]
    fn sixteen_batches_are_remembered_across_the_wrap() {
        let mut window = Window::new(0);
        let mut sequence = i32::MAX - 7;
        for _ in 0..20 {
            window.push(0, remembered(&header(0, sequence, b"v")));
            sequence = sequence_after(sequence, 1);
        }
        assert_eq!(window.batches().count(), PRODUCER_WINDOW_BATCHES);
        assert_eq!(sequence, 12);
        assert_eq!(Window::judge(Some(&window), &header(0, 12, b"v")), WindowVerdict::Next);
        let forgotten = header(0, i32::MAX - 7, b"v");
        assert_eq!(Window::judge(Some(&window), &forgotten), WindowVerdict::Gap(12));
    }

    #[test]
    fn windows_stay_within_their_part_of_the_memory() {
        let mut windows = Windows::new(PRODUCER_BYTES_MAX);
        windows.limit(10_000);
        for producer in 0..1000 {
            windows.push(
                ProducerKey { partition: 1, producer },
                0,
                remembered(&header(0, 0, b"v")),
            );
        }
        assert!((9000..=10_000).contains(&windows.allocated_bytes()));
        assert!(windows.get(ProducerKey { partition: 1, producer: 999 }).is_some());
    }

    #[test]
    fn the_longest_silent_is_forgotten_first() {
        // Two windows with three batches, as the first release counted them.
        let mut windows = Windows::new(2 * 56 + 3 * 40);
        let first = remembered(&header(0, 0, b"v"));
        for producer in [1, 2, 1, 3] {
            windows.push(ProducerKey { partition: 1, producer }, 0, first);
        }
        let known = |windows: &Windows, producer| {
            windows.get(ProducerKey { partition: 1, producer }).is_some()
        };
        assert_eq!([1, 2, 3].map(|producer| known(&windows, producer)), [true, false, true]);
        let later = Remembered { append_time_ms: PRODUCER_IDLE_MS + 1, ..first };
        windows.push(ProducerKey { partition: 1, producer: 3 }, 0, later);
        assert_eq!([1, 2, 3].map(|producer| known(&windows, producer)), [false, false, true]);
    }
}
