//! Runs seeds, each in a process of its own, and adds up their summaries.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    ops::Range,
    process::Command,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
};

use crate::{MARK, faults::STEPS, print};

pub(crate) fn number(variable: &str, default: u64) -> u64 {
    env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

pub(crate) fn cores() -> u64 {
    thread::available_parallelism().unwrap().get() as u64
}

/// Returns the seeds that the environment asks for, or else the first `count`.
pub(crate) fn chosen(count: u64) -> Range<u64> {
    let first = number("PRKDB_SEED", 1);
    first..first + number("PRKDB_SEEDS", count)
}

/// A defect of `bug.rs`, and the kinds of clients that run with it in a `wide` seed.
#[derive(Clone, Copy)]
pub(crate) struct Planted<'a> {
    pub(crate) bug: &'a str,
    pub(crate) clients: &'a str,
}

/// How many seeds run on each core.
static LOADS: Mutex<BTreeMap<u64, u32>> = Mutex::new(BTreeMap::new());

/// Calls a function with the number of the core that has the fewest seeds. A seed keeps to its core.
fn on_free_core<T>(run: impl FnOnce(u64) -> T) -> T {
    let mut loads = LOADS.lock().unwrap();
    let core = (0..cores()).min_by_key(|core| loads.get(core).copied().unwrap_or(0)).unwrap();
    *loads.entry(core).or_default() += 1;
    drop(loads);
    let result = run(core);
    *LOADS.lock().unwrap().entry(core).or_default() -= 1;
    result
}

/// Runs a seed, perhaps with a planted defect; returns its summary, or what went wrong.
pub(crate) fn simulate(
    kind: &str,
    seed: u64,
    planted: Option<Planted<'_>>,
) -> Result<String, String> {
    simulate_named(&format!("{kind}{seed}"), planted)
}

/// As [`simulate`], for a value of `PRKDB_SIM_SEED`.
pub(crate) fn simulate_named(seed: &str, planted: Option<Planted<'_>>) -> Result<String, String> {
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", "one_seed", "--ignored", "--nocapture"]).env("PRKDB_SIM_SEED", seed);
    command.envs(planted.map(|it| ("PRKDB_PLANTED_BUG", it.bug)));
    command.envs(planted.map(|it| ("PRKDB_SIM_CLIENTS", it.clients)));
    command.stdout(output.reopen().unwrap());
    let status =
        on_free_core(|core| command.env("PRKDB_SIM_CORE", core.to_string()).status().unwrap());
    let printed = fs::read_to_string(output.path()).unwrap();
    let result =
        printed.rsplit_once(MARK).map_or(status.to_string(), |(_, it)| it.trim().to_owned());
    if status.success() { Ok(result) } else { Err(format!("PRKDB_SIM_SEED={seed}: {result}")) }
}

/// Works on seeds with several threads, until the work returns false.
pub(crate) fn for_seeds(seeds: &Range<u64>, work: impl Fn(u64) -> bool + Sync) {
    let (next, goes_on) = (AtomicU64::new(seeds.start), AtomicBool::new(true));
    let job = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in own.take_while(|seed| seeds.contains(seed) && goes_on.load(Ordering::Relaxed)) {
            goes_on.fetch_and(work(seed), Ordering::Relaxed);
        }
    };
    thread::scope(|scope| (0..number("PRKDB_JOBS", cores())).for_each(|_| drop(scope.spawn(job))));
}

/// What some seeds have done together.
#[derive(Default)]
pub(crate) struct Totals {
    /// The run has fewer seeds than a full one, so it need not reach every situation.
    is_sample: bool,
    counts: Mutex<BTreeMap<String, u64>>,
    /// The steps of [`STEPS`] that a node has logged.
    reached: Mutex<BTreeSet<&'static str>>,
    failed: Mutex<Vec<String>>,
}

impl Totals {
    pub(crate) fn new(is_sample: bool) -> Self {
        Self { is_sample, ..Self::default() }
    }

    /// Runs a seed, prints its result, and counts it.
    pub(crate) fn run(&self, kind: &str, seed: u64) {
        let summary = match simulate(kind, seed, None) {
            Ok(summary) => summary,
            Err(wrong) => {
                print(&wrong);
                return self.failed.lock().unwrap().push(format!("{kind}{seed}"));
            }
        };
        print(&format!("{kind}{seed}: {summary}"));
        let mut counts = self.counts.lock().unwrap();
        for (what, value) in
            summary.split(' ').filter_map(|it| it.split_once('=')).chain([("seeds", "1")])
        {
            match what {
                "trace" => {}
                "reached" => {
                    let reached =
                        STEPS.into_iter().zip(value.chars()).filter(|(_, mark)| *mark == '+');
                    self.reached.lock().unwrap().extend(reached.map(|(step, _)| step));
                }
                _ => *counts.entry(what.to_owned()).or_default() += value.parse::<u64>().unwrap(),
            }
        }
    }

    pub(crate) fn assert_passed(&self) {
        print(&format!("passed, in all: {:?}", self.counts.lock().unwrap()));
        let failed = self.failed.lock().unwrap();
        assert!(failed.is_empty(), "seeds have failed: {failed:?}");
    }

    /// Runs the following seeds until all together have reached each of some situations, and fails if they do not. Any change
    /// of the nodes' messages changes what a seed reaches.
    pub(crate) fn assert_counted(&self, kind: &str, situations: &[&str]) {
        const FURTHER_SEEDS_MAX: u64 = 32;
        let count = |what: &str| self.counts.lock().unwrap().get(what).copied().unwrap_or(0);
        let missed = || situations.iter().filter(|it| count(it) == 0).collect::<Vec<_>>();
        if self.is_sample || missed().is_empty() {
            return;
        }
        let next = chosen(count("seeds")).end;
        for_seeds(&(next..next + FURTHER_SEEDS_MAX), |seed| {
            self.run(kind, seed);
            !missed().is_empty()
        });
        self.assert_passed();
        assert!(missed().is_empty(), "no seed has reached {:?}", missed());
    }

    /// Returns a step that no seed has reached.
    pub(crate) fn missed_step(&self) -> Option<&'static str> {
        let reached = self.reached.lock().unwrap();
        STEPS.into_iter().find(|step| !reached.contains(step))
    }

    /// Fails if faults could not be aimed at a step, perhaps because nodes log it in other words by now.
    pub(crate) fn assert_reached_every_step(&self) {
        assert_eq!(self.missed_step(), None, "no seed has reached a step");
    }
}
