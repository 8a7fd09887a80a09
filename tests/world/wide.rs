//! Another kind of run: many kinds of clients work through short faults and one long outage.

use std::{cell::Cell, sync::OnceLock, time::Duration};

use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, join_all},
};
use prkdb_client::{Client, wire};
use tokio::time::{sleep, timeout};

use crate::{
    backups::{Backups, Sources},
    chance, disks, expiry, faults,
    groups::Groups,
    hosts,
    kafka_groups::KafkaGroups,
    kafka_transactions::{self, KafkaTransactions},
    keys::Keys,
    log, names, network,
    operator::{self, Operator},
    outage, retention,
    run::{HEALING_TIME_MAX, Run, refuse_internal},
    scheduler, second_failure,
    streams::Streams,
    table::{self, Table},
    transfers::{self, Transfers},
};

/// The faults of a run have ended by this time, unless a step of the operator or the outage is stuck.
const FAULTS_TIME_MAX: Duration = Duration::from_mins(5);

/// The kinds of clients, each with the counts that must rise during an outage that leaves every shard its majority.
const CLIENTS: [(&str, &[&str]); 11] = [
    ("keys", &["calls"]),
    ("streams", &["records", "commits"]),
    ("transfers", &["transfers"]),
    ("kafka_groups", &["kafka_commits"]),
    ("kafka_transactions", &["kafka_transactions"]),
    ("table", &["scans", "watched"]),
    ("expiry", &[]),
    ("retention", &[]),
    ("names", &[]),
    ("backups", &[]),
    ("moves", &[]),
];
/// The collections whose partitions move, besides those that the operator knows.
const MOVED: &[&str] = &[
    transfers::ORDERS,
    kafka_transactions::TOPIC,
    table::COLLECTION,
    table::COLLECTION,
    expiry::COLLECTION,
    retention::COLLECTION,
];

#[derive(Default)]
struct Wide {
    operator: Operator,
    keys: Keys,
    streams: Streams,
    groups: Groups,
    transfers: Transfers,
    kafka_groups: KafkaGroups,
    kafka_transactions: KafkaTransactions,
    table: Table,
    backups: Backups,
    awaited: Cell<&'static str>,
}

pub(crate) async fn live(run: &Run, seed: u64) {
    choose_clients(seed);
    let wide = Wide::default();
    wide.await_that("the cluster is set up", wide.set_up(run)).await;
    let story = async {
        tokio::join!(wide.cause_faults(run), wide.work(run));
        wide.check(run).await;
    };
    let limit = async {
        while !run.is_ending() {
            assert!(scheduler::now() < FAULTS_TIME_MAX, "waited in vain until the faults end");
            sleep(Duration::from_millis(500)).await;
        }
        sleep(HEALING_TIME_MAX).await;
    };
    tokio::select! {
        () = Box::pin(story) => {}
        () = wide.follow(run) => {}
        () = limit => panic!("waited in vain until {}", wide.awaited.get()),
    }
    second_failure::check(run).await;
    wide.await_that("the backups are restored", wide.backups.check(run)).await;
}

/// The kinds of clients that run: all, or about half of them, which is quicker. `PRKDB_SIM_CLIENTS` lists others.
static CHOSEN: OnceLock<Vec<&str>> = OnceLock::new();

fn choose_clients(seed: u64) {
    let mut kinds = CLIENTS.map(|(kind, _)| kind).to_vec();
    if let Ok(list) = std::env::var("PRKDB_SIM_CLIENTS") {
        let is_known = list.split_terminator(',').all(|name| kinds.contains(&name));
        assert!(is_known, "PRKDB_SIM_CLIENTS={list}: choose from {kinds:?}");
        kinds.retain(|kind| list.split(',').any(|name| name == *kind));
    } else if seed % 3 != 1 {
        kinds.retain(|_| chance::one_in(2));
    }
    log::note(&format!("the clients: {kinds:?}"));
    CHOSEN.set(kinds).unwrap();
}

fn is_chosen(kind: &str) -> bool {
    CHOSEN.get().unwrap().contains(&kind)
}

async fn join_chosen<'a>(clients: impl IntoIterator<Item = (&'a str, LocalBoxFuture<'a, ()>)>) {
    join_all(clients.into_iter().filter(|(kind, _)| is_chosen(kind)).map(|(_, work)| work)).await;
}

/// Moves partitions between shards, until the run ends.
async fn move_partitions(run: &Run) {
    let client = run.hosts.client(Some(Duration::from_secs(3))).await;
    while !run.is_ending() {
        let (name, partition) = (chance::one_of(MOVED), chance::one_of(&[0, 1, 2]));
        let moved = client.move_partition(name, partition, chance::one_of(&[1, 2, 3])).await;
        let _refused = moved.inspect_err(refuse_internal);
        sleep(chance::millis(0..2000)).await;
    }
}

/// Gives the leader of shard 2 an empty disk while it fills a replica. If the shard is new, no other node votes in it yet.
async fn lose_filling_leader(run: &Run, mut tail: log::Tail) {
    let (host, _) = tail.next(&["a new replica is filled shard=2"]).await;
    log::note(&format!("node {host} gets an empty disk"));
    run.hosts.renew(host);
}

/// Adds a standby to the cluster.
async fn add_standby(run: &Run, client: &Client) {
    let standby = run.hosts.add_standby();
    log::note(&format!("node {standby} is a standby"));
    sleep(Duration::from_millis(200)).await;
    client.start_replication(&hosts::address(standby), false).await.unwrap();
}

impl Wide {
    async fn await_that(&self, what: &str, work: impl Future<Output = ()>) {
        let ended = timeout(HEALING_TIME_MAX, Box::pin(work)).await;
        assert!(ended.is_ok(), "waited in vain until {what}");
    }

    async fn set_up(&self, run: &Run) {
        run.hosts.configure(|host, config| {
            (config.kafka.listen, config.scrub_every) =
                (vec![hosts::kafka_address(host)], outage::SCRUB_EVERY);
        });
        // Nodes that join one after the other get the votes in that order.
        let pause = Duration::from_millis(chance::one_of(&[0, 400, 400]));
        for host in run.hosts.all() {
            run.hosts.start(host, false);
            sleep(pause).await;
        }
        operator::await_healthy(run).await;
        let client = run.hosts.client(None).await;
        operator::create_collections(run).await;
        Transfers::create(&client).await;
        KafkaTransactions::create(&client).await;
        Table::create(&client).await;
        expiry::create(&client).await;
        retention::create(&client).await;
        if !chance::one_in(if run.hosts.all().len() > 3 { 5 } else { 2 }) {
            log::note("the operator runs: rebalance --replicas 3 --shards 2");
            let tail = log::Tail::new();
            let request = wire::RebalanceRequest { dry_run: false, replicas: 3, shards: 2 };
            let _refused = client.rebalance_with(request).await.inspect_err(refuse_internal);
            if chance::one_in(2) {
                let _no_move =
                    timeout(Duration::from_secs(2), lose_filling_leader(run, tail)).await;
                operator::await_healthy(run).await;
            }
        }
        if chance::one_in(4) {
            add_standby(run, &client).await;
        }
        operator::await_healthy(run).await;
    }

    async fn cause_faults(&self, run: &Run) {
        let (of_clients, of_nodes) = (chance::one_of(&[15, 100, 400]), chance::one_of(&[150, 800]));
        let odds = (!chance::one_in(4)).then_some(network::LagOdds { of_clients, of_nodes });
        log::note(&format!("the odds that a connection lags: {odds:?}"));
        network::set_lag_odds(odds);
        faults::cause_some(run, 2 + chance::below(3)).await;
        network::set_lag_odds(None);
        let chosen = CLIENTS.iter().filter(|(kind, _)| is_chosen(kind));
        let progress: Vec<&str> = chosen.flat_map(|(_, counts)| counts.iter().copied()).collect();
        let returned = outage::happen(run, &self.operator, &progress).await;
        match returned.filter(|_| is_chosen("backups")) {
            Some(host) => self.backups.take_stale(run, host).await,
            None => sleep(chance::millis(0..500)).await,
        }
        network::hide(None);
        faults::cause_some(run, chance::below(2)).await;
        run.end();
        log::note("no further fault begins");
        self.awaited.set("the cluster is healthy");
        operator::await_healthy(run).await;
        self.awaited.set("the clients have their answers");
    }

    /// Runs the clients that end with the faults.
    async fn work(&self, run: &Run) {
        let sources = Sources {
            streams: &self.streams,
            groups: &self.groups,
            transactions: &self.kafka_transactions,
            table: &self.table,
        };
        let clients = join_chosen([
            ("moves", move_partitions(run).boxed_local()),
            ("keys", self.keys.work(run).boxed_local()),
            ("streams", self.streams.produce(run).boxed_local()),
            ("transfers", self.transfers.order(run).boxed_local()),
            ("kafka_groups", self.kafka_groups.work(run).boxed_local()),
            ("kafka_transactions", self.kafka_transactions.work(run).boxed_local()),
            ("table", self.table.work(run).boxed_local()),
            ("expiry", expiry::work(run).boxed_local()),
            ("retention", retention::work(run).boxed_local()),
            ("names", names::work(run).boxed_local()),
            ("backups", self.backups.work(run, sources).boxed_local()),
        ]);
        tokio::join!(self.operator.work(run), clients);
    }

    /// Runs the clients that go on until they have read everything. Never returns.
    async fn follow(&self, run: &Run) {
        let clients = join_chosen([
            ("streams", self.streams.follow(run).boxed_local()),
            ("streams", self.groups.follow(run).boxed_local()),
            ("transfers", Transfers::follow(run).boxed_local()),
            ("kafka_transactions", self.kafka_transactions.follow(run).boxed_local()),
            ("table", self.table.follow(run).boxed_local()),
        ]);
        tokio::join!(self.operator.supervise(run), disks::watch(run), clients);
    }

    async fn check(&self, run: &Run) {
        self.awaited.set("the cluster is healthy after the operator's last step");
        operator::await_healthy(run).await;
        let client = run.hosts.client(None).await;
        self.awaited.set("the readers have everything");
        self.keys.check(&client).await;
        self.streams.check(&client).await;
        self.awaited.set("the group has committed everything");
        self.groups.check(&client).await;
        self.awaited.set("every order is carried out");
        self.transfers.check(&client).await;
        self.awaited.set("no Kafka transaction is open");
        self.kafka_groups.check(run).await;
        self.kafka_transactions.check(&client).await;
        self.awaited.set("the watch has every change");
        self.table.check(&client).await;
        retention::check(&client).await;
    }
}
