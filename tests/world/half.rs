//! One disk, link or process half works for a minute. Clients must continue meanwhile, and `status` must name the cause.

mod clients;
pub(crate) mod faults;

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use prkdb_client::{Client, ClientOptions, wire};
use prkdb_documents::status;
use tokio::time::{sleep, timeout};

pub(crate) use self::faults::write_log;
use self::{
    clients::{COLLECTION, KAFKA_TIMEOUT, Progress, Writer},
    faults::Fault,
};
use crate::{
    chance, deadlines,
    hosts::{self, Hosts},
    keys::Keys,
    log,
    network::Partial,
    operator,
    run::{HEALING_TIME_MAX, Run},
    scheduler,
};

/// 20 and 40 times the longest election timeout.
const PAUSE_MAX: Duration = Duration::from_secs(16);
const REPORT_TIME_MAX: Duration = Duration::from_secs(32);
const STALL_LIMIT: Duration = Duration::from_secs(5);
const FAULT_TIME: Duration = Duration::from_mins(1);
/// A fault that comes and goes lasts and pauses for these times.
const ON_AND_OFF: (Duration, Duration) = (Duration::from_secs(12), Duration::from_secs(5));
/// The forms of faults. A prime, so that every n-th seed has them all too.
const FORMS: u64 = 17;
/// So many consecutive seeds have each form at the leader and at another node.
pub(crate) const SEEDS_FOR_ALL_FAULTS: u64 = 2 * FORMS;

/// The names of injected bugs that need no switch in the nodes.
pub(crate) const VIEWS_IGNORED: &str = "ViewsIgnored";
pub(crate) const LOST_NODES_NOT_ASKED: &str = "LostNodesNotAsked";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Leader,
    Follower,
    Standby,
    All,
}

/// What a seed has drawn.
#[derive(Debug)]
struct Draw {
    fault: Fault,
    victim: Victim,
    hosts: Vec<u8>,
    is_constant: bool,
    /// No client works until `status` has been checked.
    is_idle: bool,
}

/// Returns the possible numbers of voters. The last two forms strike all nodes.
pub(crate) fn sizes(seed: u64) -> &'static [u8] {
    if seed % FORMS >= FORMS - 2 { &[1, 2, 3, 3] } else { &[3, 3, 3, 3, 3, 5] }
}

impl Draw {
    fn new(run: &Run, seed: u64, leader: u8) -> Self {
        let (standbys, mut followers): (Vec<u8>, Vec<u8>) =
            run.hosts.all().into_iter().partition(|it| run.hosts.is_standby(*it));
        followers.retain(|it| *it != leader);
        let (victim, hosts) = match (seed / FORMS % 2, standbys.is_empty()) {
            _ if seed % FORMS >= FORMS - 2 => (Victim::All, run.hosts.all()),
            (0, _) => (Victim::Leader, vec![leader]),
            (_, true) => (Victim::Follower, vec![chance::one_of(&followers)]),
            (_, false) => (Victim::Standby, standbys),
        };
        let fault = match seed % FORMS {
            0 | 15 => Fault::HangingSyncs,
            1 => Fault::BlockedLog,
            2 => Fault::Link(Partial::LargePackets),
            3 => Fault::Link(Partial::Port),
            4 => Fault::OneWay { is_heard: chance::one_in(2) },
            5 => Fault::HangingDisk,
            6 => Fault::Clients,
            7 => Fault::SlowSyncs(chance::millis(500..4500)),
            8 => Fault::SlowSyncs(chance::millis(5500..8000)),
            9 => Fault::HangingReads,
            10 if victim == Victim::Leader => Fault::Pair(chance::one_of(&followers)),
            10 => Fault::Pair(leader),
            11 | 12 => Fault::Link(
                [Partial::NewConnections, Partial::Bandwidth]
                    [usize::try_from(seed % FORMS - 11).unwrap()],
            ),
            13 => Fault::Frozen,
            14 => Fault::Link(Partial::LargePackets),
            _ => Fault::SlowSyncs(chance::millis(500..8000)),
        };
        let is_idle = seed % FORMS == 14 || (seed % FORMS != 2 && chance::one_in(3));
        Self { fault, victim, hosts, is_constant: !chance::one_in(4), is_idle }
    }

    async fn cause(&self, run: &Run) {
        log::note(&format!("the fault begins: {self:?}"));
        if self.is_constant {
            self.fault.last(run, &self.hosts, FAULT_TIME).await;
        } else {
            for _ in 0..4 {
                self.fault.last(run, &self.hosts, ON_AND_OFF.0).await;
                sleep(ON_AND_OFF.1).await;
            }
        }
        log::note("the fault ends");
    }

    /// Returns whether the promise covers the clients. It assumes a healthy majority, and a leader that clients reach.
    fn must_serve(&self) -> bool {
        self.victim != Victim::All && (self.fault, self.victim) != (Fault::Clients, Victim::Leader)
    }

    /// Returns the codes of which `status` must have one for the victim; none if the fault is within a stated limit.
    fn codes(&self) -> &'static [&'static str] {
        match self.fault {
            // A node whose threads wait for the disk is silent.
            Fault::HangingDisk => &["disk_stalled", "node_down"],
            Fault::SlowSyncs(time) if time.abs_diff(STALL_LIMIT) < STALL_LIMIT / 10 => &[],
            fault if fault.stalls_disk() => &["disk_stalled"],
            _ if !self.is_constant => &[],
            Fault::Clients => &["node_down"],
            Fault::Link(Partial::LargePackets)
                if self.is_idle && self.victim == Victim::Standby =>
            {
                &[]
            }
            Fault::OneWay { .. }
            | Fault::Pair(_)
            | Fault::Link(Partial::Port | Partial::LargePackets) => &["link_down"],
            _ => &[],
        }
    }

    /// Returns how often the leadership of a shard may move. A preferred leader also gets it back once, and may lose it again.
    fn moves_max(&self, has_preferred_leaders: bool) -> usize {
        match self.fault {
            Fault::Link(Partial::Bandwidth) => 0,
            _ if has_preferred_leaders => 4,
            // A data shard can lose its leader before shard 0 does. It then returns to that node, and follows shard 0.
            Fault::Frozen => 3,
            _ => 2,
        }
    }

    /// Returns a node that has no fault, if there is one.
    fn healthy(&self, run: &Run) -> Vec<u8> {
        let is_healthy = |host: &u8| !self.hosts.contains(host) && self.fault != Fault::Pair(*host);
        run.hosts.all().into_iter().filter(is_healthy).collect()
    }
}

/// Returns the reasons of `prkdb status`.
async fn reasons(run: &Run) -> Vec<wire::Reason> {
    let client = run.hosts.client(Some(Duration::from_secs(3))).await;
    let options = ClientOptions::at(&client.server()).unwrap();
    let options = ClientOptions { timeout: Some(Duration::from_secs(3)), ..options };
    let Ok(first) = client.status().await else { return Vec::new() };
    let mut asked = status::ask_others(&options, &client, first).await;
    if is_planted(VIEWS_IGNORED) {
        for view in asked.iter_mut().flat_map(|it| &mut it.answer).flat_map(|it| &mut it.view) {
            view.led_shards.clear();
            view.unreached.clear();
        }
    }
    status::reasons(&asked)
}

fn is_planted(bug: &str) -> bool {
    std::env::var("PRKDB_PLANTED_BUG").is_ok_and(|name| name == bug)
}

/// Takes the steps of `prkdb recover --dry-run` at a partitioned node, with all other nodes as lost. One step must refuse.
async fn try_recovery(run: &Run, survivor: u8) {
    let lost = run.hosts.all().into_iter().filter(|it| *it != survivor).map(u64::from).collect();
    let client = Hosts::hasty_client_of(survivor, PAUSE_MAX).await.unwrap();
    let request = wire::RecoverRequest { lost, dry_run: true, ..Default::default() };
    let Ok(plan) = client.recover(request).await else { return };
    let options = ClientOptions::at(&client.server()).unwrap();
    let checked = status::check_lost(&options, &client.server(), &plan.removed).await;
    assert!(
        checked.is_err() && !is_planted(LOST_NODES_NOT_ASKED),
        "a recovery declares working nodes lost"
    );
    run.count("refused_recoveries");
}

/// Runs `status` until it names the victim. No hint may treat a working node as lost.
async fn await_report(run: &Run, draw: &Draw) -> Vec<wire::Reason> {
    let (began, victim) = (scheduler::now(), draw.hosts[0]);
    let names_victim = |it: &wire::Reason| {
        draw.codes().contains(&it.code.as_str())
            && (it.node == Some(victim.into()) || it.message.contains(&format!("node {victim}")))
    };
    loop {
        sleep(Duration::from_secs(2)).await;
        let found = reasons(run).await;
        // These can silence a node, which then counts as down.
        let may_be_down =
            matches!(draw.fault, Fault::HangingDisk | Fault::HangingReads | Fault::Frozen);
        let is_harmful = |it: &&wire::Reason| {
            it.hint.contains("prkdb recover")
                || (it.hint.contains("member replace") && !may_be_down)
        };
        assert_eq!(found.iter().find(is_harmful), None, "a hint treats a working node as lost");
        let waited = scheduler::now().saturating_sub(began);
        if waited >= PAUSE_MAX && (draw.codes().is_empty() || found.iter().any(names_victim)) {
            return found;
        }
        assert!(waited < REPORT_TIME_MAX, "status does not name node {victim}: {found:?}");
    }
}

/// Stops a healthy voter if `status --safe-to-stop` allows that. Returns it.
async fn stop_if_safe(run: &Run, draw: &Draw) -> Option<u8> {
    let host = draw.healthy(run).into_iter().rfind(|it| !run.hosts.is_standby(*it))?;
    let client = run.hosts.client(Some(Duration::from_secs(5))).await;
    let shards = client.list_voters().await.ok()?;
    status::check_safe_to_stop(&shards, &reasons(run).await, &[host.into()]).ok()?;
    log::note(&format!("the operator stops node {host}, which is safe to stop"));
    run.hosts.kill(host, None);
    run.count("safe_stops");
    Some(host)
}

/// Counts the changes of each shard's leader, as a node without a fault knows them. Never returns.
async fn count_moves(host: u8, moves: &RefCell<BTreeMap<u32, (u64, usize)>>) {
    let mut client = None;
    loop {
        if client.is_none() {
            client = Hosts::try_client_of(host).await;
        }
        if let Some(client) = &client {
            let shards = client.describe_shards().await.unwrap_or_default().shards;
            for shard in shards.iter().filter(|it| it.leader != 0) {
                let mut moves = moves.borrow_mut();
                let (leader, count) = moves.entry(shard.shard).or_insert((shard.leader, 0));
                *count += usize::from(std::mem::replace(leader, shard.leader) != shard.leader);
            }
        }
        sleep(Duration::from_secs(1)).await;
    }
}

/// Starts the cluster, and returns the leader of the clients' partition, and whether the shards have preferred leaders.
async fn set_up(run: &Run) -> (u8, bool) {
    run.hosts.configure(|host, config| {
        config.kafka.listen = vec![hosts::kafka_address(host)];
        config.replace_after = Duration::from_mins(15);
        // Heartbeats are most of the work of a run.
        config.heartbeat = Duration::from_millis(100);
    });
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    operator::await_healthy(run).await;
    operator::create_collections(run).await;
    let client = run.hosts.client(None).await;
    client.ensure_collection(COLLECTION, 1).await.unwrap();
    if chance::one_in(3) {
        let standby = hosts::address(run.hosts.add_standby());
        while client.start_replication(&standby, false).await.is_err() {
            sleep(Duration::from_millis(200)).await;
        }
    }
    let is_rebalanced = run.hosts.all().len() > 2 && chance::one_in(3);
    if is_rebalanced {
        operator::await_healthy(run).await;
        let replicas = if run.hosts.all().len() > 4 { chance::one_of(&[0, 3]) } else { 0 };
        let request = wire::RebalanceRequest { dry_run: false, replicas, shards: 0 };
        client.rebalance_with(request).await.unwrap();
        sleep(Duration::from_secs(3)).await;
    }
    operator::await_healthy(run).await;
    (leader(&client).await, is_rebalanced)
}

async fn leader(client: &Client) -> u8 {
    let described = client.describe_collection(COLLECTION).await.unwrap();
    let shard = described.partitions[0].place.as_ref().unwrap().shard;
    let shards = client.list_shards().await.unwrap();
    shards[shard as usize].leader.try_into().unwrap()
}

/// Fails the run if a client pauses for too long. Never returns.
async fn check_progress(native: &Progress, kafka: &Progress, pause_max: Duration) {
    native.note();
    kafka.note();
    loop {
        sleep(Duration::from_millis(250)).await;
        assert!(native.silence() <= pause_max, "no write has succeeded for {pause_max:?}");
        assert!(kafka.silence() <= pause_max + KAFKA_TIMEOUT, "a Kafka client does not continue");
    }
}

#[expect(clippy::too_many_lines, reason = "it has the phases of one run in their order")]
pub(crate) async fn live(run: &Run, seed: u64) {
    let (leader, is_rebalanced) =
        timeout(HEALING_TIME_MAX, set_up(run)).await.expect("the cluster starts");
    let draw = &Draw::new(run, seed, leader);
    let is_slow_link = draw.fault == Fault::Link(Partial::Bandwidth);
    let writer = if is_slow_link {
        Writer::connect(leader, 900_000, PAUSE_MAX).await
    } else {
        Writer::connect(draw.hosts[0], 3000, Duration::from_secs(10)).await
    };
    let (keys, native, kafka) = (Keys::default(), Progress::default(), Progress::default());
    let (moves, stopped) = (RefCell::default(), RefCell::new(None));
    let may_work = tokio::sync::SetOnce::new();
    let first_line = log::len();
    let operate = async {
        let _is_set = (!draw.is_idle).then(|| may_work.set(()));
        let found = await_report(run, draw).await;
        if matches!(draw.fault, Fault::OneWay { .. }) && draw.is_constant {
            try_recovery(run, draw.hosts[0]).await;
        }
        if !draw.must_serve() && draw.victim == Victim::Leader && draw.is_constant {
            follow_hint_to_drain(run, draw, &found).await;
            native.note();
            sleep(PAUSE_MAX).await;
            let _is_set = may_work.set(());
            assert!(
                draw.is_idle || native.silence() < PAUSE_MAX / 2,
                "no write succeeds after the drain"
            );
        } else if draw.must_serve() && draw.is_constant && !draw.hides_from_status() {
            stopped.replace(stop_if_safe(run, draw).await);
            if stopped.borrow().is_none()
                && draw.fault.stalls_disk()
                && draw.fault != Fault::HangingDisk
            {
                deadlines::expect_progress(&draw.healthy(run));
            }
        }
        let _is_set = may_work.set(());
    };
    let work = async {
        may_work.wait().await;
        let linearizable = async {
            if !is_slow_link && seed.is_multiple_of(8) {
                keys.work(run).await;
            }
        };
        let reading = clients::read_with_kafka(run, draw.hosts[0], &kafka);
        tokio::join!(writer.work(run, &native), reading, Box::pin(linearizable));
    };
    let during = async {
        let progress = async {
            may_work.wait().await;
            if draw.must_serve() {
                check_progress(&native, &kafka, PAUSE_MAX).await;
            }
            std::future::pending::<()>().await;
        };
        let observer = draw.healthy(run).first().copied().unwrap_or(leader);
        tokio::select! {
            () = draw.cause(run) => {}
            () = progress => {}
            () = count_moves(observer, &moves) => {}
        }
    };
    let story = async {
        tokio::join!(Box::pin(during), Box::pin(operate));
        let most = moves.borrow().values().map(|(_, count)| *count).max().unwrap_or(0);
        let allowed = draw.moves_max(is_rebalanced) + 2 * usize::from(stopped.borrow().is_some());
        assert!(
            most <= allowed || draw.victim == Victim::All,
            "a leadership has moved {most} times"
        );
        run.count_up("moves", most);
        stopped.take().into_iter().for_each(|host| run.hosts.start(host, false));
        tokio::select! {
            () = heal(run, draw) => {}
            () = check_progress(&native, &kafka, PAUSE_MAX) => {}
        }
        run.end();
    };
    let whole = async {
        tokio::join!(Box::pin(story), Box::pin(work));
        let client = run.hosts.client(None).await;
        writer.check(&client).await;
        keys.check(&client).await;
    };
    let supervisor = operator::Operator::default();
    tokio::select! {
        () = Box::pin(whole) => {}
        () = supervisor.supervise(run) => {}
        () = sleep(2 * FAULT_TIME + HEALING_TIME_MAX) => panic!("waited in vain until the cluster heals"),
    }
    if draw.victim == Victim::All || is_slow_link {
        let aside = log::lines(first_line).into_iter().find(|it| it.contains("steps aside"));
        assert_eq!(aside, None, "a node steps aside without a better majority");
    }
}

impl Draw {
    /// Returns whether the victim may be useless although nothing shows that, as the stated limits allow.
    fn hides_from_status(&self) -> bool {
        matches!(self.fault, Fault::HangingReads | Fault::Frozen)
            || (matches!(self.fault, Fault::SlowSyncs(_)) && self.codes().is_empty())
    }
}

/// Drains the leader that only clients cannot reach, through another node.
async fn follow_hint_to_drain(run: &Run, draw: &Draw, found: &[wire::Reason]) {
    let command = format!("prkdb drain {}", draw.hosts[0]);
    assert!(found.iter().any(|it| it.hint.contains(&command)), "no hint names drain: {found:?}");
    let client = Hosts::hasty_client_of(draw.healthy(run)[0], PAUSE_MAX).await.unwrap();
    client
        .drain_with(wire::DrainRequest { undo: false, node: draw.hosts[0].into() })
        .await
        .unwrap();
    run.count("drains");
}

/// Undoes a drain, and waits until the cluster is healthy.
async fn heal(run: &Run, draw: &Draw) {
    if run.counted("drains") > 0 {
        Hosts::try_client_of(draw.hosts[0]).await.unwrap().drain(true).await.unwrap();
    }
    operator::await_healthy(run).await;
}
