//! An operator who changes the cluster during the faults, and takes each step as soon as PrkDB allows it.

use std::{cell::RefCell, collections::BTreeSet, time::Duration};

use prkdb_client::{Client, ClientError, ErrorCode, Get, Health, Outcome, wire};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use crate::{
    chance, deadlines,
    hosts::Hosts,
    keys, log,
    run::{Run, refuse_internal},
    scheduler, streams,
};

/// After this time in a quiet cluster, the operator does what the hint of `cut_tail` says.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// A cluster without faults must not report the same problems for this long.
const STUCK_AFTER: Duration = Duration::from_secs(70);

#[derive(Default)]
pub(crate) struct Operator {
    /// Nodes of which `member replace` was asked. They may be told that they are removed.
    replaced: RefCell<BTreeSet<u8>>,
    /// The operator takes no step while another task holds this lock.
    pub(crate) turn: Mutex<()>,
}

/// Creates the collections of the workloads.
pub(crate) async fn create_collections(run: &Run) {
    let client = run.hosts.client(None).await;
    let settings =
        wire::CollectionSettings { partitions: streams::PARTITIONS, ..Default::default() };
    let no_index = wire::CollectionSettings { key_index: wire::KeyIndex::Off.into(), ..settings };
    client.create_collection(streams::COLLECTION, no_index).await.unwrap();
    // Compaction lets the nodes purge their logs, so that one that was away needs a snapshot.
    let cleanup = wire::Cleanup::Compact.into();
    let settings = wire::CollectionSettings { cleanup, ..Default::default() };
    while let Err(error) = client.create_range_collection(keys::COLLECTION, settings, ["c"]).await {
        // Ranges wait until every member of a new cluster has said which release it runs.
        assert_eq!(error.code(), ErrorCode::MemberRefused, "{error}");
        sleep(Duration::from_millis(200)).await;
    }
}

/// Returns whether `health --ready` succeeds at a node.
async fn is_ready(host: u8) -> bool {
    let asked = async {
        let client = Hosts::try_client_of(host).await?;
        let serves = client.health("").await.ok()? == Health::Serving;
        let reads = client.get(Get::new("default", "health")).await.is_ok();
        Some(serves && reads && !client.is_catching_up().await.ok()?)
    };
    asked.await == Some(true)
}

/// Returns whether every node is ready, one after the other.
pub(crate) async fn are_ready(run: &Run) -> bool {
    for host in run.hosts.all() {
        if !is_ready(host).await {
            return false;
        }
    }
    true
}

/// Gives a node an empty disk, and perhaps the next ones in turn. The guide allows each when every node is ready.
pub(crate) async fn renew_in_turn(run: &Run, first: u8, replaced: &RefCell<BTreeSet<u8>>) {
    let mut hosts = run.hosts.all();
    hosts.retain(|host| !run.hosts.is_standby(*host));
    hosts.sort_by_key(|host| *host < first);
    for host in hosts.into_iter().take(chance::one_of(&[1, 3])) {
        if run.is_ending() || !are_ready(run).await {
            return;
        }
        log::note(&format!("the operator runs: node {host} gets an empty disk"));
        // A node that may have been removed would get another ID, and the run knows each node by the number of its host.
        if !replaced.borrow().contains(&host) && chance::one_in(2) {
            run.hosts.omit_id(host);
        }
        run.hosts.renew(host);
        let _late = timeout(Duration::from_secs(2), async {
            while !is_ready(host).await {
                sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }
}

/// Runs `member promote`. After an unknown outcome the node may vote in some shards, so the operator repeats it until it succeeds.
async fn promote(run: &Run, standby: u8) -> Result<(), ClientError> {
    let client = run.hosts.client(Some(Duration::from_secs(5))).await;
    let mut has_begun = false;
    loop {
        log::note(&format!("the operator runs: member promote {standby}"));
        let Err(error) = client.promote_member(standby.into(), false).await else { break };
        has_begun |= error.outcome() == Some(Outcome::Unknown);
        // With all votes taken, no attempt can have given the node one.
        let has_no_vote = error.to_string().contains("already has the maximum of");
        if !has_begun || has_no_vote || run.is_ending() {
            return Err(error);
        }
        refuse_internal(&error);
        sleep(Duration::from_millis(500)).await;
    }
    run.hosts.note_promotion(standby);
    run.count("promotions");
    Ok(())
}

/// Runs `drain`, and soon undoes it. The undo is repeated until it succeeds, since a drain without a response may have
/// taken effect.
pub(crate) async fn drain_for_a_while(run: &Run, host: u8) -> Result<(), ClientError> {
    let connect = || Hosts::hasty_client_of(host, Duration::from_secs(15));
    let Some(client) = connect().await else { return Ok(()) };
    log::note(&format!("the operator runs: drain {host}"));
    let drained = client.drain(false).await;
    run.count_up("drains", usize::from(drained.is_ok()));
    sleep(chance::millis(0..2000)).await;
    log::note(&format!("the operator runs: drain {host} --undo"));
    while run.hosts.all().contains(&host) {
        match connect().await {
            Some(client) if client.drain(true).await.is_ok() => break,
            _ => sleep(Duration::from_millis(200)).await,
        }
    }
    drained
}

impl Operator {
    /// Takes steps until the run ends. A step may be refused, or get no answer.
    pub(crate) async fn work(&self, run: &Run) {
        let client = run.hosts.client(Some(Duration::from_secs(5))).await;
        loop {
            sleep(chance::millis(0..chance::one_of(&[400, 2500, 2500]))).await;
            let _turn = self.turn.lock().await;
            if run.is_ending() {
                return;
            }
            match self.step(run, &client).await {
                Ok(()) => run.count("steps"),
                Err(error) => {
                    log::note(&format!("the operator is told: {error}"));
                    refuse_internal(&error);
                }
            }
        }
    }

    async fn step(&self, run: &Run, client: &Client) -> Result<(), ClientError> {
        let standby = run.hosts.all().into_iter().find(|host| run.hosts.is_standby(*host));
        if let Some(standby) = standby.filter(|_| chance::one_in(3)) {
            return promote(run, standby).await;
        }
        let say = |line: String| log::note(&format!("the operator runs: {line}"));
        let (host, list) = (run.hosts.any(), client.describe_shards().await?);
        let shard = chance::one_of(&list.shards.iter().skip(1).collect::<Vec<_>>());
        match chance::below(11) {
            0 | 1 => {
                let shards =
                    u32::try_from(list.shards.len()).unwrap().min(4) - chance::one_of(&[0, 1]);
                say(format!("rebalance --replicas 3 --shards {shards}"));
                client
                    .rebalance_with(wire::RebalanceRequest { dry_run: false, replicas: 3, shards })
                    .await?;
            }
            2 => {
                let from =
                    chance::one_of(&shard.replicas.iter().map(|it| it.node).collect::<Vec<_>>());
                say(format!("shard move {} --from {from} --to {host}", shard.shard));
                client
                    .move_shard(wire::MoveShardRequest {
                        shard: shard.shard,
                        from,
                        to: host.into(),
                    })
                    .await?;
            }
            3 => {
                say(format!("leader transfer --to {host}"));
                client.transfer_leader(Some(host.into())).await?;
            }
            4 | 5 => {
                let name = chance::one_of(&[keys::COLLECTION, streams::COLLECTION]);
                let partition = chance::one_of(&[0, 1, 2]);
                say(format!("partition move {name}:{partition} --to-shard {}", shard.shard));
                client.move_partition(name, partition, shard.shard).await?;
            }
            6 => {
                let (partition, at) = chance::one_of(&[(0, "b"), (1, "d"), (0, "a3")]);
                say(format!("split {}:{partition} --at {at}", keys::COLLECTION));
                client.split_partition(keys::COLLECTION, partition, Some(at.as_bytes())).await?;
            }
            10 => drain_for_a_while(run, host).await?,
            _ if run.hosts.is_standby(host) => {}
            7 => self.replace(run, client, host).await?,
            _ => renew_in_turn(run, host, &self.replaced).await,
        }
        Ok(())
    }

    /// Runs `member replace`. If that succeeds, the node gets an empty disk.
    pub(crate) async fn replace(
        &self,
        run: &Run,
        client: &Client,
        host: u8,
    ) -> Result<(), ClientError> {
        log::note(&format!("the operator runs: member replace {host}"));
        self.replaced.borrow_mut().insert(host);
        client.replace_member(host.into(), false).await?;
        run.hosts.renew(host);
        Ok(())
    }

    /// Gives a node that was told of its removal an empty disk, as the hint says. Any other end of a node fails the run,
    /// unless its disk has failed.
    pub(crate) async fn supervise(&self, run: &Run) {
        loop {
            sleep(Duration::from_millis(50)).await;
            for (host, end) in
                run.hosts.all().into_iter().filter_map(|it| Some((it, run.hosts.end_of(it)?)))
            {
                let is_removed = self.replaced.borrow().contains(&host)
                    && end.contains("removed from the cluster");
                if run.hosts.has_failed_sync(host) && end.contains("Input/output error") {
                    continue;
                }
                assert!(is_removed, "node {host} has ended: {end}");
                log::note(&format!("node {host} gets an empty disk: {end}"));
                run.hosts.renew(host);
            }
        }
    }
}

/// Returns the reasons in the `status` of a node; `None` if it does not answer.
pub(crate) async fn reasons_of(host: u8) -> Option<Vec<wire::Reason>> {
    Some(Hosts::try_client_of(host).await?.status().await.ok()?.reasons)
}

/// Returns what is wrong with the cluster. A clock that was set, the racks that were drawn and a stopped mirror stay as they are.
pub(crate) async fn problems(run: &Run) -> Vec<wire::Reason> {
    let other = |message: String| wire::Reason { message, ..Default::default() };
    let mut found = Vec::new();
    for host in run.hosts.all() {
        let silent = || vec![other(format!("node {host} does not answer"))];
        found.extend(reasons_of(host).await.unwrap_or_else(silent));
    }
    found.retain(|reason| {
        !["clock_skew", "rack_majority", "mirror_stalled"].contains(&reason.code.as_str())
    });
    if found.is_empty() {
        let client = run.hosts.client(Some(Duration::from_secs(2))).await;
        match client.describe_shards().await {
            Ok(list) if !list.is_spreading && list.shards.iter().all(|it| it.state == "ok") => {}
            list => found.push(other(format!("the shards are not in place: {list:?}"))),
        }
    }
    if found.is_empty() && !are_ready(run).await {
        found.push(other("a node is not ready".to_owned()));
    }
    found
}

/// Waits until nothing is wrong with the cluster.
pub(crate) async fn await_healthy(run: &Run) {
    let (mut last, mut since) = (String::new(), scheduler::now());
    let mut unchanged_since = since;
    loop {
        let began = scheduler::now();
        let found = problems(run).await;
        if found.is_empty() {
            return deadlines::note_healthy(&run.hosts.all(), began);
        }
        let said: Vec<_> = found
            .iter()
            .map(|it| format!("{} {:?} {} ({})", it.code, it.node, it.message, it.hint))
            .collect();
        if last != said.join("; ") {
            (last, unchanged_since) = (said.join("; "), scheduler::now());
            log::note(&format!("status: {last}"));
            assert!(found.iter().all(|it| it.code != "duplicate_address"), "{last}");
        }
        let is_stuck = scheduler::now() > unchanged_since + STUCK_AFTER;
        assert!(!is_stuck, "the cluster does not heal: {last}");
        if scheduler::now() > since + PATIENCE && trust_cut_tail(run, &found) {
            since = scheduler::now();
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Follows the hint of a `cut_tail` among some problems. Returns whether there was one.
pub(crate) fn trust_cut_tail(run: &Run, problems: &[wire::Reason]) -> bool {
    let in_doubt = problems.iter().filter(|it| it.code == "cut_tail").find_map(|it| it.node);
    let Some(host) = in_doubt.map(|node| u8::try_from(node).unwrap()) else { return false };
    log::note(&format!("the operator starts node {host} with --trust-log"));
    run.hosts.kill(host, None);
    run.hosts.start(host, true);
    true
}
