//! A whole node, used through its clients, against a model of what the guide promises.
//!
//! A seed draws the settings of a collection and the steps. `PRKDB_SEEDS` sets how many seeds run, from `PRKDB_SEED` on.
//! `PRKDB_JOBS` sets how many run at once, and `PRKDB_BIN` names another binary for the node. `PRKDB_PATIENCE` sets the
//! seconds after which a reader that gets nothing fails. In half of the seeds, most steps go through the command line or HTTP.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a failed set-up should stop the test"
)]

mod bounds;
mod checks;
mod coverage;
mod damage;
mod kafka;
mod kafka_writes;
mod large;
mod limits;
mod node;
mod offsets;
mod operator;
mod paths;
mod plan;
mod readers;
mod restores;
mod retries;
mod run;
mod script;
mod writes;

use std::{
    io::Write as _,
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
    thread,
};

/// A run with so many seeds must enter every counted path. Its temporary directory must be on a disk, not in memory.
const LONG_RUN_SEEDS: u64 = 60;

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

/// Runs seeds, and returns the report of each that fails. A seed mostly waits for its node, so several run at once.
fn failures(seeds: Range<u64>) -> Vec<String> {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let own = own.take_while(|seed| seeds.contains(seed));
        own.filter_map(|seed| run::wide_seed(seed, None).err()).collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        let jobs: Vec<_> = (0..number("PRKDB_JOBS", 8)).map(|_| scope.spawn(work)).collect();
        jobs.into_iter().flat_map(|job| job.join().unwrap()).collect()
    })
}

#[test]
fn a_node_keeps_its_promises_through_random_steps() {
    let (first, count) = (number("PRKDB_SEED", 1), number("PRKDB_SEEDS", 4));
    let failures = failures(first..first + count);
    let paths = paths::counts();
    writeln!(std::io::stdout(), "paths entered: {paths:?}").unwrap();
    assert!(
        failures.is_empty(),
        "{}\n{} of {count} seeds failed",
        failures.concat(),
        failures.len()
    );
    assert!(
        count < LONG_RUN_SEEDS || paths.values().all(|times| *times > 0),
        "a path was never entered"
    );
}

/// In these seeds a retention by size and a truncation end before a child's first record, after the node's own.
#[test]
fn a_child_that_loses_no_record_of_a_user_keeps_its_inherited_keys() {
    assert_eq!([207, 605].map(|seed| run::seed(seed, None)), [Ok(()), Ok(())]);
}

/// Fails unless a seed reports a planted defect in these words. The likely seed only saves time.
fn find(bug: &str, likely: u64, words: &[&str]) {
    let mut reports =
        [likely].into_iter().chain(1..=200).filter_map(|seed| run::seed(seed, Some(bug)).err());
    assert!(
        reports.any(|report| words.iter().any(|it| report.contains(it))),
        "no seed finds {bug}"
    );
}

#[test]
fn planted_tombstones_that_count_towards_a_size_are_found() {
    find(
        "OwnTombstonesCounted",
        88,
        &["is missing\n", "no setting asks for", "has lost its value"],
    );
}

#[test]
fn planted_records_without_an_age_are_found() {
    find("OldPartitionUnmarked", 55, &["is kept beyond the retention by age"]);
}
