//! Reads of keys on a disk that flips bits, in uncompressed batches and in compressed ones that are several times as large as the cache.

use std::{
    collections::BTreeMap,
    ops::Bound,
    path::{Path, PathBuf},
};

use prkdb_testkit::Rng;
use prkdb_types::{BatchBuilder, Compression, ProducerStamp};

use super::engine::{COLLECTION, DIR, Engine, MEMORY, batch_of, partition_of, put};
use crate::{
    Found, KeyRange, StorageError, ValueReader,
    bug::{self, Bug},
    disk::Disk as _,
    log::RecordSum,
    sequencer::Condition,
};

const BATCH_RECORDS: usize = 100;

/// The value and the version of each key.
type Model = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

/// The first byte selects a partition that is compacted.
fn key(number: usize) -> Vec<u8> {
    [&[0], &number.to_be_bytes()[5..]].concat()
}

/// Writes keys in compressed batches.
fn write(
    engine: &mut Engine,
    model: &mut Model,
    numbers: impl Iterator<Item = usize>,
    value_of: impl FnMut(usize) -> Vec<u8>,
) {
    write_with(Compression::Lz4, (engine, model), numbers, value_of);
}

fn write_with(
    compression: Compression,
    (engine, model): (&mut Engine, &mut Model),
    numbers: impl Iterator<Item = usize>,
    mut value_of: impl FnMut(usize) -> Vec<u8>,
) {
    let records: Vec<_> = numbers.map(|number| (key(number), Some(value_of(number)))).collect();
    for records in records.chunks(BATCH_RECORDS) {
        let builder = BatchBuilder::new(ProducerStamp::NONE, compression);
        let first = engine.accept(&batch_of(builder, partition_of(&[0]), records));
        engine.commit();
        for (version, (key, value)) in (first..).zip(records) {
            model.insert(key.clone(), (value.clone().unwrap(), version));
        }
    }
}

fn scattered(count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |at| at * 7919 % count)
}

fn open_scan(engine: &Engine) -> (KeyRange, ValueReader) {
    let snapshot = engine.shard.scan(COLLECTION).unwrap();
    (snapshot.range(Bound::Unbounded, Bound::Unbounded), snapshot.values())
}

/// The keys of a scan that are left, and the content that its snapshot must have.
struct Scan {
    rest: KeyRange,
    values: ValueReader,
    content: Model,
}

/// Compares a read with the model. It may fail only while a bit is flipped.
fn check(
    read: Result<Found, StorageError>,
    (value, version): &(Vec<u8>, u64),
    is_damaged: bool,
) -> Result<(), String> {
    match read {
        Ok(it) if (&it.value[..], it.version, it.timestamp_ms) == (value, *version, 4) => Ok(()),
        Err(StorageError::Corrupt { .. }) if is_damaged => Ok(()),
        other => Err(format!("version {version}: {other:?}")),
    }
}

/// Returns a file and a position in the batch of a key, often in its header.
fn draw_position(engine: &Engine, rng: &mut Rng, key: &[u8]) -> (PathBuf, u64) {
    let leaf = engine.shard.leaf(COLLECTION, key).unwrap();
    let (_, values) = open_scan(engine);
    let segment = values.segments.get(leaf.segment.into()).unwrap();
    let len = segment.read_batch(leaf.position.into()).unwrap().len();
    let in_record = (61 + leaf.start as usize + rng.below(30)).min(len - 1);
    let places = [rng.below(8), rng.below(61), rng.below(len), rng.below(len), in_record];
    (segment.path.clone(), u64::from(leaf.position) + rng.pick(&places) as u64)
}

fn run(rng: &mut Rng) -> Result<(), String> {
    let (mut engine, mut model) = (Engine::new(), Model::new());
    let count = rng.pick(&[300, 2000]);
    // The values of later keys are much larger than those from which a scan has estimated its memory.
    let draw_value = |rng: &mut Rng, number: usize| {
        let len = rng.below(if number < count * 3 / 4 { 60 } else { 700 });
        [rng.bytes(len.min(20)), vec![7; len]].concat()
    };
    let codec = rng.pick(&[Compression::Lz4, Compression::None]);
    write_with(codec, (&mut engine, &mut model), scattered(count), |it| draw_value(rng, it));
    let (mut scans, mut share) = (Vec::<Scan>::new(), engine.budget.reads().share());
    for _ in 0..40 {
        match rng.below(8) {
            0 if scans.len() < 3 => {
                let (rest, values) = open_scan(&engine);
                scans.push(Scan { rest, values, content: model.clone() });
            }
            1 => drop(share.resize(rng.pick(&[0, 0, 20 << 10, 56 << 10]))),
            2 => {
                let numbers = scattered(count).skip(rng.below(count));
                write_with(codec, (&mut engine, &mut model), numbers, |it| draw_value(rng, it));
                engine.clean();
            }
            _ => {}
        }
        let aimed = key(rng.below(count));
        let flipped = (rng.below(2) == 0).then(|| draw_position(&engine, rng, &aimed));
        let bit = rng.pick(&[0, 1, 2, 3, 4, 5, 6, 7]);
        let flip =
            || flipped.iter().for_each(|(at, to)| engine.disk.flip_bit(at, *to, bit).unwrap());
        let get = |key: &Vec<u8>, is_damaged| {
            check(engine.shard.get(COLLECTION, key).map(Option::unwrap), &model[key], is_damaged)
        };
        flip();
        get(&aimed, flipped.is_some())?;
        for Scan { rest, values, content } in &mut scans {
            values.prefetch(rest.clone().take(rng.below(20)).map(|(_, leaf)| leaf));
            for _ in 0..rng.below(200) {
                let Some((key, leaf)) = rest.next() else { break };
                check(
                    values.read_before(leaf, || rest.clone()),
                    &content[&key],
                    flipped.is_some(),
                )?;
            }
            values.end_page();
        }
        // A transient error of the disk leaves nothing in the cache.
        flip();
        get(&aimed, false)?;
        scans.retain(|scan| scan.rest.clone().next().is_some());
        let reads = engine.budget.reads();
        assert!(reads.batch_bytes().0 + reads.shared_bytes().0 <= MEMORY.reads);
    }
    let reads = std::sync::Arc::clone(engine.budget.reads());
    drop((engine, scans, share));
    assert_eq!((reads.batch_bytes().0, reads.shared_bytes().0), (0, 0));
    Ok(())
}

#[test]
fn gets_and_scans_return_the_written_record_or_an_error() {
    let mut rng = Rng::from_env();
    for _ in 0..prkdb_testkit::sweep(60) {
        run(&mut rng).unwrap();
    }
}

#[test]
fn planted_reads_without_a_check_return_damaged_records() {
    let (mut rng, _planted) = (Rng::from_env(), bug::plant(Bug::ReadsNotChecked));
    assert!((0..200).any(|_| run(&mut rng).is_err()));
}

#[test]
fn uncompressed_record_is_verified_too() {
    let mut engine = Engine::new();
    engine.accept(&put(&key(1), &[7; 100], None, Condition::None));
    engine.commit();
    let leaf = engine.shard.leaf(COLLECTION, &key(1)).unwrap();
    let (_, values) = open_scan(&engine);
    let segment = values.segments.get(leaf.segment.into()).unwrap();
    engine.disk.flip_bit(&segment.path, u64::from(leaf.position) + 120, 0).unwrap();
    assert!(matches!(engine.shard.get(COLLECTION, &key(1)), Err(StorageError::Corrupt { .. })));
}

#[test]
fn record_with_a_checksum_is_read_intact_or_not_at_all_after_any_flipped_bit() {
    let (mut engine, mut model) = (Engine::new(), Model::new());
    write_with(Compression::None, (&mut engine, &mut model), 0..100, |_| vec![7; 10]);
    let leaf = engine.shard.leaf(COLLECTION, &key(1)).unwrap();
    let (_, values) = open_scan(&engine);
    let segment = values.segments.get(leaf.segment.into()).unwrap();
    // The header of the batch, and its first three records.
    let (record, end) = (61 + u64::from(leaf.start), 61 + 3 * u64::from(leaf.start));
    for (byte, bit) in (0..end).flat_map(|byte| (0..8).map(move |bit| (byte, bit))) {
        let flip =
            || engine.disk.flip_bit(&segment.path, u64::from(leaf.position) + byte, bit).unwrap();
        flip();
        let read = engine.shard.get(COLLECTION, &key(1)).map(Option::unwrap);
        let is_in_record = (record..record + u64::from(leaf.start)).contains(&byte);
        assert!(!is_in_record || read.is_err(), "byte {byte}, bit {bit}");
        check(read, &model[&key(1)], byte < 61 || is_in_record).unwrap();
        // The same damage in both halves of a number must not cancel out.
        let flip_later = || {
            engine.disk.flip_bit(&segment.path, u64::from(leaf.position) + byte + 4, bit).unwrap();
        };
        flip_later();
        check(engine.shard.get(COLLECTION, &key(1)).map(Option::unwrap), &model[&key(1)], true)
            .unwrap();
        flip_later();
        flip();
    }
}

#[test]
fn checksums_of_a_large_index_outlast_a_restart_and_no_read_depends_on_their_file() {
    let (mut engine, mut model) = (Engine::new(), Model::new());
    write_with(Compression::None, (&mut engine, &mut model), scattered(33_000), |_| vec![7; 3]);
    let sums = |engine: &Engine| open_scan(engine).0.map(|(_, leaf)| leaf.sum).collect::<Vec<_>>();
    let file = |engine: &Engine| {
        let names = engine.disk.list(Path::new(DIR)).unwrap().into_iter();
        let mut paths = names
            .map(|name| Path::new(DIR).join(name))
            .filter(|it| it.extension().is_some_and(|it| it == "sums"));
        paths.next().filter(|_| paths.next().is_none()).expect("there is one file of checksums")
    };
    let written = sums(&engine);
    assert!(!written.contains(&RecordSum::NONE));
    engine.tick();
    engine.tick();
    let engine = engine.restart().restart();
    assert_eq!(sums(&engine), written);

    engine.disk.flip_bit(&file(&engine), 0, 0).unwrap();
    let engine = engine.restart();
    assert_ne!(sums(&engine)[0], written[0]);
    check(engine.shard.get(COLLECTION, &key(0)).map(Option::unwrap), &model[&key(0)], false)
        .unwrap();
    engine.disk.remove(&file(&engine)).unwrap();
    let engine = engine.restart();
    assert_eq!(sums(&engine), vec![RecordSum::NONE; 33_000]);
    check(engine.shard.get(COLLECTION, &key(9)).map(Option::unwrap), &model[&key(9)], false)
        .unwrap();
}

/// Scans all keys. Returns the decompressed bytes, and whether the scan has read ahead.
fn decompressed_by_scan(engine: &Engine) -> (usize, bool) {
    let (mut rest, mut values) = open_scan(engine);
    let (mut bytes, mut has_read_ahead) = (0, false);
    while let Some((_, leaf)) = rest.next() {
        if values.wants_leaves() {
            bytes += values.decompressed_bytes();
        }
        values.read_before(leaf, || rest.clone()).unwrap();
        has_read_ahead |= values.reads_ahead();
    }
    (bytes + values.decompressed_bytes(), has_read_ahead)
}

#[test]
fn scan_decompresses_a_batch_once_or_once_for_each_run_beyond_the_cache() {
    // The number of keys, whether they are written in order, and the largest number of passes over the batches.
    for (count, is_ordered, passes_max) in [(500, false, 1), (6000, true, 1), (6000, false, 20)] {
        let (mut engine, mut model) = (Engine::new(), Model::new());
        let numbers = (0..count).zip(scattered(count));
        let numbers = numbers.map(|(ordered, other)| if is_ordered { ordered } else { other });
        write(&mut engine, &mut model, numbers, |number| format!("{number:090}").into_bytes());
        let (bytes, has_read_ahead) = decompressed_by_scan(&engine);
        assert!(bytes <= passes_max * count * 105, "{count} keys: {bytes} bytes");
        assert_eq!(has_read_ahead, passes_max > 1, "{count} keys");
        if count == 500 {
            assert_eq!(decompressed_by_scan(&engine), (0, false));
        }
    }
}

#[test]
fn cached_batches_are_dropped_with_the_last_reader_of_their_segment() {
    let (mut engine, mut model, mut rng) = (Engine::new(), Model::new(), Rng::from_env());
    write(&mut engine, &mut model, 0..100, |_| rng.bytes(90));
    let (_, values) = open_scan(&engine);
    engine.shard.get(COLLECTION, &key(0)).unwrap();
    let cached = engine.budget.reads().batch_bytes().0;
    for _ in 0..10 {
        write(&mut engine, &mut model, 0..100, |_| rng.bytes(90));
    }
    engine.clean();
    // The shard releases a removed segment at the second call.
    engine.shard.forget_removed();
    engine.shard.forget_removed();
    assert!(cached > 0 && engine.budget.reads().batch_bytes().0 == cached);
    drop(values);
    assert_eq!(engine.budget.reads().batch_bytes().0, 0);
}
