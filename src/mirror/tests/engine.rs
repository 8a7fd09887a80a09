//! A real shard on a simulated disk.

use std::{path::Path, sync::Arc};

use prkdb_storage::{
    CleanStep, Shard, ShardOptions,
    clock::SeededRng,
    disk::sim::SimDisk,
    log::{
        PrepareMode,
        entry::{Entry, LogId, Payload},
    },
    sequencer::{Answer, Refusal, Sequencer, SequencerLimits, Verdict, WriteRequest},
};

pub(crate) const DIR: &str = "/shard";

/// A shard whose entries are committed as soon as they are synced.
pub(crate) struct Engine {
    pub(crate) disk: SimDisk,
    pub(crate) shard: Shard,
    sequencer: Sequencer,
    last: LogId,
}

impl Engine {
    pub(crate) fn open(disk: SimDisk, tombstone_grace_ms: u64) -> Self {
        let options = ShardOptions {
            shard: 1,
            cluster_id: [1; 16],
            segment_bytes_first: 6 << 10,
            segment_bytes_max: 12 << 10,
            tail_cache_bytes: 4 << 10,
            producer_bytes_max: 1 << 20,
            checkpoint_bytes: u64::MAX,
            tombstone_grace_ms,
        };
        let (shard, _) = Shard::open(
            Arc::new(disk.clone()),
            Path::new(DIR),
            &options,
            &mut SeededRng::new(7),
            0,
        )
        .unwrap();
        let last = shard.log_state().last.unwrap_or(LogId { term: 0, index: 0 });
        for index in shard.applied().0.map_or(0, |id| id.index) + 1..=last.index {
            shard.apply_all(&[shard.log_id_at(index).unwrap()]).unwrap();
        }
        let limits = SequencerLimits {
            entry_bytes_max: 64 << 10,
            in_flight_bytes_max: 1 << 20,
            in_flight_entries_max: 16,
            index_bytes_max: u64::MAX,
        };
        let last = LogId { term: last.term + 1, ..last };
        let mut engine = Self { disk, shard, sequencer: Sequencer::open(last.term, limits), last };
        engine.commit(Payload::Blank);
        engine
    }

    fn drive(&self) {
        loop {
            if let Some(job) = self.shard.next_prepare() {
                let result = job.run(PrepareMode::Allocate);
                self.shard.prepared(job, result).unwrap();
            } else if let Some(job) = self.shard.next_flush() {
                let result = job.run();
                self.shard.flushed(job, result).unwrap();
            } else {
                return;
            }
        }
    }

    fn commit(&mut self, payload: Payload) {
        self.last.index += 1;
        self.shard.append(vec![Entry { id: self.last, is_void: false, payload }]).unwrap();
        self.drive();
        self.shard.set_committed(Some(self.last));
        for applied in self.shard.apply_all(&[self.last]).unwrap() {
            self.sequencer.resolved(applied.sequence);
        }
    }

    /// Returns the offset of the write.
    pub(crate) fn write(&mut self, request: &WriteRequest, now_ms: i64) -> Result<u64, Refusal> {
        match self.shard.decide(&mut self.sequencer, request, now_ms) {
            Verdict::Accepted { base_offset, .. } => {
                let write = self.sequencer.take_entry().unwrap();
                self.commit(Payload::Normal(write));
                Ok(base_offset)
            }
            Verdict::Answered { answer: Answer::Refused(refusal), .. } => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    fn checkpoint(&self) {
        while let Some(job) = self.shard.next_sidecar() {
            let result = job.run();
            self.shard.sidecar_done(&job, result);
        }
        if let Some(job) = self.shard.checkpoint_now() {
            let (finished, result) = job.run();
            self.shard.checkpointed(finished, &result);
        }
    }

    pub(crate) fn clean(&self) {
        self.shard.mark_synced();
        self.drive();
        self.checkpoint();
        while let Some(step) = self.shard.next_cleaning() {
            match step {
                CleanStep::Purge(up_to) => {
                    self.shard.purge(up_to).unwrap();
                }
                CleanStep::Clean(job) => {
                    let done = job.run(&mut |_| {}).unwrap();
                    self.shard.cleaned(job, done, &mut || {}).unwrap();
                    self.checkpoint();
                }
            }
            self.drive();
        }
    }
}
