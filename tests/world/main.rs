//! Whole nodes and real clients in a simulation. A seed draws a cluster, its faults and an operator's steps, and repeats a
//! run exactly. `docs/internals/simulation.md` describes it.
//!
//! `PRKDB_SEEDS` sets how many seeds run, from `PRKDB_SEED` on. This runs one again, and prints the logs of its nodes:
//! `PRKDB_SIM_SEED=17 cargo test --workspace --test world -- --ignored one_seed`

#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![expect(clippy::unwrap_used, reason = "a failed set-up should stop the test")]
#![expect(clippy::indexing_slicing, reason = "a host that is not there is a defect of the test")]

mod archive;
mod backups;
mod bucket;
mod chance;
mod disaster;
mod faults;
mod groups;
#[path = "../cluster/history.rs"]
mod history;
mod hosts;
mod kafka;
mod kafka_groups;
mod kafka_transactions;
mod keys;
mod ledger;
mod log;
mod names;
mod network;
mod operator;
mod os;
mod outage;
mod planted;
mod run;
mod scheduler;
mod scripts;
mod streams;
mod table;
mod transfers;
mod wide;

use std::{
    env, fs,
    io::{self, Write as _},
    ops::Range,
    process::{self, Command},
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use run::Story;

/// What follows is the result of a run.
const MARK: &str = "\n== result: ";

/// The beginnings of the names of seeds: faults that end by themselves, and a lost majority.
const FAULTS: &str = "";
const RECOVERY: &str = "recovery-";
/// The same two, for a cluster with an archive.
const ARCHIVE: &str = "archive-";
const ARCHIVE_RECOVERY: &str = "archive-recovery-";
/// More kinds of clients, and an outage during which progress is checked.
const WIDE: &str = "wide-";
/// A fixed story, whose number is that of the seed.
const SCRIPT: &str = "script-";

fn number(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

fn print(text: &str) {
    io::stdout().write_all(format!("{text}\n").as_bytes()).unwrap();
}

/// Prints the log and a result, and ends the process with all its nodes.
#[expect(clippy::exit, reason = "the threads of a run never end")]
fn end(code: i32, result: &str) -> ! {
    print(&format!("{}{MARK}{result}", log::lines(0).join("\n")));
    process::exit(code)
}

#[test]
#[ignore = "the other tests start it in a new process for each seed"]
fn one_seed() {
    let name = env::var("PRKDB_SIM_SEED").expect("PRKDB_SIM_SEED");
    let seed = name.rsplit('-').next().unwrap();
    let story = match name.trim_start_matches(ARCHIVE).trim_end_matches(seed) {
        FAULTS => Story::Faults,
        RECOVERY => Story::Disaster,
        WIDE => Story::Wide,
        SCRIPT => Story::Script,
        kind => panic!("no seed begins with {kind}"),
    };
    std::panic::set_hook(Box::new(|panic| end(1, &panic.to_string())));
    end(0, &run::run(seed.parse().unwrap(), story, name.starts_with(ARCHIVE)));
}

/// Runs a seed, perhaps with a planted defect; returns its summary, or what went wrong.
fn simulate(kind: &str, seed: u64, bug: Option<&str>) -> Result<String, String> {
    let seed = format!("{kind}{seed}");
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "one_seed", "--ignored", "--nocapture"]).env("PRKDB_SIM_SEED", &seed);
    command.envs(bug.map(|name| ("PRKDB_PLANTED_BUG", name)));
    let status = command.stdout(output.reopen().unwrap()).status().unwrap();
    let printed = fs::read_to_string(output.path()).unwrap();
    let result =
        printed.rsplit_once(MARK).map_or(status.to_string(), |(_, it)| it.trim().to_owned());
    if status.success() { Ok(result) } else { Err(format!("PRKDB_SIM_SEED={seed}: {result}")) }
}

/// Works on seeds with all cores, until the work returns false.
fn for_seeds(seeds: &Range<u64>, work: impl Fn(u64) -> bool + Sync) {
    let (next, goes_on) = (AtomicU64::new(seeds.start), AtomicBool::new(true));
    let job = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in own.take_while(|seed| seeds.contains(seed) && goes_on.load(Ordering::Relaxed)) {
            goes_on.fetch_and(work(seed), Ordering::Relaxed);
        }
    };
    let cores = thread::available_parallelism().unwrap().get();
    thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(job))));
}

#[test]
fn seeds_keep_every_promise() {
    assert_seeds_pass(FAULTS, 4);
}

#[test]
fn all_kinds_of_clients_get_through_an_outage() {
    assert_seeds_pass(WIDE, 1);
}

#[test]
fn transactions_follow_the_next_leader() {
    simulate(SCRIPT, 1, None).unwrap();
}

#[test]
fn a_stale_backup_from_a_change_of_members_serves() {
    simulate(SCRIPT, 2, None).unwrap();
}

#[test]
fn recoveries_keep_what_the_survivors_have() {
    assert_seeds_pass(RECOVERY, 4);
}

#[test]
fn every_point_of_an_archive_is_a_state_of_the_cluster() {
    assert_seeds_pass(ARCHIVE, 1);
}

#[test]
fn an_archive_goes_on_after_a_recovery() {
    assert_seeds_pass(ARCHIVE_RECOVERY, 1);
}

fn assert_seeds_pass(kind: &str, seeds: u64) {
    let (first, failed) = (number("PRKDB_SEED", 1), AtomicU64::new(0));
    for_seeds(&(first..first + number("PRKDB_SEEDS", seeds)), |seed| {
        let result = simulate(kind, seed, None);
        failed.fetch_add(result.is_err().into(), Ordering::Relaxed);
        print(&result.map_or_else(|wrong| wrong, |summary| format!("seed {seed}: {summary}")));
        true
    });
    assert_eq!(failed.into_inner(), 0, "seeds have failed");
}

#[test]
fn a_seed_sends_the_same_bytes_at_the_same_times() {
    let first = number("PRKDB_SEED", 1);
    for_seeds(&(first..first + number("PRKDB_SEEDS", 1)), |seed| {
        assert_eq!(simulate(FAULTS, seed, None), simulate(FAULTS, seed, None));
        true
    });
}

/// Runs seeds with a planted defect, until one fails with any of these words.
fn assert_caught(kind: &str, bug: &str, words: &[&str]) {
    let is_caught = AtomicBool::new(false);
    for_seeds(&(1..101), |seed| {
        if let Err(wrong) = simulate(kind, seed, Some(bug))
            && words.iter().any(|words| wrong.contains(words))
        {
            print(&format!("{bug}, {}", wrong.lines().take(2).collect::<Vec<_>>().join(" ")));
            is_caught.store(true, Ordering::Relaxed);
        }
        !is_caught.load(Ordering::Relaxed)
    });
    assert!(is_caught.into_inner(), "no seed has found {bug}");
}

#[test]
fn planted_loss_of_acknowledged_writes_is_caught() {
    assert_caught(FAULTS, run::DISKS_GO_BACK, &["world/keys.rs", "world/streams.rs"]);
}

#[test]
#[ignore = "it waits until the time for healing is over; tests/long.sh world runs it"]
fn planted_shards_that_never_get_their_voters_are_caught() {
    assert_caught(FAULTS, "LearnersGetNoVote", &["until the cluster is healthy"]);
}

#[test]
fn planted_recovery_without_a_fence_is_caught() {
    assert_caught(RECOVERY, "NoFence", &["is not shut out", "has followed a lost node"]);
}

#[test]
#[ignore = "few seeds have two survivors that differ; tests/long.sh world runs it"]
fn planted_recovery_from_the_oldest_log_is_caught() {
    assert_caught(RECOVERY, "OldestLogWins", &["which a survivor had", "the recovery ends"]);
}

#[test]
#[ignore = "it takes several seeds; tests/long.sh world runs it"]
fn planted_point_without_a_hold_is_caught() {
    assert_caught(ARCHIVE, "PointWithoutHold", &["a state that the cluster never had"]);
}

#[test]
#[ignore = "it takes several seeds; tests/long.sh world runs it"]
fn planted_sweep_by_a_deposed_leader_is_caught() {
    assert_caught(ARCHIVE, "SweepByDeposed", &["a sweep has deleted a kept point"]);
}
