//! What readers of keys and of streams must find.

use std::collections::BTreeMap;

use prkdb_types::{DecompressLimit, batch::Batches};

use super::{Fate, PARTITIONS, World};
use crate::{Bounds, Shard, model_tests::engine::TOMBSTONE_GRACE_MS};

/// Reads to the end as a Kafka client does, which gets a batch in place of the last offsets if those have none.
fn read_on(shard: &Shard, (partition, is_committed): (u32, bool), (next, epoch): &mut (u64, i32)) {
    let bounds = shard.stream_bounds(partition);
    let end = if is_committed { bounds.high_watermark } else { shard.log_end(partition) };
    let fetch = if is_committed { Shard::fetch } else { Shard::fetch_uncommitted };
    *next = bounds.log_start.max(*next);
    while *next < end {
        let fetched = fetch(shard, partition, *next, 700).unwrap();
        let mut epochs: Vec<_> =
            Batches::new(fetched.parts).map(|batch| batch.unwrap().header().leader_epoch).collect();
        if epochs.is_empty() && fetched.next_offset == end {
            epochs.push(shard.epoch_before(partition, end).unwrap().unwrap());
        }
        for found in epochs {
            assert!(found >= *epoch, "the leader epoch falls after offset {next}");
            *epoch = found;
        }
        assert!(fetched.next_offset > *next);
        *next = fetched.next_offset;
    }
}

impl World {
    /// Returns the value and version of each key, by a replay of the committed records.
    pub(super) fn index(&self, partition: u32, now_ms: i64) -> BTreeMap<Vec<u8>, (Vec<u8>, u64)> {
        let mut keys = BTreeMap::new();
        for (offset, record) in
            self.log[&partition].by_offset.iter().filter(|(_, it)| it.fate == Fate::Committed)
        {
            match record.value.clone().filter(|_| record.expires_ms > now_ms) {
                Some(value) => keys.insert(record.key.clone(), (value, *offset)),
                None => keys.remove(&record.key),
            };
        }
        keys
    }

    pub(super) fn check(&mut self) {
        self.engine.commit();
        let shard = &self.engine.shard;
        for (partition, collection) in PARTITIONS {
            let (log, bounds) = (&self.log[&partition], shard.stream_bounds(partition));
            let open = log.by_offset.iter().find(|(_, it)| matches!(it.fate, Fate::Open(_)));
            let stable = open.map_or(log.end, |(offset, _)| *offset);
            assert_eq!((bounds.high_watermark, shard.log_end(partition)), (stable, log.end));
            let records = |end| log.by_offset.range(bounds.log_start..end).map(|(_, it)| it);
            let waiting = records(log.end).filter(|it| it.fate != Fate::Aborted).count();
            let (mut from, mut read, mut count) = (bounds.log_start, BTreeMap::new(), 0);
            while from < bounds.high_watermark {
                let fetched = shard.fetch(partition, from, 700).unwrap();
                for batch in Batches::new(fetched.parts) {
                    let records = batch.unwrap().records(DecompressLimit::new(1 << 20)).unwrap();
                    for record in records.iter().map(Result::unwrap).filter(|it| it.offset >= from)
                    {
                        let written = &log.by_offset[&record.offset];
                        assert!(
                            written.fate == Fate::Committed
                                && record.offset < bounds.high_watermark
                        );
                        assert_eq!(record.value, written.value.as_deref());
                        read.insert(&written.key, &written.value);
                        count += 1;
                    }
                }
                assert!(fetched.next_offset > from);
                from = fetched.next_offset;
            }
            // A reader that stops at the stable end has the last committed value of each key before it.
            let committed = || records(stable).filter(|it| it.fate == Fate::Committed);
            let mut expected: BTreeMap<_, _> = committed().map(|it| (&it.key, &it.value)).collect();
            read.retain(|_, value| value.is_some());
            expected.retain(|_, value| value.is_some());
            assert!(read == expected, "a reader of partition {partition} ends with other values");
            assert!(partition != 3 || count == committed().count());
            // Offsets that compaction has emptied between two aborted runs count as aborted.
            let compacted = committed().count() - count;
            let counted = usize::try_from(shard.records_from(partition, 0)).unwrap();
            assert!((waiting - compacted..=waiting).contains(&counted));
            if partition != 4 {
                let expected = self.index(partition, shard.log_time_ms());
                for key in (0..30).map(|number| format!("{partition}-{number}").into_bytes()) {
                    let found = shard
                        .get(collection, &key)
                        .unwrap()
                        .map(|it| (it.value.to_vec(), it.version));
                    assert_eq!(found.as_ref(), expected.get(&key));
                }
            }
        }
        self.check_readers();
        self.check_old_positions();
    }

    /// A reader that resumes in or beside a gap gets the next committed record. Partition 3 is not compacted.
    fn check_old_positions(&self) {
        let shard = &self.engine.shard;
        let log = &self.log[&3];
        let Bounds { log_start, high_watermark } = shard.stream_bounds(3);
        for &position in
            log.old_positions.iter().filter(|it| (log_start..high_watermark).contains(it))
        {
            let mut from = position;
            let mut first = None;
            while first.is_none() && from < high_watermark {
                let fetched = shard.fetch(3, from, 1).unwrap();
                assert!(fetched.next_offset > from);
                from = fetched.next_offset;
                first = Batches::new(fetched.parts).next().map(|it| it.unwrap().base_offset());
            }
            let mut later = log.by_offset.range(position..high_watermark);
            let expected = later.find(|(_, it)| it.fate == Fate::Committed).map(|(at, _)| *at);
            assert_eq!(first, expected, "the first record from offset {position}");
        }
    }

    /// Some readers go on from where they were, and new ones begin at the start.
    fn check_readers(&mut self) {
        let shard = &self.engine.shard;
        for view in PARTITIONS.into_iter().flat_map(|(it, _)| [(it, true), (it, false)]) {
            if self.rng.below(3) == 0 {
                read_on(shard, view, self.readers.entry(view).or_default());
            }
            if self.rng.below(20) == 0 {
                read_on(shard, view, &mut (0, 0));
            }
        }
    }
}

#[test]
fn aborted_runs_become_one_when_compaction_has_emptied_the_offsets_between_them() {
    let mut world = World::new(1);
    let abort = |world: &mut World| {
        let (request, _) = world.batch(PARTITIONS[0], Some(1));
        world.engine.accept(&request);
        let end = super::EndTransaction { is_commit: false, ..world.decide_end(1) };
        world.engine.accept(&super::WriteRequest::End(end));
        world.ended.insert(1, end);
    };
    for _ in 0..300 {
        abort(&mut world);
        let (plain, _) = world.batch(PARTITIONS[0], None);
        world.engine.accept(&plain);
        world.engine.commit();
        world.engine.now_ms += 30;
    }
    let runs = |world: &World| world.engine.shard.aborted_runs(1);
    assert_eq!(runs(&world), 300);
    world.clean();
    // The tombstones between the runs stay for their retention, which begins when the log's time has moved.
    for ms in [1, TOMBSTONE_GRACE_MS] {
        world.engine.now_ms += ms.cast_signed();
        let (plain, _) = world.batch(PARTITIONS[0], None);
        world.engine.accept(&plain);
        world.clean();
    }
    assert!(runs(&world) < 100, "{} runs are left for 30 keys", runs(&world));
}
