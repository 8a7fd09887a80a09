//! Another kind of run: most nodes are lost for good, and an operator runs `prkdb recover`.
//!
//! Survivors lag or restart, the recovery is interrupted at its steps, and the lost nodes return at its steps.

mod before;
mod command;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::FutureExt as _;
use prkdb::{node::config::HttpListen, storage::disk::sim::Loss};
use prkdb_client::{Client, ClientError, Put, wire};
use tokio::time::{sleep, timeout};

use crate::{
    chance, faults, hosts,
    kafka_transactions::KafkaTransactions,
    keys,
    ledger::{self, Ledger, Place},
    log, network, operator, readers,
    run::{Run, refuse_internal},
    second_failure, streams,
};

/// What nodes log at the steps of a recovery, and the names under which a run counts faults there.
const STEPS: [(&str, &str, &str); 7] = [
    ("recovery: the fence is stored", "stopped_at_fence", "returned_at_fence"),
    ("recovery: a shard begins empty", "stopped_at_begin", "returned_at_begin"),
    ("recovery: a replica has voted", "stopped_at_vote", "returned_at_vote"),
    ("recovery: the shard goes on", "stopped_at_append", "returned_at_append"),
    ("recovery: a lost node is removed", "stopped_at_removal", "returned_at_removal"),
    ("recovery: the catalogue follows", "stopped_at_settle", "returned_at_settle"),
    ("recovery: it has ended", "stopped_at_end", "returned_at_end"),
];
const TIME_MAX: Duration = Duration::from_secs(120);
/// A lost node that reaches a survivor ends within this time.
const END_TIME_MAX: Duration = Duration::from_secs(15);

/// What has become of each host.
#[derive(Debug, Default)]
struct Fates {
    /// They have their disks.
    survivors: Vec<u8>,
    /// The operator names them. They are switched off, or go on behind a broken network.
    lost: Vec<u8>,
    /// They run again with an empty disk.
    emptied: Vec<u8>,
    /// One of those was a standby. It remains one, although it restarts without `--standby`.
    is_standby_emptied: bool,
    are_lost_running: bool,
    /// Every survivor has every write.
    are_up_to_date: bool,
}

struct Disaster<'a> {
    run: &'a Run,
    ledger: Ledger,
    transactions: KafkaTransactions,
    readers: readers::Running,
    /// By collection and partition, the shard from which it may have moved.
    sources: RefCell<BTreeMap<(&'static str, u32), u32>>,
    awaited: Cell<&'static str>,
    /// What the dry runs have reported.
    plans: RefCell<Vec<wire::RecoverReply>>,
    /// If set, two nodes survive with different logs: the one with the lower (0) or the higher ID (1) falls behind first.
    lags_first: Option<usize>,
    /// The shard and the number of each acknowledged write that a survivor has synced.
    held: RefCell<BTreeSet<(u32, u64)>>,
    /// The last version that [`Disaster::write_late`] has written.
    late_version: Cell<Option<u64>>,
}

/// Returns whether a seed leaves two survivors with different logs. Any four consecutive seeds have both orders of their IDs.
pub(crate) fn has_different_logs(seed: u64) -> bool {
    seed % 4 >= 2
}

pub(crate) async fn live(run: &Run, seed: u64) {
    let disaster = Disaster {
        run,
        ledger: Ledger::default(),
        transactions: KafkaTransactions::default(),
        readers: readers::Running::default(),
        sources: RefCell::default(),
        awaited: Cell::new("the cluster is set up"),
        plans: RefCell::default(),
        lags_first: has_different_logs(seed).then_some(usize::from(seed % 2 == 1)),
        held: RefCell::default(),
        late_version: Cell::default(),
    };
    let ended = timeout(TIME_MAX, Box::pin(disaster.happen())).await;
    assert!(ended.is_ok(), "waited in vain until {}", disaster.awaited.get());
    if run.archived.is_none() {
        second_failure::check(run).await;
    }
}

/// Waits until a node logs a step of the recovery, if it comes to that one; returns the node.
async fn await_step(words: &str, mut seen: usize) -> u8 {
    let mut left = chance::one_of(&[1, 1, 2, 3]);
    loop {
        sleep(Duration::from_millis(1)).await;
        for line in log::lines(std::mem::replace(&mut seen, log::len()))
            .iter()
            .filter(|line| line.contains(words))
        {
            left -= 1;
            if left == 0 || chance::one_in(3) {
                return line.split_whitespace().nth(2).unwrap().parse().unwrap();
            }
        }
    }
}

impl Disaster<'_> {
    async fn happen(&self) {
        let replicas = self.set_up().await;
        let client = self.run.hosts.client(None).await;
        tokio::select! {
            () = Box::pin(self.readers.follow(&client)) => {}
            () = Box::pin(self.lose_and_recover(replicas)) => {}
        }
    }

    async fn lose_and_recover(&self, replicas: u32) {
        let (run, hosts) = (self.run, &self.run.hosts);
        let fates = self.work_and_lose(replicas).await;
        self.held.replace(self.what_survivors_have(&fates));
        let kept: BTreeSet<u64> = self.held.borrow().iter().map(|(_, number)| *number).collect();
        let first_of_the_lost = self.ledger.next();
        self.strike(&fates).await;

        self.awaited.set("the recovery ends");
        let (seen, has_returned, is_fenced_first) = (log::len(), Cell::new(false), Cell::new(true));
        let come_back = || {
            if !has_returned.replace(true) {
                log::note("the lost nodes return");
                network::cut([]);
                fates.lost.iter().for_each(|host| hosts.start(*host, false));
            }
        };
        let returns = async {
            let (words, _, name) = chance::one_of(&STEPS);
            await_step(words, seen).await;
            run.count(name);
            is_fenced_first.set(!words.contains("fence"));
            come_back();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = self.recover_despite_faults(&fates, seen) => {}
            () = returns => {}
        }

        self.awaited.set("the survivors serve");
        let (first_after, client) = (self.ledger.next(), hosts.client(None).await);
        let found = self.ledger.check(&client, &kept).await;
        run.count_up("kept", kept.len());
        self.check_losses(&fates, &found, &self.transactions.lost_partitions(&client).await);
        let positions = readers::positions(&self.ledger);
        self.write_some(&client).await;
        self.write_late(&client).await.unwrap();
        come_back();
        self.await_ends(&fates.lost).await;
        self.awaited.set("each reader has the later writes, or an error");
        readers::check_stored_offsets(run, &self.ledger, &positions, first_after).await;
        while !self.readers.have_skipped_nothing(&self.ledger, first_after) {
            sleep(Duration::from_millis(100)).await;
        }
        for host in fates.survivors.iter().filter(|_| is_fenced_first.get()) {
            let mut writes =
                ledger::writes_on(&hosts.synced(*host), &hosts::data_dir()).into_iter();
            let of_the_lost =
                writes.find(|(_, number)| (first_of_the_lost..first_after).contains(number));
            assert_eq!(of_the_lost, None, "node {host} has followed a lost node");
        }
        self.heal(&fates, replicas).await;
        let later: Vec<u64> = self
            .ledger
            .acknowledged
            .borrow()
            .range(first_after..)
            .map(|(number, _)| *number)
            .collect();
        self.ledger
            .check(&hosts.client(None).await, &kept.into_iter().chain(later).collect())
            .await;
        if run.archived.is_some() {
            self.awaited.set("the archive goes on");
            tokio::join!(run.write_chains(1), sleep(Duration::from_secs(2)).map(|()| run.end()));
        }
    }

    /// Starts the cluster, perhaps with a standby; returns its number of replicas, or 0 if every node has every shard.
    async fn set_up(&self) -> u32 {
        let (run, hosts) = (self.run, &self.run.hosts);
        hosts.configure(|host, config| {
            config.kafka.listen = vec![hosts::kafka_address(host)];
            config.http = HttpListen::At(hosts::http_address(host));
        });
        hosts.all().into_iter().for_each(|host| hosts.start(host, false));
        operator::create_collections(run).await;
        let client = hosts.client(None).await;
        KafkaTransactions::create(&client).await;
        operator::await_healthy(run).await;
        match chance::below(6) {
            0 => drop(
                operator::drain_for_a_while(run, hosts.any()).await.inspect_err(refuse_internal),
            ),
            1 => {
                operator::renew_in_turn(run, hosts.any(), &RefCell::default()).await;
                run.count("replaced_disks");
            }
            _ => {}
        }
        operator::await_healthy(run).await;
        let replicas =
            chance::one_of(if self.lags_first.is_some() { &[0] } else { &[0, 0, 0, 1, 2, 3, 3] });
        if replicas > 0 {
            // A cluster with an archive may have three already, and none can be removed.
            let shards = chance::one_of(if run.archived.is_some() { &[3, 3] } else { &[2, 3] });
            log::note(&format!(
                "the operator runs: rebalance --replicas {replicas} --shards {shards}"
            ));
            client
                .rebalance_with(wire::RebalanceRequest { dry_run: false, replicas, shards })
                .await
                .unwrap();
        }
        if chance::one_in(3) {
            let standby = hosts.add_standby();
            sleep(Duration::from_millis(200)).await;
            client.start_replication(&hosts::address(standby), false).await.unwrap();
        }
        operator::await_healthy(run).await;
        self.write_some(&client).await;
        replicas
    }

    async fn write_some(&self, client: &Client) {
        for _ in 0..8 {
            self.ledger.write(client).await.unwrap();
        }
    }

    /// Creates a collection that the survivors may never see, and writes a key. Versions must rise even across its loss.
    async fn write_late(&self, client: &Client) -> Result<(), ClientError> {
        client.ensure_collection("late", 1).await?;
        let version = Some(client.put(Put::new("late", "key", "1")).await?.offset);
        let earlier = self.late_version.replace(version);
        assert!(version > earlier, "a collection that is created again reuses a version");
        Ok(())
    }

    /// Returns the acknowledged writes that the survivors have synced. The source of a finished move has given its copies up.
    fn what_survivors_have(&self, fates: &Fates) -> BTreeSet<(u32, u64)> {
        let (acknowledged, lines) = (self.ledger.acknowledged.borrow(), log::lines(0));
        let has_left = |name: &'static str, number: u32, shard: u32| {
            let words = format!("the copy is complete collection={name} partition={number}");
            self.sources.borrow().get(&(name, number)) == Some(&shard)
                && lines.iter().any(|line| line.contains(&words))
        };
        let disks = fates.survivors.iter().map(|host| self.run.hosts.synced(*host));
        let writes = disks.flat_map(|disk| ledger::writes_on(&disk, &hosts::data_dir()));
        let held = writes.filter(|(shard, number)| match acknowledged.get(number) {
            Some(Place::Event { partition, .. }) => {
                !has_left(streams::COLLECTION, *partition, *shard)
            }
            Some(Place::Key(key)) if key.starts_with('a') => true,
            Some(Place::Key(key)) => {
                !has_left(keys::COLLECTION, if key.starts_with('b') { 2 } else { 1 }, *shard)
            }
            None => false,
        });
        held.collect()
    }

    async fn strike(&self, fates: &Fates) {
        let hosts = &self.run.hosts;
        log::note(&format!("the disaster: {fates:?}"));
        let left = [fates.survivors.as_slice(), &fates.emptied].concat();
        let links = left
            .iter()
            .flat_map(|host| fates.lost.iter().flat_map(|lost| [(*host, *lost), (*lost, *host)]));
        let links: Vec<_> = links.filter(|_| fates.are_lost_running).collect();
        // For a while, the clients reach only the lost nodes.
        network::cut(
            links.iter().copied().chain(left.iter().flat_map(|host| [(0, *host), (*host, 0)])),
        );
        for host in fates.lost.iter().filter(|_| !fates.are_lost_running) {
            hosts.kill(*host, chance::one_in(2).then_some(Loss::All));
        }
        hosts.set_apart(&fates.lost);
        fates.emptied.iter().for_each(|host| hosts.renew_beside(*host, fates.survivors[0]));
        for host in fates.survivors.iter().filter(|_| chance::one_in(3)) {
            hosts.kill(*host, chance::one_in(2).then(faults::draw_loss));
            hosts.start(*host, false);
        }
        let time = chance::millis(300..2500);
        if fates.are_lost_running {
            let _over = timeout(time, self.ledger.work(self.run, &fates.lost)).await;
        } else {
            sleep(time).await;
        }
        network::reset(0);
        sleep(Duration::from_millis(10)).await;
        network::cut(links);
    }

    async fn await_ends(&self, lost: &[u8]) {
        for host in lost {
            let ending = async {
                loop {
                    match self.run.hosts.end_of(*host) {
                        Some(end) => return end,
                        None => sleep(Duration::from_millis(50)).await,
                    }
                }
            };
            let end = timeout(END_TIME_MAX, ending).await.unwrap_or_default();
            assert!(end.contains("was declared lost"), "lost node {host} is not shut out: '{end}'");
        }
    }

    /// Waits until the survivors are healthy, mostly after the lost nodes have joined again with empty disks.
    async fn heal(&self, fates: &Fates, replicas: u32) {
        let (run, hosts) = (self.run, &self.run.hosts);
        self.awaited.set("the cluster is healthy");
        let standbys = usize::from(hosts.has_standby() || fates.is_standby_emptied);
        let grows = hosts.all().len() - standbys < replicas as usize || chance::one_in(4);
        if grows {
            hosts.set_apart(&[]);
            fates.lost.iter().for_each(|host| hosts.renew_beside(*host, fates.survivors[0]));
        }
        operator::await_healthy(run).await;
        for host in hosts.all() {
            assert_eq!(hosts.end_of(host), None, "node {host} has ended");
        }
    }
}
