//! Checks before a write is accepted: its partition, its producer's window, its condition, room.

use bytes::Bytes;
use prkdb_types::{Batch, BatchHeader, DecompressLimit, ErrorCode, RecordView};

use super::{
    Answer, Condition, KeyWrite, PENDING, Refusal, Sequencer, Target, Verdict, answered::has_value,
    overlay::Known, refused,
};
use crate::{
    budget::IndexRoom,
    bug::bug,
    kv::{
        state::{DECOMPRESSED_BYTES_MAX, State, is_indexed},
        window::{ProducerKey, Remembered, Window, WindowVerdict},
    },
    log::{entry::WRITE_PREFIX_BYTES, header::ENTRY_HEADER_BYTES},
};

impl Sequencer {
    /// Lets the key index have the memory that those of other shards leave.
    pub fn limit_index(&mut self, room: IndexRoom) {
        self.limits.index_bytes_max = room.limit.saturating_sub(room.elsewhere);
        self.index_room = Some(room);
    }

    /// Sets the answer to the next writes, if they would append something. A repeat still gets its first answer.
    #[inline]
    pub fn refuse_appends(&mut self, refusal: Option<Box<Refusal>>) {
        self.append_refusal = refusal;
    }

    /// Returns where a write to a partition begins. Refuses the partitions of mirrors.
    pub(super) fn target(&self, state: &State, partition: u32) -> Result<Target, Verdict> {
        let target = self.served(state, partition)?;
        super::mirror::check_writable(state, partition)?;
        Ok(target)
    }

    /// As [`Sequencer::target`], also for a mirror.
    pub(super) fn served(&self, state: &State, partition: u32) -> Result<Target, Verdict> {
        if !state.catalog().phase(partition).is_served() {
            return Err(super::reshape::moving());
        }
        match self.overlay.next_offset(state, partition) {
            Some(base_offset) => Ok(Target { partition, base_offset }),
            None => Err(refused(
                ErrorCode::PartitionNotFound,
                format!("partition {partition} is not in this shard"),
            )),
        }
    }

    /// Kafka's rules differ: equal sequences are a repeat even if the bytes differ, and an old epoch has its own code.
    pub(super) fn check_kafka_window(
        &self,
        state: &State,
        partition: u32,
        header: &BatchHeader,
    ) -> Result<(), Verdict> {
        let key = ProducerKey { partition, producer: header.producer_id };
        let (Some(window), rests_on) = self.overlay.window(state, key) else { return Ok(()) };
        match Window::judge(Some(window), header) {
            WindowVerdict::Reused => {
                let sequences = (header.base_sequence, header.record_count());
                let same =
                    window.batches().find(|known| (known.sequence, known.count) == sequences);
                same.map_or(Ok(()), |known| Err(repeat(partition, *known, state, key)))
            }
            WindowVerdict::Fenced(epoch) => {
                let message =
                    format!("the producer is at epoch {epoch}, not {}", header.producer_epoch);
                let answer = Answer::Refused(Refusal::new(ErrorCode::ProducerFenced, message));
                Err(Verdict::Answered { rests_on, answer })
            }
            _ => Ok(()),
        }
    }

    /// Answers a repeat, and refuses a batch that its producer's window does not allow.
    pub(super) fn check_window(
        &self,
        state: &State,
        partition: u32,
        header: &BatchHeader,
    ) -> Result<(), Verdict> {
        if !header.has_producer() {
            return Ok(());
        }
        let key = ProducerKey { partition, producer: header.producer_id };
        let (window, pending) = self.overlay.window(state, key);
        let sequence = header.base_sequence;
        let (code, message) = match Window::judge(window, header) {
            WindowVerdict::Next => return Ok(()),
            WindowVerdict::Repeat(known) => {
                if bug!(OnlyLastBatchRecognised)
                    && window.is_some_and(|it| it.batches().any(|it| it.sequence > sequence))
                {
                    return Ok(());
                }
                return Err(repeat(partition, known, state, key));
            }
            WindowVerdict::Reused => (
                ErrorCode::SequenceReused,
                format!("sequence {sequence} was used for another batch"),
            ),
            WindowVerdict::Gap(expected) => {
                (ErrorCode::OutOfOrder, format!("sequence {sequence}, expected {expected}"))
            }
            WindowVerdict::Unknown => (
                ErrorCode::UnknownProducer,
                format!("producer {} is not known and starts at {sequence}", header.producer_id),
            ),
            WindowVerdict::Fenced(epoch) => (
                ErrorCode::OutOfOrder,
                format!(
                    "epoch {} of the producer is fenced; its current epoch is {epoch}",
                    header.producer_epoch
                ),
            ),
        };
        // This verdict may depend on a pending entry, so the answer waits for it.
        let answer = Answer::Refused(Refusal::new(code, message));
        Err(Verdict::Answered { rests_on: pending, answer })
    }

    /// Returns the version of a key and the entry that it depends on.
    pub(super) fn version(
        &self,
        state: &State,
        write: &KeyWrite<'_>,
    ) -> Result<(Option<u64>, Option<u64>), Verdict> {
        let place = (write.partition, write.collection);
        match self.overlay.version(state, place, write.key, self.seen_time(state)) {
            Known::After(entry) => Err(Verdict::WaitFor(entry)),
            Known::Version(version, rests_on) => Ok((version, rests_on)),
        }
    }

    /// Returns the log time of the next entry, and the pending entry that advances the log to it. Whether a key is
    /// expired depends on that entry.
    pub(super) fn seen_time(&self, state: &State) -> (i64, u64) {
        (self.taken_ms.max(state.log_time_ms()), self.gathering - 1)
    }

    /// Checks a put against the state of its key.
    pub(super) fn check_put(&self, state: &State, write: &KeyWrite<'_>) -> Result<(), Verdict> {
        self.check_condition(state, write)?;
        self.check_index_memory(state, write)
    }

    /// Checks a deletion against the state of its key, which must have a value.
    pub(super) fn check_deletion(
        &self,
        state: &State,
        write: &KeyWrite<'_>,
    ) -> Result<(), Verdict> {
        self.check_condition(state, write)?;
        if let (None, rests_on) = self.version(state, write)? {
            let answer = Answer::Absent { partition: write.partition };
            return Err(Verdict::Answered { rests_on, answer });
        }
        Ok(())
    }

    fn check_condition(&self, state: &State, write: &KeyWrite<'_>) -> Result<(), Verdict> {
        if write.condition == Condition::None {
            return Ok(());
        }
        let (version, rests_on) = self.version(state, write)?;
        super::pending::check_not_pending(state, write.collection, write.key)?;
        let message = match (write.condition, version) {
            (Condition::IfAbsent | Condition::IfDeletedAt(_), Some(version)) => {
                return Err(Verdict::Answered {
                    rests_on,
                    answer: Answer::Refused(has_value(version)),
                });
            }
            (Condition::IfDeletedAt(offset), None) => {
                if let Some(entry) = rests_on {
                    return Err(Verdict::WaitFor(entry));
                }
                if !state.removals().is_after(write.collection, write.key, offset) {
                    return Ok(());
                }
                format!("the key was deleted again after offset {offset}")
            }
            (Condition::IfVersion(wanted), Some(version)) if wanted != version => {
                format!("the key has version {version}, not {wanted}")
            }
            (Condition::IfVersion(wanted), None) => {
                format!("the key has no value, but version {wanted} was expected")
            }
            _ => return Ok(()),
        };
        let code = ErrorCode::VersionMismatch;
        let refusal = Refusal { current_version: version, ..Refusal::new(code, message) };
        let answer = Answer::Refused(refusal);
        Err(Verdict::Answered { rests_on, answer })
    }

    /// Beyond its share of memory the index takes no new keys.
    pub(super) fn check_index_memory(
        &self,
        state: &State,
        write: &KeyWrite<'_>,
    ) -> Result<(), Verdict> {
        let is_over = state.index_bytes() > self.limits.index_bytes_max;
        if is_over && !self.overlay.may_have(state, write.collection, write.key) {
            return Err(self.index_memory(state));
        }
        Ok(())
    }

    /// As [`Sequencer::check_index_memory`], for a batch. Its records are read only while the index is full.
    pub(super) fn check_index_memory_of(
        &self,
        state: &State,
        collection: u32,
        batch: &Batch,
    ) -> Result<(), Verdict> {
        if state.index_bytes() <= self.limits.index_bytes_max || !state.has_index(collection) {
            return Ok(());
        }
        let adds_key = |record: RecordView<'_>| {
            let key = record.key.filter(|key| record.value.is_some() && is_indexed(key));
            key.is_some_and(|key| {
                !self.overlay.may_have(state, collection, &Bytes::copy_from_slice(key))
            })
        };
        let records = batch.records(DecompressLimit::new(DECOMPRESSED_BYTES_MAX));
        if records.is_ok_and(|records| records.iter().all(|it| it.is_ok_and(|it| !adds_key(it)))) {
            return Ok(());
        }
        Err(self.index_memory(state))
    }

    pub(super) fn index_memory(&self, state: &State) -> Verdict {
        let alone = IndexRoom { limit: self.limits.index_bytes_max, elsewhere: 0, rivals: None };
        let IndexRoom { limit, elsewhere, rivals } = self.index_room.unwrap_or(alone);
        let bytes = state.index_bytes() + elsewhere;
        let name = rivals.map_or("(index-memory)".to_owned(), |(producers, streams)| {
            format!(
                "(memory), because producer state takes {producers} bytes and the indexes of streams take {streams} bytes"
            )
        });
        let message = format!("the key index has {bytes} bytes, limit {limit} bytes {name}");
        refused(ErrorCode::IndexMemory, message)
    }

    /// Refuses a write that fits into no entry, and asks for another entry where this one is too full.
    pub(super) fn check_room(&self, bytes: u64, what: &str) -> Result<(), Verdict> {
        if let Some(refusal) = &self.append_refusal {
            let answer = Answer::Refused(Refusal::clone(refusal));
            return Err(Verdict::Answered { rests_on: None, answer });
        }
        let overhead = (ENTRY_HEADER_BYTES + WRITE_PREFIX_BYTES) as u64;
        let limit = self.limits.entry_bytes_max;
        if overhead + bytes > limit {
            let message = format!("{what} is {bytes} bytes, limit {limit} bytes (max-message)");
            return Err(refused(ErrorCode::MessageTooLarge, message));
        }
        if overhead + self.frames_bytes + bytes > limit {
            return Err(Verdict::Full);
        }
        Ok(())
    }
}

/// Answers a repeat with the answer of the original write.
pub(super) fn repeat(
    partition: u32,
    known: Remembered,
    state: &State,
    key: ProducerKey,
) -> Verdict {
    // The overlay's copy holds applied batches too; those have a revision in the state.
    let applied = state.windows().get(key).and_then(|window| {
        window.batches().find(|b| b.sequence == known.sequence && b.crc == known.crc).copied()
    });
    let (rests_on, revision) = match applied {
        Some(applied) => (None, Some(applied.entry)),
        None if known.entry & PENDING != 0 => (Some(known.entry & !PENDING), None),
        None => (None, Some(known.entry)),
    };
    let answer = Answer::Duplicate {
        partition,
        base_offset: known.base_offset,
        revision,
        append_time_ms: known.append_time_ms,
    };
    Verdict::Answered { rests_on, answer }
}
