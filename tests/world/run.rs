//! One run: a cluster starts, works under faults, heals, and is checked.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use futures_util::FutureExt as _;
use prkdb_client::{ClientError, ErrorCode};
use tokio::{
    runtime::Builder,
    time::{sleep, timeout},
};

use crate::{
    accidents,
    archive::{self, Archived},
    bursts::Bursts,
    chance, disaster, disks, distant, erasures, faults, half,
    hosts::{self, Hosts},
    keys::Keys,
    log, membership, mirrors, mistakes, network,
    operator::{self, Operator},
    resets, rewinds, roles, runbooks,
    scenarios::Scenario,
    scheduler, second_failure,
    streams::Streams,
    wide,
};

/// How long new faults begin.
const FAULTS_TIME: Duration = Duration::from_secs(20);
/// Some runs begin with this much time without faults and commands, so that the deadlines apply to their clients.
const HEALTHY_TIME: Duration = Duration::from_secs(8);
/// After the faults, the cluster has this long to heal, and the clients to finish.
pub(crate) const HEALING_TIME_MAX: Duration = Duration::from_secs(90);

/// The name of a defect that needs no switch in the nodes.
pub(crate) const DISKS_GO_BACK: &str = "DisksGoBack";

#[derive(Clone, Copy)]
pub(crate) enum Story {
    /// Faults that end by themselves.
    Faults,
    /// A lost majority.
    Disaster,
    /// Member commands that are interrupted.
    Members { is_previous_level: bool },
    /// More kinds of clients, and an outage.
    Wide,
    /// Consumer groups whose offsets are reset.
    Resets,
    /// Several restores, recoveries and truncations.
    Rewinds,
    /// Mirrors among faults, moves and rewinds.
    Mirrors,
    /// Emptied, copied and full nodes.
    Runbooks,
    /// Switches between voters and standbys.
    Switches,
    /// One disk, link or process that half works.
    Half,
    /// Long round trips, and saturated links.
    Distant,
    /// An archive, and the mistakes of an operator.
    Mistakes,
    /// Reused names, restores, copies, emptied nodes and wrong clocks.
    Accidents,
    /// `clean` and the periodic sweep among faults.
    Erasures,
    /// Fixed steps.
    Scenario(&'static Scenario),
}

pub(crate) struct Run {
    pub(crate) hosts: Hosts,
    pub(crate) archived: Option<Archived>,
    counts: RefCell<BTreeMap<&'static str, usize>>,
    is_ending: Cell<bool>,
}

impl Run {
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.get()
    }

    /// Lets the clients finish.
    pub(crate) fn end(&self) {
        self.is_ending.set(true);
    }

    /// Writes what the points of the archive are checked by, until the run ends.
    pub(crate) async fn write_chains(&self, era: usize) {
        if let Some(archived) = &self.archived {
            Box::pin(archived.work(self, era)).await;
        }
    }

    /// Counts something for the summary.
    pub(crate) fn count(&self, what: &'static str) {
        self.count_up(what, 1);
    }

    pub(crate) fn count_up(&self, what: &'static str, by: usize) {
        *self.counts.borrow_mut().entry(what).or_default() += by;
    }

    pub(crate) fn counted(&self, what: &str) -> usize {
        self.counts.borrow().get(what).copied().unwrap_or_default()
    }
}

/// Fails the run on an error that no fault of it excuses.
#[track_caller]
pub(crate) fn refuse_internal(error: &ClientError) {
    assert_ne!(error.code(), ErrorCode::Internal, "{error}");
    assert_ne!(error.code(), ErrorCode::Corrupt, "a voter has a sound replica: {error}");
}

/// Checks a promise that a healthy cluster keeps after a short time. `violation` describes the state in which it is not kept.
pub(crate) async fn assert_soon(violation: &str, holds: impl AsyncFn() -> bool) {
    let deadline = scheduler::now() + Duration::from_secs(40);
    while !holds().await {
        assert!(scheduler::now() < deadline, "{violation}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Runs a seed on the calling thread, and returns a summary. Once in a process; a wrong result panics.
pub(crate) fn run(seed: u64, story: Story, has_archive: bool) -> String {
    chance::seed(seed);
    scheduler::begin();
    // This thread has drawn the keys of its hash maps already.
    std::thread::spawn(move || {
        log::begin();
        network::begin();
        let (archived, archive) = has_archive.then(Archived::draw).unzip();
        let counts: &[u8] = match story {
            Story::Faults => &[3, 3, 3, 4, 5, 5, 7],
            Story::Disaster if disaster::has_different_logs(seed) => &[4, 4, 5],
            Story::Disaster => &[3, 3, 3, 4, 5],
            Story::Members { .. } => roles::sizes(seed),
            Story::Rewinds | Story::Mirrors => rewinds::sizes(seed),
            Story::Runbooks => &[3],
            Story::Accidents => &[1, 3, 3],
            Story::Erasures => &[3, 3, 3, 4],
            Story::Half => half::sizes(seed),
            Story::Distant => distant::sizes(seed),
            Story::Switches => roles::switches::sizes(seed),
            Story::Wide => &[3, 3, 4, 5, 5, 6, 7],
            Story::Mistakes | Story::Resets => &[1, 1, 3],
            Story::Scenario(scenario) => &[scenario.nodes],
        };
        let hosts = Hosts::draw(counts, archive);
        let run = Run { hosts, archived, counts: RefCell::default(), is_ending: Cell::default() };
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        let story = match story {
            Story::Faults => live(&run, seed).boxed_local(),
            Story::Disaster => disaster::live(&run, seed).boxed_local(),
            Story::Members { is_previous_level } => {
                roles::live(&run, seed, is_previous_level).boxed_local()
            }
            Story::Wide => wide::live(&run, seed).boxed_local(),
            Story::Rewinds => rewinds::live(&run, seed).boxed_local(),
            Story::Mirrors => mirrors::live(&run, seed).boxed_local(),
            Story::Runbooks => runbooks::live(&run).boxed_local(),
            Story::Switches => roles::switches::live(&run).boxed_local(),
            Story::Half => half::live(&run, seed).boxed_local(),
            Story::Distant => distant::live(&run, seed).boxed_local(),
            Story::Accidents => accidents::live(&run, seed).boxed_local(),
            Story::Erasures => erasures::live(&run, seed).boxed_local(),
            Story::Resets => resets::live(&run).boxed_local(),
            Story::Mistakes => mistakes::live(&run).boxed_local(),
            Story::Scenario(scenario) => scenario.live(&run).boxed_local(),
        };
        runtime.block_on(async {
            let Some(archived) = &run.archived else { return story.await };
            tokio::select! {
                () = story => {}
                () = Box::pin(archived.watch(&run)) => {}
            }
            let checked = timeout(HEALING_TIME_MAX, Box::pin(archived.check(&run))).await;
            assert!(checked.is_ok(), "waited in vain until the archive is restored");
        });
        run.count_up("promoted_learners", membership::promotions());
        let lines = log::lines(0);
        let is_reached = |step: &&str| lines.iter().any(|line| line.contains(step));
        let reached: String =
            faults::STEPS.iter().map(|it| if is_reached(it) { '+' } else { '-' }).collect();
        let counts = run.counts.take().into_iter().map(|(what, count)| format!("{what}={count} "));
        let (seconds, trace) = (scheduler::now().as_secs(), network::trace());
        format!(
            "{}seconds={seconds} reached={reached} trace={trace:016x}",
            counts.collect::<String>()
        )
    })
    .join()
    .unwrap()
}

/// Keeps the operator from taking steps while the clients work in a healthy cluster.
async fn stay_healthy(run: &Run, operator: &Operator) {
    let _turn = operator.turn.lock().await;
    operator::await_healthy(run).await;
    log::note("the clients work without faults");
    sleep(HEALTHY_TIME).await;
    run.count("healthy_phases");
}

async fn live(run: &Run, seed: u64) {
    let (operator, keys, streams) = (Operator::default(), Keys::default(), Streams::default());
    if seed % 3 == 2 {
        run.hosts.configure(|_, config| hosts::set_smallest_limits(config));
    }
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    let bursts = Bursts::new("bursts");
    let awaited = Cell::new("the cluster starts");
    let begins_healthy = seed.is_multiple_of(3) && run.archived.is_none();
    let limit = async {
        sleep(FAULTS_TIME + HEALTHY_TIME * u32::from(begins_healthy)).await;
        run.end();
        log::note("no further fault begins");
        sleep(HEALING_TIME_MAX).await;
    };
    let faults = async {
        if std::env::var("PRKDB_PLANTED_BUG").is_ok_and(|name| name == DISKS_GO_BACK) {
            sleep(Duration::from_secs(5)).await;
            run.hosts.go_back(Duration::from_secs(2)).await;
        }
        if begins_healthy {
            Box::pin(stay_healthy(run, &operator)).await;
        } else {
            // Some runs have faults during the first start.
            sleep(chance::one_of(&[0, 4, 4]) * Duration::from_secs(1)).await;
        }
        faults::cause(run).await;
        awaited.set("the cluster is healthy");
        operator::await_healthy(run).await;
        awaited.set("the clients have their answers");
    };
    let work = async {
        operator::create_collections(run).await;
        let archived = async {
            if run.archived.is_some() {
                tokio::join!(run.write_chains(0), Box::pin(archive::keep_leaders_apart(run)));
            }
        };
        let bursts = Box::pin(bursts.work(run));
        tokio::join!(operator.work(run), keys.work(run), streams.produce(run), archived, bursts);
    };
    let checks = async {
        tokio::join!(faults, work);
        awaited.set("the cluster is healthy after the operator's last step");
        operator::await_healthy(run).await;
        if run.archived.is_none() && chance::one_in(2) {
            awaited.set("the cluster is healthy after a slow learner");
            membership::write_beside_slow_learner(run).await;
        }
        awaited.set("the readers have everything");
        let client = run.hosts.client(None).await;
        keys.check(&client).await;
        streams.check(&client).await;
        Box::pin(bursts.check(run, &client)).await;
    };
    let following = async {
        operator::create_collections(run).await;
        streams.follow(run).await;
    };
    tokio::select! {
        () = checks => {}
        () = following => {}
        () = operator.supervise(run) => {}
        () = disks::watch(run) => {}
        () = limit => panic!("waited in vain until {}", awaited.get()),
    }
    if run.archived.is_none() {
        second_failure::check(run).await;
    }
}
