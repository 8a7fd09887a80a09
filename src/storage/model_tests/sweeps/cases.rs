//! What a sweep leaves alone, when it is due, and why it waits.

use std::{io::IoSlice, ops::ControlFlow, path::Path};

use prkdb_types::{Cleanup, KeyIndex};

use super::{Counts, DIR, MARK, TOMBSTONE_GRACE_MS, World};
use crate::{
    Install, Obstacle, Rewritten, SweepScope,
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

#[test]
fn only_collections_with_earlier_values_or_tombstones_are_reported() {
    let mut world = World::new(1);
    let unchanged = world.create("unchanged", KeyIndex::On, Cleanup::Keep, 0);
    let events = world.create("events", KeyIndex::Off, Cleanup::Keep, 0);
    world.write(unchanged, &[(1, true), (2, true)]);
    world.write(events, &[(1, true), (1, false), (2, true)]);
    assert_eq!(world.engine.shard.collections_with_history(), [0; 0]);
    let found = [0, 1, 2].map(|from| world.engine.shard.find_tombstone(events, from..3).unwrap());
    assert_eq!(found, [ControlFlow::Break(()), ControlFlow::Break(()), ControlFlow::Continue(3)]);
    world.trim(events, 2);
    assert_eq!(world.engine.shard.find_tombstone(events, 0..3).unwrap(), ControlFlow::Continue(3));
}

#[test]
fn a_young_tombstone_is_rewritten_only_if_it_is_trimmed() {
    let mut world = World::new(1);
    let id = world.create("keyed", KeyIndex::On, Cleanup::Compact, 0);
    world.write(id, &[(1, false), (2, true)]);
    assert_eq!(rewritten(&mut world, SweepScope::Dirty), Rewritten::default());
    world.trim(id, 1);
    assert!(rewritten(&mut world, SweepScope::Dirty).segments > 0);
    assert!(!world.engine.shard.is_sweep_due(0, 0));
}

#[test]
fn the_estimate_includes_the_cleaned_segments_that_a_write_can_make_dirty() {
    for key_index in [KeyIndex::On, KeyIndex::Off] {
        let mut world = World::new(1);
        let id = world.create("compacted", key_index, Cleanup::Compact, 0);
        fill(&mut world, id);
        rewritten(&mut world, SweepScope::WholeLog);
        world.write(id, &[100, 160, 220, 280, 339].map(|key| (key, true)));
        let estimate = world.engine.shard.sweep_estimate();
        let all = rewritten(&mut world, SweepScope::WholeLog);
        assert!(all.segments > 2 && all.segments <= estimate.segments, "{all:?} {estimate:?}");
    }
}

#[test]
fn a_sweep_reports_a_batch_that_it_cannot_examine() {
    let mut world = World::new(1);
    let id = world.create("events", KeyIndex::Off, Cleanup::Keep, 0);
    world.write(id, &[(1, true), (2, true)]);
    world.trim(id, 1);
    let mut sweep = world.engine.begin_sweep(SweepScope::Dirty);
    let (disk, dir) = (&world.engine.disk, Path::new(DIR));
    for name in disk.list(dir).unwrap() {
        let file = disk.open(&dir.join(name), Access::ReadWrite).unwrap();
        let mut bytes = vec![0; file.len().unwrap().try_into().unwrap()];
        file.read_at(0, &mut bytes).unwrap();
        if let Some(at) = bytes.windows(MARK.len()).position(|it| it == MARK.as_bytes()) {
            file.write_at(at as u64, &[IoSlice::new(b"?")]).unwrap();
        }
    }
    world.engine.shard.sweep(&mut sweep, true, 1000, &mut |_| true);
    assert!(sweep.unreadable().is_some());
}

#[test]
fn a_snapshot_of_another_replica_ends_a_sweep() {
    let (mut leader, mut follower) = (World::new(1), World::new(1).engine);
    let id = leader.create("keyed", KeyIndex::On, Cleanup::Compact, 0);
    fill(&mut leader, id);
    leader.engine.tick();
    let mut sweep = follower.begin_sweep(SweepScope::WholeLog);
    let copy = leader.engine.shard.copy().unwrap().unwrap();
    let prepared = follower.shard.prepare_snapshot(&copy, &mut |_| ControlFlow::Continue(()));
    assert_eq!(follower.sweep_step(&mut sweep, 1000), Err(Obstacle::Replaced));
    let mark = follower.shard.mark().unwrap();
    follower.drive();
    let installed = follower.shard.install(prepared.unwrap(), mark).unwrap();
    assert!(matches!(installed, Install::Done(_)));
    assert_eq!(follower.sweep_step(&mut sweep, 1000), Err(Obstacle::Replaced));
}

#[test]
fn the_command_erases_a_lost_write_also_from_the_copy_of_a_log() {
    for is_copied in [false, true] {
        let mut world = World::new(1);
        let id = world.create("events", KeyIndex::Off, Cleanup::Keep, 0);
        world.engine.now_ms = WEEK_MS;
        world.engine.shard.set_now(WEEK_MS);
        rewritten(&mut world, SweepScope::WholeLog);
        world.write(id, &[(1, true)]);
        (0..3).for_each(|_| world.lose_write_in_election());
        fill(&mut world, id);
        if is_copied {
            world.engine.tick();
            world = world.start_again(super::Engine::replaced_by_snapshot);
        }
        assert!(!world.stored().is_disjoint(&world.never_committed));
        rewritten(&mut world, SweepScope::WholeLog);
        assert!(world.stored().is_disjoint(&world.never_committed));
    }
}
