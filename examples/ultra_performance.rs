//! Single puts and gets of the embedded engine, with every put synced before its answer.
//!
//! `cargo run --release --example ultra_performance [KEYS]`

#![expect(clippy::print_stdout, reason = "it shows what it measured")]
#![expect(clippy::disallowed_methods, reason = "a measurement reads the clock")]

mod support;

use std::{collections::VecDeque, ops::Range, thread, time::Instant};

use anyhow::Context as _;
use prkdb::{PrkDb, db::Kv};
use support::{VALUE_BYTES, report};

/// Returns a key. Consecutive numbers give keys that are far apart.
fn key(number: u32) -> [u8; 8] {
    u64::from(number).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()
}

fn main() -> anyhow::Result<()> {
    let keys = support::records(1_000_000)?;
    let dir = tempfile::tempdir()?;
    let db = PrkDb::open(dir.path().join("data"))?;
    let kv = db.kv();

    // One sync covers all puts that are in flight.
    for (in_flight, count) in [(1, keys.min(2_000)), (256, keys)] {
        let (begun, mut replies) = (Instant::now(), VecDeque::new());
        for number in 0..count {
            replies.push_back(kv.put(key(number).to_vec(), vec![7; VALUE_BYTES]));
            if replies.len() == in_flight {
                replies.pop_front().context("no put is in flight")?.wait()?;
            }
        }
        replies.into_iter().try_for_each(|reply| reply.wait().map(drop))?;
        report(&format!("put, synced, {in_flight} in flight"), count, begun.elapsed());
    }

    let begun = Instant::now();
    get(&kv, 0..keys)?;
    report("get, one thread", keys, begun.elapsed());

    let threads = u32::try_from(thread::available_parallelism()?.get())?;
    let (begun, share) = (Instant::now(), keys.div_ceil(threads));
    thread::scope(|scope| {
        let read = |first: u32| {
            let kv = &kv;
            scope.spawn(move || get(kv, first..keys.min(first.saturating_add(share))))
        };
        let readers: Vec<_> = (0..keys).step_by(share as usize).map(read).collect();
        readers
            .into_iter()
            .try_for_each(|reader| reader.join().ok().context("a reader panicked")?)
    })?;
    report(&format!("get, {threads} threads"), keys, begun.elapsed());
    Ok(())
}

fn get(kv: &Kv, numbers: Range<u32>) -> anyhow::Result<()> {
    for number in numbers {
        kv.get(key(number)).wait()?.with_context(|| format!("key {number} is missing"))?;
    }
    Ok(())
}
