//! The embedded engine at its fastest: batches, with `Durability::Relaxed`, which answers before the sync.
//!
//! `cargo run --release --example max_performance [RECORDS]`

#![expect(clippy::print_stdout, reason = "it shows what it measured")]
#![expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]

mod support;

use std::time::Instant;

use bytes::Bytes;
use prkdb::{
    PrkDb,
    db::{CollectionSettings, Durability, Event, KeyIndex},
};
use support::{VALUE_BYTES, report};

/// The number of records in a batch.
const BATCH: u32 = 1_000;

fn main() -> anyhow::Result<()> {
    let batches = support::records(2_000_000)?.div_ceil(BATCH);
    let records = batches.saturating_mul(BATCH);
    let dir = tempfile::tempdir()?;
    let builder = PrkDb::builder().with_data_dir(dir.path().join("data"));
    let db = builder.with_durability(Durability::Relaxed).build()?;
    let value = Bytes::from_static(&[7; VALUE_BYTES]);

    let keyed = CollectionSettings::with_partitions(1);
    let unkeyed = CollectionSettings { key_index: KeyIndex::Off, ..keyed };
    let events = db.stream_in(&db.create_collection("events", unkeyed).wait()?);
    let batch = vec![Event::new(value.clone()); BATCH as usize];
    let begun = Instant::now();
    for _ in 0..batches {
        events.append(0, &batch).wait()?;
    }
    report("append events, not synced", records, begun.elapsed());

    let (begun, mut next) = (Instant::now(), 0);
    while next < u64::from(records) {
        next = events.read(0, next, 1 << 20)?.next_offset;
    }
    report("read events", records, begun.elapsed());

    // An event with a key is a put.
    let keys = db.create_collection("keys", keyed).wait()?;
    let (stream, begun) = (db.stream_in(&keys), Instant::now());
    for first in (0..records).step_by(BATCH as usize) {
        let put = |number: u32| Event::new(value.clone()).with_key(number.to_be_bytes().to_vec());
        stream.append(0, &(first..first + BATCH).map(put).collect::<Vec<_>>()).wait()?;
    }
    report("put keys in order, not synced", records, begun.elapsed());

    let begun = Instant::now();
    let found =
        db.kv_in(&keys).scan_prefix("")?.try_fold(0, |found, row| row.map(|_| found + 1))?;
    anyhow::ensure!(found == records, "the scan found {found} of {records} keys");
    report("scan keys", records, begun.elapsed());
    Ok(())
}
