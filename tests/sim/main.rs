//! Three replicas of one shard in one process: their network loses, delays, repeats and cuts, their power goes, their
//! clocks differ. Everything follows from a seed.
//!
//! `PRKDB_SIM_SEED=17 cargo test --workspace --test sim seeds` runs one seed again.

#[path = "../cluster/history.rs"]
mod history;
mod planted;
mod run;
mod world;

use std::{collections::BTreeMap, io::Write as _, thread};

use prkdb::storage::bug::Bug;
use prkdb_testkit::sweep;
use run::{
    Defect,
    damage::{self, Met},
    run,
};

/// Seeds of a full run; see [`sweep`].
const SEEDS: u64 = 100;
/// As `SEEDS`, for damaged files; `PRKDB_SIM_SEEDS` sets another number.
const DAMAGE_SEEDS: u64 = 180;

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
                let seeds = (half..sweep(SEEDS)).step_by(2);
                seeds
                    .map(|seed| {
                        run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}")).calls
                    })
                    .sum::<usize>()
            })
        });
        halves.map(|half| half.join().unwrap()).into_iter().sum()
    });
    std::io::stdout()
        .write_all(format!("{} seeds, {calls} calls\n", sweep(SEEDS)).as_bytes())
        .unwrap();
    assert!(calls > sweep(20_000), "{calls} calls");
}

#[test]
fn damage_to_any_file_of_one_replica_loses_nothing() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let seeds = match number("PRKDB_SIM_SEED") {
        Some(seed) => seed..seed + 1,
        None => 0..number("PRKDB_SIM_SEEDS").unwrap_or(sweep(DAMAGE_SEEDS)),
    };
    let met: Vec<_> = thread::scope(|scope| {
        let halves = [0, 1].map(|half| {
            let seeds = seeds.clone().filter(move |seed| seed / 6 % 2 == half);
            let run = |seed| {
                damage::run(seed, None).unwrap_or_else(|error| panic!("seed {seed}: {error}"))
            };
            scope.spawn(move || seeds.map(run).collect::<Vec<_>>())
        });
        halves.into_iter().flat_map(|half| half.join().unwrap()).collect()
    });
    let mut counts = BTreeMap::new();
    for one in &met {
        *counts.entry(*one).or_insert(0) += 1;
    }
    std::io::stdout().write_all(format!("{} seeds: {counts:?}\n", met.len()).as_bytes()).unwrap();
    for answer in [Met::CutTail, Met::ReplacedAtStart, Met::ReplacedLater] {
        assert!(
            met.len() == 1 || met.iter().any(|(_, found)| *found == answer),
            "never {answer:?}"
        );
    }
}

#[test]
fn planted_vote_of_a_replica_that_cut_its_tail_is_caught() {
    let defect = Some(Defect::Planted(Bug::VotesAfterCut));
    let mut tails = (0..DAMAGE_SEEDS).step_by(damage::KINDS.len());
    let shown = tails.find_map(|seed| damage::run(seed, defect).err()).expect("it is not seen");
    assert!(shown.starts_with("Tail: lost: "), "{shown}");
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
fn injected_confirmation_of_a_read_after_a_newer_vote_is_caught() {
    planted::is_caught(Defect::Planted(Bug::ReadConfirmedAfterVote));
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
