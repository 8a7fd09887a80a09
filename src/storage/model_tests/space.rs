//! The bounds of disk space and of written bytes that the docs state.

mod internal;
mod reads;
mod rig;

use prkdb_testkit::Rng;
use prkdb_types::command::{PartitionPut, ShardChange};

use self::rig::{Rig, Writes, compacted, kept, limited};
use super::engine::{SEGMENT_BYTES, TOMBSTONE_GRACE_MS};
use crate::{
    CleanStep,
    bug::{self, Bug},
    sequencer::WriteRequest,
};

/// Runs a mix of small records that stay and of large ones that go, in proportions that the seed chooses.
fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    let aged = PartitionPut { retention_ms: 300, ..kept() };
    let size = limited(rng.pick(&[2000, 40_000]));
    let mut rig = Rig::new(&[kept(), size, aged, compacted(), compacted(), kept()]);
    let (mut dropped, mut resting) = (6, 100);
    let kinds: Vec<usize> = (0..8).flat_map(|kind| vec![kind; rng.pick(&[1, 1, 8])]).collect();
    for first in (0..rng.pick(&[0, 1500])).step_by(100) {
        rig.write(4, (1 << 32) + first..(1 << 32) + first + 100, Some(0));
    }
    for _ in 0..800 {
        rig.engine.now_ms += rng.pick(&[0, 1, 20]);
        let (key, large) = (rng.below(12) as u64, Some(1000 + rng.below(1500)));
        match rng.pick(&kinds) {
            0 => rig.write(1, 0..10, Some(0)),
            1 => rig.write(2, 0..1, large),
            2 => rig.write(3, 0..1, large),
            3 => rig.write(4, key..key + 1, large),
            4 => {
                rig.write(4, resting..resting + 5, Some(0));
                resting += 5;
            }
            5 => rig.write(5, key..key + 1, large.filter(|_| rng.below(2) == 0)),
            6 => {
                let old = 100 + rng.next_u64() % (resting - 99);
                rig.write(4, old..old + 5, None);
            }
            _ => rig.write(dropped, 0..1, large),
        }
        match rng.below(100) {
            0 => rig = rig.restart(),
            1 => rig = rig.cut_power(rng.next_u64()),
            2 => {
                rig.drop_partition(dropped);
                dropped += 1;
                rig.set(dropped, kept());
            }
            3..25 => {
                rig.tend();
                rig.check_bound();
                continue;
            }
            _ => continue,
        }
        rig.check_records();
    }
    rig.check_records();
}

#[test]
fn the_log_keeps_its_bound_and_its_records_in_any_mix_of_sizes() {
    let mut seeds = Rng::from_env();
    (0..prkdb_testkit::sweep(10)).for_each(|_| run(seeds.next_u64()));
}

#[test]
fn large_records_free_their_space_between_small_ones_that_stay() {
    type Remove = fn(&mut Rig);
    let by_retention: Remove = |rig| rig.set(2, limited(1));
    let by_drop: Remove = |rig| rig.drop_partition(2);
    let by_deletes: Remove = |rig| (0..200).for_each(|key| rig.write(2, key..key + 1, None));
    for (put, remove) in [(kept(), by_retention), (kept(), by_drop), (compacted(), by_deletes)] {
        for restarts in [false, true] {
            let mut rig = Rig::new(&[compacted(), put]);
            for key in 0..200 {
                rig.write(1, 10 * key..10 * key + 10, Some(0));
                rig.write(2, key..key + 1, Some(3000));
                rig.tend();
            }
            remove(&mut rig);
            if restarts {
                rig = rig.restart();
            }
            rig.tend();
            rig.check_bound();
            rig.check_records();
        }
    }
}

#[test]
fn a_start_still_knows_that_the_replaced_records_were_the_large_ones() {
    let mut rig = Rig::new(&[compacted(), compacted()]);
    for key in 0..200 {
        rig.write(1, 10 * key..10 * key + 10, Some(0));
        rig.write(2, key..key + 1, Some(3000));
    }
    rig.engine.shard.keep_from(0);
    (0..200).for_each(|key| rig.write(2, key..key + 1, None));
    rig.tend();
    let mut rig = rig.restart();
    rig.tend();
    rig.check_bound();
}

#[test]
fn small_records_that_expire_cause_no_copy_of_large_ones() {
    let mut rig = Rig::new(&[kept(), limited(1)]);
    for _ in 0..100 {
        rig.write(1, 0..1, Some(3000));
        rig.write(2, 0..10, Some(0));
        rig.tend();
    }
    assert!(rig.writes.copies < SEGMENT_BYTES, "{:?}", rig.writes);
}

/// Returns a shard in which a checkpoint is as large as several segments.
fn with_resting_keys(put: PartitionPut) -> Rig {
    let mut rig = Rig::new(&[compacted(), put]);
    (0..50).for_each(|batch| rig.write(1, 100 * batch..100 * batch + 100, Some(30)));
    rig.tend();
    assert!(rig.engine.shard.last_checkpoint().unwrap().1 > 3 * SEGMENT_BYTES);
    rig
}

#[test]
#[ignore = "slow"]
fn a_stream_beside_resting_keys_causes_few_checkpoints_and_copies() {
    for retention_bytes in [5000, 200_000] {
        let mut rig = with_resting_keys(limited(retention_bytes));
        rig.writes = Writes::default();
        for _ in 0..1000 {
            rig.write(2, 0..1, Some(800));
            rig.tend();
            rig.check_bound();
        }
        let Writes { log, checkpoints, copies } = rig.writes;
        // The trims are part of the log too, and not of this figure.
        assert!(checkpoints * 10 <= log * 13 && copies * 10 <= log, "{:?}", rig.writes);
        assert!(rig.most_committed > 1, "no checkpoint has committed several cleanings");
        rig.check_records();
    }
}

#[test]
fn a_disk_with_little_room_gets_the_space_of_any_cleaning_at_once() {
    let mut rig = with_resting_keys(kept());
    (0..30).for_each(|_| rig.write(2, 0..1, Some(2000)));
    rig.engine.clean();
    let before = rig.log_bytes();
    rig.drop_partition(2);
    rig.tend();
    assert!(rig.log_bytes() >= before, "a checkpoint has freed less than twice its size");
    rig.engine.disk.set_capacity(Some(0));
    assert!(rig.engine.shard.next_cleaning().is_none());
    rig.engine.disk.set_capacity(None);
    let job = rig.engine.shard.next_checkpoint().unwrap();
    let (finished, result) = job.run();
    rig.engine.shard.checkpointed(finished, &result);
    assert!(rig.log_bytes() + 40_000 < before);
}

#[test]
fn the_log_after_a_cleaned_entry_counts_as_missed() {
    let mut rig = Rig::new(&[kept(), limited(1)]);
    (0..60).for_each(|_| rig.write(2, 0..1, Some(2000)));
    rig.tend();
    let mark = rig.engine.shard.log_state().purged.unwrap().index;
    (0..10).for_each(|_| rig.write(1, 0..1, Some(2000)));
    let missed = rig.engine.shard.bytes_after(mark).unwrap();
    assert!(missed >= 20_000, "{missed}");
}

#[test]
fn dropped_partitions_leave_nothing_in_the_log() {
    let mut rig = Rig::new(&[]);
    for partition in 1..=600 {
        rig.set(partition, kept());
        rig.write(partition, 0..1, Some(500));
        rig.drop_partition(partition);
        rig.tend();
    }
    rig.check_bound();
    let mut rig = rig.restart();
    rig.set(601, kept());
    rig.write(601, 0..1, Some(500));
    rig.tend();
    rig.check_bound();
    rig.check_records();
}

#[test]
fn trims_leave_nothing_in_the_log() {
    let mut rig = Rig::new(&[limited(1); 20]);
    for _ in 0..150 {
        (1..=20).for_each(|partition| rig.write(partition, 0..1, Some(1)));
        let before = rig.engine.commits.len();
        rig.tend();
        assert!(rig.engine.commits.len() <= before + 1, "one entry trims all partitions");
    }
    rig.check_bound();
    rig.restart().check_records();
}

/// Deletes 1,000 keys of partition 2. With `is_delayed`, the value of one is among records that stay.
fn with_tombstones(is_delayed: bool) -> Rig {
    let mut rig = Rig::new(&[compacted(), compacted(), kept()]);
    rig.write(1, 0..50, Some(10));
    rig.write(1, 7..8, Some(10));
    if is_delayed {
        rig.write(2, 0..1, Some(10));
    }
    rig.roll(3);
    (0..10).for_each(|batch| rig.write(2, 100 * batch..100 * batch + 100, None));
    rig.roll(3);
    assert_eq!(rig.tombstones(2), 1000);
    rig
}

#[test]
fn tombstones_do_not_wait_for_the_values_of_another_partition() {
    for restarts in [false, true] {
        let mut rig = with_tombstones(false);
        if restarts {
            rig = rig.restart();
        }
        rig.wait(3, TOMBSTONE_GRACE_MS);
        assert_eq!(rig.tombstones(2), 0);
    }
}

#[test]
fn a_value_that_delays_tombstones_is_removed_and_its_readers_get_time() {
    for restarts in [false, true] {
        let mut rig = with_tombstones(true);
        if restarts {
            rig = rig.restart();
        }
        assert!(rig.read(2).contains(&(0, true)));
        rig.wait(3, TOMBSTONE_GRACE_MS);
        assert!(!rig.read(2).contains(&(0, true)));
        rig.wait(3, 1);
        rig.wait(3, TOMBSTONE_GRACE_MS - 1);
        assert_eq!(rig.tombstones(2), 1000, "a reader may have seen the value");
        rig.wait(3, 1);
        assert_eq!(rig.tombstones(2), 0);
    }
}

#[test]
fn values_that_are_replaced_later_delay_no_tombstone() {
    let mut rig = Rig::new(&[compacted(), kept()]);
    rig.write(1, 5000..5100, Some(10));
    rig.roll(2);
    (0..10).for_each(|batch| rig.write(1, 100 * batch..100 * batch + 100, None));
    rig.roll(2);
    rig.write(1, 5000..5001, Some(10));
    rig.wait(2, TOMBSTONE_GRACE_MS);
    assert_eq!(rig.tombstones(1), 0);
}

/// Cleans the segment of an old tombstone, whose value is among records that stay.
fn clean_tombstone_before_its_value(restarts: bool) {
    let mut rig = Rig::new(&[compacted(), kept(), kept()]);
    rig.write(1, 0..1, Some(10));
    rig.roll(2);
    (0..8).for_each(|_| rig.write(3, 0..1, Some(2000)));
    rig.write(1, 0..1, None);
    (0..8).for_each(|_| rig.write(3, 0..1, Some(2000)));
    rig.roll(2);
    if restarts {
        rig = rig.restart();
    }
    rig.engine.now_ms += 1000;
    rig.drop_partition(3);
    rig.tend();
    rig.check_records();
}

#[test]
fn a_tombstone_stays_while_its_value_does() {
    for (planted, restarts) in
        [(Bug::TombstoneBeforeReplaced, false), (Bug::StartForgetsReplaced, true)]
    {
        clean_tombstone_before_its_value(restarts);
        let _planted = bug::plant(planted);
        let result = std::panic::catch_unwind(|| clean_tombstone_before_its_value(restarts));
        assert!(result.is_err(), "{planted:?}");
    }
}

/// Removes a value whose tombstone is old, while a reader may be between the two.
fn remove_value_of_old_tombstone(by_trim: bool, restarts: bool) {
    let mut rig = Rig::new(&[compacted(), kept(), kept()]);
    rig.write(1, 0..1, Some(10));
    if by_trim {
        rig.roll(2);
    }
    (0..2).for_each(|batch| rig.write(1, 100 * batch..100 * batch + 100, None));
    // Nothing is cleaned until the tombstones are old.
    rig.engine.shard.keep_from(0);
    rig.roll(3);
    rig.wait(2, 10 * TOMBSTONE_GRACE_MS);
    assert!(rig.read(1).contains(&(0, true)));
    if by_trim {
        let point = rig.engine.shard.trim_point(1, 1).unwrap();
        rig.engine.accept(&WriteRequest::trim(1, point, 0));
        rig.engine.commit();
    }
    rig.drop_partition(3);
    rig.engine.shard.keep_from(u64::MAX);
    rig.engine.clean();
    assert!(!rig.read(1).contains(&(0, true)));
    if restarts {
        rig = rig.restart();
    }
    rig.wait(2, 1);
    rig.wait(2, TOMBSTONE_GRACE_MS - 2);
    assert!(rig.read(1).contains(&(0, false)), "the reader misses the deletion");
    rig.wait(2, 2);
    assert_eq!(rig.tombstones(1), 0);
}

#[test]
fn a_reader_between_a_value_and_its_old_tombstone_sees_the_deletion() {
    for (planted, restarts) in
        [(Bug::TombstoneRightAfterValue, false), (Bug::StartForgetsSpared, true)]
    {
        for by_trim in [false, true] {
            remove_value_of_old_tombstone(by_trim, restarts);
            let _planted = bug::plant(planted);
            let result =
                std::panic::catch_unwind(|| remove_value_of_old_tombstone(by_trim, restarts));
            assert!(result.is_err(), "{planted:?}, by a trim: {by_trim}");
        }
    }
}

#[test]
fn a_value_that_is_deleted_while_it_is_copied_keeps_its_tombstone() {
    for is_compacted_meanwhile in [false, true] {
        let first = PartitionPut { compact: !is_compacted_meanwhile, ..compacted() };
        let mut rig = Rig::new(&[first, kept(), kept(), kept()]);
        rig.write(1, 0..1, Some(10));
        rig.write(2, 0..10, Some(20));
        (0..3).for_each(|_| rig.write(3, 0..1, Some(1200)));
        rig.roll(2);
        rig.drop_partition(3);
        let job = loop {
            match rig.engine.shard.next_cleaning().unwrap() {
                CleanStep::Purge(up_to) => rig.engine.shard.purge(up_to).map(drop).unwrap(),
                CleanStep::Clean(job) => break job,
            }
            rig.engine.drive();
        };
        let done = job.run(&mut |_| {}).unwrap();
        (0..8).for_each(|_| rig.write(4, 0..1, Some(2000)));
        rig.write(1, 0..1, None);
        rig.set(1, compacted());
        rig.engine.shard.cleaned(job, done, &mut || {}).unwrap();
        (0..8).for_each(|_| rig.write(4, 0..1, Some(2000)));
        rig.roll(2);
        rig.engine.now_ms += 1000;
        rig.drop_partition(4);
        rig.tend();
        rig.check_records();
    }
}

#[test]
fn partitions_with_keys_are_not_trimmed_together_with_others() {
    let mut rig = Rig::new(&[limited(1), PartitionPut { key_index: true, ..limited(1) }]);
    for key in 0..2 {
        rig.write(1, key..key + 1, Some(1));
        rig.write(2, key..key + 1, Some(1));
    }
    let mut due = rig.engine.shard.past_retention(0);
    let together = rig.engine.shard.trim_together(&mut due, 0);
    assert!(
        matches!(&together[..], [WriteRequest::Control { commands, .. }] if commands.len() == 1)
    );
    assert_eq!(due.iter().map(|past| past.partition).collect::<Vec<_>>(), [2]);
}

#[test]
fn the_key_index_goes_with_the_last_partition_of_its_collection() {
    for restarts in [false, true] {
        let mut rig = Rig::new(&[compacted(), compacted()]);
        let second = PartitionPut { partition: 3, collection: 1, number: 1, ..compacted() };
        rig.change(3, ShardChange::PartitionPut(second));
        rig.write(1, 0..1, Some(1));
        rig.roll(2);
        if restarts {
            rig = rig.restart();
        }
        rig.drop_partition(3);
        rig.check_records();
        rig.drop_partition(1);
        assert!(rig.engine.shard.scan(1).is_none());
        rig.check_records();
    }
}
