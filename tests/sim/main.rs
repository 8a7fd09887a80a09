//! Three replicas of one shard in one process: their network loses, delays, repeats and cuts, their power goes, their
//! clocks differ. Everything follows from a seed.
//!
//! `PRKDB_SIM_SEED=17 cargo test --workspace --test sim seeds` runs one seed again.

#![expect(clippy::unwrap_used, reason = "a failed set-up should stop the test")]
#![expect(clippy::indexing_slicing, reason = "a replica that is not there is a defect of the test")]

#[path = "../cluster/history.rs"]
mod history;
mod planted;
mod run;
mod world;

use std::{io::Write as _, thread};

use prkdb::storage::bug::Bug;
use run::{Defect, run};

/// Seeds that every change is checked with.
const SEEDS: u64 = 100;

#[test]
fn seeds_keep_every_promise() {
    if let Ok(seed) = std::env::var("PRKDB_SIM_SEED") {
        let told = run(seed.parse().unwrap(), None).unwrap();
        std::io::stdout().write_all(format!("{told:?}\n").as_bytes()).unwrap();
        return;
    }
    let calls: usize = thread::scope(|scope| {
        let halves = [0, 1].map(|half| {
            scope.spawn(move || {
                let seeds = (half..SEEDS).step_by(2);
                seeds
                    .map(|seed| {
                        run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}")).calls
                    })
                    .sum::<usize>()
            })
        });
        halves.map(|half| half.join().unwrap()).into_iter().sum()
    });
    std::io::stdout().write_all(format!("{SEEDS} seeds, {calls} calls\n").as_bytes()).unwrap();
    assert!(calls > 20_000, "{calls} calls");
}

#[test]
fn a_seed_has_one_trace() {
    let [once, again] = [0, 1].map(|_| [0, 1, 2].map(|seed| run(seed, None).unwrap()));
    assert_eq!(once, again);
    assert_ne!(once[0], once[1]);
}

#[test]
fn planted_acknowledgement_before_the_sync_is_caught() {
    planted::is_caught(Defect::AcknowledgesEarly);
}

#[test]
fn planted_read_without_an_index_is_caught() {
    planted::is_caught(Defect::ReadsUnconfirmed);
}

#[test]
fn planted_votes_that_are_not_kept_are_caught() {
    planted::is_caught(Defect::Planted(Bug::VoteForgotten));
}

#[test]
fn planted_truncations_that_are_not_kept_are_caught() {
    planted::is_caught(Defect::Planted(Bug::TruncationForgotten));
}

#[test]
fn planted_entries_that_are_applied_before_they_are_written_are_caught() {
    planted::is_caught(Defect::Planted(Bug::AppliedUnwritten));
}

#[test]
fn planted_void_entries_that_are_applied_are_caught() {
    planted::is_caught(Defect::Planted(Bug::VoidApplied));
}

#[test]
fn planted_answers_that_leave_their_sequence_unused_are_caught() {
    planted::is_caught(Defect::Planted(Bug::SequenceNotUsedUp));
}

#[test]
fn planted_answers_of_a_leader_that_was_replaced_are_caught() {
    planted::is_caught(Defect::Planted(Bug::TermNotConfirmed));
}
