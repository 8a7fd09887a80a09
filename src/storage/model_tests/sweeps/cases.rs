//! What a sweep leaves alone, when it is due, and why it waits.

use std::{io::IoSlice, path::Path};

use prkdb_types::{Cleanup, KeyIndex};

use super::{Counts, DIR, TOMBSTONE_GRACE_MS, World};
use crate::{
    Obstacle, Rewritten, SweepScope,
    checkpoint::checkpoint_room,
    disk::{Access, Disk as _},
};

const WEEK_MS: i64 = 7 * 86_400_000;

/// Writes several segments of keys that are not replaced.
fn fill(world: &mut World, id: u32) {
    (0..60).for_each(|step| world.write(id, &[0, 1, 2, 3].map(|key| (100 + 4 * step + key, true))));
}

fn rewritten(world: &mut World, scope: SweepScope) -> Rewritten {
    let sweep = world.engine.sweep(scope).unwrap();
    world.check(&mut Counts::default());
    world.engine.shard.rewritten(&sweep)
}

#[test]
fn a_log_without_removable_records_is_not_rewritten() {
    let mut world = World::new(1);
    let keyed = world.create("keyed", KeyIndex::On, Cleanup::Compact, 0);
    let marked = world.create("marked", KeyIndex::Off, Cleanup::Compact, 0);
    let kept = world.create("kept", KeyIndex::On, Cleanup::Keep, 0);
    let internal = world.create("__consumer_offsets", KeyIndex::On, Cleanup::Compact, 0);
    for id in [keyed, marked, kept, kept, internal, internal] {
        fill(&mut world, id);
    }
    assert_eq!(rewritten(&mut world, SweepScope::Dirty), Rewritten::default());
    assert!(!world.engine.shard.is_sweep_due(0, 0));
    assert_eq!(world.engine.shard.collections_with_history(), [kept]);

    // The batch that contains the start is cut once.
    world.trim(marked, 2);
    assert!(world.engine.shard.is_sweep_due(0, 0));
    assert!(rewritten(&mut world, SweepScope::Dirty).segments > 0);
    assert_eq!(rewritten(&mut world, SweepScope::Dirty), Rewritten::default());

    let estimate = world.engine.shard.sweep_estimate();
    let all = rewritten(&mut world, SweepScope::WholeLog);
    assert!(all.segments > 5 && all.segments <= estimate.segments, "{all:?} {estimate:?}");
    assert!(all.written_bytes < all.read_bytes && all.read_bytes <= estimate.read_bytes);
}

#[test]
fn repeated_sweeps_do_not_enlarge_the_segments() {
    let mut world = World::new(1);
    let id = world.create("events", KeyIndex::Off, Cleanup::Keep, 0);
    world.write(id, &[(1, true)]);
    for _ in 0..5 {
        rewritten(&mut world, SweepScope::WholeLog);
    }
    let stats = world.engine.shard.stats();
    assert!(stats.log_bytes < 30 << 10 && stats.segment_count == 2, "{stats:?}");
}

#[test]
fn a_sweep_is_due_by_the_age_of_a_dirty_file_which_only_a_sweep_renews() {
    let mut world = World::new(1);
    let id = world.create("keyed", KeyIndex::On, Cleanup::Compact, 0);
    world.engine.now_ms = 10 * WEEK_MS;
    world.engine.shard.set_now(10 * WEEK_MS);
    rewritten(&mut world, SweepScope::WholeLog);
    let are_due = |world: &World| {
        let times = [9 * WEEK_MS, 11 * WEEK_MS - 1, 11 * WEEK_MS];
        times.map(|now_ms| world.engine.shard.is_sweep_due(now_ms, WEEK_MS.cast_unsigned()))
    };
    world.write(id, &[(1, true), (2, true), (3, true)]);
    assert_eq!(are_due(&world), [false; 3]);
    (0..150).for_each(|_| world.write(id, &[(1, true)]));
    assert_eq!(are_due(&world), [true, false, true]);

    world.engine.now_ms = 11 * WEEK_MS;
    let cleanings = world.engine.cleanings;
    world.engine.clean();
    assert!(world.engine.cleanings > cleanings);
    world.write(id, &[(2, true)]);
    assert_eq!(are_due(&world), [true, false, true]);

    world.engine.shard.set_now(11 * WEEK_MS);
    rewritten(&mut world, SweepScope::Dirty);
    world.write(id, &[(3, true)]);
    assert_eq!(are_due(&world), [true, false, false]);
}

#[test]
fn the_second_sweep_removes_the_tombstones_of_an_idle_shard() {
    for key_index in [KeyIndex::On, KeyIndex::Off] {
        let mut world = World::new(1);
        let id = world.create("compacted", key_index, Cleanup::Compact, 0);
        world.write(id, &[(1, true), (1, false)]);
        fill(&mut world, id);
        let mut sweep = world.engine.begin_sweep(SweepScope::Dirty);
        // Time passes before the entry that ends the sweep.
        world.engine.now_ms += 1;
        while !world.engine.sweep_step(&mut sweep, 1000).unwrap() {}
        world.engine.shard.mark_obsolete(1000, &mut |_| true);
        world.engine.clean();
        assert_eq!(world.read(id).into_keys().next(), Some(1));
        assert!(world.engine.shard.is_sweep_due(0, 0));

        world.engine.now_ms += TOMBSTONE_GRACE_MS.cast_signed();
        rewritten(&mut world, SweepScope::Dirty);
        assert_eq!(world.read(id).into_keys().next(), Some(2), "{key_index:?}");
        assert!(!world.engine.shard.is_sweep_due(0, 0));
    }
}

#[test]
fn a_cleaned_batch_keeps_its_append_time_and_its_lag() {
    let mut world = World::new(1);
    let id = world.create("prices", KeyIndex::On, Cleanup::Compact, 500);
    for now_ms in [1000, 2000, 2001] {
        world.engine.now_ms = now_ms;
        world.write(id, &[(1, true)]);
    }
    world.engine.now_ms = 2500;
    let sweep = world.engine.sweep(SweepScope::WholeLog).unwrap();
    assert_eq!(sweep.within_lag().collect::<Vec<_>>(), [(id, 2501)]);
    assert_eq!(world.read(id).into_keys().collect::<Vec<_>>(), [1, 2]);
    assert_eq!([1, 2].map(|it| world.engine.shard.appended_ms(id, it)), [Some(2000), Some(2001)]);
    world.engine.now_ms = 2501;
    assert_eq!(world.engine.sweep(SweepScope::Dirty).unwrap().within_lag().count(), 0);
    assert_eq!(world.read(id).into_keys().collect::<Vec<_>>(), [2]);
}

#[test]
fn a_sweep_does_not_fill_the_disk() {
    let mut world = World::new(1);
    let id = world.create("keyed", KeyIndex::On, Cleanup::Compact, 0);
    fill(&mut world, id);
    let mut sweep = world.engine.begin_sweep(SweepScope::WholeLog);
    world.engine.disk.set_capacity(Some(checkpoint_room()));
    assert_eq!(world.engine.shard.seal(), Err(Obstacle::NoRoom));
    let waits = (0..5).find_map(|_| world.engine.sweep_step(&mut sweep, 1000).err());
    assert_eq!((waits, world.engine.cleanings), (Some(Obstacle::NoRoom), 0));
    world.engine.disk.set_capacity(None);
    while !world.engine.sweep_step(&mut sweep, 1000).unwrap() {}
    assert!(world.engine.cleanings > 0);
}

#[test]
fn files_and_copies_from_before_a_sweep_are_reported() {
    let mut world = World::new(1);
    let id = world.create("keyed", KeyIndex::On, Cleanup::Compact, 0);
    fill(&mut world, id);
    rewritten(&mut world, SweepScope::WholeLog);
    world.write(id, &[(100, false)]);
    let (disk, dir) = (world.engine.disk.clone(), Path::new(DIR));
    let (before, copy) = (disk.list(dir).unwrap(), world.engine.shard.copy().unwrap());
    let sweep = world.engine.sweep(SweepScope::WholeLog).unwrap();
    assert!(world.engine.shard.is_copied_from_before(&sweep));
    drop(copy);
    let _later = world.engine.shard.copy().unwrap();
    assert!(!world.engine.shard.is_copied_from_before(&sweep));

    let mut kinds = Vec::new();
    for path in before.iter().map(|name| dir.join(name)) {
        if disk.open(&path, Access::Read).is_err() {
            disk.create(&path).unwrap().write_at(0, &[IoSlice::new(b"left")]).unwrap();
            let left = world.engine.shard.left_by(&sweep).unwrap();
            kinds.extend(left.map(|left| left.extension().unwrap().to_str().unwrap().to_owned()));
            disk.remove(&path).unwrap();
        }
    }
    kinds.sort();
    kinds.dedup();
    assert_eq!(kinds, ["checkpoint", "history", "log"]);
}
