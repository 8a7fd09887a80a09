//! A fault that lasts until it is checked: a shard with a majority makes progress, and any other has a reason in `status`.
//!
//! It begins as soon as every node is ready, because PrkDB then promises that a node may stop.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{Client, ClientError, Get, Put, wire};
use tokio::time::{sleep, timeout};

use crate::{
    chance, disks, faults, log, network,
    operator::{self, Operator},
    run::{HEALING_TIME_MAX, Run, refuse_internal},
    table,
};

/// A collection whose partitions stay in their shards.
pub(crate) const PROBES: &str = "probes";
/// Progress, or a reason, is due within this time.
const TIME_MAX: Duration = Duration::from_secs(30);
/// Nodes that are not ready after this time may need the operator's help.
const READY_TIME: Duration = Duration::from_secs(15);
/// A node finds damage that no read meets within this time.
pub(crate) const SCRUB_EVERY: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(200);

struct Outage<'a> {
    run: &'a Run,
    /// The shards just before the outage.
    list: wire::ListShardsReply,
    struck: Vec<u8>,
    /// The struck hosts are a rack, and `status` has not warned of any rack.
    is_rack_spare: bool,
}

/// Causes an outage, checks it, and ends it. `progress` names the counts of the run's clients. Returns a host that is back,
/// and may still be hidden from the other nodes.
pub(crate) async fn happen(run: &Run, operator: &Operator, progress: &[&str]) -> Option<u8> {
    let _turn = operator.turn.lock().await;
    let prepared = timeout(HEALING_TIME_MAX, Box::pin(prepare(run))).await;
    let (outage, keys) = prepared.expect("waited in vain until every node is ready");
    let is_whole = outage.list.shards.iter().all(|shard| outage.has_majority(shard.shard));
    let spare = outage.struck.first().copied().filter(|_| is_whole && outage.struck.len() == 1);
    let damaged = spare.filter(|_| chance::one_in(3));
    outage.strike(damaged);
    join_all(keys.iter().map(|(shard, key)| outage.check_shard(*shard, key))).await;
    if is_whole {
        outage.check_clients(progress).await;
    }
    // The struck nodes miss some changes, or so many that they need a snapshot.
    let is_long = is_whole && chance::one_in(3);
    sleep(chance::millis(if is_long { 5000..10_000 } else { 0..3000 })).await;
    match spare {
        // Clients go on reading at the node, while it learns that it is alone.
        Some(_) if damaged.is_some() => sleep(SCRUB_EVERY).await,
        Some(host) if outage.can_remove(host) && chance::one_in(4) => {
            let removed = timeout(HEALING_TIME_MAX, Box::pin(outage.remove(host))).await;
            assert!(removed.is_ok(), "waited in vain until node {host} is removed");
            network::cut([]);
            return None;
        }
        Some(host) => outage.replace_another(operator, host).await,
        None => {}
    }
    if is_long || (is_whole && chance::one_in(3)) {
        outage.change_leader().await;
    }
    let first = outage.struck.first().copied();
    let hidden = first.filter(|_| damaged.is_none() && chance::one_in(2));
    log::note(&format!("the outage ends; no node can connect to {hidden:?} yet"));
    network::hide(hidden);
    network::cut([]);
    outage.struck.iter().for_each(|host| run.hosts.start(*host, false));
    if damaged.is_some() {
        let repaired = timeout(HEALING_TIME_MAX, Box::pin(await_repair(run))).await;
        assert!(repaired.is_ok(), "waited in vain until the damage is repaired");
    }
    first
}

/// Causes a fault during a repair, and waits for its end. Until then, no other disk may be lost.
async fn await_repair(run: &Run) {
    faults::cause_some(run, 1).await;
    operator::await_healthy(run).await;
    sleep(SCRUB_EVERY).await;
    operator::await_healthy(run).await;
}

/// Returns a key of [`PROBES`] in each shard that has a partition of it.
pub(crate) async fn create_probes(client: &Client) -> Result<BTreeMap<u32, String>, ClientError> {
    client.ensure_collection(PROBES, 4).await?;
    let places = client.describe_collection(PROBES).await?.partitions;
    let partitions = client.partitions(PROBES).await?;
    let shard =
        |key: &str| places[partitions.of(key.as_bytes()) as usize].place.clone().unwrap().shard;
    Ok((0..50).map(|number| number.to_string()).map(|key| (shard(&key), key)).collect())
}

/// Waits until every node is ready, and draws the outage.
async fn prepare(run: &Run) -> (Outage<'_>, BTreeMap<u32, String>) {
    let client = run.hosts.client(Some(Duration::from_secs(3))).await;
    let attempt = async || {
        let keys = create_probes(&client).await.inspect_err(refuse_internal).ok()?;
        let mut is_warned = false;
        for host in run.hosts.all() {
            is_warned |=
                operator::reasons_of(host).await?.iter().any(|it| it.code == "rack_majority");
        }
        operator::are_ready(run).await.then_some(())?;
        Some((keys, is_warned, client.describe_shards().await.ok()?))
    };
    let attempts = async || loop {
        match attempt().await {
            Some(found) => return found,
            None => sleep(PAUSE).await,
        }
    };
    let (keys, is_warned, list) = loop {
        match timeout(READY_TIME, Box::pin(attempts())).await {
            Ok(found) => break found,
            Err(_) => operator::await_healthy(run).await,
        }
    };
    let (all, host) = (run.hosts.all(), run.hosts.any());
    let rack = |host: u8| run.hosts.config(host).rack;
    // Larger racks are drawn more often.
    let racks = [host, run.hosts.any()]
        .map(|host| all.iter().copied().filter(|it| rack(*it) == rack(host)).collect::<Vec<u8>>());
    let of_rack = racks.into_iter().max_by_key(Vec::len).unwrap();
    let (mut struck, is_rack) = match chance::below(6) {
        0 | 1 if of_rack.len() < all.len() => (of_rack, true),
        3 | 4 if of_rack.len() < all.len() && all.len() > 5 => (of_rack, true),
        2 => (vec![host, run.hosts.any()], false),
        _ => (vec![host], false),
    };
    struck.dedup();
    (Outage { run, list, struck, is_rack_spare: is_rack && !is_warned }, keys)
}

fn voters(shard: &wire::ClusterShard) -> usize {
    shard.replicas.iter().filter(|replica| replica.is_voter).count()
}

fn is_among(hosts: &[u8], replica: &wire::ShardReplica) -> bool {
    hosts.iter().any(|host| u64::from(*host) == replica.node)
}

impl Outage<'_> {
    fn others(&self) -> Vec<u8> {
        self.run.hosts.all().into_iter().filter(|host| !self.struck.contains(host)).collect()
    }

    /// Begins the outage. The disk of `damaged` also gets flipped bits.
    fn strike(&self, damaged: Option<u8>) {
        let (struck, others) = (&self.struck, self.others());
        let shown = |shard: &wire::ClusterShard| {
            let nodes: Vec<_> = shard.replicas.iter().map(|it| (it.node, it.is_voter)).collect();
            format!("{} {nodes:?}", shard.state)
        };
        let shards: Vec<String> = self.list.shards.iter().map(shown).collect();
        let ways = ["are cut off from the other nodes", "lose power", "are killed"];
        let how =
            chance::one_of(if damaged.is_some() && chance::one_in(2) { &ways[..1] } else { &ways });
        log::note(&format!("an outage: nodes {struck:?} {how}; the shards: {shards:?}"));
        let links =
            |host: u8| others.iter().flat_map(move |other| [(host, *other), (*other, host)]);
        match how {
            "lose power" => {
                struck
                    .iter()
                    .for_each(|host| self.run.hosts.kill(*host, Some(faults::draw_loss())));
            }
            "are killed" => struck.iter().for_each(|host| self.run.hosts.kill(*host, None)),
            _ => network::cut(struck.iter().copied().flat_map(links)),
        }
        if let Some(host) = damaged {
            let count = disks::damage(&self.run.hosts.disk(host), table::MARK);
            log::note(&format!("{count} values on the disk of node {host} are damaged"));
            self.run.count_up("damaged_disks", count.min(1));
        }
    }

    /// Returns whether a shard is sure to keep its majority, also if a move changes its voters meanwhile.
    fn has_majority(&self, number: u32) -> bool {
        let shard = &self.list.shards[number as usize];
        let struck = shard.replicas.iter().filter(|it| is_among(&self.struck, it));
        match shard.state.as_str() {
            "ok" if self.is_rack_spare && voters(shard) >= 3 && self.is_settled() => true,
            "ok" => struck.filter(|it| it.is_voter).count() * 2 < voters(shard),
            "moving" => struck.count() * 2 < voters(shard).min(3),
            _ => false,
        }
    }

    fn is_settled(&self) -> bool {
        self.list.shards.iter().all(|shard| shard.state == "ok")
    }

    /// Waits until a new client writes and reads in a data shard, or `status` says why it need not.
    async fn check_shard(&self, shard: u32, key: &str) {
        let must_work = self.has_majority(0) && self.has_majority(shard);
        let works = async {
            loop {
                let client = self.run.hosts.client(Some(Duration::from_secs(5))).await;
                let probe = async {
                    client.put(Put::new(PROBES, key.to_owned(), "1")).await?;
                    client.get(Get::new(PROBES, key.to_owned())).await
                };
                match probe.await.inspect_err(refuse_internal) {
                    Ok(_) => return "shards_working",
                    Err(_) => sleep(PAUSE).await,
                }
            }
        };
        let explains = |reason: &wire::Reason| {
            reason.severity() == wire::Severity::Critical
                && reason.shard.is_some_and(|it| [0, shard].contains(&it) && !self.has_majority(it))
        };
        let is_explained = async {
            loop {
                sleep(Duration::from_secs(2)).await;
                let reasons = join_all(self.others().into_iter().map(operator::reasons_of)).await;
                if reasons.iter().flatten().flatten().any(explains) {
                    return "shards_explained";
                }
            }
        };
        let either = async {
            tokio::select! {
                found = works => found,
                found = is_explained, if !must_work => found,
            }
        };
        let Ok(found) = timeout(TIME_MAX, Box::pin(either)).await else {
            assert!(!must_work, "shard {shard} should have a majority, and makes no progress");
            panic!("shard {shard} makes no progress, and status has no reason");
        };
        self.run.count(found);
    }

    /// Waits until each count has risen.
    async fn check_clients(&self, progress: &[&str]) {
        let before: Vec<usize> = progress.iter().map(|what| self.run.counted(what)).collect();
        let stalled = || {
            let counts = progress.iter().zip(&before);
            // One answer may have been on its way when the outage began.
            let stalled = counts.filter(|(what, before)| self.run.counted(what) < *before + 2);
            stalled.map(|(what, _)| *what).collect::<Vec<_>>()
        };
        let rising = async {
            while !stalled().is_empty() {
                sleep(PAUSE).await;
            }
        };
        let has_risen = timeout(TIME_MAX, rising).await.is_ok();
        assert!(
            has_risen,
            "every shard has a majority, and these make no progress: {:?}",
            stalled()
        );
        self.run.count("outages_with_progress");
    }

    /// Lets the struck nodes return to another leader than the one that has worked without them.
    async fn change_leader(&self) {
        let to = chance::one_of(&self.others());
        log::note(&format!("the operator runs: leader transfer --to {to}"));
        let client = self.run.hosts.client(Some(Duration::from_secs(2))).await;
        let _refused = client.transfer_leader(Some(to.into())).await.inspect_err(refuse_internal);
    }

    /// Returns whether three nodes that can vote are left without a host.
    fn can_remove(&self, host: u8) -> bool {
        let hosts = &self.run.hosts;
        !hosts.is_standby(host)
            && self.others().iter().filter(|it| !hosts.is_standby(**it)).count() >= 3
    }

    /// Removes a node that never returns.
    async fn remove(&self, host: u8) {
        log::note(&format!(
            "node {host} never returns, and the operator runs: member remove {host}"
        ));
        self.run.hosts.kill(host, Some(faults::draw_loss()));
        self.run.hosts.set_apart(&[host]);
        let client = self.run.hosts.client(Some(Duration::from_secs(5))).await;
        let is_gone = async || {
            let members = client.list_members().await;
            members.is_ok_and(|members| members.iter().all(|it| it.node != u64::from(host)))
        };
        while !is_gone().await {
            if let Err(error) = client.remove_member(host.into(), false).await {
                log::note(&format!("the operator is told: {error}"));
                refuse_internal(&error);
            }
            sleep(Duration::from_secs(1)).await;
        }
        self.run.count("removals");
    }

    /// Stops a second node, and asks to give up its disk. A shard that needs the node must refuse that.
    async fn replace_another(&self, operator: &Operator, down: u8) {
        // Two draws, and the one that shares more shards with the node that is down.
        let shared = |host: &u8| {
            let has = |shard: &wire::ClusterShard, host| {
                shard.replicas.iter().any(|it| is_among(&[host], it))
            };
            self.list.shards.iter().filter(|it| has(it, down) && has(it, *host)).count()
        };
        let drawn = [(); 2].map(|()| chance::one_of(&self.others()));
        let (hosts, host) = (&self.run.hosts, drawn.into_iter().max_by_key(shared).unwrap());
        // Otherwise the shards may have other voters by now.
        let are_voters_known = !(1..60).contains(&hosts.config(host).replace_after.as_secs());
        if hosts.is_standby(host) || !are_voters_known || !self.is_settled() {
            return;
        }
        log::note(&format!("node {host} is stopped"));
        hosts.kill(host, None);
        let client = hosts.client(Some(Duration::from_secs(5))).await;
        match operator.replace(self.run, &client, host).await {
            Ok(()) => {
                // A shard on every node loses the replica and its vote at once.
                let placed = self.list.shards.iter().skip(1).filter(|_| self.list.replicas > 0);
                for shard in placed {
                    let lost = shard
                        .replicas
                        .iter()
                        .filter(|it| it.is_voter && is_among(&[down, host], it));
                    let is_spared = lost.count() * 2 < voters(shard);
                    assert!(
                        is_spared,
                        "member replace has taken the majority of shard {}",
                        shard.shard
                    );
                }
            }
            Err(error) => {
                log::note(&format!("the operator is told: {error}"));
                refuse_internal(&error);
                hosts.start(host, false);
            }
        }
    }
}
