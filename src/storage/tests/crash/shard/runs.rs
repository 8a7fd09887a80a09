//! Loads from their beginning: collections, and so many entries.

use std::collections::BTreeMap;

use prkdb_storage::{
    clock::SeededRng,
    disk::sim::SimDisk,
    log::entry::Payload,
    sequencer::{Sequencer, WriteRequest},
};
use prkdb_types::{
    ShardCommand,
    command::{PartitionPut, ShardChange},
};

use super::super::rig::new_disk;
use super::{
    CHECKPOINT_BYTES, COLLECTION, EVENTS, EVENTS_PARTITION, LIMITS, Load, Model, PARTITION_TTL_MS,
    PARTITIONS, TERM, is_compacted, open_with,
};

pub(crate) fn run(seed: u64, entries: usize) -> Load {
    run_with(seed, entries, u64::MAX)
}

pub(crate) fn run_with(seed: u64, entries: usize, checkpoint_bytes: u64) -> Load {
    run_all(seed, entries, checkpoint_bytes, false)
}

/// As [`run_with`], and the log is cleaned.
pub(crate) fn run_cleaned(seed: u64, entries: usize) -> Load {
    run_all(seed, entries, CHECKPOINT_BYTES, true)
}

pub(crate) fn run_all(seed: u64, entries: usize, checkpoint_bytes: u64, cleans: bool) -> Load {
    let disk = new_disk();
    disk.record();
    run_on(disk, seed, entries, checkpoint_bytes, cleans)
}

/// As [`run_all`]; the disk keeps images only if it was told to.
pub(crate) fn run_on(
    disk: SimDisk,
    seed: u64,
    entries: usize,
    checkpoint_bytes: u64,
    cleans: bool,
) -> Load {
    let shard = open_with(&disk, checkpoint_bytes);
    let mut load = Load {
        disk,
        shard,
        sequencer: Sequencer::open(TERM, LIMITS),
        rng: SeededRng::new(seed),
        gathered: Model::default(),
        models: Vec::new(),
        streams: BTreeMap::new(),
        moments: Vec::new(),
        checkpoints: Vec::new(),
        appended: BTreeMap::new(),
        cleanings: Vec::new(),
        cleaning_since: None,
        written: None,
        cleans,
        takes_checkpoints: true,
    };
    load.append(Payload::Blank);
    let commands = (1..=EVENTS_PARTITION)
        .map(|partition| ShardCommand {
            id: partition.into(),
            version: 1,
            change: Some(ShardChange::PartitionPut(PartitionPut {
                partition,
                collection: if partition == EVENTS_PARTITION { EVENTS } else { COLLECTION },
                number: (partition - 1) % PARTITIONS,
                key_index: partition != EVENTS_PARTITION,
                // The keys of one partition last for some time unless they say otherwise.
                ttl_ms: if partition == 3 { PARTITION_TTL_MS } else { 0 },
                compact: is_compacted(partition),
                retention_bytes: if partition == EVENTS_PARTITION { 5000 } else { 0 },
                ..PartitionPut::default()
            })),
        })
        .collect();
    load.accept(&WriteRequest::Control { commands, timestamp_ms: 0 }).unwrap();
    load.take();
    load.go_on(entries);
    load
}
