//! Whole nodes and real clients in a simulation. A seed draws a cluster, its faults and an operator's steps, and repeats a
//! run exactly. `docs/internals/simulation.md` describes it.
//!
//! `PRKDB_SEEDS` sets how many seeds run, from `PRKDB_SEED` on, and `PRKDB_JOBS` how many at once. This runs one again, and
//! prints the logs of its nodes:
//! `PRKDB_SIM_SEED=17 cargo test --workspace --test world -- --ignored one_seed`

#![cfg(all(target_os = "linux", target_env = "gnu"))]

mod accidents;
mod archive;
mod backups;
mod bucket;
mod bursts;
mod chance;
mod deadlines;
mod disaster;
mod disks;
mod distant;
mod erasures;
mod expiry;
mod faults;
mod groups;
mod half;
#[path = "../cluster/history.rs"]
mod history;
mod hosts;
mod kafka;
mod kafka_groups;
mod kafka_transactions;
mod keys;
mod ledger;
mod log;
mod membership;
mod mirrors;
mod mistakes;
mod names;
mod network;
mod operator;
mod os;
mod outage;
mod planted;
mod readers;
mod resets;
mod retention;
mod rewinds;
mod roles;
mod run;
mod runbooks;
mod scenarios;
mod scheduler;
mod second_failure;
mod seeds;
mod streams;
mod table;
mod transfers;
mod wide;

use std::{
    collections::BTreeMap,
    env,
    io::{self, Write as _},
    process,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use run::Story;
use seeds::{Totals, chosen, cores, for_seeds, number, simulate};

/// What follows is the result of a run.
const MARK: &str = "\n== result: ";

/// The beginnings of the names of seeds: faults that end by themselves, and a lost majority.
const FAULTS: &str = "";
const RECOVERY: &str = "recovery-";
/// The same two, for a cluster with an archive.
const ARCHIVE: &str = "archive-";
const ARCHIVE_RECOVERY: &str = "archive-recovery-";
/// An archive, and the mistakes of an operator.
const ARCHIVE_MISTAKES: &str = "archive-mistakes-";
/// More kinds of clients, and an outage during which progress is checked.
const WIDE: &str = "wide-";
/// Member commands that are interrupted.
const MEMBERS: &str = "members-";
/// Consumer groups whose offsets are reset.
const RESETS: &str = "resets-";
/// Several restores, recoveries and truncations in one history.
const REWINDS: &str = "rewinds-";
/// Mirrors among faults, moves and rewinds.
const MIRRORS: &str = "mirrors-";
/// Emptied, copied and full nodes, which an operator replaces.
const RUNBOOKS: &str = "runbooks-";
/// Switches between voters and standbys, which are interrupted.
const SWITCHES: &str = "switches-";
/// One disk, link or process that half works for a minute.
const HALF: &str = "half-";
/// Long round trips, and links that a load saturates.
const DISTANT: &str = "distant-";
/// Reused names, restores, copied directories, emptied nodes and wrong clocks.
const ACCIDENTS: &str = "accidents-";
const ERASURES: &str = "erasures-";

/// Returns the kind that a seed has in a run of all kinds.
fn kind_of(seed: u64) -> &'static str {
    const KINDS: [&str; 19] = [
        WIDE,
        FAULTS,
        WIDE,
        RECOVERY,
        WIDE,
        ARCHIVE,
        WIDE,
        ARCHIVE_RECOVERY,
        ARCHIVE_MISTAKES,
        MEMBERS,
        RESETS,
        REWINDS,
        MIRRORS,
        RUNBOOKS,
        SWITCHES,
        HALF,
        DISTANT,
        ACCIDENTS,
        ERASURES,
    ];
    KINDS[usize::try_from(seed).unwrap() % KINDS.len()]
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
    std::panic::set_hook(Box::new(|panic| end(1, &panic.to_string())));
    if let Some(scenario) = scenarios::ALL.iter().find(|scenario| scenario.name == name) {
        end(
            0,
            &run::run(
                number("PRKDB_SCENARIO_SEED", scenario.seed),
                Story::Scenario(scenario),
                false,
            ),
        );
    }
    let seed = name.rsplit('-').next().unwrap();
    let story = match name.trim_start_matches(ARCHIVE).trim_end_matches(seed) {
        FAULTS => Story::Faults,
        RECOVERY => Story::Disaster,
        WIDE => Story::Wide,
        MEMBERS => Story::Members { is_previous_level: roles::choose_level(seed.parse().unwrap()) },
        RESETS => Story::Resets,
        REWINDS => Story::Rewinds,
        MIRRORS => Story::Mirrors,
        RUNBOOKS => Story::Runbooks,
        SWITCHES => Story::Switches,
        HALF => Story::Half,
        DISTANT => Story::Distant,
        ACCIDENTS => Story::Accidents,
        ERASURES => Story::Erasures,
        "mistakes-" => Story::Mistakes,
        kind => panic!("no seed begins with {kind}"),
    };
    end(0, &run::run(seed.parse().unwrap(), story, name.starts_with(ARCHIVE)));
}

#[test]
fn seeds_keep_every_promise() {
    assert_seeds_pass(FAULTS, 4)
        .assert_counted(FAULTS, &["changes_in_runs", "refused_bulk_changes"]);
}

#[test]
fn all_kinds_of_clients_get_through_an_outage() {
    assert_seeds_pass(WIDE, 1);
}

#[test]
fn all_shards_agree_on_the_roles_after_interrupted_member_commands() {
    assert_seeds_pass(MEMBERS, 6).assert_counted(MEMBERS, &roles::SITUATIONS);
}

#[test]
fn resets_hold_among_running_readers() {
    assert_seeds_pass(RESETS, 10).assert_counted(RESETS, &resets::SITUATIONS);
}

#[test]
fn offsets_keep_their_meaning_across_rewinds() {
    assert_seeds_pass(REWINDS, 8).assert_counted(REWINDS, &rewinds::SITUATIONS);
}

#[test]
fn mirrors_keep_the_offsets_of_their_source() {
    assert_seeds_pass(MIRRORS, 8).assert_counted(MIRRORS, &mirrors::SITUATIONS);
}

#[test]
fn one_cluster_acknowledges_writes_while_emptied_copied_and_full_nodes_are_replaced() {
    assert_seeds_pass(RUNBOOKS, 4).assert_counted(RUNBOOKS, &runbooks::SITUATIONS);
}

#[test]
fn interrupted_switches_to_a_standby_lose_nothing_and_can_be_finished() {
    assert_seeds_pass(SWITCHES, 4).assert_counted(SWITCHES, &roles::switches::SITUATIONS);
}

#[test]
fn clients_continue_and_status_names_the_cause_during_half_failures() {
    assert_seeds_pass(HALF, half::SEEDS_FOR_ALL_FAULTS);
}

#[test]
fn distant_and_saturated_links_cause_no_election() {
    assert_seeds_pass(DISTANT, 6).assert_counted(DISTANT, &distant::SITUATIONS);
}

/// With a round trip of half the lease, each heartbeat was older than the one before, until the leader stopped sending them.
#[test]
fn leader_keeps_its_heartbeats_at_the_longest_round_trip_and_a_full_queue() {
    for seed in [910_084, 910_190] {
        simulate(DISTANT, seed, None).unwrap();
    }
}

#[test]
fn accidents_lose_no_write_and_reuse_no_offset() {
    assert_seeds_pass(ACCIDENTS, 10).assert_counted(ACCIDENTS, &accidents::SITUATIONS);
}

#[test]
fn clean_and_the_periodic_sweep_erase_removable_values_and_lose_no_write() {
    assert_seeds_pass(ERASURES, 4).assert_counted(ERASURES, &erasures::SITUATIONS);
}

#[test]
fn reads_of_a_shard_continue_while_one_read_hangs_in_the_disk() {
    simulate(HALF, 700_409, None).unwrap();
}

#[test]
fn node_is_not_safe_to_stop_beside_a_voter_that_lags_behind_a_slow_link() {
    simulate(HALF, 700_429, None).unwrap();
}

#[test]
fn former_leader_names_its_successor_while_its_vote_is_being_synced() {
    simulate(HALF, 710_029, None).unwrap();
}

#[test]
fn leader_that_has_finished_the_move_of_its_own_vote_transfers_its_shard() {
    simulate(FAULTS, 810_090, None).unwrap();
}

#[test]
fn switch_succeeds_right_after_a_restart_of_the_standby() {
    simulate(SWITCHES, 2_686_008_639, None).unwrap();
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

#[test]
fn a_restore_to_a_time_has_the_state_of_that_time_or_warns_after_an_operators_mistakes() {
    assert_seeds_pass(ARCHIVE_MISTAKES, 4);
}

/// Runs `count` seeds with `PRKDB_FULL=1`, and otherwise a fifth of them, but at least one.
fn assert_seeds_pass(kind: &str, count: u64) -> Totals {
    let seeds = chosen(prkdb_testkit::sweep(count).max(1));
    let totals = Totals::new(seeds.end - seeds.start < count);
    for_seeds(&seeds, |seed| {
        totals.run(kind, seed);
        true
    });
    totals.assert_passed();
    totals
}

#[test]
#[ignore = "it takes PRKDB_SECONDS; tests/long.sh world runs it"]
#[expect(clippy::disallowed_methods, reason = "the budget is real time")]
fn new_seeds_of_all_kinds_pass() {
    // Some steps are rare, so the seeds that a slow machine runs within the budget may miss one.
    const SEEDS_FOR_EVERY_STEP: u64 = 200;
    let end = Instant::now() + Duration::from_secs(number("PRKDB_SECONDS", 600));
    let (seeds, totals) = (chosen(1 << 30), Totals::default());
    for_seeds(&seeds, |seed| {
        totals.run(kind_of(seed), seed);
        let may_reach_more = seed - seeds.start < SEEDS_FOR_EVERY_STEP;
        Instant::now() < end || (may_reach_more && totals.missed_step().is_some())
    });
    totals.assert_passed();
    totals.assert_reached_every_step();
}

#[test]
fn a_seed_sends_the_same_bytes_beside_busy_loops() {
    let (seeds, quiet) = (chosen(1), Mutex::new(BTreeMap::new()));
    for_seeds(&seeds, |seed| {
        let summary = simulate(kind_of(seed), seed, None).unwrap();
        quiet.lock().unwrap().insert(seed, summary);
        true
    });
    let (is_over, busy) = (AtomicBool::new(false), Mutex::new(BTreeMap::new()));
    thread::scope(|scope| {
        for _ in 0..cores() {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        for_seeds(&seeds, |seed| {
            let summary = simulate(kind_of(seed), seed, None).unwrap_or_else(|wrong| wrong);
            print(&format!("{}{seed}: {summary}", kind_of(seed)));
            busy.lock().unwrap().insert(seed, summary);
            true
        });
        is_over.store(true, Ordering::Relaxed);
    });
    assert_eq!(quiet.into_inner().unwrap(), busy.into_inner().unwrap());
}
