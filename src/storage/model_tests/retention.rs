//! Retention and expiry remove what the settings say.

use prkdb_types::{
    BatchBuilder, Compression, ProducerStamp, ShardCommand,
    batch::CheckedBatch,
    command::{PartitionPut, ShardChange},
};

use super::engine::{COLLECTION, Engine};
use crate::sequencer::WriteRequest;

const DAY_MS: i64 = 86_400_000;

/// Creates or alters partition 1, or the partitions up to `put.partition`.
fn set(engine: &mut Engine, put: PartitionPut) {
    let command = |partition: u32| {
        let put = PartitionPut { partition, collection: COLLECTION, number: partition - 1, ..put };
        let version = engine.commits.len() as u64 + 1;
        ShardCommand { id: partition.into(), version, change: Some(ShardChange::PartitionPut(put)) }
    };
    let commands = (1..=put.partition.max(1)).map(command).collect();
    engine.accept(&WriteRequest::Control { commands, timestamp_ms: 0 });
    engine.commit();
}

fn with(put: PartitionPut) -> Engine {
    let mut engine = Engine::without_partitions();
    set(&mut engine, put);
    engine
}

fn keyed() -> PartitionPut {
    PartitionPut { key_index: true, ..PartitionPut::default() }
}

/// Appends a batch of new keys, and returns its size.
fn append(engine: &mut Engine, partition: u32, count: u64, value_bytes: usize) -> u64 {
    let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
    for number in 0..count {
        let key = format!("{}-{number}", engine.commits.len());
        builder.push(0, Some(key.as_bytes()), Some(&vec![7; value_bytes]), &[]).unwrap();
    }
    let batch = CheckedBatch::check(builder.finish_bytes().unwrap(), None).unwrap();
    let bytes = batch.batch().len() as u64;
    engine.accept(&WriteRequest::Batch { partition, collection: COLLECTION, batch });
    engine.commit();
    bytes
}

/// Trims as a leader does, until nothing is due. Returns the steps that the search for keys took.
fn retain(engine: &mut Engine) -> usize {
    let mut count = 0;
    while let Some(past) = engine.shard.past_retention(engine.now_ms).pop() {
        let steps: Vec<_> = engine.shard.trimmed_keys((1, COLLECTION), past.point).collect();
        count += steps.len();
        for write in steps.into_iter().flatten().chain([WriteRequest::trim(1, past.point, 0)]) {
            engine.accept(&write);
        }
        engine.commit();
    }
    count
}

#[test]
fn a_size_keeps_the_newest_batches_that_reach_it_whatever_the_node_appends() {
    const LIMIT: u64 = 20_000;
    let mut engine = with(PartitionPut { retention_bytes: LIMIT, ..keyed() });
    let mut batches = Vec::new();
    for round in 0..400 {
        let (count, value_bytes) = if round % 37 == 0 { (1, 5000) } else { (20, round % 9) };
        batches.push((count, append(&mut engine, 1, count, value_bytes)));
        match round % 50 {
            10 => engine = engine.restart(),
            20 => engine.clean(),
            30 => engine.now_ms += 30 * DAY_MS,
            _ => {}
        }
        retain(&mut engine);
        while batches[1..].iter().map(|(_, bytes)| bytes).sum::<u64>() >= LIMIT {
            batches.remove(0);
        }
        let keys: u64 = batches.iter().map(|(count, _)| count).sum();
        assert_eq!(engine.shard.keys(COLLECTION), keys, "round {round}");
    }
}

#[test]
fn a_shortened_age_holds_in_an_old_partition_without_further_writes() {
    let aged = |retention_ms| PartitionPut { retention_ms, ..PartitionPut::default() };
    let mut engine = with(aged(90 * DAY_MS.unsigned_abs()));
    for pause_ms in [[DAY_MS / 4; 150], [1000; 150]].concat() {
        engine.now_ms += pause_ms;
        append(&mut engine, 1, 1, 10);
    }
    set(&mut engine, aged(9500));
    retain(&mut engine);
    assert_eq!(engine.shard.log_start(1), Some(290));
    engine.now_ms += 10_000;
    retain(&mut engine);
    assert_eq!(engine.shard.log_start(1), Some(299), "the newest batch stays");
}

#[test]
fn a_restart_without_a_checkpoint_keeps_the_ages() {
    let mut engine = with(PartitionPut { retention_ms: 4500, ..keyed() });
    for _ in 0..20 {
        engine.now_ms += 1000;
        append(&mut engine, 1, 1, 10);
    }
    let mut engine = engine.restart();
    retain(&mut engine);
    assert_eq!((engine.shard.log_start(1), engine.shard.keys(COLLECTION)), (Some(15), 5));
}

#[test]
fn a_small_trim_does_not_walk_over_all_keys() {
    let mut engine = with(keyed());
    let sizes: Vec<u64> = (0..200).map(|_| append(&mut engine, 1, 250, 0)).collect();
    set(&mut engine, PartitionPut { retention_bytes: sizes[1..].iter().sum(), ..keyed() });
    assert_eq!((retain(&mut engine), engine.shard.keys(COLLECTION)), (1, 199 * 250));
}

#[test]
fn one_step_of_expiry_takes_the_keys_of_all_partitions() {
    let mut engine = with(PartitionPut { partition: 100, ttl_ms: 10, ..keyed() });
    for partition in 1..=100 {
        append(&mut engine, partition, 3, 1);
    }
    let expired = engine.shard.expired(engine.now_ms + 10, 250, 1 << 20);
    assert_eq!(expired.iter().map(|one| one.keys.len()).sum::<usize>(), 250);
}
