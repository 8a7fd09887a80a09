//! Checks the invariants of a shard's membership whenever a replica appends a change of it, and not only after the cluster has healed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        LazyLock, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use prkdb_client::Put;
use prkdb_proto::membership::MembershipRecord;
use prost::Message as _;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::{chance, hosts, log, operator, run::Run, scheduler};

/// The number of a shard, and the ID of one of its replicas.
type ReplicaId = (u64, u64);

#[derive(Default)]
struct Observed {
    /// The node of each replica that a membership has listed.
    nodes: BTreeMap<ReplicaId, u64>,
    /// The replicas that have appended a membership which lists them, with their hosts.
    appended: BTreeMap<ReplicaId, u8>,
    /// The replicas that have such a membership on their disks.
    stored: BTreeSet<ReplicaId>,
    promoted: BTreeSet<ReplicaId>,
    /// The standbys that the forced entry of a recovery has made the only voter.
    forced: BTreeSet<ReplicaId>,
    /// The nodes that the operator has added as standbys, and has not tried to promote.
    standbys: BTreeSet<u64>,
    /// The voters that the operator has tried to demote. They vote as standbys for a while, and logs keep those entries.
    demoted: BTreeSet<u64>,
    /// The newest membership of each shard, and the replica that has appended it first.
    newest: BTreeMap<u64, (u64, Vec<u8>)>,
    /// Each different membership of each shard.
    records: BTreeSet<(u64, Vec<u8>)>,
}

static OBSERVED: LazyLock<Mutex<Observed>> = LazyLock::new(Mutex::default);

static CHANGED: Notify = Notify::const_new();

impl Observed {
    fn check(&mut self, shard: u64, record: &MembershipRecord) {
        for replica in record.replicas.iter().filter(|it| it.node_id != 0) {
            let node = *self.nodes.entry((shard, replica.id)).or_insert(replica.node_id);
            assert_eq!(node, replica.node_id, "the ID of a replica is used again: {record:?}");
            let mut neighbours = record.replicas.iter().filter(|it| it.address == replica.address);
            assert!(
                neighbours.all(|it| it.node_id == node),
                "two nodes share an address: {record:?}"
            );
        }
        for config in &record.configs {
            let mut nodes = BTreeSet::new();
            for voter in record.replicas.iter().filter(|it| config.replicas.contains(&it.id)) {
                assert!(nodes.insert(voter.node_id), "a node has two votes: {record:?}");
                if voter.is_standby && record.configs.len() == 1 && config.replicas.len() == 1 {
                    self.forced.insert((shard, voter.id));
                }
                let is_standby = voter.is_standby || self.standbys.contains(&voter.node_id);
                assert!(
                    !is_standby
                        || self.forced.contains(&(shard, voter.id))
                        || self.demoted.contains(&voter.node_id),
                    "a standby votes: {record:?}"
                );
            }
        }
        let [old, new] = record.configs.as_slice() else { return };
        for id in new.replicas.iter().filter(|id| !old.replicas.contains(id)) {
            assert!(
                self.stored.contains(&(shard, *id)),
                "replica {id} of shard {shard} becomes a voter before it has caught up: {record:?}"
            );
            assert!(
                record.replicas.iter().all(|it| it.id != *id || !it.is_standby),
                "a standby gains a vote: {record:?}"
            );
            self.promoted.insert((shard, *id));
        }
    }
}

/// Reads a line that the calling node logs.
pub(crate) fn observe(line: &str) {
    let field = |name: &str| line.split(' ').find_map(|it| it.strip_prefix(name)).unwrap();
    let number = |name: &str| field(name).parse::<u64>().unwrap();
    let (host, observed) = (scheduler::process().host, &mut *OBSERVED.lock().unwrap());
    if line.contains("membership appended") {
        let (own, hex) = ((number("shard="), number("replica=")), field("record="));
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        let record = MembershipRecord::decode(bytes.as_slice()).unwrap();
        observed.check(own.0, &record);
        // The removal of the newest learner returns to an earlier membership.
        let is_return =
            observed.newest.get(&own.0).is_some_and(|it| it.0 == own.1 && it.1 != bytes);
        if observed.records.insert((own.0, bytes.clone())) || is_return {
            observed.newest.insert(own.0, (own.1, bytes));
            CHANGED.notify_waiters();
        }
        if record.replicas.iter().any(|it| it.id == own.1) {
            observed.appended.insert(own, host);
        }
    } else if line.contains("membership synced") {
        let own = (number("shard="), number("replica="));
        observed.stored.extend(observed.appended.contains_key(&own).then_some(own));
    } else if line.contains("a snapshot of the leader is installed") {
        let own = observed.nodes.iter().filter(|(_, node)| **node == u64::from(host));
        observed.stored.extend(own.map(|(id, _)| *id).filter(|id| id.0 == number("shard=")));
    }
}

/// Waits until some shard appends a new membership.
pub(crate) async fn next_entry() {
    CHANGED.notified().await;
}

/// Sets whether a node must not get a vote, whatever the shards have recorded about it.
pub(crate) fn expect_standby(host: u8, is_standby: bool) {
    let standbys = &mut OBSERVED.lock().unwrap().standbys;
    standbys.remove(&host.into());
    standbys.extend(is_standby.then_some(u64::from(host)));
}

/// Lets a voter keep its votes for a while after it has become a standby. It must still not gain one.
pub(crate) fn expect_demotion(host: u8) {
    OBSERVED.lock().unwrap().demoted.insert(host.into());
}

/// Records that a node was killed. Its next start may find and sync the entries that it has only appended.
pub(crate) fn note_kill(host: u8) {
    let observed = &mut *OBSERVED.lock().unwrap();
    let own = observed.appended.iter().filter(|(_, at)| **at == host);
    observed.stored.extend(own.map(|(id, _)| *id));
}

/// Returns how many promotions of learners were checked.
pub(crate) fn promotions() -> usize {
    OBSERVED.lock().unwrap().promoted.len()
}

/// Gives a node an empty disk, which becomes slow or hangs while a shard is copied to it. Writes must succeed meanwhile.
pub(crate) async fn write_beside_slow_learner(run: &Run) {
    static HANGS: AtomicBool = AtomicBool::new(false);
    let (host, mut tail) = (run.hosts.any(), log::Tail::new());
    HANGS.store(chance::one_in(2), Ordering::Relaxed);
    log::note(&format!("node {host} gets an empty disk that is slow; it hangs: {HANGS:?}"));
    run.hosts.renew(host);
    tail.next(&["a new replica is filled", "replicas are added"]).await;
    run.hosts.disk(host).before_each_sync(|| {
        scheduler::pause(Duration::from_millis(500));
        while HANGS.load(Ordering::Relaxed) {
            scheduler::pause(Duration::from_millis(100));
        }
    });
    let client = run.hosts.client(None).await;
    for key in 0..10 {
        let put = client.put(Put::new("default", key.to_string(), "1"));
        let Ok(written) = timeout(Duration::from_secs(15), put).await else {
            let shards = client.describe_shards().await;
            panic!("a slow learner blocks writes: {:?}, {shards:?}", operator::problems(run).await);
        };
        written.unwrap();
        sleep(Duration::from_millis(300)).await;
    }
    HANGS.store(false, Ordering::Relaxed);
    run.hosts.disk(host).before_each_sync(hosts::wait_for_sync);
    run.count("slow_learners");
    operator::await_healthy(run).await;
}
