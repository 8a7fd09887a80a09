//! How much of the log a reader and the check for damage read.

use super::{
    SEGMENT_BYTES,
    rig::{Rig, kept},
};

#[test]
fn a_quiet_partition_is_prefetched_and_a_busy_one_is_left_to_the_kernel() {
    for busy_batches in [2, 8] {
        let mut rig = Rig::new(&[kept(), kept(), kept()]);
        for _ in 0..20 {
            rig.write(1, 0..1, Some(100));
            (0..busy_batches).for_each(|_| rig.write(2, 0..1, Some(1500)));
        }
        rig.roll(3);
        assert_eq!(rig.read(2).len(), 20 * busy_batches);
        let busy = rig.engine.disk.prefetched_bytes();
        assert!(busy < SEGMENT_BYTES, "{busy}");
        assert_eq!(rig.read(1).len(), 20);
        assert!(rig.engine.disk.prefetched_bytes() - busy >= 20 * 170);
    }
}

#[test]
fn a_check_for_damage_can_begin_with_the_segment_of_any_byte() {
    let mut rig = Rig::new(&[kept()]);
    (0..4).for_each(|_| rig.roll(1));
    let shard = &rig.engine.shard;
    let all = shard.written_bytes();
    for skipped in [0, 1, all / 2, all - 1] {
        let mut pace = |_| std::ops::ControlFlow::Continue(());
        let read = shard.read_for_damage_from(skipped, &mut pace, &mut |_, _| {}).unwrap();
        let rest = all - skipped;
        assert!((rest..rest + SEGMENT_BYTES).contains(&read.bytes), "{read:?} of {rest}");
    }
}
