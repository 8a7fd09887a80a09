//! A whole node, used through its clients, against a model of what the guide promises.
//!
//! A seed draws the settings of a collection and the steps. `PRKDB_SEEDS` sets how many seeds run, from `PRKDB_SEED` on.
//! `PRKDB_JOBS` sets how many run at once, and `PRKDB_BIN` names another binary for the node. `PRKDB_PATIENCE` sets the
//! seconds after which a reader that gets nothing fails. In half of the seeds, most steps go through the command line or HTTP.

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
mod put_runs;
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

use plan::{Plan, Step};

/// A run with so many seeds must enter every counted path. Its temporary directory must be on a disk, not in memory.
const LONG_RUN_SEEDS: u64 = 60;

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

/// Runs a seed, and prints its result at once, because a long run may be interrupted.
fn failure(seed: u64) -> Option<String> {
    let report = run::wide_seed(seed, None).err();
    writeln!(std::io::stdout(), "seed {seed}: {}", report.as_deref().unwrap_or("ok")).unwrap();
    report.map(|report| report.split_inclusive('\n').take(1).collect())
}

/// Runs seeds, and returns the error of each that fails. A seed mostly waits for its node, so several run at once.
fn failures(seeds: Range<u64>) -> Vec<String> {
    let next = AtomicU64::new(seeds.start);
    let work = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let own = own.take_while(|seed| seeds.contains(seed));
        own.filter_map(failure).collect::<Vec<_>>()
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
#[ignore = "slow"]
fn planted_tombstones_that_count_towards_a_size_are_found() {
    find(
        "OwnTombstonesCounted",
        88,
        &["is missing\n", "no setting asks for", "has lost its value"],
    );
}

#[test]
#[ignore = "slow"]
fn planted_records_without_an_age_are_found() {
    find("OldPartitionUnmarked", 55, &["is kept beyond the retention by age"]);
}

/// Fails unless one of the seeds of CI reports an injected bug in these words. Only the seeds with a relevant step are run.
fn find_in_ci(bug: &str, words: &[&str], is_relevant: fn(&Plan, &Step) -> bool) {
    let first_step = |seed| {
        let plan = Plan::wide(seed);
        Some((plan.steps.iter().position(|step| is_relevant(&plan, step))?, seed))
    };
    let mut seeds: Vec<_> = (1..=12).filter_map(first_step).collect();
    seeds.sort_unstable();
    let mut reports =
        seeds.into_iter().filter_map(|(_, seed)| run::wide_seed(seed, Some(bug)).err());
    let report = reports.find(|report| words.iter().any(|it| report.contains(it)));
    let report = report.unwrap_or_else(|| panic!("no seed finds {bug}"));
    writeln!(std::io::stdout(), "{bug}: {}", report.lines().next().unwrap()).unwrap();
}

#[test]
#[ignore = "slow"]
fn injected_loss_of_headers_is_found() {
    find_in_ci("CopyDropsHeaders", &["has other headers"], |_, step| {
        matches!(step, Step::RestoreCollection)
    });
}

#[test]
#[ignore = "slow"]
fn injected_loss_of_settings_in_a_copy_is_found_by_later_steps() {
    find_in_ci(
        "CopyLosesLimits",
        &["expires in", "is kept beyond the retention by size"],
        |plan, step| {
            let settings = plan.create.settings.unwrap();
            matches!(step, Step::RestoreCollection)
                && settings.ttl_ms + settings.retention_bytes > 0
        },
    );
}

#[test]
#[ignore = "slow"]
fn injected_second_application_of_a_run_is_found() {
    find_in_ci("RunAppliedTwice", &["a run is applied twice"], |plan, step| match step {
        Step::Puts(keys) => !plan.options.has_script && keys.count > 1 && keys.deletions == 0,
        Step::PutRetry { keys, .. } => keys.first % 2 == 0,
        _ => false,
    });
}

#[test]
#[ignore = "slow"]
fn injected_short_direct_write_is_found() {
    find_in_ci("DirectWriteShort", &["a read from the disk"], |plan, step| {
        plan.options.writes_directly && matches!(step, Step::LargeValues(_))
    });
}

#[test]
#[ignore = "slow"]
fn injected_read_of_an_uncommitted_transaction_is_found() {
    find_in_ci("IsolationIgnored", &["belongs to an open or aborted transaction"], |_, step| {
        matches!(step, Step::KafkaTransaction { .. })
    });
}
